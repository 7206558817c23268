/**
 * Bodies that are received on threads of their own. A request that is `isBulk` runs in a lane, with connections, TLS, parsing and hashing; its owner
 * decides where the bytes belong and hears of them a few times a block. The lanes are as many as the machine has processors to spare.
 *
 * Promises: the response is read as any other; a place in shared memory (`io/system/shared-buffers.ts`) is filled without a copy. A lane that dies takes down the
 * requests that it had, and another one takes its place.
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
 * A reader that keeps to a pace makes its exchange wait. The reads of its client then get places no larger than this, until so many bytes in a row
 * were taken at once.
 */
const pacedPlaceBytes = 64 * KiB;
const easyBytesMin = 4 * pacedPlaceBytes;

type LaneClient = { readonly options: PostableClientOptions; easyBytes: number };

export class HttpLanes implements Lanes {
  /** Lanes at most: no more than could be started. */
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
    /** Of threads that send from buffers while the lanes fill them. */
    readonly bells?: readonly SenderBell[];
  }) {
    this.#threads = options.threads;
    this.#bells = options.bells ?? [];
    this.#logger = options.logger;
  }

  get isUsable(): boolean {
    return this.#threads > 0;
  }

  /** Requests and sums under way. */
  get activeRequests(): number {
    return this.#lanes.reduce((count, { load }) => count + load, 0);
  }

  /** The same client in every lane; its limits are for all of them together. */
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

  /** By this thread where a lane cannot: the bytes are not in shared memory, there is no lane, or it dies. */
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
    // In another one it would wait for a connection, behind a whole body.
    const { connectionsPerOriginMax = Number.POSITIVE_INFINITY } = options.limits;
    const ready = this.#lanes.filter((lane) => lane.loadOf(client, origin) < connectionsPerOriginMax);
    return leastBusy(ready.length > 0 ? ready : this.#lanes) as Lane;
  }

  /** An idle lane, or a new one. */
  #freeLane(): Lane | undefined {
    const idle = this.#lanes.find(({ load }) => load === 0);
    return idle ?? (this.#lanes.length < this.#threads ? this.#start() : undefined);
  }

  /** Undefined: the system gives no thread. */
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
    // A machine may have no room for one more: who tried again and again would receive nothing.
    if (!wasStarted) this.#threads = this.#lanes.length;
    const lanes = this.#threads;
    this.#logger.error("a thread that receives bytes has failed: others take its place", { error, lanes });
  }
}

class Lane {
  readonly #worker: Worker;
  readonly #onGone: (error: Error) => void;
  readonly #exchanges = new Map<number, LaneExchange>();
  /** Given up; the lane has not said yet what that has lost. */
  readonly #aborted = new Map<number, LaneExchange>();
  readonly #sums = new Map<number, (sum: Uint8Array | undefined) => void>();
  readonly #clients = new Set<number>();
  readonly #memories = new Map<SharedMemory, number>();
  #lastId = 0;
  #isGone = false;
  /** It has been started. */
  hasAnswered = false;

  constructor(data: LaneData, onGone: (error: Error) => void) {
    this.#onGone = onGone;
    // The file that runs lies beside this one, in the same language: TypeScript, or what was built of it.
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

  /** Of bytes in shared memory. Undefined: the lane has died. */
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

/** One request in a lane, as its owner sees it. */
class LaneExchange {
  readonly client: number;
  readonly origin: string;
  readonly #id: number;
  readonly #request: HttpClientRequest;
  readonly #lane: LaneListener;
  readonly #head = Promise.withResolvers<HttpClientResponse>();
  #response: HttpClientResponse | undefined;
  /** The lane owes an answer. */
  #isAsked = true;
  /** Why the owner has given it up: who waits hears that as soon as the lane has let go. */
  #aborted: Error | undefined;
  /** Where the lane puts bytes now, and how many of them have been handed over. */
  #place: { readonly bytes: Uint8Array; readonly written: PromiseWithResolvers<void> } | undefined;
  #placedBytes = 0;
  #handedBytes = 0;
  /** What came behind that, or without a place. */
  #piece: Uint8Array = new Uint8Array(0);
  #trailers: HttpTrailers | undefined;
  #isDone = false;
  /** The reader has a piece in his hands: how much of it he takes is known afterwards. */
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

  /** Hands over what is here, and asks for more when that is wanted. */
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
    const goesOn = await present(this.#request.goesOn, "a question that was asked for")().catch(() => false);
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
