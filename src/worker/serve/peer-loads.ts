/** Handles what block requests say about loads, and finds the worker that another region should ask for a block. */

import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { Claims } from "../loads/claims.ts";
import type { Holders } from "../peers/holders.ts";
import type { LoadingDomains } from "../peers/loading-domains.ts";
import type { Members } from "../peers/members.ts";

/** Interval between checks whether an announced load has begun. */
const loadCheckMs = 50;

export type PeerLoadsDependencies = {
  readonly clock: Clock;
  readonly members: Members;
  readonly holders: Pick<Holders, "find">;
  readonly claims: Pick<Claims, "areFor" | "canShare" | "elsewhere">;
  readonly fetcher: Pick<Fetcher, "loadOf">;
  readonly domains: Pick<LoadingDomains, "receive">;
  /** How long to wait for a load order that another region has already received. */
  readonly loadBeginsMs: number;
};

export class PeerLoads {
  readonly #deps: PeerLoadsDependencies;
  /** Files that another region says are being loaded here, and the deadline for their order. */
  readonly #announced = new WeakMap<CachedFile, number>();

  constructor(dependencies: PeerLoadsDependencies) {
    this.#deps = dependencies;
  }

  /** Whether the file is large enough for claims. */
  isLarge(blockCount: number): boolean {
    return this.#deps.claims.areFor({ blockCount });
  }

  /** Records the claimant that a peer's request names. False if the file is not being loaded here. */
  receiveClaim(file: CachedFile, block: BlockIndex, claimant: WorkerId | undefined): boolean {
    const session = this.#deps.fetcher.loadOf(file);
    if (claimant !== undefined) session?.view.receiveClaim(block, claimant);
    return session !== undefined;
  }

  /**
   * Records the regions that load the file, according to a worker of another region. If this region is among them and
   * its load has not started, waits for the order: fetching before it would duplicate the claimants' reads.
   */
  async receiveLoadingRegions(file: CachedFile, regions: readonly string[], signal: AbortSignal): Promise<void> {
    const { claims, members, domains, fetcher, clock, loadBeginsMs } = this.#deps;
    if (regions.length < 2) return;
    domains.receive(file.id, regions);
    if (!regions.includes(members.domain) || !claims.canShare(file)) return;
    if (!this.#announced.has(file)) this.#announced.set(file, clock.monotonicMs() + loadBeginsMs);
    while (clock.monotonicMs() < (this.#announced.get(file) ?? 0)) {
      if ((fetcher.loadOf(file) ?? (await claims.elsewhere(file))) !== undefined) return;
      await clock.sleep(loadCheckMs, signal);
    }
  }

  /**
   * The worker of this region that a requester from another region should ask: the block's claimant or a holder.
   * Undefined if none is known, or the requester could not reach it.
   */
  async redirectTarget(
    file: CachedFile,
    block: BlockIndex,
    skipped: ReadonlySet<WorkerId>,
    signal: AbortSignal,
  ): Promise<WorkerId | undefined> {
    const { claims, holders, members, fetcher } = this.#deps;
    const load = fetcher.loadOf(file) ?? (await claims.elsewhere(file));
    if (load !== undefined) {
      const claimant = await load.claimant(block, signal, true);
      return skipped.has(claimant) ? undefined : claimant;
    }
    const held = await holders.find(file, block, false);
    return held.find((worker) => !skipped.has(worker) && !members.isSuspected(worker));
  }
}
