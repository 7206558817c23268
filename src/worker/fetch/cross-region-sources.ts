/**
 * Where a block can come from when it is to come into an egress domain: from workers of another domain, or from its under store. The cheapest first, by
 * the table of prices. Where the under store costs nothing there is nothing else, and nobody is asked anything.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import type { PriceLocation, Prices } from "../../base/egress/prices.ts";
import { sourcesOfBlock } from "../../base/egress/routes.ts";
import type { BlockIndex, MountId, WorkerId } from "../../base/ids.ts";
import { hashText } from "../../base/rendezvous.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { LoadingDomains } from "../peers/loading-domains.ts";
import type { Members } from "../peers/members.ts";

export type OutsideSource = {
  readonly from: PriceLocation | "origin";
  /** Workers there that hold the block; empty: it is brought in there, too. */
  readonly holders: readonly WorkerId[];
};

export type OutsideFile = Pick<CachedFile, "id" | "blockCount" | "blockLength"> & {
  readonly descriptor: { readonly mountId: MountId };
};

export type OutsideSourcesDependencies = {
  readonly members: Members;
  readonly prices: { readonly current: Prices };
  /** Where the under store of a mount is. */
  readonly placeOf: (mountId: MountId) => PriceLocation;
  /** Whether there is one. */
  readonly hasStore: (mountId: MountId) => boolean;
  readonly loading: Pick<LoadingDomains, "of" | "hear">;
  /** Workers of other domains that hold some of a file, and what. */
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

  /** A worker of another domain says that these load the file. */
  hearLoad(file: OutsideFile, domains: readonly string[]): void {
    this.#deps.loading.hear(file.id, domains);
  }

  /** The best first. Behind `origin` stand those that are dearer, should it not give the block. */
  async of(file: OutsideFile, block: BlockIndex): Promise<readonly OutsideSource[]> {
    const { members, prices, placeOf, loading } = this.#deps;
    const { domain: to, isAlone } = members;
    const store = placeOf(file.descriptor.mountId);
    const { current } = prices;
    if (!isAlone && !this.#deps.hasStore(file.descriptor.mountId)) {
      const held = [...(await this.#holders(file, block))].map(([from, workers]) => ({ from, holders: workers }));
      const cost = ({ from }: OutsideSource): number => (from === "origin" ? 0 : current.dollarsPerGb(from, to));
      // Who finds nobody there hears why from what stands in for the store.
      return [...held.sort((a, b) => cost(a) - cost(b)), origin];
    }
    if (isAlone || current.dollarsPerGb(store, to) === 0) return onlyOrigin;
    const domains = loading.of(file.id);
    const tree =
      domains.length > 1 ? sourcesOfBlock({ to, domains, origin: store, block, prices: current }) : ["origin" as const];
    const holders = await this.#holders(file, block);
    const cost = (from: PriceLocation | "origin"): number => current.dollarsPerGb(from === "origin" ? store : from, to);
    const [first = "origin"] = tree;
    // What is held need not be waited for, and costs nobody else anything.
    const held = [...holders.keys()].filter((from) => cost(from) <= cost("origin"));
    held.sort((a, b) => cost(a) - cost(b) || hashText(a, block) - hashText(b, block));
    const order = new Set([
      ...held.filter((from) => cost(from) <= cost(first)),
      ...(first === "origin" ? [] : [first]),
      ...held,
      ...tree,
      ...domains.filter((from) => from !== to),
    ]);
    return [...order].map((from) => ({ from, holders: from === "origin" ? [] : (holders.get(from) ?? []) }));
  }

  /**
   * The domain that reads a small file from its under store for all that load it together, and gives it to them: ours, unless it comes cheaper from another one. All who
   * have heard the same say the same.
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

  /** Whether the file comes from that domain for no more than from its under store, which costs something. */
  isCheap(file: OutsideFile, from: PriceLocation): boolean {
    const { members, prices, placeOf } = this.#deps;
    const { current } = prices;
    const originCost = current.dollarsPerGb(placeOf(file.descriptor.mountId), members.domain);
    return originCost > 0 && current.dollarsPerGb(from, members.domain) <= originCost;
  }

  async #holders(file: OutsideFile, block: BlockIndex): Promise<ReadonlyMap<PriceLocation, readonly WorkerId[]>> {
    const { members, heldElsewhere } = this.#deps;
    const byDomain = new Map<PriceLocation, WorkerId[]>();
    for (const [worker, blocks] of await heldElsewhere(file)) {
      const domain = members.domainOf(worker);
      if (domain === undefined || !blocks.has(block)) continue;
      byDomain.set(domain, [...(byDomain.get(domain) ?? []), worker]);
    }
    // Each gives some of the blocks.
    for (const workers of byDomain.values()) workers.sort((a, b) => hashText(a, block) - hashText(b, block));
    return byDomain;
  }
}
