/** The rows of the access policy: credentials, grants and noted links. */

import type { Grant, Limit } from "../base/auth/access.ts";
import type { Path } from "../base/path.ts";

/** A credential. It stores a hash or an encrypted copy of the secret, never the plaintext. */
export type StoredCredential = {
  /** Shown wherever the credential is spoken of: of a token `hp_ID_SECRET`, or the access key id of an S3 client. */
  readonly id: string;
  readonly name: string;
  readonly groups: readonly string[];
  /** SHA-256 of the secret, hexadecimal. */
  readonly hash?: string;
  /** The secret itself, sealed: of keys that sign and are never sent. */
  readonly sealed?: string;
  readonly expiresMs?: number;
  /** Restricts the credential to these permissions, whatever its name is granted. */
  readonly within?: readonly Limit[];
  /** For masters and workers of a cluster without certificates. */
  readonly isPart?: boolean;
  readonly madeMs: number;
  /** Name of its creator. */
  readonly madeBy: string;
  /** Id of the token that created it, and with which it ends. */
  readonly madeWith?: string;
  /** Set if a user of this external issuer created it for itself. */
  readonly issuer?: string;
};

/** A grant with the fields that master/auth/stored-grants.ts adds. The state machine stores them without reading them. */
export type StoredGrant = Grant & {
  readonly spelled?: string;
  readonly isLocal?: boolean;
  /** It comes from `access.grants`, and is revoked when it leaves that setting. */
  readonly isConfigured?: boolean;
};

/** A path that leads through a symbolic link of a `file://` store which not every reader may follow. */
export type NotedLink = {
  readonly path: Path;
  /** The paths of the place that it leads to. Empty if the grants hide the link from everybody. */
  readonly targets: readonly Path[];
  /**
   * The links below the path could not be checked for a new token, so it is hidden from those made at or after this time.
   * If the path is no link, it is its own target.
   */
  readonly uncheckedSinceMs?: number;
};

/** A grant's unique key. */
export function grantName({ to, path }: { readonly to: string; readonly path: Path }): string {
  return `${to}\0${path}`;
}
