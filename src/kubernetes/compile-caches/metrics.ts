/** The metrics of pods' compile caches. They name no pods or namespaces. */

import type { Metrics } from "../../io/metrics.ts";

const restoreResults = ["restored", "miss", "failed"] as const;
const saveResults = ["saved", "failed"] as const;
const waitBucketsSeconds = [0.1, 0.25, 0.5, 1, 2.5, 5, 15, 30, 60];

export class CompileCacheMetrics {
  restoredBytes: () => number = () => 0;
  readonly mounted: (result: (typeof restoreResults)[number], waitedMs: number) => void;
  readonly saved: (result: (typeof saveResults)[number]) => void;

  constructor(metrics: Metrics) {
    const countMount = metrics.counter(
      "headpond_csi_compile_cache_mounts_total",
      "Compile cache volumes that were mounted: `restored`, or empty after a `miss` or because the restore `failed`.",
      ["result"],
    );
    const countSave = metrics.counter(
      "headpond_csi_compile_cache_saves_total",
      "Attempts to save a pod's compile cache: `saved` or `failed`.",
      ["result"],
    );
    const observe = metrics.histogram(
      "headpond_csi_compile_cache_wait_seconds",
      "Time that a pod waited for its compile cache volume.",
      waitBucketsSeconds,
    );
    metrics.gauge("headpond_csi_compile_cache_restored_bytes", "Memory of the restored sets in this node's pods.", () =>
      this.restoredBytes(),
    );
    for (const result of restoreResults) countMount(0, { result });
    for (const result of saveResults) countSave(0, { result });
    this.mounted = (result, waitedMs) => {
      countMount(1, { result });
      observe(waitedMs / 1000);
    };
    this.saved = (result) => countSave(1, { result });
  }
}
