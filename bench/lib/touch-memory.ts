/**
 * A VM may return free memory to its host, and get it back slowly. That would favour whichever system follows sooner,
 * so a benchmark that fills the page cache uses that much memory once, just before it starts the clock.
 */

import { execFile } from "node:child_process";
import { MiB } from "../../src/base/units.ts";
import { withDirectory } from "./processes.ts";

/** Touches twice `neededBytes`, because the kernel need not hand out the same pages again. */
export async function touchMemory(neededBytes: number): Promise<void> {
  const count = Math.ceil(Math.min(2 * neededBytes, process.availableMemory() / 2) / MiB);
  await withDirectory((memory) => {
    // The pages must be written: `fallocate` does not touch them. A smaller /dev/shm only lessens the effect.
    const args = ["if=/dev/zero", `of=${memory}/pages`, "bs=1M", `count=${count}`];
    return new Promise((resolve) => execFile("dd", args, resolve));
  }, "/dev/shm");
}
