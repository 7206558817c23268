/**
 * The plan for a file that is being loaded: the upstream neighbour, or a source outside the load if this worker
 * has the claim. If a neighbour fails, the one before it is named and resumes at the last byte.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId, WorkerId } from "../../base/ids.ts";
import { OriginFailures } from "../../base/origin-failures.ts";
import { attemptLimits, judgeAttempt } from "../claims/attempt.ts";
import { isFeeding } from "../claims/route.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { ClaimView } from "../claims/view.ts";
import { isStoreSilent } from "../origin/source.ts";
import { type AttemptWatch, watchAttempt } from "../progress-watchdog.ts";
import { type EntryPlanDependencies, entryPlan } from "./entry-plan.ts";
import type { PendingRun, PlannedFill } from "./pending-run.ts";
import { fromHolders, type Plan } from "./source.ts";

/** The fetch fails after this long without a byte or a new claimant. Long, because of throttling and small quotas. */
const timeoutMsMin = 120_000;

const stalled = new HeadpondError("timeout", "a neighbour sent nothing for too long");
const reroute = new HeadpondError("cancelled", "the order of the workers has changed");
/** Retryable, for a caller that has joined the fill unnoticed. */
export const loadOver = new HeadpondError("unavailable", "the load that was fetching the block has ended: try again");
const claimMoved = new HeadpondError("cancelled", "another worker has claimed the block");

export type ClaimPlanDependencies = EntryPlanDependencies & {
  /** How long the mount's under store may send nothing before a claimant's read fails. */
  readonly silenceMs: (mountId: MountId) => Promise<number>;
  /** The claims of the file's present load on this worker, if there is one. */
  claimsOf(file: PlannedFill["file"]): ClaimView | undefined;
};

export async function* claimPlan(run: PendingRun, session: ClaimSession, deps: ClaimPlanDependencies): Plan {
  const { members, signal, clock, logger } = deps;
  const { view } = session;
  const { fill } = run.current;
  const { file, block } = fill;
  const originFailures = new OriginFailures();
  const timeoutMs = Math.max(timeoutMsMin, 2 * (await deps.silenceMs(file.descriptor.mountId)));
  let { stalledPeer } = run;
  let lastFailure: HeadpondError | undefined;
  let lastClaimant: WorkerId | undefined;
  let lastProgressMs = clock.monotonicMs();
  while (clock.monotonicMs() - lastProgressMs < timeoutMs) {
    if (file.isGone) throw file.goneError();
    session.take(run.missing.map((each) => each.fill.block));
    const claimant = await session.claimant(block, signal);
    if (claimant !== lastClaimant) lastProgressMs = clock.monotonicMs();
    lastClaimant = claimant;
    // The claim came from a neighbour before any update; without the rings, all workers would ask the claimant.
    if (!view.isPlaced) await session.placed(signal);
    if (claimant === members.self) {
      try {
        if (yield* asClaimant(run, session, deps)) return;
        if (session.isClosed) throw loadOver;
        continue;
      } catch (error) {
        originFailures.note(toHeadpondError(error));
        throw error;
      }
    }
    // Its view no longer changes, and the claim may have moved to this worker's next session.
    if (session.isClosed) throw loadOver;
    run.keepWhile((next) => view.claimant(next) === claimant);
    const { filledBytes } = fill;
    let isRerouted = false;
    for (const worker of view.route(block) ?? []) {
      if (members.isSuspected(worker)) continue;
      const isSkipped = worker === stalledPeer && worker !== claimant;
      stalledPeer = undefined;
      if (isSkipped) continue;
      const watch = watchNeighbour(run, session, deps, worker, claimant);
      let failure: HeadpondError | undefined;
      try {
        failure = yield { kind: "peer", worker, claimant, signal: watch.signal };
      } finally {
        watch.stop();
        run.stalledPeer = watch.signal.reason === stalled ? worker : undefined;
      }
      if (failure === undefined) return;
      isRerouted = watch.signal.reason === reroute;
      if (isRerouted) break;
      if (failure.details?.["gone"] === true || isStoreSilent(failure)) throw failure;
      originFailures.note(failure);
      lastFailure = failure;
      if (watch.signal.reason === stalled) run.yieldResources();
      logger.debug("a neighbour did not send a block", {
        id: file.id,
        block,
        worker,
        claimant,
        error: failure.message,
      });
    }
    if (fill.filledBytes > filledBytes) lastProgressMs = clock.monotonicMs();
    if (isRerouted) continue;
    run.keepCurrent();
    run.yieldResources();
    await session.lost(block, claimant, signal);
  }
  const message = `timed out fetching block ${block} of ${file.id}: no peer delivered it`;
  throw lastFailure ?? new HeadpondError("unavailable", message);
}

function watchNeighbour(
  run: PendingRun,
  session: ClaimSession,
  { clock }: ClaimPlanDependencies,
  worker: WorkerId,
  claimant: WorkerId,
): AttemptWatch {
  const { view } = session;
  const { plan } = view;
  return watchAttempt({
    clock,
    intervalMs: attemptLimits.checkMs,
    progress: () => run.filledBytes,
    // The neighbour is not at fault if this worker is not ready, or was starved while bytes sat in the socket.
    isExcused: (lateMs) => run.current.fill.awaitsResources || lateMs > attemptLimits.checkMs,
    abortReason: (idleMs) => {
      const { block } = run.current.fill;
      const isSame = view.plan === plan && view.claimant(block) === claimant;
      const verdict = judgeAttempt(idleMs, {
        isBest: !session.isClosed && (isSame || view.route(block)?.[0] === worker),
        isClaimant: worker === view.claimant(block),
        isApart: !isFeeding(view.plan, worker),
        areApart: !isFeeding(view.plan, view.self),
      });
      if (verdict === "go-on") return undefined;
      return verdict === "reroute" ? reroute : stalled;
    },
  });
}

/** A non-participant may have the blocks. False if the claim moved to another worker, which resumes from these bytes. */
async function* asClaimant(run: PendingRun, session: ClaimSession, deps: ClaimPlanDependencies): Plan<boolean> {
  const { members, signal, clock } = deps;
  const { view } = session;
  const { file, block } = run.current.fill;
  while (!view.mayRead(block)) {
    if (view.claimant(block) !== members.self) return false;
    await session.changed(signal);
  }
  run.keepWhile((next) => view.mayRead(next));
  run.setReadsOrigin(true);
  const watch = watchAttempt({
    clock,
    intervalMs: attemptLimits.checkMs,
    progress: () => 0,
    abortReason: () => {
      const next = run.fills.find(({ filledBytes, length }) => filledBytes < length);
      if (next === undefined) return undefined;
      // The read outlasts its session, and the next one may learn that the claim has moved.
      const claimant = deps.claimsOf(file)?.claimant(next.block) ?? view.claimant(next.block);
      return claimant === members.self ? undefined : claimMoved;
    },
  });
  try {
    const holders = await session.outsideHolders(block);
    if (!(yield* fromHolders(holders, { signal: watch.signal }, (worker) => members.isSuspected(worker)))) {
      watch.signal.throwIfAborted();
      yield* entryPlan(run, deps, watch.signal);
    }
    session.fetched(run.current.fill.block);
    return true;
  } catch (error) {
    if (error === claimMoved) return false;
    await Promise.all(run.fills.filter((fill) => !file.has(fill.block)).map((fill) => session.failed(fill.block)));
    throw error;
  } finally {
    watch.stop();
    run.setReadsOrigin(false);
  }
}
