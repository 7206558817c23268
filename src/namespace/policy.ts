/**
 * The access policy: whether access control is on, the grants, and the credentials. A policy is immutable and commands
 * replace it, so one comparison shows whether a cached decision is still valid.
 */

import type { Grant, Limit } from "../base/auth/access.ts";
import type { Path } from "../base/path.ts";
import { credentialPrefix, grantPrefix, policyKey } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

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

export type Policy = {
  /** The state's version at the last change. It increases with each change. */
  readonly version: number;
  /** False: access control is off. */
  readonly isOn: boolean;
  /** At most one for a name and path. */
  readonly grants: readonly StoredGrant[];
  readonly credentials: ReadonlyMap<string, StoredCredential>;
};

type PolicyRow = Pick<Policy, "version" | "isOn">;

/** The policy beside its rows. */
export class PolicyTable {
  readonly #rows: RowTable;
  readonly #grants = new Map<string, { readonly key: Buffer; readonly grant: Grant }>();
  current: Policy;
  #grantedPaths: ReadonlySet<string> | undefined;

  constructor(rows: RowTable) {
    this.#rows = rows;
    const row = rows.get(policyKey);
    const { version, isOn }: PolicyRow =
      row === undefined ? { version: 0, isOn: false } : (JSON.parse(row.toString("utf8")) as PolicyRow);
    for (const { key, value } of rows.list(grantPrefix, Number.POSITIVE_INFINITY)) {
      const grant = JSON.parse(value.toString("utf8")) as Grant;
      this.#grants.set(grantName(grant), { key, grant });
    }
    const credentials = rows
      .list(credentialPrefix, Number.POSITIVE_INFINITY)
      .map(({ value }) => JSON.parse(value.toString("utf8")) as StoredCredential);
    this.current = {
      version,
      isOn,
      grants: [...this.#grants.values()].map(({ grant }) => grant),
      credentials: new Map(credentials.map((credential) => [credential.id, credential])),
    };
  }

  /** Undefined while access control is off. */
  get grantedPaths(): ReadonlySet<string> | undefined {
    const { isOn, grants } = this.current;
    return isOn ? (this.#grantedPaths ??= new Set(grants.map(({ path }) => path))) : undefined;
  }

  /** Replaces the current policy with `next`, and writes the rows that differ. */
  replace(next: Policy): void {
    const { credentials } = this.current;
    for (const id of credentials.keys()) {
      if (!next.credentials.has(id)) this.#rows.set(credentialKey(id), undefined);
    }
    for (const [id, credential] of next.credentials) {
      if (credentials.get(id) !== credential) this.#rows.set(credentialKey(id), json(credential));
    }
    const names = new Set(next.grants.map(grantName));
    for (const [name, { key }] of this.#grants) {
      if (names.has(name)) continue;
      this.#rows.set(key, undefined);
      this.#grants.delete(name);
    }
    let number = 0;
    for (const grant of next.grants) {
      const name = grantName(grant);
      const known = this.#grants.get(name);
      if (known?.grant === grant) continue;
      // Paths can be longer than keys: a grant has the number of the change that made it.
      const key = known?.key ?? grantKey(next.version, number++);
      this.#grants.set(name, { key, grant });
      this.#rows.set(key, json(grant));
    }
    this.#rows.set(policyKey, json({ version: next.version, isOn: next.isOn } satisfies PolicyRow));
    this.current = next;
    this.#grantedPaths = undefined;
  }
}

/** A grant's unique key. */
export function grantName({ to, path }: { readonly to: string; readonly path: Path }): string {
  return `${to}\0${path}`;
}

function credentialKey(id: string): Buffer {
  return Buffer.concat([credentialPrefix, Buffer.from(id)]);
}

function grantKey(version: number, number: number): Buffer {
  const key = Buffer.alloc(grantPrefix.length + 12);
  grantPrefix.copy(key);
  key.writeUIntBE(version, grantPrefix.length, 6);
  key.writeUIntBE(number, grantPrefix.length + 6, 6);
  return key;
}

function json(value: object): Buffer {
  return Buffer.from(JSON.stringify(value));
}
