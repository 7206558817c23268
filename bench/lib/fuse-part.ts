/** What the parts of the FUSE benchmark share. Each is a program inside `runInNamespaces` that prints its results. */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { MountStatus } from "../../src/gateway/fuse/messages.ts";
import { headpondBin, ServerProcess } from "../../src/testing/processes/role-process.ts";
import type { BenchmarkSize, Result } from "./benchmark.ts";
import { linesUntilEnd } from "./processes.ts";

/** The programs of the peers, and of the S3 server. */
export type Peers = {
  readonly rclone?: string;
  readonly juicefs?: string;
  readonly s5cmd?: string;
  readonly versitygw?: string;
};

export type FusePart = {
  readonly size: BenchmarkSize;
  /** Only cold starts use it. */
  readonly runs?: number | undefined;
  readonly metrics: readonly string[];
  readonly peers: Peers;
  readonly directory: string;
};

export const readWays = ["sequential", "mmap", "random"] as const;

/** Runs only if it is named, and then alone, because its links differ. */
export const slowLinksMetric = "cold_start_ratio_slow_links";

/** By the part that measures them. */
export const fuseMetrics: Readonly<Record<string, readonly string[]>> = {
  "cold-start": ["cold_start_ratio", "cold_start_ratio_slow_engine", slowLinksMetric],
  "cold-file": ["cold_file_object_store"],
  local: [
    ...readWays.map((way) => `passthrough_${way}`),
    ...readWays.map((way) => `fallback_${way}`),
    ...["mmap_backwards", "reclaimed_fault", "cold_file", "cold_file_jumps", "eight_readers", "find_stat"],
  ],
  checkpoint: ["checkpoint_s3", "checkpoint_s3_shaped"],
  shards: ["shards_one_directory"],
};

export function emit(result: Result): void {
  process.stdout.write(`${JSON.stringify(result)}\n`);
}

export function program(command: string, ...args: readonly string[]): Promise<string[]> {
  return linesUntilEnd(new ServerProcess(command, command, args));
}

/** Mounts on a new directory. The keeper ends with the namespace. */
export async function mountHeadpond(
  directory: string,
  source: string,
  cache: string,
  options: string,
): Promise<MountStatus> {
  mkdirSync(directory);
  const flags = ["--socket", join(cache, "fuse.sock"), "--run-dir", `${directory}.run`, "-o", options, "--json"];
  const lines = await program(process.execPath, headpondBin, "fuse", "mount", directory, source, ...flags);
  return JSON.parse(lines.join("\n")) as MountStatus;
}

/** Runs a function of `fuse-reads.py`, and returns its seconds. */
export async function timed(name: string, ...args: readonly unknown[]): Promise<number> {
  const script = fileURLToPath(new URL("fuse-reads.py", import.meta.url));
  return Number(await program("python3", script, JSON.stringify([name, ...args])));
}
