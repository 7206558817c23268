/** Reads the cumulative CPU time of the calling thread, the process and the machine. */

import { availableParallelism, cpus } from "node:os";

/** CPUs that the process may use, within its affinity mask and cgroup quota. */
export function usableCpus(): number {
  return availableParallelism();
}

/** Milliseconds. Each grows as fast as `elapsedMs` while its resource is saturated. */
export function cpuTimes(): { elapsedMs: number; mainThreadMs: number; processMs: number; machineMs: number } {
  const { user, system } = process.cpuUsage();
  const thread = process.threadCpuUsage();
  const all = cpus();
  const busyMs = all.reduce((sum, { times }) => sum + times.user + times.nice + times.sys + times.irq, 0);
  return {
    elapsedMs: performance.now(),
    mainThreadMs: (thread.user + thread.system) / 1000,
    processMs: (user + system) / 1000 / usableCpus(),
    machineMs: busyMs / Math.max(1, all.length),
  };
}
