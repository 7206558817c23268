/** The threads that move a worker's bytes: how many of each kind this machine gets, and near which cards. */

import { availableParallelism } from "node:os";
import { HttpLanes } from "../../io/http/lanes.ts";
import type { Logger } from "../../io/logger.ts";
import { FileSender } from "../../io/sendfile/file-sender.ts";
import { CardNodes } from "../../io/system/card-nodes.ts";
import { TlsThreads } from "../../io/tls/tls-threads.ts";

/** Each kind is undefined where the worker's own thread does its work. */
export type WorkerThreads = {
  readonly sender: FileSender | undefined;
  readonly lanes: HttpLanes | undefined;
  readonly tlsThreads: TlsThreads | undefined;
  readonly cards: CardNodes;
  /** Of each kind. */
  readonly threadCount: number;
};

/** On a smaller machine the worker's own thread receives and encrypts: another one would only take its processor. */
const processorsForLanesMin = 4;
/** For the ends of answers that are still to be encrypted. */
const closeGraceMs = 5000;

/** `setting`: `worker.threads`. `hosts`: of the worker's cards. */
export async function openThreads(
  setting: number | "auto",
  hosts: readonly string[],
  logger: Logger,
): Promise<WorkerThreads> {
  const threads = setting === "auto" ? Math.max(1, Math.floor(availableParallelism() / 2)) : setting;
  const cards = await CardNodes.find(hosts);
  const nodes = cards.seats.map(({ node }) => node);
  if (nodes.length > 0) logger.info("threads and buffers keep to the NUMA nodes of the network cards", { nodes });
  const haveProcessors = setting !== "auto" || availableParallelism() >= processorsForLanesMin;
  const sender = await FileSender.open({ threads, logger, cards, haveProcessors });
  if (!haveProcessors) {
    return { sender, lanes: undefined, tlsThreads: undefined, cards, threadCount: threads };
  }
  const lanes = new HttpLanes({ threads, bells: sender?.bells ?? [], logger, cards });
  return { sender, lanes, tlsThreads: await TlsThreads.open({ threads, logger, cards }), cards, threadCount: threads };
}

export async function closeThreads({ sender, lanes, tlsThreads }: WorkerThreads): Promise<void> {
  // Lanes ring at the sender's door.
  await lanes?.close();
  await sender?.close();
  await tlsThreads?.close(closeGraceMs);
}
