/** Builds the components that decide what each worker keeps. */

import type { Metrics } from "../../io/metrics.ts";
import { Protection, type ProtectionDependencies } from "./protection.ts";
import { PinReconciler, type PinReconcilerDependencies } from "./reconciler.ts";
import { VersionDrops, type VersionDropsDependencies } from "./version-drops.ts";

type Parts = ProtectionDependencies &
  VersionDropsDependencies &
  Omit<PinReconcilerDependencies, "protection"> & { readonly metrics: Metrics };

export type PinParts = Omit<ReturnType<typeof makePins>, "drops">;

export function makePins(parts: Parts) {
  const protection = new Protection(parts);
  const pins = new PinReconciler({ ...parts, protection });
  addPinMetrics(parts.metrics, pins);
  return { protection, pins, drops: new VersionDrops(parts) };
}

export function addPinMetrics(metrics: Metrics, pins: Pick<PinReconciler, "orderCounts">): void {
  metrics.totalVector(
    "headpond_master_pin_orders_total",
    "Cached files that this master has told a worker to pin, unpin or free",
    ["order"],
    () => Object.entries(pins.orderCounts).map(([order, value]) => ({ labels: { order }, value })),
  );
}
