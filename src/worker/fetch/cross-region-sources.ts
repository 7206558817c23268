/**
 * Ranks the sources from which a block can enter a region, cheapest first: workers of other regions, and the under
 * store. A region that is split into zones is several domains here. If the under store is free, it is the first source,
 * and only the other zones of the region stand in for it. Links with an unknown price relay nothing that has a store.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import { type PriceLocation, type Prices, regionOf } from "../../base/egress/prices.ts";
import { sourcesOfBlock } from "../../base/egress/routes.ts";
import type { BlockIndex, MountId, WorkerId } from "../../base/ids.ts";
import { hashText } from "../../base/rendezvous.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { LoadingDomains } from "../peers/loading-domains.ts";
import type { Members } from "../peers/members.ts";

export type OutsideSource = {
  readonly from: PriceLocation | "origin";
  /** Workers there that have the block; empty if that region is still fetching it. */
  readonly holders: readonly WorkerId[];
};

export type OutsideFile = Pick<CachedFile, "id" | "blockCount" | "blockLength"> & {
  readonly descriptor: { readonly mountId: MountId };
};

export type OutsideSourcesDependencies = {
  readonly members: Members;
  readonly prices: { readonly current: Prices };
  /** The location of a mount's under store. */
  readonly placeOf: (mountId: MountId) => PriceLocation;
  /** Whether a mount has an under store. */
  readonly hasStore: (mountId: MountId) => boolean;
  readonly loading: Pick<LoadingDomains, "of">;
  /** Workers of other domains that cache part of a file, with their blocks. */
  readonly heldElsewhere: (file: OutsideFile) => Promise<ReadonlyMap<WorkerId, BlockBitmap>>;
};

export const origin: OutsideSource = { from: "origin", holders: [] };
const onlyOrigin = [origin];

export class CrossRegionSources {
  readonly #deps: OutsideSourcesDependencies;

  constructor(dependencies: OutsideSourcesDependencies) {
    this.#deps = dependencies;
  }

  /** Domains that load the file together. */
  together(file: OutsideFile): readonly string[] {
    return this.#deps.loading.of(file.id);
  }

  /** Best first. More expensive sources follow `origin`, as fallbacks. */
  async of(file: OutsideFile, block: BlockIndex): Promise<readonly OutsideSource[]> {
    const { members, prices, placeOf, loading } = this.#deps;
    const { domain: to, isAlone } = members;
    const store = placeOf(file.descriptor.mountId);
    const { current } = prices;
    if (!isAlone && !this.#deps.hasStore(file.descriptor.mountId)) {
      const held = [...(await this.#holders(file, block))].map(([from, workers]) => ({ from, holders: workers }));
      const cost = ({ from }: OutsideSource): number =>
        from === "origin" ? 0 : Math.min(Number.MAX_VALUE, current.routingCost(from, to, "region"));
      // If no holder delivers, the placeholder store supplies the error.
      return [...held.sort((a, b) => cost(a) - cost(b)), origin];
    }
    const cost = (from: PriceLocation | "origin"): number =>
      from === "origin" ? current.routingCost(store, to, "store") : current.routingCost(from, to, "region");
    const isFree = cost("origin") === 0;
    if (isAlone || (isFree && to === regionOf(to))) return onlyOrigin;
    const holders = await this.#holders(file, block);
    const sourceOf = (from: PriceLocation | "origin"): OutsideSource =>
      from === "origin" ? origin : { from, holders: holders.get(from) ?? [] };
    const otherZones = [...holders.keys()].filter((from) => regionOf(from) === regionOf(to));
    if (isFree) return [origin, ...otherZones.map(sourceOf)];
    const domains = loading.of(file.id);
    const tree =
      domains.length > 1 ? sourcesOfBlock({ to, domains, origin: store, block, prices: current }) : ["origin" as const];
    const [first = "origin"] = tree;
    // A cached block needs no wait and causes no further cost.
    const held = [...holders.keys()].filter((from) => cost(from) <= cost("origin"));
    held.sort((a, b) => cost(a) - cost(b) || hashText(a, block) - hashText(b, block));
    const order = new Set([
      ...held.filter((from) => cost(from) <= cost(first)),
      ...(first === "origin" ? [] : [first]),
      ...held,
      ...tree,
      ...otherZones,
      ...domains.filter((from) => from !== to && Number.isFinite(cost(from))),
    ]);
    return [...order].map(sourceOf);
  }

  /**
   * The region that reads a small file from its under store for all regions that load it: this one, unless another is
   * cheaper. Workers with the same information agree.
   */
  readerOf(file: OutsideFile): PriceLocation {
    const { members, prices, placeOf, loading } = this.#deps;
    const { domain: to } = members;
    const domains = loading.of(file.id);
    if (members.isAlone || domains.length < 2) return to;
    const from = placeOf(file.descriptor.mountId);
    const { current } = prices;
    const block = hashText(file.id, 0);
    let reader = to;
    for (let steps = 0; steps < domains.length; steps++) {
      const [first = "origin"] = sourcesOfBlock({ to: reader, domains, origin: from, block, prices: current });
      if (first === "origin") break;
      reader = first;
    }
    return this.isCheap(file, reader) ? reader : to;
  }

  /** Whether the file costs no more from that domain than from its under store, which is not free. */
  isCheap(file: OutsideFile, from: PriceLocation): boolean {
    const { members, prices, placeOf } = this.#deps;
    const { current } = prices;
    const originCost = current.routingCost(placeOf(file.descriptor.mountId), members.domain, "store");
    return originCost > 0 && current.routingCost(from, members.domain, "region") <= originCost;
  }

  async #holders(file: OutsideFile, block: BlockIndex): Promise<ReadonlyMap<PriceLocation, readonly WorkerId[]>> {
    const { members, heldElsewhere } = this.#deps;
    const byDomain = new Map<PriceLocation, WorkerId[]>();
    for (const [worker, blocks] of await heldElsewhere(file)) {
      const domain = members.domainOf(worker);
      if (domain === undefined || !blocks.has(block)) continue;
      byDomain.set(domain, [...(byDomain.get(domain) ?? []), worker]);
    }
    // Spreads the blocks over the domain's holders.
    for (const workers of byDomain.values()) workers.sort((a, b) => hashText(a, block) - hashText(b, block));
    return byDomain;
  }
}
