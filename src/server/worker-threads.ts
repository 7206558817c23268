/** Sizes and starts a worker's I/O threads. */

import { availableParallelism, totalmem } from "node:os";
import { IoThreads } from "../io/io-threads.ts";
import type { Logger } from "../io/logger.ts";
import { FileSender } from "../io/sendfile/file-sender.ts";
import { cgroupLimitBytes } from "../io/system/spare-memory.ts";
import { automaticThreads } from "../worker/scaled-limits.ts";

export type WorkerThreads = {
  readonly threads: IoThreads;
  /** Undefined without the system calls that it needs. */
  readonly sender: FileSender | undefined;
};

/** The memory that this process may use. A container may have less than its machine. */
export function memoryLimitBytes(): number {
  return Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY, cgroupLimitBytes());
}

/** `setting` is the value of `worker.threads`. The caller closes `threads`. */
export async function openThreads(setting: number | "auto", logger: Logger): Promise<WorkerThreads> {
  const automatic = automaticThreads(availableParallelism(), memoryLimitBytes());
  const threads = await IoThreads.open({ countMax: setting === "auto" ? automatic : setting, logger });
  return { threads, sender: await FileSender.open(threads) };
}
