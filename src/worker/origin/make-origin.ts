/** Builds the under stores, with their rate limits and egress accounting, and the shaper of all received blocks. */

import { locationOfPlace } from "../../base/egress/prices.ts";
import { Allowances } from "../egress/allowances.ts";
import { EgressMeter } from "../egress/meter.ts";
import { EgressReporter } from "../egress/reporter.ts";
import { siteCharger } from "../egress/site-traffic.ts";
import type { WorkerContext } from "../options.ts";
import { TrafficShaper } from "../traffic-shaper.ts";
import { OriginShares } from "./shares.ts";
import { UnderStores } from "./under-stores.ts";

export type OriginParts = ReturnType<typeof makeOrigin>;

export function makeOrigin(context: WorkerContext) {
  const { place, clock, logger, limits, metrics, links, prices, history } = context;
  const stores = new UnderStores({ open: context.openUnderStore, logger });
  const origins: OriginShares = new OriginShares({
    clock,
    logger,
    limits: limits.originShares,
    readsMax: limits.fetcher.originReadsMax,
    lease: (demands) => links.leaseOrigins(demands),
    onWaited: (mountId, ms) => metrics.originWaited(ms, stores.path(mountId)),
    onThrottled: (mountId) => history.originRequests.throttled(mountId),
    onAwaitedElsewhere: () => shaper.review(),
  });
  const shaper = new TrafficShaper({ clock, awaitedElsewhere: (mountId) => origins.of(mountId).awaitedElsewhere });
  const self = locationOfPlace(place);
  const allowances = new Allowances({
    clock,
    prices,
    self,
    mountPath: (id) => stores.path(id),
    limits: limits.allowances,
    onDemand: () => egressReports.demand(),
  });
  const egress = new EgressMeter({
    allowances,
    egressStore: context.egressStore,
    clock,
    prices,
    self,
    stores,
    name: context.incarnation,
    limits: limits.meter,
    onUpdate: () => egressReports.noteUpdate(),
  });
  const egressReports = new EgressReporter({
    meter: egress,
    allowances,
    send: (update) => links.reportEgress(update),
    clock,
    logger,
    limits: limits.egressReports,
  });
  return {
    stores,
    origins,
    shaper,
    allowances,
    egress,
    egressReports,
    chargeSite: siteCharger(self, allowances, egress),
  };
}
