/** Sizes, starts and stops a worker's thread pools: senders, receive threads (lanes) and TLS threads. */

import { availableParallelism } from "node:os";
import { HttpLanes } from "../../io/http/lanes.ts";
import { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import { FileSender } from "../../io/sendfile/file-sender.ts";
import { TlsThreads } from "../../io/tls/tls-threads.ts";

/** A pool is undefined if the main thread does its work. */
export type WorkerThreads = {
  readonly threads: IoThreads;
  readonly sender: FileSender | undefined;
  readonly lanes: HttpLanes | undefined;
  readonly tlsThreads: TlsThreads | undefined;
  /** Threads per pool. */
  readonly threadCount: number;
};

/** With fewer CPUs the main thread receives and encrypts: more threads would only compete with it. */
const processorsForLanesMin = 4;
/** Time for the TLS threads to flush the last responses. */
const closeGraceMs = 5000;

/** `setting` is the value of `worker.threads`. */
export async function openThreads(setting: number | "auto", logger: Logger): Promise<WorkerThreads> {
  const threads = setting === "auto" ? Math.max(1, Math.floor(availableParallelism() / 2)) : setting;
  const haveProcessors = setting !== "auto" || availableParallelism() >= processorsForLanesMin;
  const sender = await FileSender.open({ threads, logger, haveProcessors });
  const io = await IoThreads.open({ countMax: threads, logger });
  if (!haveProcessors) {
    return { threads: io, sender, lanes: undefined, tlsThreads: undefined, threadCount: threads };
  }
  const lanes = new HttpLanes({ threads, bells: sender?.bells ?? [], logger });
  return { threads: io, sender, lanes, tlsThreads: await TlsThreads.open({ threads, logger }), threadCount: threads };
}

export async function closeThreads({ threads, sender, lanes, tlsThreads }: WorkerThreads): Promise<void> {
  await threads.close();
  // Lanes close first because they write to the sender's wake-up descriptors.
  await lanes?.close();
  await sender?.close();
  await tlsThreads?.close(closeGraceMs);
}
