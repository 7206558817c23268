/**
 * The access policy: whether access control is on, the grants, and the credentials. Each change makes a new `Policy`, so
 * one comparison shows whether a cached decision is still valid. All of them read the same index, which is current.
 */

import type { Path } from "../base/path.ts";
import { type AccessDelta, AccessIndex } from "./access-index.ts";
import { grantName, type NotedLink, type StoredCredential, type StoredGrant } from "./access-rows.ts";
import { credentialPrefix, grantPrefix, notedLinkPrefix, policyKey } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

type PolicyRow = { readonly version: number; readonly isOn: boolean };

export class Policy {
  /** The state's version at the last change. It increases with each change. */
  readonly version: number;
  /** False: access control is off. */
  readonly isOn: boolean;
  readonly index: Omit<AccessIndex, "apply" | "setLink">;

  constructor({ version, isOn }: PolicyRow, index = new AccessIndex({ version, grants: [], credentials: [] })) {
    this.version = version;
    this.isOn = isOn;
    this.index = index;
  }

  /** Of all users, at most one for a name and path. To decide on a request, ask `index`. */
  get grants(): readonly StoredGrant[] {
    return this.index.allGrants();
  }

  get credentials(): ReadonlyMap<string, StoredCredential> {
    return this.index.credentials;
  }

  /** Undefined if they are not known: there were too many, or the state was replaced. */
  changesSince(earlier: Policy): AccessDelta[] | undefined {
    return earlier.index === this.index ? this.index.changesSince(earlier.version) : undefined;
  }
}

/** The policy beside its rows. */
export class PolicyTable {
  current: Policy;
  readonly #rows: RowTable;
  readonly #index: AccessIndex;
  /** Paths can be longer than keys, so these rows have the number of the change that made them. */
  readonly #grantKeys = new Map<string, Buffer>();
  readonly #linkKeys = new Map<string, Buffer>();

  constructor(rows: RowTable) {
    this.#rows = rows;
    const row = rows.get(policyKey);
    const header = row === undefined ? { version: 0, isOn: false } : (JSON.parse(row.toString("utf8")) as PolicyRow);
    const read = <T>(prefix: Buffer): (readonly [Buffer, T])[] =>
      rows.list(prefix, Number.POSITIVE_INFINITY).map(({ key, value }) => [key, JSON.parse(value.toString("utf8"))]);
    const grants = read<StoredGrant>(grantPrefix);
    for (const [key, grant] of grants) this.#grantKeys.set(grantName(grant), key);
    this.#index = new AccessIndex({
      version: header.version,
      grants: grants.map(([, grant]) => grant),
      credentials: read<StoredCredential>(credentialPrefix).map(([, credential]) => credential),
    });
    for (const [key, link] of read<NotedLink>(notedLinkPrefix)) {
      this.#linkKeys.set(link.path, key);
      this.#index.setLink(link.path, link);
    }
    this.current = new Policy(header, this.#index);
  }

  /** Writes only the rows that change. An undefined link is removed. */
  apply(delta: AccessDelta, isOn: boolean, links: ReadonlyMap<Path, NotedLink | undefined>): void {
    const { version } = delta;
    let number = 0;
    const store = (prefix: Buffer, keys: Map<string, Buffer>, name: string, value: object | undefined): void => {
      const key = value ? keys.getOrInsertComputed(name, () => numberedKey(prefix, version, number++)) : keys.get(name);
      if (key !== undefined) this.#rows.set(key, value && json(value));
      if (value === undefined) keys.delete(name);
    };
    for (const { before, after } of delta.credentials)
      this.#rows.set(credentialKey((after ?? (before as StoredCredential)).id), after && json(after));
    for (const { before, after } of delta.grants)
      store(grantPrefix, this.#grantKeys, grantName(after ?? (before as StoredGrant)), after);
    for (const [path, link] of links) {
      store(notedLinkPrefix, this.#linkKeys, path, link);
      this.#index.setLink(path, link);
    }
    this.#rows.set(policyKey, json({ version, isOn } satisfies PolicyRow));
    this.#index.apply(delta);
    this.current = new Policy({ version, isOn }, this.#index);
  }
}

function credentialKey(id: string): Buffer {
  return Buffer.concat([credentialPrefix, Buffer.from(id)]);
}

function numberedKey(prefix: Buffer, version: number, number: number): Buffer {
  const key = Buffer.alloc(prefix.length + 12);
  prefix.copy(key);
  key.writeUIntBE(version, prefix.length, 6);
  key.writeUIntBE(number, prefix.length + 6, 6);
  return key;
}

function json(value: object): Buffer {
  return Buffer.from(JSON.stringify(value));
}
