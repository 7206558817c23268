/**
 * Polls directories in their under stores, so that new files are found even if no client reads there. Each is polled
 * at most as often as its mount's sync interval, and a slow store does not delay the others.
 */

import { toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { Slots } from "../../base/slots.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { never, restAfter } from "../state/loop.ts";
import type { Term } from "../state/term.ts";

/** Concurrent polls. A mount that has none may always start one. */
const pollsAtOnce = 8;

type PolledFiles = {
  maxAgeMs(root: Path): number;
  mountsOf(root: Path): string;
};

type PollingDependencies = {
  readonly files: PolledFiles;
  /** Refreshes a root to at most this age. */
  readonly refresh: (root: Path, maxAgeMs: number, signal: AbortSignal) => Promise<unknown>;
  /** When it changes, all roots are polled for directories that could not be listed before. */
  readonly indexedCount?: () => number;
  readonly currentRoots: () => readonly Path[];
  /** The shortest pause between two checks of which roots are due. */
  readonly everyMs: number;
  readonly clock: Clock;
  readonly logger: Logger;
};

export function pollStores(
  term: Term,
  { files, refresh, currentRoots, indexedCount, everyMs, clock, logger }: PollingDependencies,
): void {
  const { signal } = term;
  /** Per root: the start of its last poll, the end of the pause after it, and its `stateOf` at that time. */
  let polled = new Map<Path, { readonly atMs: number; readonly restMs: number; readonly state: string }>();
  const stateOf = (root: Path): string => `${files.mountsOf(root)} ${indexedCount?.()}`;
  const busy = new Set<Path>();
  const slots = new Slots({ name: "polls", limit: pollsAtOnce, reserve: { perStore: 1 } });
  const poll = async (root: Path, maxAgeMs: number): Promise<void> => {
    const state = stateOf(root);
    const atMs = clock.monotonicMs();
    busy.add(root);
    try {
      // Reuse a listing that another caller has just made.
      await refresh(root, maxAgeMs / 2, signal);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (!signal.aborted && error.code !== "not-found") logger.warn("could not poll a directory", { root, error });
    }
    const nowMs = clock.monotonicMs();
    polled.set(root, { atMs, restMs: nowMs + restAfter(nowMs - atMs, "mostly-io"), state });
    busy.delete(root);
    term.notify();
  };
  const pollInMs = (root: Path): number => {
    const maxAgeMs = files.maxAgeMs(root);
    const last = polled.get(root);
    if (maxAgeMs === never || busy.has(root)) return never;
    return last?.state === stateOf(root) ? Math.max(last.atMs + maxAgeMs, last.restMs) - clock.monotonicMs() : 0;
  };
  const dueInMs = (): number => {
    const roots = new Set(currentRoots());
    polled = new Map([...polled].filter(([root]) => roots.has(root)));
    return [...roots].reduce((least, root) => Math.min(least, pollInMs(root)), never);
  };
  term.loop("store-polling", { everyMs, dueInMs }, () => {
    for (const root of currentRoots()) {
      if (pollInMs(root) > 0) continue;
      const mounts = files.mountsOf(root);
      const release = slots.tryTake({ store: mounts });
      if (release !== undefined) void poll(root, files.maxAgeMs(root)).finally(release);
    }
  });
}
