/**
 * Network client of workers' data ports (rpc/worker-service.ts). Bulk transfers use pooled HTTP connections; small
 * reads use one framed RPC connection per worker. It does not retry: the caller chooses the next worker.
 */

import { parseAddress } from "../base/address.ts";
import { BoundedMap } from "../base/bounded-map.ts";
import { defined } from "../base/defined.ts";
import {
  cancellation,
  errorFromDocument,
  HeadpondError,
  isHeadpondError,
  messageOf,
  toHeadpondError,
} from "../base/errors.ts";
import type { FileVersionId } from "../base/ids.ts";
import { ProgressDeadline } from "../base/progress-deadline.ts";
import type { Clock } from "../io/clock.ts";
import { bulkCrc32 } from "../io/hash/native-crc.ts";
import type { HttpClient } from "../io/http/client.ts";
import type { HttpClientResponse } from "../io/http/client-response.ts";
import type { Logger } from "../io/logger.ts";
import type { Network } from "../io/network.ts";
import { traceHeaders } from "../io/tracing/span.ts";
import { ticketHeader } from "../rpc/access-updates.ts";
import { RpcClient } from "../rpc/client.ts";
import {
  awaitsHeader,
  clusterParameter,
  digestStateHeader,
  pathQuery,
  readerHeader,
  workerService,
} from "../rpc/worker-service.ts";
import {
  asGone,
  type ByteSink,
  type DataPort,
  type DataRange,
  type LocalUpload,
  type ObjectPut,
  type WrittenObject,
} from "./data-port.ts";
import { Handover } from "./handover.ts";
import type { UploadThreads } from "./upload-threads.ts";

/** Maximum number of RPC connections. The least recently used one is closed first. */
const rpcClientsMax = 256;
const errorBytesMax = 64 * 1024;
/** A receipt can name 10,000 parts. */
const putResponseBytesMax = 1024 * 1024;
const connectTimeoutMs = 2000;
/** Idle timeout of a transfer. It is extended while the worker reports that it is waiting for the under store. */
const idleTimeoutMs = 20_000;
const aliveTimeoutMs = 2000;
/** A write that makes no progress goes to another worker when its own has ignored this many probes in a row. */
const unansweredProbesMax = 3;
const readTimeoutMs = 15_000;

export class WorkerDataPort implements DataPort {
  readonly #clusterId: () => string | undefined;
  readonly #http: HttpClient;
  readonly #uploadThreads: UploadThreads | undefined;
  readonly #network: Network;
  readonly #clock: Clock;
  readonly #logger: Logger;
  /** By address. */
  readonly #rpcClients = new BoundedMap<string, RpcClient>({
    entriesMax: rpcClientsMax,
    onEvict: (unused) => {
      unused.close().catch((error: unknown) => this.#logger.debug("closing a worker's connection failed", { error }));
    },
  });

  constructor(parts: {
    /** Reads name it, because a worker that has joined a restored cluster may have another file under the same id. */
    readonly clusterId: () => string | undefined;
    readonly http: HttpClient;
    readonly uploadThreads?: UploadThreads | undefined;
    readonly network: Network;
    readonly clock: Clock;
    readonly logger: Logger;
  }) {
    this.#clusterId = parts.clusterId;
    this.#http = parts.http;
    this.#uploadThreads = parts.uploadThreads;
    this.#network = parts.network;
    this.#clock = parts.clock;
    this.#logger = parts.logger;
  }

  async *stream(range: DataRange): AsyncGenerator<Uint8Array, void, undefined> {
    const { address, file, position, length, ticket, signal, check, reader } = range;
    const { id } = file;
    // A request without a range makes the worker verify the store's digest at the end of the file.
    const whole = position === 0 && length === file.sizeBytes;
    const last = position + length - 1;
    const cluster = this.#clusterId();
    const query = new URLSearchParams({ ...defined({ [clusterParameter]: cluster }), ...pathQuery(file.path) });
    const response = await translated(
      this.#http.request({
        method: "GET",
        url: `http://${address}/v1/files/${id}?${query}`,
        headers: {
          ...(whole ? {} : { range: `bytes=${position}-${last}` }),
          ...(check === undefined ? {} : { [digestStateHeader]: "1" }),
          ...(reader === undefined ? {} : { [readerHeader]: reader }),
          ...ticketHeaders(ticket),
          ...traceHeaders(),
        },
        signal,
        connectTimeoutMs,
        idleTimeoutMs,
        keepWaiting: () => this.#awaits(address, id, ticket),
      }),
      signal,
    );
    if (response.status !== (whole ? 200 : 206)) throw await responseError(response, `${id} at ${address}`);
    const { etag } = response.headers;
    if (response.lengthBytes !== length || (etag !== undefined && etag !== `"${id}"`)) {
      response.destroy();
      const answer = `${response.lengthBytes} bytes of ${etag}`;
      throw new HeadpondError(
        "corrupt",
        `worker ${address} returned ${answer} to a request for ${length} bytes of ${id}`,
      );
    }
    try {
      const state = response.headers[digestStateHeader];
      await check?.begin(state === "verified" ? state : "pending");
    } catch (error) {
      response.destroy();
      throw error;
    }
    const handover = new Handover();
    const done = response
      .consume((bytes) => handover.give(bytes))
      .then(
        () => handover.end(),
        (error: unknown) => handover.fail(error),
      );
    try {
      for (let chunk = await handover.take(); chunk !== undefined; chunk = await handover.take()) yield chunk;
    } catch (error) {
      throw asFailure(error, signal);
    } finally {
      handover.close();
      response.destroy();
      await done;
    }
  }

  async send(range: DataRange, sink: ByteSink): Promise<void> {
    for await (const chunk of this.stream(range)) await sink.write(chunk);
  }

  async read(range: DataRange): Promise<Uint8Array> {
    const { address, file, position, length, ticket, signal, reader } = range;
    const { id } = file;
    const client = this.#rpcClient(address);
    const options = { timeoutMs: readTimeoutMs, signal };
    try {
      return (
        await client.call(
          workerService.methods.read,
          { id, position, length, ...defined({ ticket, reader, cluster: this.#clusterId() }), ...pathQuery(file.path) },
          options,
        )
      ).bytes;
    } catch (error) {
      const isLate = isHeadpondError(error, "timeout") && signal?.aborted !== true;
      if (!isLate || !(await this.#awaits(address, id, ticket).catch(() => false)))
        throw asGone(toHeadpondError(error));
    }
    // The worker needs longer than the RPC timeout. Fall back to a stream, whose timeout can be extended.
    const chunks: Uint8Array[] = [];
    for await (const chunk of this.stream(range)) chunks.push(Uint8Array.from(chunk));
    return Buffer.concat(chunks);
  }

  async put(object: ObjectPut): Promise<WrittenObject> {
    const { address, mountId, key, file, ifAbsent, handle, sizeBytes, ticket, localFile, signal } = object;
    const query = new URLSearchParams({
      key,
      file,
      ...(object.cache === false ? { cache: "false" } : {}),
      ...(handle === undefined ? { ifAbsent: String(ifAbsent) } : { handle }),
    });
    const deadline = new ProgressDeadline(this.#clock.monotonicMs());
    let unanswered = 0;
    const body = new SentBody(object.body, () => {
      deadline.progressed(this.#clock.monotonicMs());
      unanswered = 0;
    });
    const sender = localFile && (await this.#uploadThreads?.retainFor(localFile.source.sizeBytes));
    try {
      const response = await translated(
        this.#http.request({
          method: "PUT",
          url: `http://${address}/v1/objects/${mountId}${handle === undefined ? "" : "/staged"}?${query.toString()}`,
          headers: {
            // A worker that refuses the write leaves the body unread, so another worker can get it.
            ...(sizeBytes === 0 ? {} : { expect: "100-continue" }),
            ...(sizeBytes === undefined ? {} : { "content-length": String(sizeBytes) }),
            ...ticketHeaders(ticket),
            ...traceHeaders(),
          },
          ...(localFile && sender
            ? { upload: { ...body.following(localFile), thread: sender.thread } }
            : { body: body.chunks() }),
          signal,
          connectTimeoutMs,
          idleTimeoutMs,
          keepWaiting: async () => {
            // A worker that does not respond may only be busy.
            const isWriting = await this.#awaits(address, file, ticket).catch(() => undefined);
            const nowMs = this.#clock.monotonicMs();
            if (isWriting === true) deadline.progressed(nowMs);
            unanswered = isWriting === undefined ? unanswered + 1 : 0;
            return unanswered < unansweredProbesMax && deadline.remainingMs(nowMs) > 0;
          },
        }),
        signal,
      );
      if (response.status !== 200 && response.status !== 201)
        throw await responseError(response, `${key} at ${address}`);
      const written = JSON.parse(await response.text(putResponseBytesMax)) as WrittenObject;
      if ((written.crc32 ?? body.crc32) === body.crc32) return written;
      throw new HeadpondError("unknown-outcome", `${key} was damaged on its way to ${address}: check the network`);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // The worker discards an incomplete body. After a complete one, only its response can rule out the write.
      const isKnown = !body.isSent || error.details?.["isUnwritten"] === true;
      if (!body.isSent && unanswered >= unansweredProbesMax) {
        throw new HeadpondError("unavailable", `${key}: ${address} has stopped responding`, { cause: thrown });
      }
      if (isKnown || !["unavailable", "timeout", "cancelled", "corrupt"].includes(error.code)) throw error;
      throw new HeadpondError(
        "unknown-outcome",
        `${key}: no response from ${address} after all bytes were sent: ${error.message}`,
        {
          cause: thrown,
        },
      );
    } finally {
      sender?.release();
    }
  }

  readonly call: DataPort["call"] = (address, method, request, { timeoutMs = readTimeoutMs, signal }) =>
    translated(this.#rpcClient(address).call(method, request, { timeoutMs, signal }), signal);

  async close(): Promise<void> {
    const clients = [...this.#rpcClients].map(([, client]) => client);
    this.#rpcClients.clear();
    await Promise.all([this.#http.close(), this.#uploadThreads?.close(), ...clients.map((client) => client.close())]);
  }

  /** Whether the worker is alive and is itself waiting for bytes of the file, or writing it. */
  async #awaits(address: string, id: FileVersionId, ticket: string | undefined): Promise<boolean> {
    const response = await this.#http.request({
      method: "HEAD",
      url: `http://${address}/v1/alive?awaits=${id}`,
      headers: ticketHeaders(ticket),
      connectTimeoutMs: aliveTimeoutMs,
      idleTimeoutMs: aliveTimeoutMs,
    });
    response.destroy();
    return response.headers[awaitsHeader] === "1";
  }

  #rpcClient(address: string): RpcClient {
    const client =
      this.#rpcClients.get(address) ??
      new RpcClient({
        network: this.#network,
        address: parseAddress(address),
        service: workerService,
        self: { software: "headpond", role: "client", name: "sdk" },
        clock: this.#clock,
        logger: this.#logger,
      });
    this.#rpcClients.set(address, client);
    return client;
  }
}

function ticketHeaders(ticket: string | undefined): Readonly<Record<string, string>> {
  return ticket === undefined ? {} : { [ticketHeader]: ticket };
}

/** A request body that records its CRC, and whether its end has been passed to the connection. */
class SentBody {
  readonly #body: AsyncIterable<Uint8Array>;
  readonly #onChunk: () => void;
  isSent = false;
  crc32 = 0;

  constructor(body: AsyncIterable<Uint8Array>, onChunk: () => void) {
    this.#onChunk = onChunk;
    this.#body = body;
  }

  /** Instead of `chunks`. */
  following({ source, onProgress, beforeEnd }: LocalUpload): LocalUpload {
    return {
      source,
      onProgress: (position) => {
        this.#onChunk();
        onProgress(position);
      },
      beforeEnd: async (sums) => {
        await beforeEnd(sums);
        this.crc32 = sums.crc32;
        this.isSent = true;
      },
    };
  }

  async *chunks(): AsyncGenerator<Uint8Array, void, undefined> {
    for await (const chunk of this.#body) {
      this.crc32 = bulkCrc32(chunk, this.crc32);
      this.#onChunk();
      yield chunk;
    }
    this.isSent = true;
  }
}

async function translated<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  try {
    return await promise;
  } catch (error) {
    throw asFailure(error, signal);
  }
}

/** Maps Node's connection errors (`ECONNREFUSED`, ...) to `unavailable`. */
function asFailure(error: unknown, signal: AbortSignal | undefined): HeadpondError {
  if (signal?.aborted === true) return cancellation(signal);
  if (error instanceof HeadpondError) return error;
  const message = messageOf(error);
  return new HeadpondError("unavailable", message, { cause: error });
}

async function responseError(response: HttpClientResponse, what: string): Promise<HeadpondError> {
  const retryAfterMs = Number(response.headers["retry-after"] ?? 0) * 1000;
  let document: unknown;
  try {
    document = JSON.parse(await response.text(errorBytesMax));
  } catch {
    response.destroy();
  }
  const error = errorFromDocument(document);
  const known = error.code !== "internal" || (document as { code?: unknown } | undefined)?.code === "internal";
  const code = known ? error.code : codeOfStatus(response.status);
  const details = retryAfterMs > 0 ? { retryAfterMs, ...error.details } : error.details;
  const failure = new HeadpondError(code, known ? error.message : `${what}: HTTP status ${response.status}`, {
    outcome: error.outcome,
    ...(known ? { retryable: error.retryable } : {}),
    details,
  });
  return asGone(failure);
}

function codeOfStatus(status: number): "not-found" | "compacted" | "overloaded" | "unavailable" {
  if (status === 404) return "not-found";
  if (status === 410) return "compacted";
  return status === 429 ? "overloaded" : "unavailable";
}
