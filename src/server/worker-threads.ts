/** Sizes and starts a worker's I/O threads. */

import { availableParallelism } from "node:os";
import { IoThreads } from "../io/io-threads.ts";
import type { Logger } from "../io/logger.ts";
import { FileSender } from "../io/sendfile/file-sender.ts";

export type WorkerThreads = {
  readonly threads: IoThreads;
  /** Undefined without the system calls that it needs. */
  readonly sender: FileSender | undefined;
};

/** Enough for 100 Gbit/s with TLS. */
const automaticThreadsMax = 32;

/** `setting` is the value of `worker.threads`. The caller closes `threads`. */
export async function openThreads(setting: number | "auto", logger: Logger): Promise<WorkerThreads> {
  // The other CPUs are for the main thread, the thread pool and the kernel's network stack.
  const automatic = Math.max(1, Math.min(automaticThreadsMax, Math.floor((3 * availableParallelism()) / 4)));
  const threads = await IoThreads.open({ countMax: setting === "auto" ? automatic : setting, logger });
  return { threads, sender: await FileSender.open(threads) };
}
