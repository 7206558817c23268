/**
 * Stores each webhook as a setting `hook/NAME`. For a secret that the sender presents, only the hash is stored. Signing
 * secrets and receiver URLs, which may contain a secret, are encrypted with the masters' key (io/crypto/seal.ts).
 */

import { keyOfSealed } from "../../base/auth/sealed.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { SecretKeys } from "../../io/crypto/seal.ts";
import type { Documents } from "../../namespace/documents.ts";
import type { HookKind, HookStatus } from "../../rpc/hook-schemas.ts";
import type { Notice } from "../state/notices.ts";

export type IncomingHook = {
  readonly direction: "in";
  readonly path: Path;
  readonly kind: HookKind;
  /** Either the secret's SHA-256 in hexadecimal, or the encrypted secret. */
  readonly hash?: string;
  readonly sealed?: string;
  readonly account?: string;
};

export type OutgoingHook = {
  readonly direction: "out";
  /** `Receiver` as encrypted JSON. */
  readonly sealed: string;
  readonly shownUrl: string;
  readonly on: readonly Notice["kind"][];
  readonly match?: string;
  readonly format: NonNullable<HookStatus["format"]>;
};

export type SealedHook = {
  readonly setting: string;
  readonly keyId: string | undefined;
  readonly again: () => string;
};
export type Receiver = { readonly url: string; readonly secret: string };
export type Hook = IncomingHook | OutgoingHook;

export const hookPrefix = "hook/";
export const hooksMax = 1000;

export class HookStore {
  readonly #documents: () => Documents;
  readonly #keys: Pick<SecretKeys, "open" | "seal">;

  constructor(parts: { readonly documents: () => Documents; readonly keys: Pick<SecretKeys, "open" | "seal"> }) {
    this.#documents = parts.documents;
    this.#keys = parts.keys;
  }

  get(name: string): Hook | undefined {
    const text = this.#documents().setting(`${hookPrefix}${name}`);
    return text === undefined ? undefined : (JSON.parse(text) as Hook);
  }

  /** By name. */
  all(): ReadonlyMap<string, Hook> {
    const rows = this.#documents().settings(hookPrefix, hooksMax);
    return new Map(rows.map(({ key, value }) => [key.slice(hookPrefix.length), JSON.parse(value) as Hook]));
  }

  /** Throws `unsupported` if the masters have no key. */
  seal(name: string, secret: string): string {
    return this.#keys.seal(secret, contextOf(name));
  }

  /** Throws `unsupported` if this master lacks the key. */
  open(name: string, { sealed }: { readonly sealed: string }): string {
    return this.#keys.open(sealed, contextOf(name));
  }

  receiver(name: string, hook: OutgoingHook): Receiver {
    return JSON.parse(this.open(name, hook)) as Receiver;
  }

  /**
   * Webhooks with an encrypted secret: the key id, and a function that re-encrypts the setting with the current key.
   */
  sealed(): readonly SealedHook[] {
    return [...this.all()].flatMap(([name, hook]) => {
      const { sealed } = hook;
      if (sealed === undefined) return [];
      const again = (): string => JSON.stringify({ ...hook, sealed: this.seal(name, this.open(name, { sealed })) });
      return [{ setting: `${hookPrefix}${name}`, keyId: keyOfSealed(sealed), again }];
    });
  }
}

function contextOf(name: string): string {
  return `webhook ${name}`;
}

/** Returns only the URL's origin, because the rest is often a secret. Throws `invalid`. */
export function shownUrl(text: string): string {
  const url = URL.parse(text);
  if (url === null || !/^https?:$/.test(url.protocol) || url.hostname === "") {
    throw new HeadpondError("invalid", "the receiver's address is not an HTTP URL: write https://host/path");
  }
  if (url.username !== "" || url.password !== "") {
    throw new HeadpondError("invalid", `${url.origin}: the URL must not contain a user or password`);
  }
  return url.pathname === "/" && url.search === "" ? url.origin : `${url.origin}/…`;
}
