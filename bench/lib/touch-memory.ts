/**
 * A VM may return free memory to its host, and get it back slowly. That would favour whichever system follows sooner,
 * so a benchmark that fills the page cache uses that much memory once, just before it starts the clock.
 */

import { execFile } from "node:child_process";
import { availableParallelism } from "node:os";
import { MiB } from "../../src/base/units.ts";
import { withDirectory } from "./processes.ts";

/** Touches twice `neededBytes`, because the kernel need not hand out the same pages again. */
export async function touchMemory(neededBytes: number): Promise<void> {
  const writers = availableParallelism();
  const count = Math.ceil(Math.min(2 * neededBytes, process.availableMemory() / 2) / MiB / writers);
  // The pages must be written: `fallocate` does not touch them. A smaller /dev/shm only lessens the effect.
  const write = (path: string): Promise<unknown> =>
    new Promise((resolve) => execFile("dd", ["if=/dev/zero", `of=${path}`, "bs=1M", `count=${count}`], resolve));
  await withDirectory(
    (memory) => Promise.all(Array.from({ length: writers }, (_, i) => write(`${memory}/${i}`))),
    "/dev/shm",
  );
}
