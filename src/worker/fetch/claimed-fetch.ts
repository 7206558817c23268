/**
 * Fetches one block of a file that several workers load: from the upstream neighbour, or from the under store if this
 * worker has the claim. If a neighbour fails, the one before it is asked and resumes at the last byte.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { OriginFailures } from "../../base/origin-failures.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { attemptLimits, judgeAttempt } from "../claims/attempt.ts";
import { isFeeding } from "../claims/route.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { Fill } from "../fill/fill.ts";
import { isStoreSilent } from "../origin/source.ts";
import type { Members } from "../peers/members.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import { fromHolders } from "./from-holders.ts";
import type { PeerRequest } from "./peer-request.ts";

/** The fetch fails after this long without a byte or a new claimant. Long, because of throttling and small quotas. */
const timeoutMsMin = 120_000;

const stalled = new HeadpondError("timeout", "a neighbour gave nothing for too long");
const reroute = new HeadpondError("cancelled", "the order of the workers has changed");

/** The parts of a fill and its resources that are needed here; simulators have their own implementations. */
export type ClaimedFill = Pick<Fill, "block" | "phase" | "filledBytes" | "awaitsResources" | "readsOrigin"> & {
  readonly file: Pick<CachedFile, "id" | "isGone" | "goneError">;
};
export type ClaimedResources = {
  readonly fill: ClaimedFill;
  /** Others wait for what it takes up. */
  readonly isCrowding: boolean;
  giveUp(): void;
};
export type ClaimedSources<R extends ClaimedResources> = {
  fromPeer(resources: R, question: PeerRequest): Promise<void>;
  /** Blocks that follow each other, by one request; `onBlock` is told of each that is whole, and when it is stored. Rejects if not all came. */
  runFromPeer?(
    runResources: readonly R[],
    question: PeerRequest,
    onBlock: (resources: R, stored: Promise<void>) => void,
  ): Promise<void>;
  /** From the under store, or another domain. */
  fromOutside(resources: R, signal?: AbortSignal): Promise<void>;
  /** How long a claimant may hear nothing of the under store. Absent: not for long. */
  silenceMs?(resources: R): Promise<number>;
};

export type ClaimedFetchDependencies<R extends ClaimedResources> = {
  readonly clock: Clock;
  readonly session: ClaimSession;
  readonly members: Members;
  readonly sources: ClaimedSources<R>;
  readonly logger: Logger;
  readonly signal: AbortSignal;
  /** This neighbour has just been asked, and gave nothing: it is passed over the first time. */
  readonly passOver?: WorkerId | undefined;
};

/**
 * Fetches ascending blocks of one claimant in one request to the upstream neighbour. Blocks that do not arrive keep
 * their bytes and are left to the caller. Resolves with the neighbour if it should be skipped then. Never rejects.
 */
export async function fetchRun<R extends ClaimedResources>(
  run: readonly R[],
  dependencies: ClaimedFetchDependencies<R>,
  onBlock: (resources: R, stored: Promise<void>) => void,
): Promise<WorkerId | undefined> {
  const { session, members, sources, logger, passOver } = dependencies;
  const { view } = session;
  const { block, file } = (run[0] as R).fill;
  // The response has consecutive blocks, so a block that is cached or fetched separately ends the run.
  const gap = run.findIndex(({ fill }, at) => fill.block !== block + at);
  const runResources = gap < 0 ? run : run.slice(0, gap);
  if (runResources.length < 2) return passOver;
  const fills = runResources.map(({ fill }) => fill);
  const claimant = view.claimant(block);
  const worker = view
    .route(block)
    ?.find((each) => !members.isSuspected(each) && (each !== passOver || each === claimant));
  if (claimant === undefined || worker === undefined || !view.isPlaced) return undefined;
  const attempt = new AbortController();
  const watch = watchAttempt(dependencies, fills, worker, claimant, attempt);
  const question = { worker, skipped: [], heldOnly: false, claimant, signal: attempt.signal };
  try {
    await sources.runFromPeer?.(runResources, question, onBlock);
    return undefined;
  } catch (thrown) {
    const error = toHeadpondError(thrown).message;
    logger.debug("a neighbour did not give all of a run of blocks", { id: file.id, block, worker, claimant, error });
    return attempt.signal.reason === stalled ? worker : undefined;
  } finally {
    watch.stop();
  }
}

export async function fetchClaimed<R extends ClaimedResources>(
  resources: R,
  dependencies: ClaimedFetchDependencies<R>,
): Promise<void> {
  const { session, members, sources, signal, clock } = dependencies;
  const { fill } = resources;
  const { file, block } = fill;
  let lastError: HeadpondError | undefined;
  const originFailures = new OriginFailures();
  let lastClaimant: WorkerId | undefined;
  let { passOver } = dependencies;
  const patienceMs = Math.max(timeoutMsMin, 2 * ((await sources.silenceMs?.(resources)) ?? 0));
  let hopefulMs = clock.monotonicMs();
  for (let bytes = fill.filledBytes; clock.monotonicMs() - hopefulMs < patienceMs; bytes = fill.filledBytes) {
    if (file.isGone) throw file.goneError();
    const claimant = await session.claimant(block, signal);
    if (fill.filledBytes !== bytes || claimant !== lastClaimant) hopefulMs = clock.monotonicMs();
    lastClaimant = claimant;
    // The claim came from a neighbour before any update; without the rings, all workers would ask the claimant.
    if (!session.view.isPlaced) await session.placed(signal);
    const route = session.view.route(block) ?? [];
    if (claimant === members.self) {
      const isDone = await fromOriginOrOutside(resources, dependencies).catch((error: unknown) => {
        originFailures.note(toHeadpondError(error));
        throw error;
      });
      if (isDone) return;
      continue;
    }
    let rerouted = false;
    for (const worker of route) {
      if (members.isSuspected(worker)) continue;
      const isPassedOver = worker === passOver && worker !== claimant;
      passOver = undefined;
      if (isPassedOver) continue;
      const attempt = new AbortController();
      const watch = watchAttempt(dependencies, [fill], worker, claimant, attempt);
      try {
        await sources.fromPeer(resources, {
          worker,
          skipped: [],
          heldOnly: false,
          claimant,
          signal: attempt.signal,
        });
        return;
      } catch (thrown) {
        rerouted = attempt.signal.reason === reroute;
        if (rerouted) break;
        const error = toHeadpondError(thrown);
        if (signal.aborted || fill.phase !== "filling") throw error;
        if (error.details?.["gone"] === true || isStoreSilent(error)) throw error;
        originFailures.note(error);
        lastError = error;
        if (attempt.signal.reason === stalled) makeRoom(resources);
        dependencies.logger.debug("a neighbour did not give a block", {
          id: file.id,
          block,
          worker,
          claimant,
          error: error.message,
        });
      } finally {
        watch.stop();
      }
    }
    if (rerouted) continue;
    makeRoom(resources);
    await session.lost(block, claimant, signal);
  }
  if (lastError !== undefined) throw lastError;
  throw new HeadpondError("unavailable", `timed out fetching block ${block} of ${file.id}: no peer delivered it`);
}

/**
 * Releases slot and buffer while waiting, or workers that wait for each other's blocks could deadlock. Received bytes
 * stay unless another fill needs the resources: they may be all that is left of the block.
 */
function makeRoom(resources: ClaimedResources): void {
  if (resources.isCrowding || resources.fill.filledBytes === 0) resources.giveUp();
}

function watchAttempt(
  { session, clock }: Pick<ClaimedFetchDependencies<never>, "session" | "clock">,
  fills: readonly ClaimedFill[],
  worker: WorkerId,
  claimant: WorkerId,
  attempt: AbortController,
): ProgressWatchdog {
  const { view } = session;
  const { plan } = view;
  const arriving = (): ClaimedFill => fills.find(({ phase }) => phase === "filling") ?? (fills[0] as ClaimedFill);
  return new ProgressWatchdog({
    clock,
    intervalMs: attemptLimits.lookMs,
    progress: () => fills.reduce((sum, { filledBytes }) => sum + filledBytes, 0),
    // The neighbour is not at fault if this worker is not ready, or was starved while bytes sat in the socket.
    isExcused: (lateMs) => arriving().awaitsResources || lateMs > attemptLimits.lookMs,
    check: (idleMs) => {
      const { block } = arriving();
      const isSame = view.plan === plan && view.claimant(block) === claimant;
      const verdict = judgeAttempt(idleMs, {
        isBest: isSame || view.route(block)?.[0] === worker,
        isClaimant: worker === view.claimant(block),
        isApart: !isFeeding(view.plan, worker),
        areApart: !isFeeding(view.plan, view.self),
      });
      if (verdict !== "go-on") attempt.abort(verdict === "reroute" ? reroute : stalled);
    },
  });
}

/** A non-participant may have the block. False if the claim moved to another worker, which resumes from these bytes. */
async function fromOriginOrOutside<R extends ClaimedResources>(
  resources: R,
  { session, members, sources, signal, clock }: ClaimedFetchDependencies<R>,
): Promise<boolean> {
  const { fill } = resources;
  while (!session.view.mayRead(fill.block)) {
    if (session.view.claimant(fill.block) !== members.self) return false;
    await session.changed(signal);
  }
  fill.readsOrigin = true;
  const skips = (worker: WorkerId): boolean => members.isSuspected(worker);
  const holders = await session.outsideHolders(fill.block);
  const attempt = new AbortController();
  const watch = new ProgressWatchdog({
    clock,
    intervalMs: attemptLimits.lookMs,
    progress: () => fill.filledBytes,
    check: () => {
      if (session.view.claimant(fill.block) !== members.self) attempt.abort(reroute);
    },
  });
  try {
    const options = { sources, signal, skips, request: { signal: attempt.signal } };
    if (!(await fromHolders(resources, holders, options))) {
      attempt.signal.throwIfAborted();
      await sources.fromOutside(resources, attempt.signal);
    }
    session.brought(fill.block);
    return true;
  } catch (error) {
    if (error === reroute && fill.phase === "filling") return false;
    await session.failed(fill.block);
    throw error;
  } finally {
    watch.stop();
    fill.readsOrigin = false;
  }
}
