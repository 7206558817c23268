/** Waits until an engine has finished compiling: it serves requests and its caches have stopped changing. */

import { findTree } from "../../artifacts/tree.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";

export type EngineWatch = {
  /** Returns 200 when the engine is ready. */
  readonly url: URL;
  /** Returns false once the engine has exited. */
  readonly isRunning: () => boolean;
  readonly directories: readonly string[];
  readonly clock: Clock;
  readonly signal: AbortSignal;
};

const pollMs = 1000;
const probeTimeoutMs = 5000;
/** A cache that is unchanged for this long counts as stable. */
const stableMs = 5000;
/** Some engines keep compiling for new shapes. After this long, save what exists. */
const unstableMsMax = 5 * 60_000;

/** Throws `unavailable` when the engine ends before it is ready. */
export async function untilCompiled({ url, isRunning, directories, clock, signal }: EngineWatch): Promise<void> {
  while (!(await isReady(url))) {
    if (!isRunning()) throw new HeadpondError("unavailable", `the engine ended before ${url.href} answered`);
    await clock.sleep(pollMs, signal);
  }
  const untilMs = clock.monotonicMs() + unstableMsMax;
  let last = await sizeOf(directories);
  while (isRunning() && clock.monotonicMs() < untilMs) {
    await clock.sleep(stableMs, signal);
    const size = await sizeOf(directories);
    if (size === last) return;
    last = size;
  }
}

async function isReady(url: URL): Promise<boolean> {
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(probeTimeoutMs), redirect: "error" });
    await response.body?.cancel();
    return response.ok;
  } catch {
    return false;
  }
}

async function sizeOf(directories: readonly string[]): Promise<string> {
  const sizes = directories.map(async (directory) => {
    const { entries } = await findTree(directory).catch(() => ({ entries: [] }));
    return entries.reduce((sum, entry) => sum + (entry.kind === "file" ? entry.sizeBytes : 0), entries.length);
  });
  return (await Promise.all(sizes)).join(" ");
}
