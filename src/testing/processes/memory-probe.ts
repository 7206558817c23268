/** Measures the memory of a Node.js child process after a garbage collection, so that garbage does not count. */

import { readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { KiB } from "../../base/units.ts";

export type Memory = {
  /** Anonymous and shared pages. Includes what pools, V8 and malloc keep for reuse. */
  readonly residentBytes: number;
  /** Reachable JavaScript objects and buffers. */
  readonly liveBytes: number;
};

const reportPrefix = join(tmpdir(), "headpond-memory-");
/** The second collection waits until the buffers that the first found dead are freed. */
const probe = `process.on("SIGUSR2", () => {
  gc();
  gc();
  const { heapUsed, arrayBuffers } = process.memoryUsage();
  const path = ${JSON.stringify(reportPrefix)} + process.pid;
  process.getBuiltinModule("node:fs").writeFileSync(path, String(heapUsed + arrayBuffers));
});`;

/** The environment of a process that `measureMemory` can be used on. */
export const memoryProbeEnvironment = {
  NODE_OPTIONS: `${process.env["NODE_OPTIONS"] ?? ""} --expose-gc --import=data:text/javascript,${encodeURIComponent(probe)}`,
} as const;

export async function measureMemory(pid: number): Promise<Memory> {
  const path = `${reportPrefix}${pid}`;
  await rm(path, { force: true });
  process.kill(pid, "SIGUSR2");
  let report = "";
  for (; report === ""; await sleep(20)) {
    // Throws if the process has ended.
    process.kill(pid, 0);
    report = await readFile(path, "utf8").catch(() => "");
  }
  await rm(path);
  const status = await readFile(`/proc/${pid}/status`, "utf8");
  const kinds = [...status.matchAll(/^Rss(?:Anon|Shmem):\s*(\d+)/gm)];
  return { residentBytes: kinds.reduce((sum, [, kib]) => sum + Number(kib) * KiB, 0), liveBytes: Number(report) };
}
