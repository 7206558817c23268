/**
 * Fails reads early, with an error that names what is unreachable, when the region is cut off. Without masters and
 * without bytes from any under store, waiting for the full store timeout would not help. Loads keep waiting, and resume
 * when the region is back.
 */

import type { ErrorDetails } from "../../base/error-details.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { type AttemptWatch, watchAttempt } from "../progress-watchdog.ts";

export type CutOffDependencies = {
  readonly hasMaster: () => boolean;
  /** When bytes last came from any under store. */
  readonly receivedMs: () => number;
  /** Time without a master and without bytes after which the region counts as cut off. */
  readonly cutOffMs: number;
  /** The mount's name, for messages. */
  readonly nameOf: (mountId: MountId) => string;
};

/** Aborts an attempt that a reader waits for when the region counts as cut off. */
export function watchCutOff(
  filledBytes: () => number,
  hasReader: () => boolean,
  clock: Clock,
  { hasMaster, receivedMs, cutOffMs }: CutOffDependencies,
): AttemptWatch {
  return watchAttempt({
    clock,
    intervalMs: cutOffMs / 4,
    // Bytes from another region count, too.
    progress: () => filledBytes() + receivedMs(),
    isExcused: () => hasMaster() || !hasReader(),
    abortReason: (idleMs) => (idleMs >= cutOffMs ? new HeadpondError("unavailable", "nothing came") : undefined),
  });
}

/** Extends the error with everything else that is unreachable. `away`: other regions that did not respond. */
export function absentBlock(
  fill: { readonly file: Pick<CachedFile, "descriptor">; readonly block: number },
  thrown: unknown,
  { domain, away }: { readonly domain: string; readonly away: readonly string[] },
  dependencies: CutOffDependencies,
): HeadpondError {
  const hasMaster = dependencies.hasMaster();
  const cause = toHeadpondError(thrown);
  if (hasMaster && away.length === 0) return cause;
  const { path, mountId } = fill.file.descriptor;
  const reasons = [
    `its under store ${dependencies.nameOf(mountId)}: ${cause.message}`,
    ...(hasMaster ? [] : ["no master answers"]),
    ...(away.length === 0 ? [] : [`no answer from ${away.join(", ")}`]),
  ];
  const message = `${path}: block ${fill.block} is not held in ${domain}, and cannot be had now (${reasons.join("; ")})`;
  // Another worker of this region would fail in the same way.
  const silent = hasMaster ? {} : { storeSilent: true };
  // The network may be at fault instead of the origin, so loads keep trying.
  const details: ErrorDetails = { ...cause.details, ...silent, originFailures: 0 };
  return new HeadpondError(cause.code, message, { cause, details, retryable: cause.retryable });
}
