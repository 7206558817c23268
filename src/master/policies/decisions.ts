/** What a policy makes of the versions of one model: which of them is to be where, which stay, which go. Pure. */

import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { Governing } from "./policy-store.ts";

export type Version = {
  readonly series: Path;
  readonly path: Path;
  readonly commit: string;
  readonly files: readonly FileDescriptor[];
  /** False: its path holds another one now, and its bytes are in caches only. */
  readonly isCurrent: boolean;
  readonly publishedMs?: number | undefined;
  /** Since when it was at all places that its policy wanted. */
  readonly readyMs?: number | undefined;
  /** Why it is not published yet, though there is something of it. */
  readonly waits?: string | undefined;
  readonly isAliased: boolean;
  /** When an alias went elsewhere from it last. */
  readonly leftMs?: number | undefined;
};

/** Versions of one model that one policy decides on, the newest last. */
export type Line = {
  readonly series: Path;
  /** Undefined: only aliases care for them. */
  readonly governing: Governing | undefined;
  readonly versions: readonly Version[];
};

export type Decision = Line & {
  /** The newest one that is whole: what aliases follow. */
  readonly newest: Version | undefined;
  /** To be brought to the places of the policy, the most important first. */
  readonly wanted: readonly Version[];
  /** Their bytes are not to be evicted. */
  readonly held: readonly Version[];
  /** To be freed. */
  readonly leaving: readonly Version[];
  /** When something more is to be freed; undefined: not before something else happens. */
  readonly againMs: number | undefined;
};

export type Circumstances = {
  readonly nowMs: number;
  /** It does not fit where it is wanted. */
  readonly lacksRoom: (version: Version) => boolean;
};

export function decide(line: Line, { nowMs, lacksRoom }: Circumstances): Decision {
  const { versions, governing } = line;
  const aliased = versions.filter(({ isAliased }) => isAliased);
  if (governing === undefined)
    return { ...line, newest: undefined, wanted: [], held: aliased, leaving: [], againMs: undefined };
  const { policy, spread } = governing.rule;
  const { keep = 1, pin = true, freeAfterMs = Number.POSITIVE_INFINITY, makeRoom = false, ttlMs } = policy;
  const newest = versions.findLast(({ waits }) => waits === undefined);
  if (newest === undefined) return { ...line, newest, wanted: [], held: aliased, leaving: [], againMs: undefined };
  const whole = versions.slice(0, versions.indexOf(newest) + 1);
  const isReady = newest.readyMs !== undefined;
  // The version before stays until the newest is READY, unless the policy says that there is no room for both.
  const isSqueezed = makeRoom && !isReady && lacksRoom(newest);
  const kept = whole.filter(({ readyMs }) => readyMs !== undefined).slice(-keep);
  // Versions from before the policy were never seen to become READY: as long as there are too few others, the last of them stay where they are.
  const older = whole.filter((version) => version !== newest && version.readyMs === undefined);
  const fromBefore = older.slice(Math.max(0, older.length - (keep - Math.max(1, kept.length))));
  const overMs = ({ publishedMs, isAliased }: Version): number =>
    ttlMs === undefined || publishedMs === undefined || isAliased ? Number.POSITIVE_INFINITY : publishedMs + ttlMs;
  const isOver = (version: Version): boolean => overMs(version) <= nowMs;
  const freeMs = ({ leftMs = 0 }: Version): number =>
    newest.readyMs === undefined ? Number.POSITIVE_INFINITY : Math.max(newest.readyMs, leftMs) + freeAfterMs;
  const staying = new Set([newest, ...(isSqueezed ? [] : [...aliased, ...kept])].filter((version) => !isOver(version)));
  const isWanted = (version: Version): boolean =>
    staying.has(version) && version.isCurrent && (pin || version.isAliased || (version === newest && !isReady));
  const rest = versions.toReversed();
  const spared = new Set(isSqueezed ? [] : fromBefore.filter((version) => !isOver(version)));
  const others = whole.filter((version) => !staying.has(version) && !spared.has(version));
  const times = [...[...staying].map(overMs), ...others.map(freeMs)].filter((timeMs) => timeMs > nowMs);
  const againMs = Math.min(...times);
  return {
    ...line,
    newest,
    wanted: spread === undefined ? [] : rest.filter(isWanted),
    held: rest.filter((version) => (staying.has(version) || spared.has(version)) && (pin || version.isAliased)),
    leaving: others.filter((version) => isOver(version) || isSqueezed || freeMs(version) <= nowMs),
    againMs: Number.isFinite(againMs) ? againMs : undefined,
  };
}
