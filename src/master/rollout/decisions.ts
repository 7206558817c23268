/** Decides which versions of one model a policy loads, retains and frees. Pure. */

import { isSameVersion } from "../../base/models/version-identity.ts";
import type { BaseModel } from "../state/job-document.ts";
import { isAmong } from "./state.ts";
import { isInStore, type ModelVersions, type Version } from "./versions.ts";

export type Decision = ModelVersions & {
  /** The newest complete version, even if it is rejected or must wait for the running rollout. */
  readonly latest?: Version | undefined;
  /** The version that the policy is at: that of its running rollout, or else the newest one that is not rejected. */
  readonly newest: Version | undefined;
  /** The newest version that appears complete. It becomes `latest` once its contents are checked. */
  readonly candidate: Version | undefined;
  /** To be loaded onto the policy's targets, most important first. */
  readonly wanted: readonly Version[];
  /** Those of `wanted` that a name waits for. Newer versions must not take their space and bandwidth. */
  readonly awaited?: readonly Version[];
  /** Those of `wanted` that names serve while none moves to `newest`. A worker that lacks them needs them first. */
  readonly served?: readonly Version[];
  /** Protected from eviction. */
  readonly held: readonly Version[];
  /** Why each of these versions is not loaded, although its policy wants it. */
  readonly overQuota?: ReadonlyMap<Version, string>;
  /** To be freed. */
  readonly leaving: readonly Version[];
  /** When the next version is due to be freed; undefined if none is scheduled. */
  readonly againMs: number | undefined;
};

/** `replaceable`: its names may all switch to a version that only lacks space. `next`: a name is loading it. */
export type NameUse = "served" | "replaceable" | "next";

export type PolicyInputs = {
  readonly nowMs: number;
  /** Whether the version does not fit on its targets. */
  readonly lacksSpace: (version: Version) => boolean;
  /** Whether its contents have been checked. Default: assume that they are sound. */
  readonly isChecked?: (version: Version) => boolean;
  /** What the names that the policy moves say of the versions that they serve or load. Default: it moves none. */
  readonly useOf?: (version: Version) => NameUse | undefined;
};

/** The latest other version that was READY, preferably one that is still retained: the targets probably have it. */
export function baseOf({ versions, held }: Decision, version: Version): BaseModel | undefined {
  const base = [...held, ...versions.toReversed()].find((each) => each !== version && each.readyMs !== undefined);
  return base && { path: base.path, ...(base.isCurrent ? {} : { commit: base.commit }) };
}

function newestOf(
  { versions, next, series }: ModelVersions,
  latest: Version | undefined,
  isComplete: (version: Version) => boolean,
): Version | undefined {
  const isUsable = (version: Version): boolean => version.rejection === undefined && isComplete(version);
  const running = next && versions.find((version) => isSameVersion(version, next, series) && isUsable(version));
  if (running !== undefined || latest?.rejection === undefined) return running ?? latest;
  // After a rollback, a version that was skipped is not worth loading.
  return versions.findLast((version) => version.isAliased && isUsable(version)) ?? versions.findLast(isUsable);
}

export function decide(line: ModelVersions, inputs: PolicyInputs): Decision {
  const { nowMs, lacksSpace, isChecked = () => true, useOf = () => undefined } = inputs;
  const { versions, governing } = line;
  const aliased = versions.filter(({ isAliased }) => isAliased);
  const idle = { ...line, newest: undefined, wanted: [], held: aliased, leaving: [], againMs: undefined };
  if (governing === undefined) return { ...idle, candidate: undefined };
  const { policy, spread } = governing.rule;
  const { keep = 1, pin = true, freeAfterMs = Number.POSITIVE_INFINITY, makeRoom = false, ttlMs } = policy;
  const candidate = versions.findLast(({ waits }) => waits === undefined);
  const isComplete = (version: Version): boolean => version.waits === undefined && isChecked(version);
  const latest = versions.findLast(isComplete);
  const newest = newestOf(line, latest, isComplete);
  if (newest === undefined) return { ...idle, candidate, latest };
  const complete = versions
    .slice(0, versions.indexOf(newest) + 1)
    .filter(({ ignored, rejection }) => ignored === undefined && rejection === undefined);
  const rejected = versions.filter(({ rejection, isAliased }) => rejection !== undefined && !isAliased);
  const isReady = newest.readyMs !== undefined;
  // The previous version stays until the newest is READY, unless `makeRoom` is set and both do not fit.
  const mustEvictPrevious =
    makeRoom && ((!isReady && lacksSpace(newest)) || aliased.some((each) => useOf(each) === "replaceable"));
  const ready = complete.filter(({ readyMs }) => readyMs !== undefined);
  // The version that a rollback needs comes before more recent ones, which may have been rolled back.
  const rollbacks =
    keep > 1 ? versions.filter(({ isRollback, rejection }) => isRollback === true && rejection === undefined) : [];
  const first = new Set([...ready.slice(-1), ...rollbacks]);
  const retained = [...new Set([...first, ...ready.toReversed()])].slice(0, Math.max(keep, first.size));
  // Versions that predate the policy were never marked READY. The latest of them stay in place to make up `keep`.
  const older = complete.filter(
    (version) =>
      version !== newest && version.readyMs === undefined && version.waits === undefined && !first.has(version),
  );
  const fromBefore = older.slice(Math.max(0, older.length - Math.max(0, keep - Math.max(1, retained.length))));
  const overMs = ({ publishedMs, isAliased }: Version): number =>
    ttlMs === undefined || publishedMs === undefined || isAliased ? Number.POSITIVE_INFINITY : publishedMs + ttlMs;
  const isOver = (version: Version): boolean => overMs(version) <= nowMs;
  const freeMs = ({ leftMs = 0 }: Version): number =>
    newest.readyMs === undefined ? Number.POSITIVE_INFINITY : Math.max(newest.readyMs, leftMs) + freeAfterMs;
  const previous = mustEvictPrevious
    ? aliased.filter((each) => (useOf(each) ?? "replaceable") !== "replaceable")
    : [...aliased, ...retained];
  // An operator may have moved its names to an earlier version without rejecting it.
  const isReplaced = makeRoom && useOf(newest) === "replaceable";
  const staying = new Set([...(isReplaced ? [] : [newest]), ...previous].filter((version) => !isOver(version)));
  const isWanted = (version: Version): boolean =>
    staying.has(version) && isInStore(version) && (pin || version.isAliased || (version === newest && !isReady));
  const rest = versions.toReversed();
  const awaited = rest.filter((version) => version !== newest && isWanted(version) && useOf(version) === "next");
  // The store still has a good version, so it gives way to one that does not fit.
  const good = complete.filter((each) => isAmong(line.good ?? [], each, line.series) && !lacksSpace(newest));
  const spared = new Set(mustEvictPrevious ? [] : [...fromBefore, ...good].filter((version) => !isOver(version)));
  const served =
    useOf(newest) === undefined ? aliased.filter((each) => isWanted(each) && useOf(each) === "served") : [];
  // With `keep` 1 the version for a rollback is evictable, but only `makeRoom` frees it.
  const others = complete.filter(
    (version) => !staying.has(version) && !spared.has(version) && (mustEvictPrevious || version.isRollback !== true),
  );
  const times = [...[...staying].map(overMs), ...[...others, ...rejected].map(freeMs)].filter(
    (timeMs) => timeMs > nowMs,
  );
  const isSuperseded = !isReady && !newest.isAliased && newest.publishedMs !== undefined;
  const againMs = Math.min(...times);
  return {
    ...line,
    latest,
    newest,
    candidate,
    wanted: spread === undefined ? [] : [...new Set([...awaited, ...rest.filter(isWanted)])],
    awaited,
    served,
    held: rest.filter((version) => (staying.has(version) || spared.has(version)) && (pin || version.isAliased)),
    leaving: [
      // The space of a rejected version goes first, as soon as there is another to load that is no copy of it.
      ...rejected.filter((version) => isOver(version) || mustEvictPrevious || isSuperseded || freeMs(version) <= nowMs),
      ...others.filter((version) => isOver(version) || mustEvictPrevious || freeMs(version) <= nowMs),
      // A name that returns from a version needs its space as much as one that advances.
      ...aliased.filter((version) => mustEvictPrevious && !staying.has(version) && !complete.includes(version)),
    ],
    againMs: Number.isFinite(againMs) ? againMs : undefined,
  };
}
