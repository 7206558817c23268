/**
 * Client for requests between workers: blocks, holdings and claims. A silent peer gets a liveness probe, and counts as
 * dead only if that fails, because an owner may itself be waiting for a slow origin.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import { encodingName } from "../../base/codec/frames.ts";
import { defined } from "../../base/defined.ts";
import { errorFromDocument, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { parseJson } from "../../base/lenient.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { formatDuration } from "../../base/units.ts";
import { aheadOfReaderPriority, type Priority, urgencyOf } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient, HttpClientRequest } from "../../io/http/client.ts";
import { HttpClientConnection } from "../../io/http/client-connection.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { ReceiveOrder } from "../../io/ring/receive-run.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { traceHeaders } from "../../io/tracing/span.ts";
import {
  answeredByHeader,
  basesParameter,
  checksumHeader,
  clusterParameter,
  descriptorHeader,
  encodingsParameter,
  runHeader,
  runParameter,
  tailBytes,
  tailHeader,
  tailParameter,
  togetherParameter,
  waitingParameter,
  workersHeader,
} from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { SmallContent } from "../cache/packed-files.ts";
import { claimRelayLimits } from "../claims/relay.ts";
import {
  type ClaimReply,
  type ClaimRequest,
  claimBodyBytesMax,
  parseClaimReply,
  parseRelayReply,
  type RelayReply,
  type RelayRequest,
} from "../claims/wire.ts";
import type { Fill } from "../fill/fill.ts";
import type { ProbeResult } from "../peers/liveness.ts";
import type { PlainBlocks } from "../peers/plain-blocks.ts";
import type { OwnThroughput } from "../peers/throughput-monitor.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import type { PeerSource } from "./source.ts";

export type PeerLimits = {
  readonly connectTimeoutMs: number;
  /** Silence after which a peer is probed. */
  readonly quietMs: number;
  readonly probeTimeoutMs: number;
  /** Silence after which a live peer counts as unable to send a cached block: its disk may hang. */
  readonly heldQuietMs: number;
  /**
   * Longest silence after the first byte of a response. Before that the peer may be waiting for an under store, and is
   * awaited while it is alive.
   */
  readonly blockTimeoutMs: number;
};

export const peerLimits: PeerLimits = {
  connectTimeoutMs: 1500,
  quietMs: 1500,
  probeTimeoutMs: 1000,
  heldQuietMs: 10_000,
  blockTimeoutMs: 120_000,
};

/** Effectively no idle timeout: the requester probes liveness instead. */
const watchedIdleMs = 24 * 3_600_000;
const unwatched = { noteBytes: (): void => {}, end: (): void => {} };
/** A timer this late means that this process was busy, not the peer. */
const busyMs = 30;
const probesMax = 4;
/** Failed probes after which a worker of another region counts as dead; within the region one suffices. */
const probesMissedMax = 3;
/** Timeouts for connections to another region are longer by this factor. */
const crossRegionTimeoutFactor = 2;
/** Silence after which a coordinator is probed. */
const claimAnswerMs = 1000;

export const throughputHeader = "x-headpond-pace";

export type PeerBlockRequest = Omit<PeerSource, "kind"> & {
  readonly address: string;
  readonly by: WorkerId;
  /** Other workers receive blocks much faster than this one. */
  readonly isSlow: boolean;
  readonly workersVersion: number;
  /** Set if the requester is in another region: the regions that wait for the block, its own first. */
  readonly waiting?: readonly string[];
  /** Those that load the file at the same time. */
  readonly together?: readonly string[];
  /** Set if the requester accepts the block encoded: the base files that it offers. */
  readonly bases?: readonly FileVersionId[] | undefined;
  /** Also receives the number of arriving bytes. */
  readonly onBytes?: (bytes: number) => void;
  /** The requester aborts a silent attempt itself. */
  readonly isWatched?: boolean;
};

/** A peer's response with blocks, whose body has not been read yet. */
export type BlockResponse = {
  readonly response: HttpClientResponse;
  /** How many of the requested blocks it has. */
  readonly blockCount: number;
  readonly checksums: ReceiveOrder["checksums"];
  /** Fires when the peer is dead or has stalled. */
  readonly signal: AbortSignal;
  /** Must be called with the number of arriving bytes. */
  readonly onBytes: (bytes: number) => void;
};

/** Requests whole small files that the peer has or owns. */
export type GroupRequest = {
  readonly address: string;
  readonly worker: WorkerId;
  readonly files: readonly CachedFile[];
  /** Only files that the peer already caches. */
  readonly heldOnly: boolean;
  /** Set if the requester is in another region: the regions that wait for the files. */
  readonly waiting?: readonly string[];
  /** Receives the number of arriving bytes, even if the response is incomplete. */
  readonly onBytes?: (bytes: number) => void;
};

/** Files per request and bytes per response; the rest is omitted. */
export const groupFilesMax = 256;
export const groupBytesMax = 8 * 1024 * 1024;
const groupEntryBytes = 4 + tailBytes;

export class PeerClient {
  readonly #http: HttpClient;
  readonly #control: HttpClient;
  readonly #plain: PlainBlocks | undefined;
  readonly #clock: Clock;
  readonly #limits: PeerLimits;
  readonly #onBytes: (bytes: number) => void;
  readonly #cache: Pick<BlockCache, "clusterId">;
  readonly #probes = new SingleFlight<string, HttpClientResponse["headers"] | undefined>();

  constructor(options: {
    readonly http: HttpClient;
    /** For control requests, which must not queue behind waiting block requests. */
    readonly control: HttpClient;
    /** Absent unless blocks may be fetched in plain text although TLS is on. */
    readonly plain?: PlainBlocks | undefined;
    readonly clock: Clock;
    readonly limits: PeerLimits;
    readonly onBytes: (bytes: number) => void;
    /** Requests name its cluster, because peers may join restored masters before this worker notices them. */
    readonly cache: Pick<BlockCache, "clusterId">;
  }) {
    this.#cache = options.cache;
    this.#http = options.http;
    this.#control = options.control;
    this.#plain = options.plain;
    this.#clock = options.clock;
    this.#limits = options.limits;
    this.#onBytes = options.onBytes;
  }

  /**
   * Requests consecutive blocks, from the first missing byte on, and lets `take` read the response while the peer is
   * alive. Throws `unavailable` or `timeout` when the peer is dead or silent, else the peer's error, with its list's
   * version in `details.workersVersion`.
   */
  async readBlocks(
    request: PeerBlockRequest,
    fills: readonly Fill[],
    signal: AbortSignal,
    take: (blocks: BlockResponse) => Promise<void>,
  ): Promise<void> {
    const attempt = new AbortController();
    // A neighbour in a load may wait for a long time; the caller monitors its progress.
    const awaitsResources = (): boolean => fills.some((fill) => fill.awaitsResources);
    const watch = request.isWatched === true ? unwatched : this.#watch(request, attempt, awaitsResources);
    const [first] = fills as readonly [Fill];
    const { blockTimeoutMs } = this.#limits;
    let receivedBytes = 0;
    const late = new ProgressWatchdog({
      clock: this.#clock,
      intervalMs: blockTimeoutMs / 4,
      progress: () => receivedBytes,
      isExcused: () => receivedBytes === 0 || awaitsResources(),
      check: (idleMs) => {
        if (idleMs < blockTimeoutMs) return;
        const message = `${request.worker} sent nothing of ${first.file.descriptor.path} for ${formatDuration(blockTimeoutMs)}`;
        attempt.abort(new HeadpondError("timeout", message));
      },
    });
    const both = AbortSignal.any([signal, attempt.signal]);
    try {
      const asked: HttpClientRequest = {
        method: "GET",
        url: blockUrl(request, first, fills.length, this.#cache.clusterId),
        headers: { [descriptorHeader]: described(first.file.descriptor), ...traceHeaders() },
        signal: both,
        isBulk: !first.file.isSmall,
        pool: poolOf(first.file, first.priority),
        connectTimeoutMs:
          this.#limits.connectTimeoutMs * (request.waiting === undefined ? 1 : crossRegionTimeoutFactor),
        idleTimeoutMs: watchedIdleMs,
      };
      const response = (await this.#plain?.request(request.worker, asked)) ?? (await this.#http.request(asked));
      watch.noteBytes();
      // Beside a delta of a few percent, even redirects are a visible part of the traffic.
      if (response.status !== 200) throw await refusal(response, request.bases && request.onBytes);
      response.onLost = request.onBytes;
      const onBytes = (bytes: number): void => {
        watch.noteBytes();
        receivedBytes += bytes;
        this.#onBytes(bytes);
        request.onBytes?.(bytes);
      };
      // A response without the run header has one block (docs/formats/blocks.md).
      const run = Number(response.headers[runHeader]);
      const checksums = run > 0 || response.headers[tailHeader] === "xxh64" ? "tail" : { field: checksumHeader };
      const blockCount = run >= 1 ? Math.min(Math.floor(run), fills.length) : 1;
      await take({ response, blockCount, checksums, signal: both, onBytes }).finally(() => response.destroy());
    } catch (error) {
      signal.throwIfAborted();
      throw toHeadpondError(error);
    } finally {
      watch.end();
      late.stop();
    }
  }

  /**
   * Returns the files that the peer sends, with the checksums that it claims. Throws the peer's error, `unavailable`,
   * `timeout` or `corrupt`.
   */
  async readGroup(request: GroupRequest, signal: AbortSignal): Promise<readonly SmallContent<CachedFile>[]> {
    const { address, files, heldOnly, waiting } = request;
    const query = new URLSearchParams({
      ...(heldOnly ? { held: "1" } : {}),
      ...(waiting === undefined ? {} : { [waitingParameter]: waiting.join(",") }),
      ...defined({ [clusterParameter]: this.#cache.clusterId }),
    });
    const attempt = new AbortController();
    const watch = this.#watch(request, attempt);
    let body: Buffer;
    try {
      const response = await this.#http.request({
        method: "POST",
        url: `http://${address}/v1/groups${query.size > 0 ? `?${query}` : ""}`,
        headers: { "content-type": "application/json", ...traceHeaders() },
        body: Buffer.from(JSON.stringify(files.map(({ id }) => id))),
        // Small files must not wait for the connections of a prefetch that is being slowed.
        pool: poolOf(files[0], aheadOfReaderPriority),
        signal: AbortSignal.any([signal, attempt.signal]),
        connectTimeoutMs: this.#limits.connectTimeoutMs,
        idleTimeoutMs: this.#limits.blockTimeoutMs,
      });
      watch.noteBytes();
      if (response.status !== 200) throw await refusal(response);
      response.onLost = request.onBytes;
      body = await response.bytes(groupBytesMax + groupFilesMax * groupEntryBytes, request.onBytes);
    } finally {
      watch.end();
    }
    this.#onBytes(body.length);
    const answers: SmallContent<CachedFile>[] = [];
    let at = 0;
    for (const file of files) {
      const lengthBytes = at + 4 <= body.length ? body.readUInt32LE(at) : 0;
      at += 4;
      if (lengthBytes === 0) continue;
      const bytesAt = at + tailBytes;
      const bytes = body.subarray(bytesAt, bytesAt + lengthBytes);
      if (lengthBytes !== file.descriptor.sizeBytes || bytes.length < lengthBytes) {
        throw new HeadpondError("corrupt", `${address} sent ${bytes.length} bytes of ${file.id}`);
      }
      answers.push({ file, checksum: body.subarray(at, bytesAt), bytes });
      at = bytesAt + lengthBytes;
    }
    return answers;
  }

  /** The blocks that a peer caches. Undefined if it is unreachable or does not know the file. */
  async holdings(address: string, file: Pick<CachedFile, "id" | "blockCount">): Promise<BlockBitmap | undefined> {
    try {
      const response = await this.#control.request({
        method: "GET",
        url: `http://${address}/v1/holdings/${file.id}`,
        connectTimeoutMs: this.#limits.connectTimeoutMs,
        idleTimeoutMs: this.#limits.probeTimeoutMs,
      });
      const body = await response.bytes(Math.ceil(file.blockCount / 8) + 4096);
      return response.status === 200 ? BlockBitmap.fromBytes(body, file.blockCount) : undefined;
    } catch {
      return undefined;
    }
  }

  /** Reports to the coordinator of a load. Throws its error, `unavailable`, `timeout` or `corrupt`. */
  async claim(address: string, file: CachedFile, asked: ClaimRequest, signal: AbortSignal): Promise<ClaimReply> {
    const response = await this.#control.request({
      method: "POST",
      url: `http://${address}/v1/claims/${file.id}`,
      headers: {
        "content-type": "application/json",
        [descriptorHeader]: described(file.descriptor),
      },
      body: Buffer.from(JSON.stringify(asked)),
      signal,
      connectTimeoutMs: this.#limits.connectTimeoutMs,
      idleTimeoutMs: asked.waitMs + claimAnswerMs,
    });
    if (response.status !== 200) throw await refusal(response);
    return parseClaimReply(JSON.parse(await response.text(claimBodyBytesMax)), file.blockCount);
  }

  /** Long-polls a neighbour for the claims that it knows. Throws like `claim`. */
  async relayedClaims(
    address: string,
    file: CachedFile,
    asked: RelayRequest,
    signal: AbortSignal,
  ): Promise<RelayReply> {
    const response = await this.#control.request({
      method: "GET",
      url: `http://${address}/v1/claims/${file.id}?session=${encodeURIComponent(asked.session)}&since=${asked.since}`,
      // Liveness probes must not queue behind these.
      pool: "relayed claims",
      signal,
      connectTimeoutMs: this.#limits.connectTimeoutMs,
      idleTimeoutMs: claimRelayLimits.pollMs + claimAnswerMs,
    });
    if (response.status !== 200) throw await refusal(response);
    return parseRelayReply(JSON.parse(await response.text(claimBodyBytesMax)), file.blockCount);
  }

  /** Tells a peer that its block did not match the checksum, so that it verifies its copy. Never rejects. */
  async reportDamage(address: string, { file, block }: Pick<Fill, "file" | "block">): Promise<void> {
    const url = `http://${address}/v1/damaged/${file.id}/${block}`;
    try {
      const response = await this.#control.request({ ...this.#alive(address), method: "POST", url });
      await response.bytes(4096);
    } catch {
      // The next receiver reports it, or the peer's own checks find it.
    }
  }

  /** Tells a peer that the blocks from `first` to before `end` have become more urgent. Never rejects. */
  async promote(
    address: string,
    { id }: Pick<CachedFile, "id">,
    { first, end, priority }: { readonly first: number; readonly end: number; readonly priority: Priority },
  ): Promise<void> {
    const url = `http://${address}/v1/promoted/${id}/${first}?end=${end}&urgency=${priority}`;
    try {
      const response = await this.#control.request({ ...this.#alive(address), method: "POST", url });
      await response.bytes(4096);
    } catch {
      // The blocks still arrive, and later requests have the new priority.
    }
  }

  /** A peer's receive throughput; undefined if it does not respond, or has not been waiting for blocks. */
  async throughputOf(address: string): Promise<OwnThroughput | undefined> {
    try {
      const response = await this.#control.request(this.#alive(address));
      await response.bytes(4096);
      const [, rate, file] = /^(\d{1,15}) (\S{1,128})$/.exec(response.headers[throughputHeader] ?? "") ?? [];
      return rate === undefined ? undefined : { bytesPerSecond: Number(rate), file: file as FileVersionId };
    } catch {
      return undefined;
    }
  }

  /**
   * Probes the peer after each silence, and aborts the attempt if that fails. `awaitsResources`: this worker is not ready.
   */
  #watch(
    request: Pick<PeerBlockRequest, "address" | "worker" | "heldOnly" | "isUpstream" | "waiting">,
    attempt: AbortController,
    awaitsResources: () => boolean = () => false,
  ): { noteBytes(): void; end(): void } {
    const clock = this.#clock;
    const { quietMs } = this.#limits;
    let ended = false;
    let receivedMs = clock.monotonicMs();
    // A peer in another region gets more probes, because fetching from elsewhere instead costs money.
    const probesMissedFirst = request.waiting === undefined ? probesMissedMax : 1;
    let probesMissed = probesMissedFirst;
    // Chunks arrive thousands of times a second, so the timer checks the last arrival instead of being reset.
    const check = (): void => {
      if (awaitsResources()) receivedMs = clock.monotonicMs();
      const leftMs = receivedMs + quietMs - clock.monotonicMs();
      if (leftMs > 0) timer = clock.timer(leftMs, check);
      else onQuiet();
    };
    const onQuiet = (): void => {
      void this.isAlive(request.address, request.worker).then((alive) => {
        if (ended) return;
        const isStuck =
          (request.heldOnly || request.isUpstream) && clock.monotonicMs() - receivedMs >= this.#limits.heldQuietMs;
        const mayWait = !alive && probesMissed++ < probesMissedMax;
        if ((alive || mayWait) && !isStuck) timer = clock.timer(quietMs, check);
        else attempt.abort(new HeadpondError("timeout", `worker ${request.worker} is silent`));
      });
    };
    let timer = clock.timer(quietMs, check);
    return {
      noteBytes: () => {
        receivedMs = clock.monotonicMs();
        probesMissed = probesMissedFirst;
      },
      end: () => {
        ended = true;
        timer.clear();
      },
    };
  }

  /** Whether the peer answers a probe in time, and is `worker`. Concurrent callers share the probe. */
  async isAlive(address: string, worker: WorkerId): Promise<boolean> {
    const headers = await this.#probes.run(address, () => this.#probe(address));
    return headers !== undefined && isAnswerOf(worker, headers);
  }

  /**
   * Probes a peer. If it does not respond, also tests whether its kernel accepts a connection. A refusal means that it
   * is gone, and so does the response of another worker.
   */
  async probe(address: string, worker: WorkerId): Promise<ProbeResult> {
    const headers = await this.#probes.run(address, () => this.#probe(address));
    if (headers !== undefined) return isAnswerOf(worker, headers) ? "answers" : "refuses";
    const { hostname, port } = new URL(`http://${address}`);
    const origin = { secure: false, host: hostname.replace(/^\[|\]$/g, ""), port: Number(port) };
    using deadline = timeoutSignal(this.#clock, this.#limits.probeTimeoutMs);
    try {
      const connection = await HttpClientConnection.open(origin, {
        readBufferBytes: 4096,
        tls: {},
        signal: deadline.signal,
      });
      connection.destroy();
      return "accepts";
    } catch (error) {
      const cause = error instanceof HeadpondError ? error.cause : undefined;
      const isRefused = cause instanceof Error && "code" in cause && cause.code === "ECONNREFUSED";
      return isRefused ? "refuses" : "silent";
    }
  }

  #alive(address: string): HttpClientRequest {
    const { probeTimeoutMs } = this.#limits;
    const url = `http://${address}/v1/alive`;
    return { method: "HEAD", url, connectTimeoutMs: probeTimeoutMs, idleTimeoutMs: probeTimeoutMs };
  }

  /** The headers of its response, if there is one. */
  async #probe(address: string): Promise<HttpClientResponse["headers"] | undefined> {
    const { probeTimeoutMs } = this.#limits;
    for (let attempt = 1; ; attempt++) {
      const startedMs = this.#clock.monotonicMs();
      try {
        const response = await this.#control.request(this.#alive(address));
        await response.bytes(4096);
        return response.headers;
      } catch (error) {
        // A refused connection is conclusive. A late timeout means that this process was starved: the response may be
        // in the socket.
        const tookMs = this.#clock.monotonicMs() - startedMs;
        const wasBusy = isHeadpondError(error, "timeout") && tookMs > probeTimeoutMs + busyMs;
        if (!wasBusy || attempt >= probesMax) return undefined;
      }
    }
  }
}

/** A request keeps its connection while the peer waits for a hanging under store, or for its turn in a load. */
function poolOf(file: CachedFile | undefined, priority: Priority): string {
  return `${file?.descriptor.mountId} ${urgencyOf(priority)}`;
}

/** False if another worker has taken its address. */
function isAnswerOf(worker: WorkerId, headers: HttpClientResponse["headers"]): boolean {
  const id = encodeURIComponent(worker);
  return (headers[answeredByHeader] ?? id) === id;
}

function blockUrl(request: PeerBlockRequest, fill: Fill, blocks: number, clusterId: string | undefined): string {
  const { address, by, isSlow, workersVersion, waiting, together = [], bases } = request;
  const { skipped = [], heldOnly, isUpstream, passesOn, claimant } = request;
  const query = new URLSearchParams({
    workers: String(workersVersion),
    by,
    urgency: String(fill.priority),
    slow: isSlow ? "1" : "0",
    [tailParameter]: "1",
  });
  if (clusterId !== undefined) query.set(clusterParameter, clusterId);
  if (skipped.length > 0) query.set("after", skipped.join(","));
  if (heldOnly || isUpstream) query.set("held", "1");
  if (passesOn) query.set("passes", "1");
  if (claimant !== undefined) query.set("claimant", claimant);
  if (waiting !== undefined) query.set(waitingParameter, waiting.join(","));
  if (together.length > 1) query.set(togetherParameter, together.join(","));
  if (bases !== undefined) query.set(encodingsParameter, encodingName);
  if (bases !== undefined && bases.length > 0) query.set(basesParameter, bases.join(","));
  if (blocks > 1) query.set(runParameter, String(blocks));
  if (fill.filledBytes > 0) query.set("from", String(fill.filledBytes));
  return `http://${address}/v1/blocks/${fill.file.id}/${fill.block}?${query}`;
}

/** Serialized descriptors, which accompany every request about a file. */
const descriptions = new WeakMap<FileDescriptor, string>();

function described(descriptor: FileDescriptor): string {
  return descriptions.getOrInsertComputed(descriptor, () =>
    Buffer.from(JSON.stringify(descriptor)).toString("base64url"),
  );
}

/** `onBytes` counts the whole response. */
async function refusal(response: HttpClientResponse, onBytes?: (bytes: number) => void): Promise<HeadpondError> {
  const text = (await response.bytes(64 * 1024, onBytes)).toString("utf8");
  onBytes?.(response.framingBytes);
  const document = parseJson(text) ?? { code: "internal", message: `status ${response.status}: ${text.slice(0, 200)}` };
  const error = errorFromDocument(document);
  const workers = Number(response.headers[workersHeader]);
  if (!Number.isSafeInteger(workers)) return error;
  return new HeadpondError(error.code, error.message, { details: { ...error.details, workersVersion: workers } });
}
