/**
 * Restores blocking mode on pipes shared with an engine. Node makes its output pipes non-blocking for every process
 * that shares them, and an engine that logs to such a pipe loses lines or exits when it is full.
 */

import { spawnSync } from "node:child_process";
import { closeSync, openSync } from "node:fs";
import { orUndefined } from "../../base/lenient.ts";

/** Node resets inherited pipes when it spawns a child. Later writes of this process may block. */
export function makePipesBlocking(): void {
  spawnSync("true", { stdio: "inherit" });
}

/** Reopens standard error, so that its mode is independent of the original. A socket can only be shared. */
export function openErrorOutput(): number {
  return orUndefined(() => openSync("/proc/self/fd/2", "a")) ?? 2;
}

/** Sends this process's output to `/dev/null`, so that a caller that reads the pipes to their end does not wait for it. */
export function leavePipes(): void {
  // A new descriptor gets the lowest free number.
  for (const descriptor of [1, 2]) {
    closeSync(descriptor);
    openSync("/dev/null", "w");
  }
}
