/**
 * The audience of a path: the users, groups and scoped tokens that may read it, and those that may write it. Paths have
 * the same audience if the same names have these permissions, through whichever grants. Pure.
 */

import { getOrCreate } from "../maps.ts";
import { type Path, parentPath, rootPath } from "../path.ts";
import { contains, type Grant, type Limit } from "./access.ts";

/** A token that may have a narrower scope than its owner. */
export type ScopedToken = {
  readonly id: string;
  readonly name: string;
  readonly groups: readonly string[];
  readonly madeBy: string;
  readonly within?: readonly Limit[];
};

/** A set that has `everyone` has no other name. */
export type Audience = { readonly readers: ReadonlySet<string>; readonly writers: ReadonlySet<string> };

type TokenLimit = Limit & { readonly token: ScopedToken };

export class Audiences {
  readonly #grants: ReadonlyMap<Path, readonly Grant[]>;
  readonly #limits: ReadonlyMap<Path, readonly TokenLimit[]>;
  /** At most one for each path that a grant or a token names. */
  readonly #known = new Map<Path, Audience>();

  constructor(grants: readonly Grant[], tokens: Iterable<ScopedToken>) {
    const limits = [...tokens].flatMap((token) => token.within?.map((limit) => ({ ...limit, token })) ?? []);
    this.#grants = Map.groupBy(grants, ({ path }) => path);
    this.#limits = Map.groupBy(limits, ({ path }) => path);
  }

  /** The paths at which the audience may differ from the parent's. */
  get boundaries(): Path[] {
    return [...new Set([...this.#grants.keys(), ...this.#limits.keys()])];
  }

  of(path: Path): Audience {
    const named: Path[] = [];
    for (let at: Path | undefined = path; at !== undefined; at = parentPath(at))
      if (this.#grants.has(at) || this.#limits.has(at)) named.push(at);
    return getOrCreate(this.#known, named[0] ?? rootPath, () =>
      audienceOf(
        named.flatMap((at) => this.#grants.get(at) ?? []),
        named.flatMap((at) => this.#limits.get(at) ?? []),
      ),
    );
  }
}

/** Equal for equal audiences. */
export function formatAudience({ readers, writers }: Audience): string {
  return JSON.stringify([[...readers].sort(), [...writers].sort()]);
}

/**
 * Without the tokens that can only read. Their owners are among the readers, and creating such a token must not break a
 * team's own links.
 */
export function mainReaders({ readers, writers }: Audience): string[] {
  return [...readers].filter((name) => !name.startsWith(" ") || writers.has(name));
}

function audienceOf(grants: readonly Grant[], limits: readonly TokenLimit[]): Audience {
  const readers = new Set(grants.map(({ to }) => to));
  const writers = new Set(grants.filter(({ right }) => contains(right, "write")).map(({ to }) => to));
  const scoped = { readers: new Set<string>(), writers: new Set<string>() };
  for (const { token, right } of limits) {
    const names = ["everyone", token.name, ...token.groups.map((group) => `group:${group}`)];
    const mayWrite = names.some((name) => writers.has(name));
    // Readers can create tokens for themselves, and must not divide another team's files with them.
    if (!mayWrite && (token.madeBy === token.name || !names.some((name) => readers.has(name)))) continue;
    // No grantee begins with a space.
    scoped.readers.add(` ${token.id}`);
    if (mayWrite && contains(right, "write")) scoped.writers.add(` ${token.id}`);
  }
  const join = (names: Set<string>, tokens: Set<string>) =>
    new Set(names.has("everyone") ? ["everyone"] : [...names, ...tokens]);
  return { readers: join(readers, scoped.readers), writers: join(writers, scoped.writers) };
}
