/**
 * A new leader's wait for the workers. Until it ends, the worker list is incomplete: it would assign wrong owners, and
 * every file would seem to lack replicas. Afterwards, the same loop keeps the known workers up to date.
 */

import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Term } from "../state/term.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";

/** Maximum workers named in one log line. */
const missingNamedMax = 100;
/** While expected workers keep arriving, the wait is extended until none has arrived for this long. */
const arrivalGapMs = 3000;
/** Maximum extension of that wait. */
const arrivalMaxMs = 50_000;
/** Intervals for checking whether all workers have arrived, and later for updating the known workers. */
const settlePollMs = 10;
const rememberMs = 1000;

export type SettleTimes = {
  /** The wait in any case. */
  readonly minMs: number;
  /** The wait for previously known workers. It is extended while they keep arriving. */
  readonly maxMs: number;
  /** After a failover: the wait for a minority of them that has not even connected. */
  readonly absentMs?: number | undefined;
};

export type Settling = {
  /** False again once the term has ended. */
  readonly isSettled: () => boolean;
  /** Also resolves when the term ends. */
  readonly settled: Promise<void>;
};

type SettlingDependencies = {
  readonly known: Pick<KnownWorkers, "missing" | "refresh" | "lacksOnlyAbsent">;
  readonly onSettled: () => void;
  readonly clock: Clock;
  readonly logger: Logger;
};

export function settle(term: Term, times: SettleTimes, dependencies: SettlingDependencies): Settling {
  const { known, onSettled, clock, logger } = dependencies;
  const { promise: settled, resolve } = Promise.withResolvers<void>();
  const beganMs = clock.monotonicMs();
  const waitedMs = (): number => clock.monotonicMs() - beganMs;
  let isSettled = false;
  let missingCount = known.missing().length;
  let arrivedMs = Number.NEGATIVE_INFINITY;
  const check = (): void => {
    const missing = known.missing();
    if (missing.length < missingCount) arrivedMs = waitedMs();
    missingCount = missing.length;
    if (missingCount > 0) {
      const isArriving = waitedMs() - arrivedMs < arrivalGapMs;
      const maxMs = times.absentMs !== undefined && known.lacksOnlyAbsent() ? times.absentMs : times.maxMs;
      if (waitedMs() < (isArriving ? times.maxMs + arrivalMaxMs : Math.min(maxMs, times.maxMs))) return;
      const details = { count: missingCount, missing: missing.slice(0, missingNamedMax) };
      logger.warn("continuing without workers that have not come back yet", details);
    }
    isSettled = true;
    onSettled();
    resolve();
  };
  const everyMs = (): number => (isSettled ? rememberMs : Math.max(0, times.minMs - waitedMs()) || settlePollMs);
  term.onEnd(resolve);
  term.loop("known-workers", { everyMs }, async () => {
    if (!isSettled && waitedMs() >= times.minMs) check();
    if (isSettled) await known.refresh();
  });
  return { isSettled: () => isSettled && !term.signal.aborted, settled };
}
