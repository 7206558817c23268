/** Measures the load on the test machine. */

import { availableParallelism, loadavg } from "node:os";

/** A factor for timeouts, so that a process starved of CPU is not mistaken for dead or stuck. */
export const slowness = Math.min(8, Math.max(1, (loadavg()[0] ?? 0) / availableParallelism() / 2));
