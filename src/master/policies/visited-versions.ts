/**
 * Chooses the versions of a long series (models/model-finder.ts) that policies visit: the newest, those that a policy
 * keeps, and those that an alias needs. The others cost neither CPU time nor requests to the store.
 */

import { type Alias, splitAlias } from "../../base/models/aliases.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { baseName, isWithin, joinPath, type Path, pathNames } from "../../base/path.ts";
import type { Listing } from "../models/directory-index.ts";
import { isNewer } from "../rollout/holds.ts";
import type { Rule } from "../rollout/versions.ts";
import { type PublishedVersion, readyMsFor } from "./version-store.ts";

/** Visited besides the kept ones, so that a version that turns out to be unfit has a predecessor to fall back to. */
const spareVersions = 4;

export type SeriesFacts = {
  readonly series: Path;
  readonly listing: Listing;
  readonly rules: readonly Rule[];
  readonly published: readonly PublishedVersion[];
  /** Paths that are visited in any case, such as those of `neededByAlias`. They may lie anywhere. */
  readonly named: Iterable<Path>;
  /** Whether `spareVersions` are visited. */
  readonly hasSpares: boolean;
  /** Whether the search for the newest complete version ends at this one. */
  readonly isLast: (name: string, rule: Rule) => Promise<boolean>;
};

/** The names of the versions to visit. */
export async function visitedVersions(facts: SeriesFacts): Promise<Set<string>> {
  const { series, listing, rules, published, named } = facts;
  const depth = pathNames(series).length;
  const visited = new Set<string>();
  for (const path of [...named, ...rules.flatMap(({ patterns }) => patterns.map(({ base }) => base))]) {
    const name = isWithin(path, series) ? pathNames(path)[depth] : undefined;
    if (name !== undefined) visited.add(name);
  }
  for (const rule of rules) {
    const { name: policy, owner, keep = 1 } = rule.policy;
    const patterns = rule.patterns.filter((each) => isWithin(series, each.base) && each.mayMatchBelow(series));
    if (patterns.length === 0) continue;
    const matches = (path: Path): boolean => patterns.some((each) => each.mayMatchBelow(path));
    const own = published.filter(({ path }) => path !== series && matches(path));
    const ready = own.filter((each) => (owner === undefined ? each.readyMs : readyMsFor(each, policy)) !== undefined);
    for (const { path } of [...ready.slice(-keep), ...own.slice(-1)]) visited.add(baseName(path));
    // It may be the first of a new training run, which the rollout's status names.
    if (listing.latecomer !== undefined && facts.hasSpares) visited.add(listing.latecomer);
    for (const names of listing.versions.values()) {
      let count = 0;
      let hasEnded = false;
      for (
        let i = names.length - 1;
        i >= 0 && (!hasEnded || count < keep + (facts.hasSpares ? spareVersions : 0));
        i--
      ) {
        const name = names[i] as string;
        if (!matches(joinPath(series, name))) continue;
        visited.add(name);
        count++;
        hasEnded ||= await facts.isLast(name, rule);
      }
    }
  }
  return visited;
}

/** The versions that an alias points to, waits for, is held at, or returns to in the next rollback. */
export function neededByAlias(alias: Alias): Path[] {
  const { path, target, next, heldAt } = alias;
  // Once the alias has passed its hold, only the name of that version matters.
  const hold = heldAt && isNewer(target, heldAt, splitAlias(path).series) ? undefined : heldAt;
  return [target, next, hold, versionBefore(alias)].flatMap((version) => version?.path ?? []);
}
