/**
 * Who may do what, as the state has it: whether access is limited at all, the grants, and the credentials by which callers prove who they are. A policy
 * never changes: a command puts another one in its place, so whoever kept an answer sees by one comparison whether it still holds.
 */

import type { Grant, Limit } from "../base/auth/access.ts";
import type { Path } from "../base/path.ts";
import { credentialPrefix, grantPrefix, policyKey } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

/** A way to prove a name. The secret itself is not here: only what it can be compared with. */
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
  /** At most this, whatever its name may. */
  readonly within?: readonly Limit[];
  /** For masters and workers of a cluster without certificates. */
  readonly isPart?: boolean;
  readonly madeMs: number;
  /** Name of who made it. */
  readonly madeBy: string;
};

export type Policy = {
  /** Of the state as of the last change: grows with each. */
  readonly version: number;
  /** False: everybody may do everything. */
  readonly isOn: boolean;
  /** At most one for a name and path. */
  readonly grants: readonly Grant[];
  readonly credentials: ReadonlyMap<string, StoredCredential>;
};

type PolicyRow = Pick<Policy, "version" | "isOn">;

/** The policy beside its rows. */
export class PolicyTable {
  readonly #rows: RowTable;
  readonly #grants = new Map<string, { readonly key: Buffer; readonly grant: Grant }>();
  current: Policy;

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

  /** Puts `next` in the place of the current one, and writes what is different. */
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
  }
}

/** What only one grant can have. */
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
