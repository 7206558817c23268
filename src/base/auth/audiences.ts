/**
 * The audience of a path: the users, groups and scoped tokens that may read it, and those that may write it. Paths have
 * the same audience if the same names have these permissions, through whichever grants. An expired token counts for
 * nothing. A comparison skips the grants above both paths, and ends at the first difference. Pure.
 */

import { isWithin, type Path, rootPath } from "../path.ts";
import { PathMap } from "../path-index.ts";
import { contains, type Grant, granteesOf, type Limit } from "./access.ts";

/** A token that may have a narrower scope than its owner. */
export type ScopedToken = {
  readonly id: string;
  readonly name: string;
  readonly groups: readonly string[];
  readonly madeBy: string;
  readonly within?: readonly Limit[];
};

export type Role = "readers" | "writers";

/** A path that a grant or a token names, with those that name it. */
type Boundary = { readonly path: Path } & Record<
  Role,
  { readonly grantees: Set<string>; readonly tokens: Set<ScopedToken> }
>;

/** A site is the user `site:NAME` at its home. */
export const siteUserPrefix = "site:";

export function isSiteUser(name: string): boolean {
  return name.startsWith(siteUserPrefix);
}

/** Whatever its owner is granted. */
export function hasInScope({ within = [] }: ScopedToken, path: Path): boolean {
  return within.some((limit) => isWithin(path, limit.path));
}

export class Audiences {
  readonly #boundaries = new PathMap<Boundary>();
  readonly #expiryOf: (token: ScopedToken) => number;

  constructor(expiryOf: (token: ScopedToken) => number) {
    this.#expiryOf = expiryOf;
  }

  /** Valid until the next change. */
  of(path: Path, nowMs: number): Audience {
    return new Audience(this.#above(path), (token) => this.#expiryOf(token) > nowMs);
  }

  /** Tests the paths at and below `path` at which the audience may differ from the parent's. */
  someBoundaryWithin(path: Path, test: (boundary: Path) => boolean): boolean {
    return this.#boundaries.paths.someWithin(path, test);
  }

  /** The nearest path at or above `path` on which a token's own scope allows writing, whatever its owner is granted. */
  writeScopeOf(path: Path): Path | undefined {
    return this.#above(path).find(({ writers }) => writers.tokens.size > 0)?.path;
  }

  /** Such paths at and below `path`. */
  writeScopesWithin(path: Path): Path[] {
    return this.#boundaries.within(path).flatMap((boundary) => (boundary.writers.tokens.size > 0 ? boundary.path : []));
  }

  changeGrant(change: "add" | "delete", grant: Grant): void {
    this.#change(grant, ({ grantees }) => grantees[change](grant.to));
  }

  changeToken(change: "add" | "delete", token: ScopedToken): void {
    for (const limit of token.within ?? []) this.#change(limit, ({ tokens }) => tokens[change](token));
  }

  /** The nearest first. */
  #above(path: Path): Boundary[] {
    return this.#boundaries.paths
      .above(path)
      .map((at) => this.#boundaries.get(at) as Boundary)
      .reverse();
  }

  #change({ path, right }: Limit, change: (users: Boundary[Role]) => void): void {
    const nobody = (): Boundary[Role] => ({ grantees: new Set(), tokens: new Set() });
    const boundary = this.#boundaries.get(path) ?? { path, readers: nobody(), writers: nobody() };
    const { readers, writers } = boundary;
    change(readers);
    if (contains(right, "write")) change(writers);
    this.#boundaries.set(path, readers.grantees.size + readers.tokens.size === 0 ? undefined : boundary);
  }
}

export class Audience {
  /** The nearest first. */
  readonly #boundaries: readonly Boundary[];
  readonly #isValid: (token: ScopedToken) => boolean;

  constructor(boundaries: readonly Boundary[], isValid: (token: ScopedToken) => boolean) {
    this.#boundaries = boundaries;
    this.#isValid = isValid;
  }

  /** The topmost path that has this audience through the same grants. */
  get boundary(): Path {
    return this.#boundaries[0]?.path ?? rootPath;
  }

  /** Also through a grant to `everyone`. */
  has(role: Role, grantee: string): boolean {
    return this.#boundaries.some(({ [role]: { grantees } }) => grantees.has(grantee) || grantees.has("everyone"));
  }

  hasToken(role: Role, token: ScopedToken): boolean {
    if (!this.#boundaries.some((boundary) => boundary[role].tokens.has(token)) || !this.#isValid(token)) return false;
    const owners = granteesOf(token);
    if (owners.some((owner) => this.has("writers", owner))) return true;
    // Readers can create tokens for themselves, and must not divide another team's files with them.
    return role === "readers" && token.madeBy !== token.name && owners.some((owner) => this.has(role, owner));
  }

  /** Without the grants that also cover one of `others`. A name may be repeated. */
  *grantees(role: Role, others: readonly Audience[] = []): Generator<string, undefined> {
    for (const boundary of this.#beside(others)) yield* boundary[role].grantees;
  }

  /** Without the tokens whose same limit also covers one of `others`. */
  *tokens(role: Role, others: readonly Audience[] = []): Generator<ScopedToken, undefined> {
    for (const boundary of this.#beside(others))
      for (const token of boundary[role].tokens) if (this.hasToken(role, token)) yield token;
  }

  hasWritersOf(other: Audience): boolean {
    return this.#equals("writers", other);
  }

  hasUsersOf(other: Audience): boolean {
    return this.#equals("writers", other) && this.#equals("readers", other);
  }

  /** Equal for equal readers, or writers. Its cost grows with their number, unlike that of a comparison. */
  format(role: Role): string {
    if (this.has(role, "everyone")) return "everyone";
    // No grantee begins with a space.
    const tokens = Array.from(this.tokens(role), ({ id }) => ` ${id}`);
    return JSON.stringify([...new Set([...this.grantees(role), ...tokens])].sort());
  }

  #equals(role: Role, other: Audience): boolean {
    if (this.has(role, "everyone") && other.has(role, "everyone")) return true;
    const pairs = [[this, other] as const, [other, this] as const];
    const hasGrantees = (one: Audience, two: Audience): boolean =>
      !one.has(role, "everyone") &&
      !Iterator.from(one.grantees(role, [two])).some((grantee) => !two.has(role, grantee));
    return (
      pairs.every(([one, two]) => hasGrantees(one, two)) &&
      pairs.every(([one, two]) => !Iterator.from(one.tokens(role, [two])).some((token) => !two.hasToken(role, token)))
    );
  }

  #beside(others: readonly Audience[]): Boundary[] {
    return this.#boundaries.filter((boundary) => !others.some((other) => other.#boundaries.includes(boundary)));
  }
}
