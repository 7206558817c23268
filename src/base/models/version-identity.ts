/** Says whether two versions are the same. The masters give each its `contents` and `equivalents` (docs/formats/rollouts.md). Pure. */

import type { Path } from "../path.ts";
import { type Alias, type AliasSwitch, type ModelVersion, splitAlias } from "./aliases.ts";

type Resolved = { readonly commit?: string | undefined; readonly equivalents?: readonly string[] | undefined };

/** The commits of one version, oldest first. Engines on any of them need no restart. */
export function commitsOfVersion({ commit, equivalents = [] }: Resolved): string[] {
  return [...new Set(equivalents.concat(commit ?? []))];
}

export function isCommitOf(version: Resolved, commit: string | undefined): boolean {
  return commit !== undefined && commitsOfVersion(version).includes(commit);
}

/** Housekeeping gives a version directory another commit, but leaves it the same version. */
export function isSameVersion(a: ModelVersion | undefined, b: ModelVersion | undefined, series: Path): boolean {
  const mayBeEqual = a?.contents === undefined || b?.contents === undefined || hasSameContents(a, b);
  return mayBeEqual && isSameOrChanged(a, b, series);
}

/** Under any two names. */
export function hasSameContents(a: ModelVersion, b: ModelVersion): boolean {
  return (Boolean(a.commit) && a.commit === b.commit) || (a.contents !== undefined && a.contents === b.contents);
}

/** A rejection applies to its contents under every name, and to its directory unless it rejects only a change to that. */
export function isRejectedIn(
  rejections: readonly (ModelVersion & { readonly isChange?: boolean })[],
  version: ModelVersion | undefined,
  series: Path,
): boolean {
  if (version === undefined) return false;
  return rejections.some(
    (each) => hasSameContents(each, version) || (each.isChange !== true && isSameOrChanged(each, version, series)),
  );
}

export function withoutContents({ contents: _, ...version }: ModelVersion): ModelVersion {
  return version;
}

/** Like `isSameVersion`, but a version directory may have other contents. */
export function isSameOrChanged(a: ModelVersion | undefined, b: ModelVersion | undefined, series: Path): boolean {
  if (a === undefined || b === undefined) return a === b;
  return a.path === b.path && (a.path !== series || a.commit === b.commit);
}

/** The rollback target, if any. Repeated rollbacks go further back instead of toggling. */
export function versionBefore({
  path,
  target,
  history,
}: Pick<Alias, "path" | "target" | "history">): ModelVersion | undefined {
  const { series } = splitAlias(path);
  const way = versionsServed(history, series);
  return way[way.findLastIndex((version) => isSameOrChanged(version, target, series)) - 1];
}

/**
 * The versions of a history, oldest first, without those that a return to an earlier one has undone. Each
 * directory appears once, and so do equal contents that followed each other.
 */
export function versionsServed(history: readonly AliasSwitch[], series: Path): ModelVersion[] {
  const way: ModelVersion[] = [];
  for (const { from, to } of history) {
    if (way.length === 0 && from !== undefined) way.push(from);
    const known = way.findIndex((version) => isSameOrChanged(version, to, series));
    if (known >= 0) way.length = known;
    if (way.slice(-1).some((last) => hasSameContents(last, to))) way.pop();
    way.push(to);
  }
  return way;
}
