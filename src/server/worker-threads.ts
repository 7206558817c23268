/** Sizes and starts a worker's I/O threads. */

import { availableParallelism, totalmem } from "node:os";
import type { Config } from "../base/config.ts";
import { IoThreads } from "../io/io-threads.ts";
import type { Logger } from "../io/logger.ts";
import { FileSender } from "../io/sendfile/file-sender.ts";
import { linkBytesPerSecond } from "../io/system/link-speed.ts";
import { cgroupLimitBytes } from "../io/system/spare-memory.ts";
import { automaticThreads, readyThreads } from "../worker/scaled-limits.ts";

export type WorkerThreads = {
  readonly threads: IoThreads;
  /** Undefined without the system calls that it needs. */
  readonly sender: FileSender | undefined;
};

/** The memory that this process may use. A container may have less than its machine. */
export function memoryLimitBytes(): number {
  return Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY, cgroupLimitBytes());
}

/** The caller closes `threads`. */
export async function openThreads(config: Config, logger: Logger): Promise<WorkerThreads> {
  const setting = config["worker.threads"];
  const automatic = automaticThreads(availableParallelism(), memoryLimitBytes());
  const countMax = setting === "auto" ? automatic : setting;
  const countMin = readyThreads(Math.min(countMax, automatic), config["cluster.linkRate"] ?? linkBytesPerSecond());
  const threads = await IoThreads.open({ countMax, countMin, logger });
  return { threads, sender: await FileSender.open(threads) };
}
