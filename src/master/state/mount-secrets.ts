/**
 * Encrypts secret mount options for the journal, and decrypts them to open the under store. If the masters have no key
 * (io/crypto/seal.ts), they are stored as plain text.
 */

import { isSealed, keyOfSealed } from "../../base/auth/sealed.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import type { MountRow } from "../../namespace/registry.ts";

const pathsNamedMax = 5;

type Options = Readonly<Record<string, string>>;
type StoredMount = Pick<MountRow, "path" | "options" | "secretOptions">;

export class MountSecrets {
  readonly #keys: SecretKeys;
  /** Cache keyed by the stored options, which are immutable. */
  readonly #opened = new WeakMap<Options, Options>();

  constructor(keys: SecretKeys) {
    this.#keys = keys;
  }

  /**
   * A new mount's options as they are stored. Throws `invalid` for an already encrypted value, which would let a caller
   * use a secret copied from a journal.
   */
  seal({ path, options, secretOptions }: StoredMount): Options {
    const found = sealedIn(options)[0];
    if (found !== undefined) {
      throw new HeadpondError(
        "invalid",
        `option ${found} is an encrypted value from a journal: give the secret itself`,
      );
    }
    return this.#keys.id === undefined ? options : { ...options, ...this.#sealed(path, options, secretOptions) };
  }

  /** Throws `unsupported` if this master lacks the key. */
  open({ path, options }: Pick<StoredMount, "path" | "options">): Options {
    const sealed = sealedIn(options);
    if (sealed.length === 0) return options;
    return this.#opened.getOrInsertComputed(options, () => {
      const plain = sealed.map((name) => [name, this.#keys.open(options[name] ?? "", contextOf(path, name))]);
      return { ...options, ...(Object.fromEntries(plain) as Options) };
    });
  }

  /** How a mount's secrets are stored. `other`: encrypted with a key that is not the active one. */
  state({ options, secretOptions }: StoredMount): "none" | "plain" | "other" | "sealed" {
    if (secretOptions.length === 0) return "none";
    const values = secretOptions.map((name) => options[name] ?? "");
    if (!values.every(isSealed)) return "plain";
    const { id } = this.#keys;
    return id !== undefined && values.every((value) => keyOfSealed(value) === id) ? "sealed" : "other";
  }

  /** A startup warning about these mounts, if any. */
  warning(mounts: readonly StoredMount[]): string | undefined {
    const known = new Set(this.#keys.ids);
    const isLost = ({ options }: StoredMount): boolean =>
      sealedIn(options).some((name) => !known.has(keyOfSealed(options[name] ?? "") ?? ""));
    const lost = mounts.filter(isLost).map(({ path }) => path);
    if (lost.length > 0) {
      return `the stores of ${lost.slice(0, pathsNamedMax).join(", ")} cannot be opened by this master: the key of their secrets is not in its secrets.key. \`headpond secrets share\` gives it the keys of the leader`;
    }
    const plain = mounts.filter((mount) => this.state(mount) === "plain").length;
    if (plain === 0) return undefined;
    return `secrets of ${plain} mounts are plain in the journal and its backups: \`headpond secrets rotate\` seals them`;
  }

  /** Re-encrypts a mount's secrets with the active key. Throws like `open`. */
  sealAgain(mount: StoredMount): Options {
    return this.#sealed(mount.path, this.open(mount), mount.secretOptions);
  }

  #sealed(path: string, options: Options, names: readonly string[]): Options {
    return Object.fromEntries(names.map((name) => [name, this.#keys.seal(options[name] ?? "", contextOf(path, name))]));
  }
}

function sealedIn(options: Options): readonly string[] {
  return Object.keys(options).filter((name) => isSealed(options[name] ?? ""));
}

function contextOf(path: string, name: string): string {
  return `option ${name} of the mount ${path}`;
}
