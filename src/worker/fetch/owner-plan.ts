/**
 * The plan for a block of a file that is not being loaded here: its owner, which is the first live worker of its
 * rendezvous order, or the peer that the owner redirects to. On the owner itself: a holder, a load by other workers, or
 * a source outside the region. A slow owner hands its blocks over, so that it delays only itself.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { OriginFailures } from "../../base/origin-failures.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { Fill } from "../fill/fill.ts";
import { isStoreSilent } from "../origin/source.ts";
import { type BlockChains, upstreamOf } from "../peers/block-chains.ts";
import type { Members } from "../peers/members.ts";
import { chooseSource } from "../peers/source-choice.ts";
import type { ThroughputMonitor } from "../peers/throughput-monitor.ts";
import { watchAttempt } from "../progress-watchdog.ts";
import { type EntryPlanDependencies, entryPlan } from "./entry-plan.ts";
import type { PendingRun, PlannedFill, RunBlock } from "./pending-run.ts";
import { fromHolders, type PeerSource, type Plan } from "./source.ts";

/** Redirects followed before the owner must serve the block itself. */
const redirectsMax = 3;
/** Interval between checks whether an awaited claim still stands. */
const claimCheckMs = 500;
const claimOver = new HeadpondError("cancelled", "the worker no longer has the claim");
/** Time within which a worker that takes over a block must start sending it. */
const takeOverMs = 5000;

export type OwnedFill = PlannedFill & Pick<Fill, "file" | "isForPeer" | "isCancellable" | "handOver" | "asking">;
type OwnedRun = PendingRun<RunBlock<OwnedFill>>;

export type OwnerPlanDependencies = EntryPlanDependencies & {
  readonly claims: {
    /** The session of a file that is loaded here. */
    of(file: CachedFile): ClaimSession | undefined;
    /** A session that observes a load of the file by other workers. */
    elsewhere(file: CachedFile): Promise<ClaimSession | undefined>;
  };
  /** Peers are not trusted for this file, because its digest did not match. */
  readonly isOriginOnly: (file: CachedFile) => boolean;
  readonly throughput: Pick<ThroughputMonitor, "isSlow">;
  readonly chains: Pick<BlockChains, "fetchedBy">;
  readonly limits: { readonly sourcesMax: number; readonly listWaitMs: number; readonly claimWaitMs: number };
};

/** An owner without space lets the next worker fetch a block for its own readers: that one may be able to keep it. */
export function defersToNext({ file, block, isForPeer }: OwnedFill, members: Members): boolean {
  return file.isPassThrough && !isForPeer && members.order(file.id, block)[0] === members.self;
}

/** `signal` ends the wait for an owner; this worker's own origin read continues. */
export async function* ownerPlan(run: OwnedRun, deps: OwnerPlanDependencies, signal: AbortSignal): Plan {
  const { members, limits, isOriginOnly, throughput, chains, logger } = deps;
  const { fill } = run.current;
  const { file, block } = fill;
  const failed = new Set<WorkerId>();
  const originFailures = new OriginFailures();
  const asksOthers = defersToNext(fill, members);
  let lastFailure: unknown;
  // Each block has an owner of its own.
  run.keepCurrent();
  for (let attempts = 0; attempts < limits.sourcesMax; attempts++) {
    if (file.isGone) throw file.goneError();
    const choice = chooseSource({
      self: asksOthers ? undefined : members.self,
      order: members.order(file.id, block),
      avoid: new Set([...failed, ...members.suspected(), ...(asksOthers ? [members.self] : [])]),
      originOnly: isOriginOnly(file),
    });
    try {
      if (choice.kind === "peer") return yield* fromOwner(run, deps, { ...choice, signal });
      const other = isOriginOnly(file) ? undefined : chains.fetchedBy(file.id, block);
      if (other !== undefined && !failed.has(other) && (yield* fromSuccessor(other, deps))) return;
      return yield* asOwner(run, deps, failed, !choice.firstOwner || throughput.isSlow);
    } catch (thrown) {
      const failure = toHeadpondError(thrown);
      if (choice.kind === "peer" && signal.aborted) throw failure;
      originFailures.note(failure);
      if (choice.kind === "origin" || deps.signal.aborted || run.isComplete || isStoreSilent(failure)) throw failure;
      lastFailure = failure;
      if (await mayBeOwnerAgain(failure, deps)) continue;
      failed.add(choice.worker);
      logger.debug("a peer did not send a block", {
        id: file.id,
        block,
        worker: choice.worker,
        error: failure.message,
      });
    }
  }
  throw lastFailure;
}

/** Waits as a peer's refusal demands. True if the peer had a newer worker list, which has arrived here too. */
async function mayBeOwnerAgain({ code, details }: HeadpondError, deps: OwnerPlanDependencies): Promise<boolean> {
  const { members, limits, clock, signal } = deps;
  const { workersVersion, retryAfterMs } = details ?? {};
  const isNewer = typeof workersVersion === "number" && workersVersion > members.version;
  if (isNewer && (await members.waitForVersion(workersVersion, limits.listWaitMs))) return true;
  if (code === "overloaded" && typeof retryAfterMs === "number")
    await clock.sleep(Math.min(retryAfterMs, 1000), signal);
  return false;
}

/**
 * An owner that is already sending the block redirects to a peer that forwards it. If that peer fails or is slow, the
 * owner serves the block itself. A slow owner redirects to this worker, which then takes over the fetch.
 */
async function* fromOwner(run: OwnedRun, deps: OwnerPlanDependencies, owner: PeerSource): Plan {
  const { members } = deps;
  const { fill } = run.current;
  // A pass-through file cannot be forwarded.
  for (let redirects = 0; redirects < redirectsMax && !fill.file.isPassThrough; redirects++) {
    const { filledBytes } = fill;
    const failure = yield { ...owner, passesOn: true };
    if (failure === undefined) return;
    if (isStoreSilent(failure)) throw failure;
    const upstream = upstreamOf(failure);
    if (upstream === undefined) {
      const hasEndedEarly = failure.code === "unavailable" && fill.filledBytes > filledBytes;
      if (hasEndedEarly && !members.isSuspected(owner.worker)) continue;
      throw failure;
    }
    if (upstream === members.self) return yield* asOwner(run, deps, new Set([owner.worker]), false);
    if ((yield { ...owner, worker: upstream, skipped: [], isUpstream: true }) === undefined) return;
    owner.signal?.throwIfAborted();
  }
  const failure = yield owner;
  if (failure !== undefined) throw failure;
}

/** As the block's owner or its stand-in: goes outside the region, unless a peer has or is about to get the block. */
async function* asOwner(run: OwnedRun, deps: OwnerPlanDependencies, failed: Set<WorkerId>, isUrgent: boolean): Plan {
  const { isOriginOnly, holders, members, chains, signal } = deps;
  const { fill } = run.current;
  if (!isOriginOnly(fill.file)) {
    const earlier = chains.fetchedBy(fill.file.id, fill.block);
    const workers = await holders.find(fill.file, fill.block, isUrgent);
    const skips = (worker: WorkerId): boolean => failed.has(worker) || members.isSuspected(worker);
    if ((yield* fromHolders(workers, { isOwn: true }, skips)) || (yield* fromLoad(run, deps))) return;
    // A handover during these lookups found no origin read to end.
    const other = chains.fetchedBy(fill.file.id, fill.block);
    if (other !== undefined && other !== earlier && (yield* fromSuccessor(other, deps))) return;
  }
  const attempt = new AbortController();
  let successor: WorkerId | undefined;
  fill.readsOrigin = true;
  fill.handOver = (worker) => {
    successor = worker;
    fill.handOver = undefined;
    fill.readsOrigin = false;
    attempt.abort(new HeadpondError("cancelled", `${worker} has taken over the fetch`));
  };
  try {
    return yield* entryPlan(run, deps, attempt.signal);
  } catch (error) {
    if (successor === undefined || signal.aborted || run.isComplete) throw error;
  } finally {
    fill.handOver = undefined;
  }
  if (yield* fromSuccessor(successor, deps)) return;
  fill.readsOrigin = true;
  yield* entryPlan(run, deps);
}

/** The worker that has taken over one of this worker's blocks. False if it does not deliver. */
async function* fromSuccessor(worker: WorkerId, { clock, signal }: OwnerPlanDependencies): Plan<boolean> {
  for (const endMs = clock.monotonicMs() + takeOverMs; clock.monotonicMs() < endMs;) {
    const failure = yield { kind: "peer", worker, isUpstream: true };
    if (failure === undefined) return true;
    // It has not learnt yet that it takes over. One that neither has nor fetches the block has dropped it since.
    if (!isHeadpondError(failure, "already-exists")) return false;
    await clock.sleep(100, signal);
  }
  return false;
}

/** Another worker's claim in a load, which avoids a second origin read. False if there is none or it fails. */
async function* fromLoad(run: OwnedRun, deps: OwnerPlanDependencies): Plan<boolean> {
  const { clock, limits, claims, members, signal } = deps;
  const { fill } = run.current;
  for (;;) {
    const observed = await claims.elsewhere(fill.file);
    if (observed === undefined) return false;
    // The load may have begun here since the block was requested. An observer would wait for this worker's own report.
    const own = claims.of(fill.file);
    const load = own?.isClosed === false ? own : observed;
    const late = new AbortController();
    const timer = clock.timer(limits.claimWaitMs, () => late.abort());
    const claimant = await load.claimant(fill.block, AbortSignal.any([late.signal, signal])).catch(() => undefined);
    timer.clear();
    signal.throwIfAborted();
    if (claimant === undefined || claimant === members.self) return false;
    const watch = watchAttempt({
      clock,
      intervalMs: claimCheckMs,
      progress: () => fill.filledBytes,
      isExcused: () => fill.awaitsResources,
      // A worker that lost its claim or ended its load may now wait for this one.
      abortReason: (idleMs) =>
        idleMs > 0 && (load.isClosed || load.view.claimant(fill.block) !== claimant) ? claimOver : undefined,
    });
    try {
      const failure = yield { kind: "peer", worker: claimant, claimant, isOwn: true, signal: watch.signal };
      if (failure === undefined || !watch.signal.aborted) return failure === undefined;
    } finally {
      watch.stop();
    }
  }
}
