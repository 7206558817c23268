/**
 * The certificates that a master or worker refuses although its CA issued them. A revocation is never taken back, so a
 * node adds what any master or its own disk says, in any order, and an outdated source cannot restore access.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { decodeCertificate, holderOf, keyIdOf } from "./certificates.ts";

/** A key, with all its certificates, or all client certificates of a name. */
export type RevokedCertificate = {
  /** The common name. */
  readonly name: string;
  /** The SHA-256 of the public key, in hexadecimal. Absent for a client's name. */
  readonly key?: string;
  readonly timeMs: number;
  /** By then all certificates of the key have expired. */
  readonly expiresMs?: number;
};

const parsedMax = 4096;

export class RevokedCertificates {
  /** Only grows while the process runs. */
  readonly #entries: RevokedCertificate[] = [];
  readonly #ids = new Set<string>();
  /** The ids under which a certificate may be revoked. Parsing costs more than a handshake's other checks. */
  readonly #parsed = new BoundedMap<string, readonly string[]>({ entriesMax: parsedMax });
  readonly #listeners = new Set<() => void>();
  readonly #epoch = Math.random().toString(36).slice(2);

  get all(): readonly RevokedCertificate[] {
    return this.#entries;
  }

  add(entries: Iterable<RevokedCertificate>): void {
    const before = this.#entries.length;
    for (const entry of entries) {
      if (this.#ids.has(revocationId(entry))) continue;
      this.#ids.add(revocationId(entry));
      this.#entries.push(entry);
    }
    if (this.#entries.length > before) for (const listener of this.#listeners) listener();
  }

  onChange(listener: () => void): void {
    this.#listeners.add(listener);
  }

  /** The entries that were added after the call that returned `cursor`, or all for another cursor. Undefined if none. */
  since(cursor: string): { readonly cursor: string; readonly added: RevokedCertificate[] } | undefined {
    const [epoch, count] = cursor.split(":");
    const added = this.#entries.slice(epoch === this.#epoch ? Number(count) : 0);
    return added.length === 0 ? undefined : { cursor: `${this.#epoch}:${this.#entries.length}`, added };
  }

  /** `certificate` is DER in base64. */
  has(certificate: string | undefined): boolean {
    if (certificate === undefined || this.#ids.size === 0) return false;
    const ids = this.#parsed.get(certificate) ?? idsOf(certificate);
    this.#parsed.set(certificate, ids);
    return ids.some((id) => this.#ids.has(id));
  }
}

export function revocationId({ name, key }: Pick<RevokedCertificate, "name" | "key">): string {
  return key ?? `client:${name.toLowerCase()}`;
}

/** `whose` is, for example, `the certificate of gpu-7`. */
export function revokedError(whose: string, isClient = false): HeadpondError {
  const remedy = isClient
    ? "unset tls.certificate and tls.key, and use a token"
    : "start that machine with --join and a new token from `headpond certs invite`, or issue another certificate";
  return new HeadpondError("unauthenticated", `${whose} was revoked: ${remedy}`, { retryable: true });
}

function idsOf(encoded: string): string[] {
  const certificate = decodeCertificate(encoded);
  const { name, limitedTo } = holderOf(certificate);
  return [keyIdOf(certificate), ...(limitedTo === "client" ? [revocationId({ name })] : [])];
}
