/**
 * The grants, credentials and noted links in memory, with the indexes that keep the cost of a request or a change
 * independent of other users. It also remembers its latest changes, for those that derive something from it.
 */

import { granteesOf } from "../base/auth/access.ts";
import { Audiences } from "../base/auth/audiences.ts";
import { expiryOf, lineageOf } from "../base/auth/lineage.ts";
import { addTo, removeFrom } from "../base/maps.ts";
import type { Path } from "../base/path.ts";
import { PathIndex, PathMap } from "../base/path-index.ts";
import { grantName, type NotedLink, type StoredCredential, type StoredGrant } from "./access-rows.ts";

/** Without `before` it was added, and without `after` it was removed. */
export type Replaced<T> = { readonly before: T | undefined; readonly after: T | undefined };

/** The net effect of one command. Each grant and credential occurs at most once. */
export type AccessDelta = {
  readonly version: number;
  /** Access control was turned on or off. */
  readonly isSwitched: boolean;
  readonly grants: readonly Replaced<StoredGrant>[];
  readonly credentials: readonly Replaced<StoredCredential>[];
};

/** At least so many changes are remembered. */
const deltasMax = 4096;

export class AccessIndex {
  readonly audiences = new Audiences(({ id }) => this.expiryOf(id));
  /** By `grantName`, the oldest first. */
  readonly #grants = new Map<string, { readonly grant: StoredGrant; readonly position: number }>();
  readonly #grantsTo = new Map<string, Set<string>>();
  readonly #grantsAt = new PathIndex<StoredGrant>();
  readonly #credentials = new Map<string, StoredCredential>();
  /** By user and by `group:NAME`. */
  readonly #credentialsOf = new Map<string, Set<StoredCredential>>();
  readonly #children = new Map<string, Set<StoredCredential>>();
  readonly #links = new PathMap<NotedLink>();
  readonly #deltas: AccessDelta[] = [];
  /** `#deltas` has every change after this version. */
  #sinceVersion: number;
  #positions = 0;

  constructor({ version, grants, credentials }: Pick<AccessDelta, "version"> & Contents) {
    this.#sinceVersion = version;
    for (const after of grants) this.#replaceGrant({ before: undefined, after });
    for (const after of credentials) this.#replaceCredential({ before: undefined, after });
  }

  get credentials(): ReadonlyMap<string, StoredCredential> {
    return this.#credentials;
  }

  get links(): Omit<PathMap<NotedLink>, "set"> {
    return this.#links;
  }

  get grantCount(): number {
    return this.#grants.size;
  }

  /** The oldest first. */
  allGrants(): StoredGrant[] {
    return Array.from(this.#grants.values(), ({ grant }) => grant);
  }

  grant(name: string): StoredGrant | undefined {
    return this.#grants.get(name)?.grant;
  }

  /** To exactly these grantees, the oldest first. */
  grantsTo(grantees: readonly string[]): StoredGrant[] {
    return this.#inOrder(grantees.flatMap((to) => [...(this.#grantsTo.get(to) ?? [])]));
  }

  get grantsByPath(): Omit<PathIndex<StoredGrant>, "add" | "delete"> {
    return this.#grantsAt;
  }

  /** Without repetitions, the oldest first. */
  sorted(grants: readonly StoredGrant[]): StoredGrant[] {
    return this.#inOrder(grants.map(grantName));
  }

  /** The credentials that a grant to this grantee is for. */
  credentialsOf(grantee: string): Iterable<StoredCredential> {
    return grantee === "everyone" ? this.#credentials.values() : (this.#credentialsOf.get(grantee) ?? []);
  }

  /** The credentials that were created with this token. */
  childrenOf(id: string): Iterable<StoredCredential> {
    return this.#children.get(id) ?? [];
  }

  /** When it ends, by itself or with a token that created it. 0 if one of them was revoked. */
  expiryOf(id: string): number {
    const credential = this.#credentials.get(id);
    const lineage = credential && lineageOf(credential, this.#credentials);
    return lineage === undefined ? 0 : expiryOf(lineage);
  }

  /** The oldest first. Undefined if they are no longer known. */
  changesSince(version: number): AccessDelta[] | undefined {
    if (version < this.#sinceVersion) return undefined;
    return this.#deltas.slice(this.#deltas.findLastIndex((delta) => delta.version <= version) + 1);
  }

  apply(delta: AccessDelta): void {
    for (const each of delta.grants) this.#replaceGrant(each);
    for (const each of delta.credentials) this.#replaceCredential(each);
    if (this.#deltas.push(delta) === 2 * deltasMax)
      this.#sinceVersion = this.#deltas.splice(0, deltasMax).at(-1)?.version ?? delta.version;
  }

  setLink(path: Path, link: NotedLink | undefined): void {
    this.#links.set(path, link);
  }

  #inOrder(names: readonly string[]): StoredGrant[] {
    return [...new Set(names)]
      .flatMap((name) => this.#grants.get(name) ?? [])
      .sort((a, b) => a.position - b.position)
      .map(({ grant }) => grant);
  }

  #replaceGrant({ before, after }: Replaced<StoredGrant>): void {
    if (before !== undefined) {
      this.audiences.changeGrant("delete", before);
      this.#grantsAt.delete(before.path, before);
    }
    if (after !== undefined) {
      const name = grantName(after);
      this.#grants.set(name, { grant: after, position: this.#grants.get(name)?.position ?? this.#positions++ });
      addTo(this.#grantsTo, after.to, name);
      this.#grantsAt.add(after.path, after);
      this.audiences.changeGrant("add", after);
    } else if (before !== undefined) {
      this.#grants.delete(grantName(before));
      removeFrom(this.#grantsTo, before.to, grantName(before));
    }
  }

  #replaceCredential({ before, after }: Replaced<StoredCredential>): void {
    const index = (credential: StoredCredential, change: typeof addTo): void => {
      for (const to of granteesOf(credential)) if (to !== "everyone") change(this.#credentialsOf, to, credential);
      if (credential.madeWith !== undefined) change(this.#children, credential.madeWith, credential);
      this.audiences.changeToken(change === addTo ? "add" : "delete", credential);
    };
    if (before !== undefined) index(before, removeFrom);
    if (after !== undefined) index(after, addTo);
    if (after !== undefined) this.#credentials.set(after.id, after);
    else if (before !== undefined) this.#credentials.delete(before.id);
  }
}

type Contents = { readonly grants: readonly StoredGrant[]; readonly credentials: readonly StoredCredential[] };
