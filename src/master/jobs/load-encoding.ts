/**
 * Plans the saving from compression and deltas. A store cannot encode, so a load that would pay for reading it from
 * another region goes through an entry worker beside the store, which keeps an evictable copy. Pure.
 */

import { type PriceLocation, regionOf } from "../../base/egress/prices.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import { MiB } from "../../base/units.ts";
import { deltaRatio } from "./compression-ratio.ts";
import type { PricedLoad, WireRatio } from "./load-price.ts";

/** A smaller saving is not worth a further copy. */
const entrySavedBytesMin = MiB;

export type EncodingWorker = {
  readonly id: WorkerId;
  readonly domain: PriceLocation;
  readonly encodes: boolean;
  /** The part of the model for which it has a base, from 0 to 1. */
  readonly baseShare: number;
};

export type EncodingInputs = {
  /** Wire bytes over plain bytes, without a base. */
  readonly ratio: number;
  readonly targets: readonly EncodingWorker[];
  /** All live workers, the most suitable entry worker first. */
  readonly live: readonly EncodingWorker[];
  readonly fits: (worker: WorkerId) => boolean;
  readonly price: (domains: readonly PriceLocation[], wireRatio: WireRatio) => PricedLoad;
  /** The number of hard budgets that this traffic exceeds. */
  readonly exceededCount: (priced: PricedLoad) => number;
};

export type EncodedLoad = { readonly priced: PricedLoad; readonly encoding?: NonNullable<LoadPlan["encoding"]> };

type Missed = NonNullable<NonNullable<LoadPlan["encoding"]>["missed"]>;

export function planEncoding(inputs: EncodingInputs): EncodedLoad {
  const { targets, live, fits, price, exceededCount } = inputs;
  const domains = [...new Set(targets.map(({ domain }) => domain))];
  const wireRatio = wireRatioOf(inputs);
  const direct = price(domains, wireRatio);
  const { missed } = direct;
  const isBeside = ({ domain }: EncodingWorker): boolean => regionOf(domain) === missed?.region;
  if (missed === undefined || missed.savedBytes < entrySavedBytesMin || targets.some(isBeside))
    return described(direct);
  const without = (reason: Missed["reason"]): EncodedLoad =>
    described(direct, { missed: { region: missed.region, dollars: missed.microDollars / 1e6, reason } });
  const able = live.filter((worker) => worker.encodes && isBeside(worker));
  if (able.length === 0) return without("no-worker");
  const entry = able.find(({ id }) => fits(id));
  if (entry === undefined) return without("no-space");
  const routed = price([...domains, entry.domain], wireRatio);
  if (routed.encoded.savedBytes <= direct.encoded.savedBytes) return described(direct);
  // A budget in bytes may also count the entry worker's free read of the store.
  if (exceededCount(routed) > exceededCount(direct)) return without("budget");
  return described({ ...routed, entryDomain: entry.domain }, { entryWorker: entry.id });
}

function wireRatioOf({ ratio, targets, live }: EncodingInputs): WireRatio {
  const senders = new Set(live.filter(({ encodes }) => encodes).map(({ domain }) => regionOf(domain)));
  const byRegion = Map.groupBy(targets, ({ domain }) => regionOf(domain));
  const ratios = new Map<PriceLocation, number>();
  for (const [region, workers] of byRegion) {
    // Each target fetches a part of the blocks for its region.
    const each = workers.map(({ encodes, baseShare }) => (encodes ? ratio * (1 - baseShare * (1 - deltaRatio)) : 1));
    ratios.set(region, each.reduce((sum, one) => sum + one, 0) / each.length);
  }
  return (sender, to) => (sender === undefined || senders.has(sender) ? (ratios.get(to) ?? 1) : 1);
}

function described(
  priced: PricedLoad,
  more?: Pick<NonNullable<LoadPlan["encoding"]>, "entryWorker" | "missed">,
): EncodedLoad {
  const { plainBytes, savedBytes, microDollars } = priced.encoded;
  if (savedBytes === 0 && more === undefined) return { priced };
  const encoding = { plainBytes, wireBytes: plainBytes - savedBytes, savedDollars: microDollars / 1e6, ...more };
  return { priced, encoding };
}
