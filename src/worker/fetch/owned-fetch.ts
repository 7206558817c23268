/**
 * Fetches one block of a file that is not being loaded: from its owner or the peer that the owner redirects to; on the
 * owner itself, from a holder or the under store. A block that is far slower than others is rerouted, so a slow worker
 * delays only itself.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { OriginFailures } from "../../base/origin-failures.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillResources } from "../fill/resources.ts";
import { isStoreSilent } from "../origin/source.ts";
import { type BlockChains, upstreamOf } from "../peers/block-chains.ts";
import type { Holders } from "../peers/holders.ts";
import type { Members } from "../peers/members.ts";
import type { Pace } from "../peers/pace.ts";
import { chooseSource } from "../peers/source-choice.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import type { BlockSources } from "./block-sources.ts";
import { fromHolders } from "./from-holders.ts";
import type { PeerRequest } from "./peer-request.ts";

/** Redirects followed before the owner must serve the block itself. */
const turnsMax = 3;
/** Interval between checks whether an awaited claim still stands. */
const claimLookMs = 500;
const claimOver = new HeadpondError("cancelled", "the block is not brought in there any more");
/** Time within which a worker that takes over a block must start sending it. */
const takeOverMs = 5000;

export type OwnedFetchDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly holders: Holders;
  readonly claims: { elsewhere(file: CachedFile): Promise<ClaimSession | undefined> };
  readonly sources: BlockSources;
  readonly originOnly: (file: CachedFile) => boolean;
  readonly pace: Pace;
  readonly chains: BlockChains;
  readonly limits: { readonly sourcesMax: number; readonly listWaitMs: number; readonly claimWaitMs: number };
  /** Ends everything. */
  readonly signal: AbortSignal;
};

/** An owner without space lets the next worker fetch a block for its own readers: that one may be able to keep it. */
export function defersToNext({ file, block, isForPeer }: Fill, members: Members): boolean {
  return file.isPassing && !isForPeer && members.order(file.id, block)[0] === members.self;
}

export class OwnedFetch {
  readonly #deps: OwnedFetchDependencies;

  constructor(dependencies: OwnedFetchDependencies) {
    this.#deps = dependencies;
  }

  /** `signal` ends the wait for an owner; this worker's own origin read continues. */
  async fetch(resources: FillResources, signal: AbortSignal): Promise<void> {
    const { members, limits, originOnly, pace, chains } = this.#deps;
    const { fill } = resources;
    const { file, block } = fill;
    const failed = new Set<WorkerId>();
    const originFailures = new OriginFailures();
    const asksOthers = defersToNext(fill, members);
    let lastError: unknown;
    for (let tries = 0; tries < limits.sourcesMax; tries++) {
      if (file.isGone) throw file.goneError();
      const avoid = new Set([...failed, ...members.suspected(), ...(asksOthers ? [members.self] : [])]);
      const choice = chooseSource({
        self: asksOthers ? undefined : members.self,
        order: members.order(file.id, block),
        avoid,
        originOnly: originOnly(file),
      });
      if (choice.kind === "origin") {
        const other = originOnly(file) ? undefined : chains.fetchedBy(file.id, block);
        if (other !== undefined && !failed.has(other) && (await this.#fromWhoTookOver(resources, other))) return;
        return this.#bringIn(resources, failed, !choice.firstOwner || pace.isSlow).catch((error: unknown) => {
          originFailures.note(toHeadpondError(error));
          throw error;
        });
      }
      const { worker, skipped } = choice;
      try {
        await this.#fromOwnerOrUpstream(resources, { worker, skipped, heldOnly: false, signal });
        return;
      } catch (error) {
        if (signal.aborted) throw error;
        originFailures.note(toHeadpondError(error));
        lastError = await this.#afterPeerFailure(fill, worker, failed, error);
      }
    }
    throw lastError;
  }

  /** As the block's owner or its stand-in: reads the under store, unless a peer has or is about to get the block. */
  async #bringIn(resources: FillResources, failed: Set<WorkerId>, urgent: boolean): Promise<void> {
    const { originOnly, holders, members, sources, signal } = this.#deps;
    const { file, block } = resources.fill;
    if (!originOnly(file)) {
      const workers = await holders.find(file, block, urgent);
      const skips = (worker: WorkerId): boolean => failed.has(worker) || members.isSuspected(worker);
      if (await fromHolders(resources, workers, { sources, signal, skips, request: { isOwn: true } })) return;
      if (await this.#fromLoad(resources)) return;
    }
    await this.#fromOrigin(resources);
  }

  /**
   * An owner that is already sending the block redirects to a peer that forwards it. If that peer fails or is slow, the
   * owner serves the block itself. A slow owner redirects to this worker, which then takes over the fetch.
   */
  async #fromOwnerOrUpstream(resources: FillResources, owner: PeerRequest): Promise<void> {
    const { sources, signal, members } = this.#deps;
    const { fill } = resources;
    // A pass-through file cannot be forwarded.
    const turns = fill.file.isPassing ? 0 : turnsMax;
    for (let turn = 0; turn < turns; turn++) {
      const { filledBytes } = fill;
      let upstream: WorkerId | undefined;
      try {
        return await sources.fromPeer(resources, { ...owner, passesOn: true });
      } catch (error) {
        if (signal.aborted || fill.phase !== "filling") throw error;
        upstream = upstreamOf(toHeadpondError(error));
        if (isStoreSilent(toHeadpondError(error))) throw error;
        const hasEnded = isHeadpondError(error, "unavailable") && fill.filledBytes > filledBytes;
        if (upstream === undefined && (!hasEnded || members.isSuspected(owner.worker))) throw error;
      }
      if (upstream === undefined) continue;
      if (upstream === members.self) return this.#bringIn(resources, new Set([owner.worker]), false);
      try {
        return await sources.fromPeer(resources, { ...owner, worker: upstream, skipped: [], isUpstream: true });
      } catch (error) {
        if (signal.aborted || owner.signal?.aborted === true || fill.phase !== "filling") throw error;
      }
    }
    await sources.fromPeer(resources, owner);
  }

  /** Unless a peer takes over because we are slow: then it comes from there. */
  async #fromOrigin(resources: FillResources): Promise<void> {
    const { sources, signal } = this.#deps;
    const { fill } = resources;
    const attempt = new AbortController();
    let next: WorkerId | undefined;
    fill.readsOrigin = true;
    fill.handOver = (worker) => {
      next = worker;
      fill.handOver = undefined;
      fill.readsOrigin = false;
      attempt.abort(new HeadpondError("cancelled", `${worker} brings it in`));
    };
    try {
      return await sources.fromOutside(resources, attempt.signal);
    } catch (error) {
      if (next === undefined || signal.aborted || fill.phase !== "filling") throw error;
    } finally {
      fill.handOver = undefined;
    }
    if (await this.#fromWhoTookOver(resources, next)) return;
    fill.readsOrigin = true;
    await sources.fromOutside(resources);
  }

  /** Another worker brings a block of ours in. False: it does not. */
  async #fromWhoTookOver(resources: FillResources, worker: WorkerId): Promise<boolean> {
    const { sources, signal, clock } = this.#deps;
    for (const endMs = clock.monotonicMs() + takeOverMs; clock.monotonicMs() < endMs; ) {
      try {
        await sources.fromPeer(resources, { worker, skipped: [], heldOnly: false, isUpstream: true });
        return true;
      } catch (error) {
        if (signal.aborted || resources.fill.phase !== "filling") throw error;
        // It has not yet heard that it is the one, or is about to begin.
        if (!isHeadpondError(error, "already-exists", "not-found")) return false;
        await clock.sleep(100, signal);
      }
    }
    return false;
  }

  /** Decides what a peer's refusal means; returns the error to report should nothing else help. */
  async #afterPeerFailure(fill: Fill, worker: WorkerId, failed: Set<WorkerId>, thrown: unknown): Promise<unknown> {
    const { members, limits, clock } = this.#deps;
    const error = toHeadpondError(thrown);
    if (this.#deps.signal.aborted || fill.phase !== "filling" || isStoreSilent(error)) throw error;
    const itsVersion = error.details?.["workersVersion"];
    if (typeof itsVersion === "number" && itsVersion > members.version) {
      if (await members.waitForVersion(itsVersion, limits.listWaitMs)) return error;
    }
    const retryAfterMs = error.details?.["retryAfterMs"];
    if (error.code === "overloaded" && typeof retryAfterMs === "number") {
      await clock.sleep(Math.min(retryAfterMs, 1000), this.#deps.signal);
    }
    failed.add(worker);
    this.#deps.logger.debug("a peer did not give a block", {
      id: fill.file.id,
      block: fill.block,
      worker,
      error: error.message,
    });
    return error;
  }

  /** Gets the block from a load by other workers, to avoid a second origin read. False if there is none or it fails. */
  async #fromLoad(resources: FillResources): Promise<boolean> {
    const { clock, limits, claims } = this.#deps;
    const { fill } = resources;
    for (;;) {
      const load = await claims.elsewhere(fill.file);
      if (load === undefined) return false;
      const late = new AbortController();
      const timer = clock.timer(limits.claimWaitMs, () => late.abort(new HeadpondError("timeout", "nobody claims it")));
      const over = new AbortController();
      let watchdog: ProgressWatchdog | undefined;
      try {
        const claimant = await load.claimant(fill.block, AbortSignal.any([late.signal, this.#deps.signal]));
        timer.clear();
        watchdog = this.#watchClaim(fill, load, claimant, over);
        const question = { worker: claimant, skipped: [], heldOnly: false, claimant, isOwn: true };
        await this.#deps.sources.fromPeer(resources, { ...question, signal: over.signal });
        return true;
      } catch (error) {
        if (this.#deps.signal.aborted || fill.phase !== "filling") throw error;
        if (!over.signal.aborted) return false;
      } finally {
        timer.clear();
        watchdog?.stop();
      }
    }
  }

  /**
   * A worker that lost its claim or ended its load may now wait for this one, so it is abandoned unless bytes arrive.
   */
  #watchClaim(fill: Fill, load: ClaimSession, claimant: WorkerId, over: AbortController): ProgressWatchdog {
    return new ProgressWatchdog({
      clock: this.#deps.clock,
      intervalMs: claimLookMs,
      progress: () => fill.filledBytes,
      isExcused: () => fill.awaitsResources,
      check: (idleMs) => {
        if (idleMs > 0 && (load.isClosed || load.view.claimant(fill.block) !== claimant)) over.abort(claimOver);
      },
    });
  }
}
