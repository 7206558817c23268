/**
 * Orders the versions of one model, and holds back those that only a comparison with the others shows to be unfit:
 * versions whose names have no certain place in the order, and versions that lack files of the one before. Pure.
 */

import { isModelWeights } from "../../base/models/model-files.ts";
import { requirementsOf } from "../../base/models/uploads.ts";
import { hasSameContents } from "../../base/models/version-identity.ts";
import { compareVersionNames, isOrderedName, schemeOf, stemOf, versionOrder } from "../../base/models/version-names.ts";
import { baseName, type Path, parentPath, relativePath } from "../../base/path.ts";
import { whyIncomplete } from "./completeness.ts";
import type { Version } from "./versions.ts";

export type OrderContext = {
  /** The path that the model's alias points to. Its name decides which naming scheme counts. */
  readonly aliased: Path | undefined;
  readonly marker: string | undefined;
  /** The requirements of the last published version, in case it has been deleted. */
  readonly required: readonly string[];
};

/** Uploads that overlap may finish out of order by this much. */
export const overlapMaxMs = 60_000;

/** Ignored versions first, then the others with the newest last. */
export function arrangeVersions(versions: readonly Version[], context: OrderContext): Version[] {
  const strays = versions.filter(({ ignored }) => ignored !== undefined);
  const placed = placeOnce(
    versions.filter(({ ignored }) => ignored === undefined).sort(compareVersions),
    context.aliased,
  );
  const ordered = placed.filter(({ ignored }) => ignored === undefined);
  return [...strays, ...placed.filter(({ ignored }) => ignored !== undefined), ...requireFiles(ordered, context)];
}

/** Newest last: a Hub repository's `main`, by name for version names, otherwise by publication time. */
export function compareVersions(a: Version, b: Version): number {
  if (a.isMain !== b.isMain) return a.isMain === true ? 1 : -1;
  if (a.path === b.path)
    return Number(a.isCurrent) - Number(b.isCurrent) || (a.publishedMs ?? 0) - (b.publishedMs ?? 0);
  if (isNamed(a) && isNamed(b)) return compareVersionNames(baseName(a.path), baseName(b.path));
  return (a.publishedMs ?? modifiedMsOf(a)) - (b.publishedMs ?? modifiedMsOf(b));
}

export function modifiedMsOf({ files }: Pick<Version, "files">): number {
  return files.reduce((latest, { modifiedMs }) => Math.max(latest, modifiedMs), 0);
}

/**
 * The version whose weights were written last, if its name puts it before `latest` and no alias has served it: the
 * checkpoint of a run that has restarted its step count. Other files change through housekeeping.
 */
export function overtakenVersion(versions: readonly Version[], latest: Version): Version | undefined {
  const writtenMs = ({ files }: Version): number =>
    modifiedMsOf({ files: files.filter(({ path }) => isModelWeights(path)) });
  const whole = versions.filter((each) => each.isCurrent && each.waits === undefined && isNamed(each));
  const last = whole.reduce((a, b) => (writtenMs(b) > writtenMs(a) ? b : a), latest);
  const isOlder = isNamed(latest) && compareVersions(last, latest) < 0;
  const isKnown = last.isAliased || (last.leftMs ?? last.rejection) !== undefined;
  return isOlder && !isKnown && writtenMs(last) > writtenMs(latest) + overlapMaxMs ? last : undefined;
}

export function namesOf({ path, files }: Pick<Version, "path" | "files">): string[] {
  return files.map((file) => relativePath(file.path, path));
}

function isNamed({ path, series }: Version): boolean {
  return parentPath(path) === series && isOrderedName(baseName(path));
}

/** Of the names without an order, those that only repeat the contents of another version do not compete. */
function placeOnce(sorted: readonly Version[], aliased: Path | undefined): readonly Version[] {
  const placed = place(sorted, aliased);
  if (!placed.some(({ ignored }) => ignored !== undefined)) return placed;
  const counts = Map.groupBy(sorted, ({ path }) => schemeOf(baseName(path)));
  const schemeRank = ({ path }: Version): number => {
    const alike = counts.get(schemeOf(baseName(path))) ?? [];
    return alike.some((each) => each.path === aliased) ? sorted.length : alike.length;
  };
  // Shorter tags, such as `1.2` beside `1.2.0`, are those that move.
  const preferred = placed.toSorted(
    (a, b) =>
      Number(a.ignored !== undefined) - Number(b.ignored !== undefined) ||
      schemeRank(b) - schemeRank(a) ||
      b.path.length - a.path.length,
  );
  const duplicates = placed.flatMap((version): Version[] => {
    const twin = version.ignored && preferred.find((each) => each.isCurrent && hasSameContents(each, version));
    if (twin === undefined || twin === version) return [];
    return [{ ...version, ignored: "duplicate", waits: `it has the same contents as ${baseName(twin.path)}` }];
  });
  const rest = sorted.filter(
    ({ path, commit }) => !duplicates.some((each) => each.path === path && each.commit === commit),
  );
  return [...duplicates, ...place(rest, aliased)];
}

/** Published versions that cannot be compared with the current one count as older. Unpublished ones are ignored. */
function place(sorted: readonly Version[], aliased: Path | undefined): readonly Version[] {
  if (sorted.length < 2 || !sorted.every(isNamed)) return sorted;
  const published = sorted.filter(({ publishedMs }) => publishedMs !== undefined);
  const current =
    sorted.find(({ path }) => path === aliased) ??
    published.toSorted((a, b) => (a.publishedMs ?? 0) - (b.publishedMs ?? 0)).at(-1);
  const nameOf = ({ path }: Version): string => baseName(path);
  const schemes = [...Map.groupBy(sorted, (version) => schemeOf(nameOf(version))).values()];
  const main = schemes.find((each) => (current === undefined ? schemes.length === 1 : each.includes(current))) ?? [];
  const isTied = (a: Version, b: Version | undefined): boolean =>
    b !== undefined && a.path !== b.path && versionOrder(nameOf(a), nameOf(b)) === undefined;
  const judged = (version: Version, rival: Version | undefined): Version => {
    if (rival === undefined || version.path === current?.path || version.publishedMs !== undefined) return version;
    const remedy = "rename one of them, or set the alias by hand";
    const waits = `the names do not say whether ${nameOf(version)} is newer than ${nameOf(rival)}: ${remedy}`;
    return { ...version, ignored: "ambiguous", waits: version.waits ?? waits };
  };
  const foreign = schemes.flatMap((each) => {
    const rival = current ?? schemes.find((other) => other !== each)?.at(-1);
    return each === main ? [] : each.map((version) => judged(version, rival));
  });
  const own = main.map((version, i) =>
    judged(
      version,
      [current, main[i - 1], main[i + 1]].find((other) => isTied(version, other)),
    ),
  );
  const tied = own.filter((version) => isTied(version, current));
  return [...foreign, ...tied, ...own.filter((version) => !tied.includes(version))];
}

/** An alias that was set by hand, or a marker file, confirms that missing files were dropped on purpose. */
function requireFiles(ordered: readonly Version[], { marker, required }: OrderContext): Version[] {
  const lastPublished = ordered.findLastIndex(({ publishedMs }) => publishedMs !== undefined);
  let before = ordered[lastPublished];
  // The parent of numbered versions is one model until it has a second one. Its folders are then no requirements.
  const stems = new Set(ordered.filter(isNamed).flatMap(({ path }) => stemOf(baseName(path)) ?? []));
  const recorded = required.filter((name) => !stems.has(stemOf(name.split("/", 1)[0] ?? "") ?? ""));
  return ordered.map((version, i) => {
    if (i <= lastPublished || version.waits !== undefined) return version;
    const previous = {
      name: before !== undefined && isNamed(before) ? baseName(before.path) : "the previous version",
      required: before === undefined ? recorded : requirementsOf(namesOf(before)),
    };
    const waits = version.isAliased ? undefined : whyIncomplete({ names: namesOf(version) }, { marker, previous });
    if (waits === undefined) before = version;
    return waits === undefined ? version : { ...version, waits };
  });
}
