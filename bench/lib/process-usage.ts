/** The CPU time and disk reads that a piece of work costs each of several processes, from `/proc`. */

import { readdirSync, readFileSync } from "node:fs";
import type { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { cpuSeconds } from "./processes.ts";

export type Usage = {
  /** All threads, including those that have ended. */
  readonly cpuSeconds: number;
  /** The threads that still run, measured in nanoseconds instead of clock ticks. */
  readonly liveThreadSeconds: number;
  readonly mainSeconds: number;
  /** One value for each thread whose name starts with `io`. */
  readonly ioThreadSeconds: readonly number[];
  /** From the disk, not from the page cache. */
  readonly readBytes: number;
};

type Thread = { readonly name: string; readonly seconds: number };

export async function usageOf(processes: readonly ServerProcess[], work: () => Promise<void>): Promise<Usage[]> {
  const began = processes.map((each) => ({ each, before: snapshot(each) }));
  await work();
  return began.map(({ each, before }) => {
    const after = snapshot(each);
    const spent = (id: number): number =>
      (after.threads.get(id)?.seconds ?? 0) - (before.threads.get(id)?.seconds ?? 0);
    return {
      cpuSeconds: after.cpuSeconds - before.cpuSeconds,
      liveThreadSeconds: [...after.threads.keys()].reduce((sum, id) => sum + spent(id), 0),
      mainSeconds: spent(each.pid),
      ioThreadSeconds: [...after.threads].filter(([, { name }]) => /^io(?![a-z])/.test(name)).map(([id]) => spent(id)),
      readBytes: after.readBytes - before.readBytes,
    };
  });
}

function snapshot(process: ServerProcess): { cpuSeconds: number; readBytes: number; threads: Map<number, Thread> } {
  const read = (path: string): string => readFileSync(`/proc/${process.pid}/${path}`, "utf8");
  const threads = new Map<number, Thread>();
  for (const id of readdirSync(`/proc/${process.pid}/task`)) {
    try {
      const seconds = Number(read(`task/${id}/schedstat`).split(" ")[0]) / 1e9;
      threads.set(Number(id), { name: read(`task/${id}/comm`).trim(), seconds });
    } catch {
      // The thread has ended since it was listed.
    }
  }
  const readBytes = Number(/^read_bytes: ([0-9]+)$/m.exec(read("io"))?.[1]);
  return { cpuSeconds: cpuSeconds(process), readBytes, threads };
}

export function peakMemoryMib({ pid }: ServerProcess): number {
  return Number(/VmHWM:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1024;
}
