/**
 * Measures the utilization of the main thread, the CPUs and the network interfaces since the previous reading.
 * Interface utilization is undefined for virtual interfaces, which have no speed, and outside Linux.
 */

import fs from "node:fs";
import os from "node:os";
import { orUndefined } from "../../base/lenient.ts";

/** Fractions from 0 to 1. */
export type MachineLoad = {
  /** Event loop utilization of the calling thread. */
  readonly thread: number;
  /** CPU time of all threads, relative to all CPUs that the process may use. */
  readonly cpu: number;
  /** Utilization of the busiest network interface in its busier direction, by all processes. */
  readonly network: number | undefined;
};

type InterfaceBytes = { readonly received: number; readonly sent: number };

export class MachineMeter {
  #utilization = performance.eventLoopUtilization();
  #cpuUsage = process.cpuUsage();
  #atMs = performance.now();
  #interfaces: ReadonlyMap<string, InterfaceBytes> = interfaceBytes();

  read(): MachineLoad {
    const nowMs = performance.now();
    const passedMs = Math.max(1, nowMs - this.#atMs);
    const thread = performance.eventLoopUtilization(this.#utilization).utilization;
    const { user, system } = process.cpuUsage(this.#cpuUsage);
    const interfaces = interfaceBytes();
    let network: number | undefined;
    for (const [name, now] of interfaces) {
      const before = this.#interfaces.get(name);
      const bytesPerSecond = speedOf(name);
      if (before === undefined || bytesPerSecond === undefined) continue;
      const bytes = Math.max(now.received - before.received, now.sent - before.sent);
      network = Math.max(network ?? 0, ((bytes / passedMs) * 1000) / bytesPerSecond);
    }
    this.#utilization = performance.eventLoopUtilization();
    this.#cpuUsage = process.cpuUsage();
    this.#atMs = nowMs;
    this.#interfaces = interfaces;
    return { thread, cpu: (user + system) / 1000 / passedMs / os.availableParallelism(), network };
  }
}

/** Parses `/proc/net/dev`: received bytes are in the first column, sent bytes in the ninth (proc_pid_net(5)). */
function interfaceBytes(): ReadonlyMap<string, InterfaceBytes> {
  const interfaces = new Map<string, InterfaceBytes>();
  for (const line of textOf("/proc/net/dev").split("\n")) {
    const [, name, numbers] = /^\s*([^\s:]+):\s*(.+)$/.exec(line) ?? [];
    if (name === undefined || numbers === undefined || name === "lo") continue;
    const columns = numbers.split(/\s+/).map(Number);
    interfaces.set(name, { received: columns[0] ?? 0, sent: columns[8] ?? 0 });
  }
  return interfaces;
}

/** Bytes per second. Linux reports Mbit/s, and -1 or nothing for an interface without a speed. */
function speedOf(name: string): number | undefined {
  const megabits = Number(textOf(`/sys/class/net/${name}/speed`));
  return megabits > 0 ? (megabits * 1e6) / 8 : undefined;
}

function textOf(path: string): string {
  return orUndefined(() => fs.readFileSync(path, "utf8")) ?? "";
}
