/**
 * A lane: a thread that receives response bodies for the main thread (`lanes.ts`), using the same HTTP client. It reads
 * from the socket into shared memory, hashes the bytes while they are in the CPU cache, and reports progress a few
 * times per block.
 */

import { type MessagePort, parentPort, workerData } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { AddressGuard } from "../address-guard.ts";
import { NodeClock } from "../node-clock.ts";
import { InPlaceHash } from "../system/in-place-hash.ts";
import { addBell, joinMemory, SharedBuffer } from "../system/shared-buffers.ts";
import { systemCalls } from "../system/system-calls.ts";
import { MutualTls } from "../tls/mutual-tls.ts";
import { HttpClient, type PostableClientOptions } from "./client.ts";
import type { HttpClientResponse } from "./client-response.ts";
import type { LaneData, LaneOrder, LanePlace, LaneReport } from "./lane-messages.ts";

/** Progress is reported at this interval, or at once if the main thread is waiting. Senders do not depend on it. */
const progressMs = 250;
/** Chunk size when the reader has no shared destination. */
const pieceBytes = 64 * KiB;
const checksumBytesMax = 64;

type Exchange = {
  readonly abort: AbortController;
  response: HttpClientResponse | undefined;
  /** Receives the main thread's decision after an idle timeout. */
  answer: ((goesOn: boolean) => void) | undefined;
  /** The main thread is waiting for a reply. */
  isBusy: boolean;
  lostBytes: number;
};

class HttpLane {
  readonly #clock = new NodeClock();
  readonly #port: MessagePort;
  readonly #clients = new Map<number, HttpClient>();
  readonly #memories = new Map<number, Uint8Array>();
  readonly #exchanges = new Map<number, Exchange>();
  /** Reports are batched per tick, because one message costs the main thread as much as a whole batch. */
  #reports: LaneReport[] = [];
  #transferred: ArrayBuffer[] = [];

  constructor(port: MessagePort) {
    this.#port = port;
  }

  obey(order: LaneOrder): void {
    switch (order.kind) {
      case "client":
        this.#clients.set(order.client, this.#makeClient(order.options));
        break;
      case "close":
        void this.#clients.get(order.client)?.close();
        this.#clients.delete(order.client);
        break;
      case "memory":
        joinMemory(order.memory, order.shared);
        this.#memories.set(order.memory, new Uint8Array(order.shared.memory.buffer));
        break;
      case "request":
        void this.#request(order);
        break;
      case "read":
        void this.#attempt(order.id, (response) => this.#read(order.id, response, order.place));
        break;
      case "take":
        void this.#attempt(order.id, (response) => this.#take(order.id, response, pieceBytes));
        break;
      case "sum": {
        const bytes = this.#bytesAt(order.place);
        this.#tell({ kind: "summed", id: order.id, sum: new InPlaceHash(bytes).digest(bytes.length) });
        break;
      }
      case "abort":
        this.#abort(order.id);
        break;
      case "go-on":
        this.#exchanges.get(order.id)?.answer?.(order.goesOn);
        break;
      default:
        order satisfies never;
    }
  }

  #makeClient({ limits, tls, parts, outbound, isGuarded }: PostableClientOptions): HttpClient {
    const clock = this.#clock;
    return new HttpClient({
      clock,
      limits,
      tls,
      outbound,
      guard: isGuarded ? new AddressGuard() : undefined,
      parts: parts === undefined ? undefined : new MutualTls({ ...parts, clock }),
    });
  }

  async #request(order: LaneOrder & { readonly kind: "request" }): Promise<void> {
    const { id, client, method, url, target, headers, connectTimeoutMs, idleTimeoutMs, asks } = order;
    const exchange: Exchange = {
      abort: new AbortController(),
      response: undefined,
      answer: undefined,
      isBusy: true,
      lostBytes: 0,
    };
    this.#exchanges.set(id, exchange);
    const goesOn = (): Promise<boolean> =>
      new Promise((resolve) => {
        exchange.answer = resolve;
        this.#tell({ kind: "silent", id });
      });
    try {
      const response = await present(this.#clients.get(client), "the client of a request").request({
        method,
        url,
        ...(target === undefined ? {} : { target }),
        headers,
        signal: exchange.abort.signal,
        ...(connectTimeoutMs === undefined ? {} : { connectTimeoutMs }),
        ...(idleTimeoutMs === undefined ? {} : { idleTimeoutMs }),
        goesOn: asks ? goesOn : undefined,
      });
      exchange.response = response;
      response.onLost = (bytes) => {
        exchange.lostBytes = bytes;
      };
      exchange.isBusy = false;
      this.#tell({ kind: "head", id, status: response.status, headers: response.headers });
    } catch (error) {
      this.#fail(id, error);
    }
  }

  async #attempt(id: number, step: (response: HttpClientResponse) => Promise<void>): Promise<void> {
    const exchange = this.#exchanges.get(id);
    // The main thread has aborted the request meanwhile.
    if (exchange?.response === undefined) return;
    exchange.isBusy = true;
    try {
      await step(exchange.response);
      exchange.isBusy = false;
      if (exchange.response.ended) this.#exchanges.delete(id);
    } catch (error) {
      this.#fail(id, error);
    }
  }

  /** A running read replies by itself once it has stopped writing. */
  #abort(id: number): void {
    const exchange = this.#exchanges.get(id);
    exchange?.abort.abort(new HeadpondError("cancelled", "the response was aborted"));
    if (exchange?.isBusy === false) this.#exchanges.delete(id);
    this.#tell({ kind: "lost", id, bytes: exchange?.lostBytes ?? 0 });
  }

  #bytesAt({ memory, offset, lengthBytes }: LanePlace): Uint8Array {
    return present(this.#memories.get(memory), "the memory of a place").subarray(offset, offset + lengthBytes);
  }

  async #read(id: number, response: HttpClientResponse, place: LanePlace): Promise<void> {
    const target = this.#bytesAt(place);
    const buffer = new SharedBuffer(target);
    const begin = target.byteOffset - buffer.bytes.byteOffset;
    let toldBytes = 0;
    let toldMs = performance.now();
    let cameBytes = 0;
    const reportProgress = (): void => {
      if (cameBytes > toldBytes) this.#tell({ kind: "came", id, bytes: cameBytes - toldBytes });
      toldBytes = cameBytes;
      toldMs = performance.now();
    };
    // If the peer pauses, nothing else would report the last bytes.
    const poll = (): void => {
      reportProgress();
      timer = this.#clock.timer(progressMs, poll);
    };
    let timer = this.#clock.timer(progressMs, poll);
    try {
      await response.readInto(target, (bytes) => {
        cameBytes += bytes.length;
        buffer.hash.update(begin + cameBytes);
        buffer.grow(begin + cameBytes);
        if (cameBytes === target.length) return;
        if (buffer.takeAwaited() || performance.now() - toldMs >= progressMs) reportProgress();
      });
    } catch (error) {
      // Report what has arrived, so that it is not fetched again.
      reportProgress();
      throw error;
    } finally {
      timer.clear();
    }
    const { ended, trailers } = response;
    this.#tell({ kind: "read", id, bytes: cameBytes - toldBytes, ...(ended ? { trailers } : {}) });
    // A block is followed by its checksum, so read that without being asked.
    if (!ended) await this.#take(id, response, checksumBytesMax);
  }

  /** Returns after one arrival, because the rest of the body may be slow. */
  async #take(id: number, response: HttpClientResponse, bytesMax: number): Promise<void> {
    const chunk = new Uint8Array(bytesMax);
    const piece = chunk.subarray(0, await response.readSome(chunk));
    const { ended, trailers } = response;
    if (bytesMax > checksumBytesMax) this.#transferred.push(chunk.buffer);
    this.#tell({ kind: "piece", id, piece, ...(ended ? { trailers } : {}) });
  }

  #fail(id: number, error: unknown): void {
    this.#exchanges.delete(id);
    this.#tell({ kind: "failed", id, error: toHeadpondError(error).toJSON() });
  }

  #tell(report: LaneReport): void {
    this.#reports.push(report);
    if (this.#reports.length > 1) return;
    setImmediate(() => {
      const [reports, transferred] = [this.#reports, this.#transferred];
      [this.#reports, this.#transferred] = [[], []];
      this.#port.postMessage(reports, transferred);
    });
  }
}

const { bells } = workerData as LaneData;
if (bells.length > 0) {
  const calls = present(await systemCalls(), "system calls, which the main thread has found");
  for (const { counter, flag } of bells) addBell({ flag, ring: () => calls.raise(counter) });
}
const port = present(parentPort, "the main thread");
const lane = new HttpLane(port);
port.on("message", (order: LaneOrder) => lane.obey(order));
