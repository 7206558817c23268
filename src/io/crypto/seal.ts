/**
 * Secrets sealed for the journal, by keys that the journal does not hold: they are in a file of each master, the same on all. The first key of the file seals; the
 * others open what was sealed before. AES-256-GCM; each use has a key of its own, derived by HKDF (RFC 5869), so that no key does two things. The nonce is a keyed digest of what
 * is sealed, as in RFC 5297: the same secret of the same thing gives the same text, by which a retried change is known as a retry.
 *
 * A key is `hpk_` and 32 random bytes in base64url, so that scanners for leaked secrets know it. What it is called, in messages and in sealed texts, is derived from it
 * and tells nothing about it. Without a file there is no key, and whoever asks for one is told how to make it.
 */

import { createCipheriv, createDecipheriv, createHmac, hkdfSync, randomBytes } from "node:crypto";
import { sealedPrefix } from "../../base/auth/sealed.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { type Disk, readFully, replaceFile } from "../disk/disk.ts";

/** One key as its file has it. */
export type SecretKey = string & { readonly __brand: "SecretKey" };

const keyPrefix = "hpk_";
const keyPattern = /^hpk_[A-Za-z0-9_-]{43}$/;
const keyBytes = 32;
const nonceBytes = 12;
const tagBytes = 16;
/** Keys of a file, those that only open included. */
const keysMax = 16;
const fileBytesMax = 64 * 1024;
const fileHeader = `# Keys of Headpond's masters, the same on all of them: the first seals the secrets in the journal, the others open older ones.
# Keep a copy in a safe place, apart from backups of the journal: without it the secrets in them are lost.
`;
const cure = "`headpond secrets rotate` makes one for all masters";

export function newSecretKey(): SecretKey {
  return `${keyPrefix}${randomBytes(keyBytes).toString("base64url")}` as SecretKey;
}

/** What a key is called: 12 hexadecimal digits. */
export function secretKeyId(key: SecretKey): string {
  return Buffer.from(deriveFrom(key, "id", 6)).toString("hex");
}

export class SecretKeys {
  readonly #save: (keys: readonly SecretKey[]) => Promise<void>;
  #byId: ReadonlyMap<string, SecretKey>;

  /** The first one seals. `save`: where they are kept. */
  constructor(keys: readonly SecretKey[] = [], save: (keys: readonly SecretKey[]) => Promise<void> = async () => {}) {
    this.#byId = byId(keys);
    this.#save = save;
  }

  /** Those of a file, which need not be there yet; the disk should be one whose files are for their owner only. */
  static async of(disk: Disk, path: string): Promise<SecretKeys> {
    return new SecretKeys(await readSecretKeys(disk, path), (keys) => writeSecretKeys(disk, path, keys));
  }

  /** Of the key that seals; undefined: there is none, and secrets stay as they are. */
  get id(): string | undefined {
    return this.ids[0];
  }

  /** Of all keys that open, the one that seals first. */
  get ids(): readonly string[] {
    return [...this.#byId.keys()];
  }

  get keys(): readonly SecretKey[] {
    return [...this.#byId.values()];
  }

  /** From now on these, as soon as they are saved; whoever holds this object has them then. Throws `overloaded` for too many. */
  async replace(keys: readonly SecretKey[]): Promise<void> {
    if (keys.length > keysMax) {
      throw new HeadpondError("overloaded", `there are ${keysMax} keys already: forget the old ones first`);
    }
    await this.#save(keys);
    this.#byId = byId(keys);
  }

  /** `context` says what the text is; only who names the same opens it, so that nobody can put it in another's place. Throws `unsupported` without a key. */
  seal(text: string, context: string): string {
    const { id, key } = this.#first();
    const digest = createHmac("sha256", deriveFrom(key, "nonce"))
      .update(JSON.stringify([context, text]))
      .digest();
    const nonce = digest.subarray(0, nonceBytes);
    const cipher = createCipheriv("aes-256-gcm", deriveFrom(key, "seal"), nonce);
    cipher.setAAD(Buffer.from(context));
    const sealed = Buffer.concat([nonce, cipher.update(text, "utf8"), cipher.final(), cipher.getAuthTag()]);
    return `${sealedPrefix}${id}:${sealed.toString("base64url")}`;
  }

  /** Throws `unsupported` when the key is not here, `corrupt` when the text was changed or is of another context; neither names the text. */
  open(sealed: string, context: string): string {
    const [, id = "", body = ""] = /^sealed:1:([0-9a-f]{12}):([A-Za-z0-9_-]+)$/.exec(sealed) ?? [];
    const key = this.#byId.get(id);
    if (key === undefined && id !== "") {
      const known = this.ids.length === 0 ? "this master has none" : `this master has ${this.ids.join(", ")}`;
      throw new HeadpondError(
        "unsupported",
        `${context} is sealed by the key ${id}, and ${known}: put the copy of secrets.key in its place and start this master again, or run \`headpond secrets share\` if another one has it`,
        { details: { keyId: id } },
      );
    }
    const bytes = Buffer.from(body, "base64url");
    try {
      const decipher = createDecipheriv(
        "aes-256-gcm",
        deriveFrom(key as SecretKey, "seal"),
        bytes.subarray(0, nonceBytes),
        { authTagLength: tagBytes },
      );
      decipher.setAAD(Buffer.from(context));
      decipher.setAuthTag(bytes.subarray(-tagBytes));
      return Buffer.concat([decipher.update(bytes.subarray(nonceBytes, -tagBytes)), decipher.final()]).toString();
    } catch (error) {
      throw new HeadpondError("corrupt", `${context}: the sealed text was changed, or is of something else`, {
        cause: error,
      });
    }
  }

  #first(): { readonly id: string; readonly key: SecretKey } {
    const [first] = this.#byId;
    if (first === undefined) throw new HeadpondError("unsupported", `there is no key for secrets: ${cure}`);
    return { id: first[0], key: first[1] };
  }
}

/** Empty if there is no such file. Throws `invalid`, without a word of the file, for one that is no list of keys. */
async function readSecretKeys(disk: Disk, path: string): Promise<readonly SecretKey[]> {
  const buffer = new Uint8Array(fileBytesMax);
  let length: number;
  try {
    const file = await disk.open(path, "read");
    try {
      length = await readFully(file, buffer, 0);
    } finally {
      await file.close();
    }
  } catch (error) {
    if (errnoOf(error) === "ENOENT") return [];
    throw error;
  }
  return parseSecretKeys(Buffer.from(buffer.subarray(0, length)).toString(), path);
}

/** Atomically. Throws `read-only` with the cure where the file comes from elsewhere. */
async function writeSecretKeys(disk: Disk, path: string, keys: readonly SecretKey[]): Promise<void> {
  try {
    await replaceFile(disk, path, Buffer.from(`${fileHeader}${keys.join("\n")}\n`));
  } catch (error) {
    throw new HeadpondError(
      "read-only",
      `${path} cannot be written (${errnoOf(error)}): put the new key before the others where the file comes from, on all masters, restart them, then run \`headpond secrets seal\``,
      { cause: error },
    );
  }
}

/** `source` names the text in errors. */
export function parseSecretKeys(text: string, source: string): readonly SecretKey[] {
  const lines = text.split("\n").map((line, index) => ({ word: line.trim(), number: index + 1 }));
  const keys = lines.filter(({ word }) => word !== "" && !word.startsWith("#"));
  const damaged = keys.find(({ word }) => !keyPattern.test(word));
  if (damaged !== undefined) {
    throw new HeadpondError(
      "invalid",
      `${source}, line ${damaged.number}: no key: copy the file whole from another master`,
    );
  }
  if (keys.length === 0) throw new HeadpondError("invalid", `${source} has no key: copy the file from another master`);
  if (keys.length > keysMax) throw new HeadpondError("invalid", `${source} has more than ${keysMax} keys`);
  return [...new Set(keys.map(({ word }) => word as SecretKey))];
}

function byId(keys: readonly SecretKey[]): ReadonlyMap<string, SecretKey> {
  return new Map(keys.map((key) => [secretKeyId(key), key]));
}

function deriveFrom(key: SecretKey, purpose: string, lengthBytes = keyBytes): Uint8Array {
  const bytes = Buffer.from(key.slice(keyPrefix.length), "base64url");
  return new Uint8Array(hkdfSync("sha256", bytes, "", `headpond ${purpose}`, lengthBytes));
}
