/**
 * Fails reads early, with an error that names what is unreachable, when the region is cut off. Without masters and
 * without bytes from any under store, waiting for the full store timeout would not help. Loads keep waiting, and resume
 * when the region is back.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Fill } from "../fill/fill.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import { readerPriority } from "../slots.ts";

export type CutOffDependencies = {
  readonly clock: Clock;
  readonly hasMaster: () => boolean;
  /** When bytes last came from any under store. */
  readonly heardMs: () => number;
  /** Time without a master and without bytes after which the region counts as cut off. */
  readonly cutOffMs: number;
};

/** Aborts the attempt when the region counts as cut off. */
export function watchCutOff(
  fill: Pick<Fill, "filledBytes" | "priority">,
  given: CutOffDependencies,
  attempt: AbortController,
): ProgressWatchdog {
  const { clock, hasMaster, heardMs, cutOffMs } = given;
  return new ProgressWatchdog({
    clock,
    intervalMs: cutOffMs / 4,
    // Bytes from another region count, too.
    progress: () => fill.filledBytes + heardMs(),
    isExcused: () => hasMaster() || fill.priority !== readerPriority,
    check: (idleMs) => {
      if (idleMs >= cutOffMs) attempt.abort(new HeadpondError("unavailable", "nothing came"));
    },
  });
}

export type Whereabouts = {
  readonly domain: string;
  /** Other regions that did not answer. */
  readonly away: readonly string[];
  readonly hasMaster: boolean;
  readonly store: string;
};

/** Extends the error with everything else that is unreachable. */
export function absentBlock(
  fill: Pick<Fill, "file" | "block">,
  thrown: unknown,
  { domain, away, hasMaster, store }: Whereabouts,
): HeadpondError {
  const cause = toHeadpondError(thrown);
  if (hasMaster && away.length === 0) return cause;
  const { path } = fill.file.descriptor;
  const reasons = [
    `its under store ${store}: ${cause.message}`,
    ...(hasMaster ? [] : ["no master answers"]),
    ...(away.length === 0 ? [] : [`no answer from ${away.join(", ")}`]),
  ];
  const message = `${path}: block ${fill.block} is not held in ${domain}, and cannot be had now (${reasons.join("; ")})`;
  // Another worker of this region would fail in the same way.
  const silent = hasMaster ? {} : { storeSilent: true };
  // The network may be at fault instead of the origin, so loads keep trying.
  const details = { ...cause.details, ...silent, originFailures: 0 };
  return new HeadpondError(cause.code, message, { cause, details, retryable: cause.retryable });
}
