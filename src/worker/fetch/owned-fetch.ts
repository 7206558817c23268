/**
 * One block of a file that nobody loads: from its owner, or whom the owner names; from who holds it, or from the under store if it is ours. What is much later
 * than other blocks takes another way: a slow worker slows nobody but itself.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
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
import type { BlockSources } from "./block-sources.ts";
import type { PeerQuestion } from "./peer-request.ts";

/** Times that an owner is asked whom to go to, before it has to give the block itself. */
const turnsMax = 3;
/** How often it is looked whether a claim that is waited for is still one. */
const claimLookMs = 500;
const claimOver = new HeadpondError("cancelled", "the block is not brought in there any more");
/** Within so long, who takes a block over begins to give it. */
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

export class OwnedFetch {
  readonly #deps: OwnedFetchDependencies;

  constructor(dependencies: OwnedFetchDependencies) {
    this.#deps = dependencies;
  }

  /** `signal`: ends the wait for an owner; what we bring in ourselves goes on. */
  async fetch(reception: FillResources, signal: AbortSignal): Promise<void> {
    const { members, limits, originOnly, pace, chains } = this.#deps;
    const { fill } = reception;
    const { file, block } = fill;
    const failed = new Set<WorkerId>();
    let lastError: unknown;
    for (let tries = 0; tries < limits.sourcesMax; tries++) {
      if (file.isGone) throw file.goneError();
      const avoid = new Set([...failed, ...members.suspected(), ...(file.isPassing ? [members.self] : [])]);
      const choice = chooseSource({
        self: file.isPassing ? undefined : members.self,
        order: members.order(file.id, block),
        avoid,
        originOnly: originOnly(file),
      });
      if (choice.kind === "origin") {
        const other = originOnly(file) ? undefined : chains.broughtInBy(file.id, block);
        if (other !== undefined && !failed.has(other) && (await this.#fromWhoTookOver(reception, other))) return;
        return this.#bringIn(reception, failed, !choice.firstOwner || pace.isSlow);
      }
      const { worker, skipped } = choice;
      try {
        await this.#fromOwnerOrUpstream(reception, { worker, skipped, heldOnly: false, signal });
        return;
      } catch (error) {
        if (signal.aborted) throw error;
        lastError = await this.#afterPeerFailure(fill, worker, failed, error);
      }
    }
    throw lastError;
  }

  /** The block's owner, or who stands in for it: from the under store, unless somebody has the block or is about to get it. */
  async #bringIn(reception: FillResources, failed: Set<WorkerId>, urgent: boolean): Promise<void> {
    const { file } = reception.fill;
    if (!this.#deps.originOnly(file)) {
      if (await this.#fromHolder(reception, failed, urgent)) return;
      if (await this.#fromLoad(reception)) return;
    }
    await this.#fromOrigin(reception);
  }

  /**
   * An owner that gives the block to others already names one who passes it on. If that one fails us, or has become slow, the owner gives it itself. A slow
   * owner names us: then we bring the block in, and it gets it from here.
   */
  async #fromOwnerOrUpstream(reception: FillResources, owner: PeerQuestion): Promise<void> {
    const { sources, signal, members } = this.#deps;
    const { fill } = reception;
    // Nobody could get from us what we do not keep.
    const turns = fill.file.isPassing ? 0 : turnsMax;
    for (let turn = 0; turn < turns; turn++) {
      const { filledBytes } = fill;
      let upstream: WorkerId | undefined;
      try {
        return await sources.fromPeer(reception, { ...owner, passesOn: true });
      } catch (error) {
        if (signal.aborted || fill.phase !== "filling") throw error;
        upstream = upstreamOf(toHeadpondError(error));
        if (isStoreSilent(toHeadpondError(error))) throw error;
        const hasEnded = isHeadpondError(error, "unavailable") && fill.filledBytes > filledBytes;
        if (upstream === undefined && (!hasEnded || members.isSuspected(owner.worker))) throw error;
      }
      if (upstream === undefined) continue;
      if (upstream === members.self) return this.#bringIn(reception, new Set([owner.worker]), false);
      try {
        return await sources.fromPeer(reception, { ...owner, worker: upstream, skipped: [], isUpstream: true });
      } catch (error) {
        if (signal.aborted || owner.signal?.aborted === true || fill.phase !== "filling") throw error;
      }
    }
    await sources.fromPeer(reception, owner);
  }

  /** Unless a peer takes over because we are slow: then it comes from there. */
  async #fromOrigin(reception: FillResources): Promise<void> {
    const { sources, signal } = this.#deps;
    const { fill } = reception;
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
      return await sources.fromOutside(reception, attempt.signal);
    } catch (error) {
      if (next === undefined || signal.aborted || fill.phase !== "filling") throw error;
    } finally {
      fill.handOver = undefined;
    }
    if (await this.#fromWhoTookOver(reception, next)) return;
    fill.readsOrigin = true;
    await sources.fromOutside(reception);
  }

  /** Another worker brings a block of ours in. False: it does not. */
  async #fromWhoTookOver(reception: FillResources, worker: WorkerId): Promise<boolean> {
    const { sources, signal, clock } = this.#deps;
    for (const endMs = clock.monotonicMs() + takeOverMs; clock.monotonicMs() < endMs; ) {
      try {
        await sources.fromPeer(reception, { worker, skipped: [], heldOnly: false, isUpstream: true });
        return true;
      } catch (error) {
        if (signal.aborted || reception.fill.phase !== "filling") throw error;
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

  /** Others load the file: what they bring in is not read for readers, too. False: nobody does, or it does not come from there. */
  async #fromLoad(reception: FillResources): Promise<boolean> {
    const { clock, limits, claims } = this.#deps;
    const { fill } = reception;
    for (;;) {
      const load = await claims.elsewhere(fill.file);
      if (load === undefined) return false;
      const late = new AbortController();
      const timer = clock.timer(limits.claimWaitMs, () => late.abort(new HeadpondError("timeout", "nobody claims it")));
      const over = new AbortController();
      let endWatch = (): void => {};
      try {
        const claimant = await load.claimant(fill.block, AbortSignal.any([late.signal, this.#deps.signal]));
        timer.clear();
        endWatch = this.#watchClaim(fill, load, claimant, over);
        const question = { worker: claimant, skipped: [], heldOnly: false, claimant, isOwn: true };
        await this.#deps.sources.fromPeer(reception, { ...question, signal: over.signal });
        return true;
      } catch (error) {
        if (this.#deps.signal.aborted || fill.phase !== "filling") throw error;
        if (!over.signal.aborted) return false;
      } finally {
        timer.clear();
        endWatch();
      }
    }
  }

  /** Who has given a claim up, or ended his load, may wait for us by now: he is left unless bytes come. */
  #watchClaim(fill: Fill, load: ClaimSession, claimant: WorkerId, over: AbortController): () => void {
    const { clock } = this.#deps;
    let { filledBytes } = fill;
    const look = (): void => {
      const isClaimed = !load.isClosed && load.view.claimant(fill.block) === claimant;
      if (!isClaimed && fill.filledBytes === filledBytes && !fill.awaitsRoom) return over.abort(claimOver);
      filledBytes = fill.filledBytes;
      timer = clock.timer(claimLookMs, look);
    };
    let timer = clock.timer(claimLookMs, look);
    return () => timer.clear();
  }

  /** Somebody of the domain who has the block already. False: nobody, or none of them gave it. */
  async #fromHolder(reception: FillResources, failed: Set<WorkerId>, urgent: boolean): Promise<boolean> {
    const { holders, members } = this.#deps;
    const { fill } = reception;
    for (const worker of await holders.find(fill.file, fill.block, urgent)) {
      if (failed.has(worker) || members.isSuspected(worker)) continue;
      try {
        await this.#deps.sources.fromPeer(reception, { worker, skipped: [], heldOnly: true, isOwn: true });
        return true;
      } catch (error) {
        if (this.#deps.signal.aborted || fill.phase !== "filling") throw error;
        failed.add(worker);
      }
    }
    return false;
  }
}
