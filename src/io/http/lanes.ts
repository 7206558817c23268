/**
 * A pool of receive threads ("lanes") for bulk response bodies. A lane runs the connection, TLS, parsing and hashing of
 * an `isBulk` request; the main thread chooses the destination and gets progress a few times per block.
 *
 * The response reads like any other, and a destination in shared memory (`io/system/shared-buffers.ts`) is filled
 * without a copy. If a lane dies, its requests fail and a new lane replaces it.
 */

import { Worker } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import { errorFromDocument, HeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { xxh64 } from "../hash/hash.ts";
import { leastBusy } from "../least-busy.ts";
import type { Logger } from "../logger.ts";
import type { SenderBell } from "../sendfile/file-sender-messages.ts";
import { noteWriter, type SharedMemory, sharedMemoryOf } from "../system/shared-buffers.ts";
import type { HttpClientRequest, Lanes, PostableClientOptions } from "./client.ts";
import { HttpClientResponse } from "./client-response.ts";
import type { HttpTrailers, LaneData, LaneOrder, LanePlace, LaneReport } from "./lane-messages.ts";

/**
 * When a rate-limited reader delays a chunk, its client's reads are capped at this size until `easyBytesMin` bytes in a
 * row have been consumed without delay.
 */
const pacedPlaceBytes = 64 * KiB;
const easyBytesMin = 4 * pacedPlaceBytes;

type LaneClient = { readonly options: PostableClientOptions; easyBytes: number };

export class HttpLanes implements Lanes {
  /** Maximum number of lanes; lowered if one fails to start. */
  #threads: number;
  readonly #bells: readonly SenderBell[];
  readonly #logger: Logger;
  readonly #lanes: Lane[] = [];
  readonly #clients = new Map<number, LaneClient>();
  #lastClient = 0;
  #isClosed = false;

  constructor(options: {
    readonly threads: number;
    readonly logger: Logger;
    /** Wake-ups of the sender threads, which send from buffers while lanes fill them. */
    readonly bells?: readonly SenderBell[];
  }) {
    this.#threads = options.threads;
    this.#bells = options.bells ?? [];
    this.#logger = options.logger;
  }

  get isUsable(): boolean {
    return this.#threads > 0;
  }

  /** Running requests and checksums. */
  get activeRequests(): number {
    return this.#lanes.reduce((count, { load }) => count + load, 0);
  }

  /** Registers a client for all lanes and divides its connection limit among them. */
  addClient({ limits, ...rest }: PostableClientOptions): number {
    const { connectionsPerOriginMax } = limits;
    const share =
      connectionsPerOriginMax === undefined
        ? {}
        : { connectionsPerOriginMax: Math.ceil(connectionsPerOriginMax / this.#threads) };
    const options = { limits: { ...limits, ...share }, ...rest };
    this.#clients.set(++this.#lastClient, { options, easyBytes: 0 });
    return this.#lastClient;
  }

  removeClient(client: number): void {
    this.#clients.delete(client);
    for (const lane of this.#lanes) lane.forget(client);
  }

  /** As `HttpClient.request`, without a body. */
  request(client: number, request: HttpClientRequest): Promise<HttpClientResponse> {
    const known = this.#clients.get(client);
    if (known === undefined || this.#isClosed) {
      return Promise.reject(new HeadpondError("cancelled", "the HTTP client was closed"));
    }
    const url = typeof request.url === "string" ? new URL(request.url) : request.url;
    return this.#laneFor(client, known, url).request(client, known, request, url.origin);
  }

  /** Falls back to this thread if the bytes are not in shared memory, or if no lane is available or it dies. */
  async sum(bytes: Uint8Array): Promise<Uint8Array> {
    const isForLane = !this.#isClosed && sharedMemoryOf(bytes) !== undefined;
    const lane = isForLane ? (this.#freeLane() ?? leastBusy(this.#lanes)) : undefined;
    return (await lane?.sum(bytes)) ?? xxh64(bytes);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all(this.#lanes.splice(0).map((lane) => lane.end()));
  }

  #laneFor(client: number, { options }: LaneClient, { origin }: URL): Lane {
    const free = this.#freeLane();
    if (free !== undefined) return free;
    if (this.#lanes.length === 0) throw new HeadpondError("unavailable", "there is no thread to receive the response");
    // Prefer lanes with a free connection; in the others the request would wait for a whole body.
    const { connectionsPerOriginMax = Number.POSITIVE_INFINITY } = options.limits;
    const ready = this.#lanes.filter((lane) => lane.loadOf(client, origin) < connectionsPerOriginMax);
    return leastBusy(ready.length > 0 ? ready : this.#lanes) as Lane;
  }

  /** An idle lane, or a new one. */
  #freeLane(): Lane | undefined {
    const idle = this.#lanes.find(({ load }) => load === 0);
    return idle ?? (this.#lanes.length < this.#threads ? this.#start() : undefined);
  }

  /** Undefined if the thread cannot be created. */
  #start(): Lane | undefined {
    try {
      const lane: Lane = new Lane({ bells: this.#bells }, (error) => {
        this.#lanes.splice(this.#lanes.indexOf(lane), 1);
        this.#noteFailure(error, lane.hasAnswered);
      });
      this.#lanes.push(lane);
      return lane;
    } catch (error) {
      this.#noteFailure(error, false);
      return undefined;
    }
  }

  #noteFailure(error: unknown, wasStarted: boolean): void {
    if (this.#isClosed) return;
    // The machine may be at its thread limit. Stop trying, or every request would fail.
    if (!wasStarted) this.#threads = this.#lanes.length;
    const lanes = this.#threads;
    this.#logger.error("a receive thread has failed: other threads take over", { error, lanes });
  }
}

class Lane {
  readonly #worker: Worker;
  readonly #onGone: (error: Error) => void;
  readonly #exchanges = new Map<number, LaneExchange>();
  /** Aborted exchanges whose lost bytes the lane has not reported yet. */
  readonly #aborted = new Map<number, LaneExchange>();
  readonly #sums = new Map<number, (sum: Uint8Array | undefined) => void>();
  readonly #clients = new Set<number>();
  readonly #memories = new Map<SharedMemory, number>();
  #lastId = 0;
  #isGone = false;
  /** Whether the thread started successfully. */
  hasAnswered = false;

  constructor(data: LaneData, onGone: (error: Error) => void) {
    this.#onGone = onGone;
    // The thread's entry file has the same extension as this one: .ts, or .js when built.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    this.#worker = new Worker(new URL(`./lane-thread${suffix}`, import.meta.url), { workerData: data });
    this.#worker.unref();
    this.#worker.on("message", (reports: readonly LaneReport[]) => {
      this.hasAnswered = true;
      for (const report of reports) this.#hear(report);
    });
    this.#worker.on("error", (error) => this.#fail(error as Error));
    this.#worker.on("exit", (code) => this.#fail(new Error(`it ended with ${code}`)));
  }

  get load(): number {
    return this.#exchanges.size + this.#sums.size;
  }

  /** Requests of one client to one origin. */
  loadOf(client: number, origin: string): number {
    let count = 0;
    for (const exchange of this.#exchanges.values()) {
      if (exchange.client === client && exchange.origin === origin) count++;
    }
    return count;
  }

  request(client: number, known: LaneClient, request: HttpClientRequest, origin: string): Promise<HttpClientResponse> {
    if (!this.#clients.has(client)) {
      this.#clients.add(client);
      this.#tell({ kind: "client", client, options: known.options });
    }
    const id = ++this.#lastId;
    const exchange = new LaneExchange({ id, client, origin }, request, {
      tell: (order) => {
        if (order.kind === "abort") this.#aborted.set(id, exchange);
        this.#tell(order);
      },
      placeOf: (bytes) => this.#placeOf(bytes),
      pace: known,
      onDone: () => this.#exchanges.delete(id),
    });
    this.#exchanges.set(id, exchange);
    return exchange.run();
  }

  /** The xxh64 of bytes in shared memory; undefined if the lane dies. */
  sum(bytes: Uint8Array): Promise<Uint8Array | undefined> {
    const id = ++this.#lastId;
    this.#tell({ kind: "sum", id, place: present(this.#placeOf(bytes), "shared memory") });
    return new Promise((resolve) => this.#sums.set(id, resolve));
  }

  forget(client: number): void {
    if (!this.#clients.delete(client)) return;
    for (const exchange of this.#exchanges.values()) if (exchange.client === client) exchange.abort(closed());
    this.#tell({ kind: "close", client });
  }

  async end(): Promise<void> {
    for (const exchange of this.#exchanges.values()) exchange.abort(closed());
    await this.#worker.terminate();
  }

  #hear(report: LaneReport): void {
    const { id } = report;
    if (report.kind === "summed") {
      this.#sums.get(id)?.(report.sum);
      this.#sums.delete(id);
      return;
    }
    (report.kind === "lost" ? this.#aborted : this.#exchanges).get(id)?.hear(report);
    if (report.kind === "lost") this.#aborted.delete(id);
  }

  #placeOf(bytes: Uint8Array): LanePlace | undefined {
    const shared = sharedMemoryOf(bytes);
    if (shared === undefined) return undefined;
    let memory = this.#memories.get(shared);
    if (memory === undefined) {
      memory = this.#memories.size;
      this.#memories.set(shared, memory);
      this.#tell({ kind: "memory", memory, shared });
    }
    return { memory, offset: bytes.byteOffset, lengthBytes: bytes.length };
  }

  #tell(order: LaneOrder): void {
    this.#worker.postMessage(order);
  }

  #fail(error: Error): void {
    if (this.#isGone) return;
    this.#isGone = true;
    this.#onGone(error);
    const failure = new HeadpondError("unavailable", "the thread that received the response has ended", {
      cause: error,
    });
    for (const exchange of [...this.#exchanges.values()]) exchange.fail(failure);
    for (const resolve of this.#sums.values()) resolve(undefined);
  }
}

type LaneListener = {
  readonly tell: (order: LaneOrder) => void;
  readonly placeOf: (bytes: Uint8Array) => LanePlace | undefined;
  readonly pace: Pick<LaneClient, "easyBytes">;
  readonly onDone: () => void;
};

/** The main thread's side of one request in a lane. */
class LaneExchange {
  readonly client: number;
  readonly origin: string;
  readonly #id: number;
  readonly #request: HttpClientRequest;
  readonly #lane: LaneListener;
  readonly #head = Promise.withResolvers<HttpClientResponse>();
  #response: HttpClientResponse | undefined;
  /** A reply from the lane is outstanding. */
  #isAsked = true;
  /** The abort reason. The reader gets it only once the lane has stopped writing. */
  #aborted: Error | undefined;
  /** The lane's current destination; the counters below track received and delivered bytes. */
  #place: { readonly bytes: Uint8Array; readonly written: PromiseWithResolvers<void> } | undefined;
  #placedBytes = 0;
  #handedBytes = 0;
  /** Bytes received after the destination, or without one. */
  #piece: Uint8Array = new Uint8Array(0);
  #trailers: HttpTrailers | undefined;
  #isDone = false;
  /** A delivery is in progress, so the number of consumed bytes is not known yet. */
  #isHanding = false;

  constructor(
    { id, client, origin }: { readonly id: number; readonly client: number; readonly origin: string },
    request: HttpClientRequest,
    lane: LaneListener,
  ) {
    this.#id = id;
    this.client = client;
    this.origin = origin;
    this.#request = request;
    this.#lane = lane;
  }

  run(): Promise<HttpClientResponse> {
    const { method, url, target, headers = {}, signal, connectTimeoutMs, idleTimeoutMs, goesOn } = this.#request;
    if (signal?.aborted) {
      this.#isAsked = false;
      this.#finish(signal.reason as Error);
      return this.#head.promise;
    }
    signal?.addEventListener("abort", this.#onAbort, { once: true });
    this.#lane.tell({
      kind: "request",
      id: this.#id,
      client: this.client,
      method,
      url: String(url),
      target,
      headers,
      connectTimeoutMs,
      idleTimeoutMs,
      asks: goesOn !== undefined,
    });
    return this.#head.promise;
  }

  abort(error: Error): void {
    if (this.#isDone || this.#aborted !== undefined) return;
    this.#aborted = error;
    this.#lane.tell({ kind: "abort", id: this.#id });
    if (!this.#isAsked) this.#finish(error);
  }

  /** The lane is gone. */
  fail(error: Error): void {
    this.#finish(this.#aborted ?? error);
  }

  hear(report: Exclude<LaneReport, { readonly kind: "summed" }>): void {
    switch (report.kind) {
      case "head":
        this.#isAsked = false;
        if (this.#aborted !== undefined) return this.#finish(this.#aborted);
        this.#response = new HttpClientResponse(
          { status: report.status, headers: report.headers },
          { resume: () => this.#flow(), destroy: (error) => this.abort(error) },
        );
        this.#response.onIdle = () => this.#flow();
        this.#head.resolve(this.#response);
        return undefined;
      case "came":
        this.#placedBytes += report.bytes;
        return this.#flow();
      case "read":
        this.#isAsked = report.trailers === undefined;
        this.#placedBytes += report.bytes;
        this.#trailers = report.trailers;
        this.#place?.written.resolve();
        return this.#flow();
      case "piece":
        this.#isAsked = false;
        this.#piece = report.piece;
        this.#trailers = report.trailers;
        return this.#flow();
      case "failed":
        this.#isAsked = false;
        return this.#finish(this.#aborted ?? errorFromDocument(report.error));
      case "silent":
        void this.#askWhetherToGoOn();
        return undefined;
      case "lost":
        if (report.bytes > 0) this.#response?.onLost?.(report.bytes);
        return undefined;
      default:
        return report satisfies never;
    }
  }

  readonly #onAbort = (): void => this.abort(this.#request.signal?.reason as Error);

  /** Delivers the available bytes, and requests more if the reader wants them. */
  #flow(): void {
    const response = this.#response;
    if (response === undefined || this.#isDone) return;
    if (this.#aborted !== undefined) {
      if (!this.#isAsked) this.#finish(this.#aborted);
      return;
    }
    while (response.wanted && !this.#isDone && this.#aborted === undefined) {
      const isPlaced = this.#handedBytes < this.#placedBytes;
      const bytes = isPlaced ? this.#place?.bytes.subarray(this.#handedBytes, this.#placedBytes) : this.#piece;
      if (bytes === undefined || bytes.length === 0) break;
      this.#isHanding = true;
      const taken = response.deliver(bytes);
      this.#isHanding = false;
      this.#lane.pace.easyBytes = response.busy ? 0 : this.#lane.pace.easyBytes + taken;
      if (isPlaced) this.#handedBytes += taken;
      else this.#piece = bytes.subarray(taken);
      if (this.#isDone) this.#tellUntaken();
    }
    const isAllTaken = this.#handedBytes === this.#placedBytes && this.#piece.length === 0;
    if (this.#isAsked || this.#isDone || this.#aborted !== undefined || !isAllTaken) return;
    if (this.#trailers !== undefined) {
      if (!response.busy) this.#finish(undefined, this.#trailers);
    } else if (response.wanted) this.#ask(response.place);
  }

  #ask(wanted: Uint8Array | undefined): void {
    this.#isAsked = true;
    const bytes = this.#lane.pace.easyBytes < easyBytesMin ? wanted?.subarray(0, pacedPlaceBytes) : wanted;
    const place = bytes === undefined ? undefined : this.#lane.placeOf(bytes);
    if (bytes === undefined || place === undefined) return this.#lane.tell({ kind: "take", id: this.#id });
    const written = Promise.withResolvers<void>();
    this.#place = { bytes, written };
    this.#placedBytes = 0;
    this.#handedBytes = 0;
    noteWriter(bytes, written.promise);
    this.#lane.tell({ kind: "read", id: this.#id, place });
  }

  async #askWhetherToGoOn(): Promise<void> {
    const goesOn = await present(this.#request.goesOn, "the request's goesOn callback")().catch(() => false);
    if (!this.#isDone) this.#lane.tell({ kind: "go-on", id: this.#id, goesOn });
  }

  #finish(error: Error | undefined, trailers: HttpTrailers = {}): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#place?.written.resolve();
    this.#request.signal?.removeEventListener("abort", this.#onAbort);
    this.#lane.onDone();
    if (!this.#isHanding) this.#tellUntaken();
    if (error !== undefined) this.#head.reject(error);
    this.#response?.finish(error, trailers);
  }

  #tellUntaken(): void {
    const untakenBytes = this.#placedBytes - this.#handedBytes + this.#piece.length;
    if (untakenBytes > 0) this.#response?.onLost?.(untakenBytes);
  }
}

function closed(): HeadpondError {
  return new HeadpondError("cancelled", "the HTTP client was closed");
}
