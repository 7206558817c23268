/** The entry point of an I/O thread (`io-threads.ts`): runs the operations that the main thread orders. */

import { parentPort } from "node:worker_threads";
import { present } from "../base/assert.ts";
import { errnoOf, HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import { readSmallFiles } from "./disk/file-reads.ts";
import { hashBody } from "./hash/body-digests.ts";
import { cacheBlocks, endSha256, scanBlocks } from "./hash/scan-blocks.ts";
import { checksumBlocks, checksumPart, copyBytes } from "./hash/upload-operations.ts";
import { closeHttpClient, httpRequest } from "./http/client.ts";
import { drainUrl } from "./http/drain-url.ts";
import { readSocket } from "./http/socket-loan.ts";
import type { Call, Operation, ThreadOrder, ThreadReport } from "./io-threads.ts";
import { checkFrames, digestBlock, encodeBlock } from "./ring/encode-block.ts";
import { receiveFile } from "./ring/receive-file.ts";
import { hashBlock } from "./ring/writer.ts";
import { sendBody } from "./sendfile/send.ts";
import { joinMemory } from "./system/shared-buffers.ts";
import { systemCalls } from "./system/system-calls.ts";
import { useBbr } from "./tls/congestion.ts";
import { acceptConnection, holdConnection, writeToConnection } from "./tls/thread-socket.ts";

const operations: readonly Operation<never, unknown, unknown, never>[] = [
  httpRequest,
  closeHttpClient,
  acceptConnection,
  writeToConnection,
  holdConnection,
  readSocket,
  useBbr,
  receiveFile,
  sendBody,
  hashBlock,
  drainUrl,
  scanBlocks,
  cacheBlocks,
  endSha256,
  copyBytes,
  checksumPart,
  checksumBlocks,
  hashBody,
  readSmallFiles,
  encodeBlock,
  digestBlock,
  checkFrames,
];

const port = present(parentPort, "the main thread");
const calls = new Map<number, ThreadCall>();
const aborted = new HeadpondError("cancelled", "the call was aborted");
let isStopping = false;

class ThreadCall implements Call<unknown, never> {
  readonly #id: number;
  readonly #aborter = new AbortController();
  readonly #pendingRequests = new Map<number, PromiseWithResolvers<never>>();
  #lastRequestId = 0;

  constructor(id: number) {
    this.#id = id;
  }

  get signal(): AbortSignal {
    return this.#aborter.signal;
  }

  notify(update: unknown): void {
    report({ kind: "update", id: this.#id, update });
  }

  ask(update: unknown, transfer?: readonly ArrayBuffer[]): Promise<never> {
    if (this.signal.aborted) return Promise.reject(aborted);
    const requestId = ++this.#lastRequestId;
    const answer = Promise.withResolvers<never>();
    this.#pendingRequests.set(requestId, answer);
    report({ kind: "update", id: this.#id, update, requestId }, transfer);
    return answer.promise;
  }

  answer(requestId: number, reply: unknown): void {
    this.#pendingRequests.get(requestId)?.resolve(reply as never);
    this.#pendingRequests.delete(requestId);
  }

  abort(): void {
    this.#aborter.abort(aborted);
    for (const { reject } of this.#pendingRequests.values()) reject(aborted);
  }
}

async function run({ id, name, input }: ThreadOrder & { readonly kind: "run" }): Promise<void> {
  const call = new ThreadCall(id);
  calls.set(id, call);
  try {
    const operation = operations.find((known) => known.name === name);
    const output = await present(operation, `the operation ${name}`).run(input as never, call);
    report({ kind: "done", id, output });
  } catch (error) {
    const errno = isHeadpondError(error) ? undefined : errnoOf(error);
    report({ kind: "failed", id, error: toHeadpondError(error).toJSON(), errno });
  }
  calls.delete(id);
  exitIfStopped();
}

function report(message: ThreadReport, transfer: readonly ArrayBuffer[] = []): void {
  port.postMessage(message, [...transfer]);
}

/** In a thread, `process.exit` ends only that thread, and closes its idle connections. */
function exitIfStopped(): void {
  if (isStopping && calls.size === 0) process.exit(0);
}

await systemCalls();
port.on("message", (order: ThreadOrder) => {
  switch (order.kind) {
    case "run":
      return void run(order);
    case "reply":
      return calls.get(order.id)?.answer(order.requestId, order.reply);
    case "abort":
      return calls.get(order.id)?.abort();
    case "memory":
      return joinMemory(order.id, order.memory);
    case "stop":
      isStopping = true;
      return exitIfStopped();
    default:
      return order satisfies never;
  }
});
report({ kind: "ready" });
