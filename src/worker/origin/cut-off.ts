/**
 * Fails reads early, with an error that names what is unreachable, when the region is cut off. Without masters and
 * without bytes from any under store, waiting for the full store timeout would not help. Loads keep waiting, and resume
 * when the region is back.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Fill } from "../fill/fill.ts";
import { readerPriority } from "../slots.ts";

export type CutOffDependencies = {
  readonly clock: Clock;
  readonly hasMaster: () => boolean;
  /** When bytes last came from any under store. */
  readonly heardMs: () => number;
  /** Time without a master and without bytes after which the region counts as cut off. */
  readonly cutOffMs: number;
};

/** Aborts the attempt when the region counts as cut off. Returns a function that stops watching. */
export function watchCutOff(fill: Fill, given: CutOffDependencies, attempt: AbortController): () => void {
  const { clock, hasMaster, heardMs, cutOffMs } = given;
  let sinceMs = clock.monotonicMs();
  let bytes = fill.filledBytes;
  const look = (): void => {
    const nowMs = clock.monotonicMs();
    // What has come from another region counts, too.
    if (hasMaster() || fill.priority !== readerPriority || fill.filledBytes !== bytes) sinceMs = nowMs;
    bytes = fill.filledBytes;
    if (nowMs - Math.max(sinceMs, heardMs()) >= cutOffMs)
      attempt.abort(new HeadpondError("unavailable", "nothing came"));
    else timer = clock.timer(cutOffMs / 4, look);
  };
  let timer = clock.timer(cutOffMs / 4, look);
  return () => timer.clear();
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
  fill: Fill,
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
  const details = { ...cause.details, ...(hasMaster ? {} : { storeSilent: true }) };
  return new HeadpondError(cause.code, message, { cause, details, retryable: cause.retryable });
}
