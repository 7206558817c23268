/**
 * Chooses the sources of a run. It does no I/O of its own: time and all knowledge of the cluster are injected.
 *
 * A file that is being loaded comes by claims (claim-plan.ts), and any other from the owners of its blocks
 * (owner-plan.ts). Both end at one worker of the region, which gets the block from outside (entry-plan.ts).
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import { type ClaimPlanDependencies, claimPlan, loadOver } from "./claim-plan.ts";
import { entryPlan } from "./entry-plan.ts";
import { type OwnedFill, type OwnerPlanDependencies, ownerPlan } from "./owner-plan.ts";
import type { PendingRun, RunBlock } from "./pending-run.ts";
import { fromHolders, type Plan } from "./source.ts";

/**
 * How long to wait for a block that has become this worker's claim. A silent owner is usually waiting for the origin,
 * since two workers refuse to wait for each other. With a worker in between, such a cycle goes unnoticed.
 */
const claimedWaitMs = { owner: 10_000, other: 1000 };
const claimed = new HeadpondError("cancelled", "the block has become this worker's claim");

export type PlannerDependencies = ClaimPlanDependencies &
  OwnerPlanDependencies & {
    readonly limits: { readonly firstListWaitMs: number };
  };

export class Planner {
  readonly #deps: PlannerDependencies;
  /** Fills that wait for the owners of their blocks. */
  readonly #ownerWaits = new Map<OwnedFill, { readonly attempt: AbortController; readonly sinceMs: number }>();

  constructor(dependencies: PlannerDependencies) {
    this.#deps = dependencies;
  }

  get #ownsAllBlocks(): boolean {
    return this.#deps.members.peers().length === 0;
  }

  /** The claim session that loads the file, if there is one. */
  loadOf(file: CachedFile): ClaimSession | undefined {
    const session = this.#deps.claims.of(file);
    return session?.isClosed === false && !this.#deps.isOriginOnly(file) ? session : undefined;
  }

  /** Whether the block has the same source as the one before it, so that they can be in one run. */
  continuesRun(file: CachedFile, block: BlockIndex): boolean {
    const view = this.loadOf(file)?.view;
    return view === undefined ? this.#ownsAllBlocks : view.claimant(block) === view.claimant(block - 1);
  }

  async *plan(run: PendingRun<RunBlock<OwnedFill>>): Plan {
    const { members, limits, signal } = this.#deps;
    // A worker that has just started would assume that it is alone, and fetch blocks that peers already cache.
    await members.waitForFirst(limits.firstListWaitMs);
    for (;;) {
      const session = this.loadOf(run.current.fill.file);
      if (session === undefined) {
        if ((yield* this.#withoutClaims(run)) || (yield* this.#fromFormerOwner(run))) return;
        continue;
      }
      try {
        return yield* claimPlan(run, session, this.#deps);
      } catch (error) {
        // The waiter may be a reader, not the load that has ended.
        if (!session.isClosed || signal.aborted || run.isComplete) throw error;
        // Otherwise an owner would read the block beside the claimant, whose read goes on.
        const hasEnded = this.#deps.claims.of(run.current.fill.file) === undefined;
        if (hasEnded && run.missing.every(({ fill }) => fill.isCancellable && !fill.isForPeer)) throw loadOver;
        run.keepCurrent();
      }
    }
  }

  /** The block is this worker's claim: stops waiting for its owner, which may be in the load and wait for this worker. */
  noteClaim(fill: OwnedFill): void {
    const waiting = this.#ownerWaits.get(fill);
    if (waiting === undefined || fill.readsOrigin || fill.filledBytes > 0) return;
    const { clock, claims, members } = this.#deps;
    const participants: readonly (WorkerId | undefined)[] = claims.of(fill.file)?.view.participants ?? [];
    const isOwner = fill.asking === members.order(fill.file.id, fill.block)[0];
    const isLate = clock.monotonicMs() - waiting.sinceMs >= (isOwner ? claimedWaitMs.owner : claimedWaitMs.other);
    if (isLate || participants.includes(fill.asking)) waiting.attempt.abort(claimed);
  }

  /**
   * The owner that this worker no longer waits for may only be waiting for the origin, which must not send the block
   * twice. An owner that waits for this worker refuses. A participant reports its reads to the coordinator instead.
   */
  async *#fromFormerOwner(run: PendingRun<RunBlock<OwnedFill>>): Plan<boolean> {
    const { members } = this.#deps;
    const { file, block } = run.current.fill;
    const participants = this.loadOf(file)?.view.participants ?? [];
    const skips = (worker: WorkerId): boolean =>
      worker === members.self || participants.includes(worker) || members.isSuspected(worker);
    return yield* fromHolders(members.order(file.id, block).slice(0, 1), { isOwn: true }, skips);
  }

  /** False if the block has become this worker's claim. */
  async *#withoutClaims(run: PendingRun<RunBlock<OwnedFill>>): Plan<boolean> {
    const { clock, signal } = this.#deps;
    const { fill } = run.current;
    const attempt = new AbortController();
    this.#ownerWaits.set(fill, { attempt, sinceMs: clock.monotonicMs() });
    try {
      if (run.missing.length > 1 && this.#ownsAllBlocks) {
        run.setReadsOrigin(true);
        yield* entryPlan(run, this.#deps);
      } else yield* ownerPlan(run, this.#deps, attempt.signal);
      return true;
    } catch (error) {
      if (!attempt.signal.aborted || signal.aborted || run.isComplete) throw error;
      run.current.giveUp();
      return false;
    } finally {
      run.setReadsOrigin(false);
      this.#ownerWaits.delete(fill);
    }
  }
}
