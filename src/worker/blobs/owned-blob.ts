/**
 * A blob that this worker reads in order for its region. A request for something that is missing starts a pass, and one
 * pass serves all requests. With enough space there is only one. Without, the pass goes at the speed of its readers, and
 * starts again for those that it has left behind.
 */

import { type ArchiveEntry, blobName, etagAt, type IndexOrder } from "../../base/blobs.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlobAnswer, BlobRequest } from "../../rpc/blob-owners.ts";
import { orderedEntries } from "../../under-store/archive-parts.ts";
import { DamageRecords, damageLimits } from "../cache/damage-records.ts";
import { type ContentBlock, type ScratchSpace } from "../cache/scratch-space.ts";
import type { Download, DownloadProgress } from "./download.ts";
import { isUnwantedSoftware, mayBeLoaded, withLikelyLinks } from "./likely-files.ts";
import { type Cut, SegmentCutter } from "./segment-cutter.ts";
import { Segments } from "./segments.ts";
import { unpack } from "./unpack.ts";

export type OwnedBlobDependencies = {
  readonly clock: Clock;
  readonly scratch: Pick<ScratchSpace, "store" | "offer" | "blockSizeBytes">;
  readonly download: Download;
  readonly onPassEnded: (request: BlobRequest, error: HeadpondError | undefined) => void;
};

const ownedBlobLimits = {
  /** The longest wait for an answer. */
  pollMs: 500,
  /** A request counts as waiting for this long, and its sender repeats it sooner. */
  demandMs: 3000,
  /** Unread segments are given up only after this long without a read. */
  quietMs: 1000,
  /** Without requests, a blob is dropped after this long: if it is unfinished, if it was loaded, and if it was only indexed. */
  unfinishedMs: 120_000,
  loadedMs: 600_000,
  unreadMs: 24 * 3_600_000,
  /** How long a failure is given to further requests, unless a new pass would repeat it. */
  failedMs: 1000,
} as const;

/** The demand of a request that needs the whole blob. */
const end = Number.POSITIVE_INFINITY;

const keyOf = ({ directory, linked = [] }: IndexOrder): string => JSON.stringify([directory, linked]);
const wholeKey = keyOf({ directory: "" });

export class OwnedBlob {
  readonly #deps: OwnedBlobDependencies;
  readonly #segments: Segments;
  /** By `keyOf` their order. */
  readonly #indexes = new Map<string, ArchiveEntry[]>();
  /** When each position was last waited for. */
  readonly #demands = new Map<number, number>();
  readonly #waiters = new Set<() => void>();
  readonly #progress: DownloadProgress = { receivedBytes: 0, position: 0, problem: undefined };
  #pass: { readonly stop: AbortController; readonly ended: Promise<void> } | undefined;
  /** With `orderKey`, it concerns only that index. */
  #failure:
    | { readonly error: HeadpondError; readonly untilMs: number; readonly orderKey?: string | undefined }
    | undefined;
  readonly #damage: DamageRecords<string>;
  #unpackedBytes = Number.POSITIVE_INFINITY;
  #askedMs = 0;
  #servedMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: OwnedBlobDependencies) {
    this.#deps = dependencies;
    this.#damage = new DamageRecords(() => dependencies.clock.monotonicMs());
    this.#segments = new Segments(dependencies.scratch);
  }

  async answer(request: BlobRequest, signal: AbortSignal): Promise<BlobAnswer> {
    const { clock } = this.#deps;
    const { range } = request;
    this.#askedMs = clock.monotonicMs();
    for (const untilMs = this.#askedMs + ownedBlobLimits.pollMs; ;) {
      throwIfCancelled(signal);
      const wanted = range === undefined || (range.isVerified && !this.#segments.isVerified) ? end : range.position;
      const index = request.index && this.#indexFor(request.index);
      if (index !== undefined) return index;
      if (range !== undefined && range.position + range.length > this.#unpackedBytes)
        throw new HeadpondError("invalid", `${blobName(request.blob)} has only ${this.#unpackedBytes} bytes`);
      if (range !== undefined && wanted !== end && this.#segments.has(this.#segments.indexAt(wanted))) {
        const bytes = await this.#segments.read(range.position, range.length);
        if (bytes !== undefined) return this.#served(wanted, bytes);
      }
      const nowMs = clock.monotonicMs();
      const isConcerned = [undefined, request.index && keyOf(request.index)].includes(this.#failure?.orderKey);
      if (isConcerned && this.#failure !== undefined && nowMs < this.#failure.untilMs) throw this.#failure.error;
      this.#demands.set(wanted, nowMs);
      this.#pass ??= this.#begin(request);
      const { problem, ...progress } = this.#progress;
      if (nowMs >= untilMs) return { kind: "wait", ...progress, ...defined({ problem }) };
      await this.#change(untilMs - nowMs);
    }
  }

  /** Whether it has no pass, and has had no request for this long. */
  isResting(forMs: number): boolean {
    return this.#pass === undefined && this.#deps.clock.monotonicMs() - this.#askedMs >= forMs;
  }

  /** Whether it is no longer worth its space. */
  get isExpired(): boolean {
    const { unfinishedMs, loadedMs, unreadMs } = ownedBlobLimits;
    if (!this.#segments.isVerified || this.#pass !== undefined)
      return this.#deps.clock.monotonicMs() - this.#askedMs >= unfinishedMs;
    return this.isResting(unreadMs) || (this.isResting(loadedMs) && this.#segments.isUsedUp);
  }

  async close(): Promise<void> {
    this.#failure = {
      error: new HeadpondError("unavailable", "the worker has stopped reading the layer"),
      untilMs: end,
    };
    this.#pass?.stop.abort();
    this.#wake();
    await this.#pass?.ended;
    await this.#segments.clear();
  }

  #indexFor(order: IndexOrder): BlobAnswer | undefined {
    const whole = order.directory === undefined ? undefined : this.#indexes.get(wholeKey);
    if (whole !== undefined && order.linked !== undefined) return { kind: "index", entries: whole, isWhole: true };
    const entries = whole ?? this.#indexes.get(keyOf(order));
    return entries && { kind: "index", entries: orderedEntries(entries, order), isWhole: false };
  }

  #served(position: number, bytes: Uint8Array): BlobAnswer {
    this.#servedMs = this.#deps.clock.monotonicMs();
    this.#demands.delete(position);
    this.#wake();
    return { kind: "bytes", bytes };
  }

  #begin(request: BlobRequest) {
    const stop = new AbortController();
    const ended = this.#run(request, stop).finally(() => {
      this.#pass = undefined;
      this.#wake();
    });
    return { stop, ended };
  }

  /** Never rejects. */
  async #run(request: BlobRequest, stop: AbortController): Promise<void> {
    const { download, onPassEnded, scratch } = this.#deps;
    const { mountId, blob } = request;
    const index = request.index && withLikelyLinks(request.index);
    const unwantedStarts = new Set<number>();
    const fileStarts = new Set<number>();
    const contentAt = (start: number) => ({ mountId, etag: etagAt(blob, start) });
    const cutter = new SegmentCutter(scratch.blockSizeBytes, async (cut) => {
      // A few stored bytes can take long to unpack, and that is no stall.
      this.#progress.receivedBytes += cut.bytes.length;
      await this.#segments.check(cut);
      if (cut.fileStart === undefined) return this.#store(cut, undefined, stop);
      if (unwantedStarts.has(cut.fileStart)) return;
      const block = ((cut.start - cut.fileStart) / scratch.blockSizeBytes) as BlockIndex;
      fileStarts.add(cut.fileStart);
      return this.#store(cut, { ...contentAt(cut.fileStart), block }, stop);
    });
    try {
      const { sizeBytes, entries, isWhole } = await unpack({
        blob,
        index,
        download: (onChunk) => download(request, this.#progress, onChunk, stop.signal),
        cutter,
        onMember: (path, offset) => {
          if (index !== undefined && isUnwantedSoftware(path, index)) unwantedStarts.add(offset);
        },
      });
      // A layer of the base image.
      if (index !== undefined && !entries.some((entry) => mayBeLoaded(entry, index)) && this.#servedMs < 0)
        await this.#segments.clear();
      const digests = new Map(
        entries.filter((each) => each.kind === "file").map(({ offset, sha256 }) => [offset, sha256]),
      );
      for (const start of fileStarts) await scratch.offer(contentAt(start), digests.get(start));
      this.#unpackedBytes = sizeBytes;
      this.#segments.isVerified = true;
      this.#damage.note(blob.sha256, { kind: "intact" });
      this.#demands.delete(end);
      for (const order of [request.index, index])
        if (order !== undefined) this.#indexes.set(isWhole ? wholeKey : keyOf(order), entries);
      onPassEnded(request, undefined);
    } catch (thrown) {
      const wasStopped = stop.signal.aborted;
      stop.abort();
      this.#wake();
      await cutter.settled();
      if (wasStopped) return onPassEnded(request, new HeadpondError("cancelled", "no reader needs the rest"));
      const error = toHeadpondError(thrown);
      onPassEnded(request, error);
      await this.#fail(request, error);
    }
  }

  async #fail({ blob, index }: BlobRequest, error: HeadpondError): Promise<void> {
    const { code, message } = error;
    const nowMs = this.#deps.clock.monotonicMs();
    if (code !== "corrupt" && code !== "unsupported") {
      this.#failure = { error, untilMs: nowMs + ownedBlobLimits.failedMs };
      return;
    }
    if (code === "corrupt") this.#damage.note(blob.sha256, { kind: "digest-mismatch" });
    if (code === "unsupported" || this.#damage.nextSource(blob.sha256).kind === "none") {
      const remedy = code === "corrupt" ? " (read twice): push it again" : "";
      const refusal = new HeadpondError(code, `${blobName(blob)}: ${message}${remedy}`, {
        cause: error,
        retryable: false,
      });
      const orderKey = code === "unsupported" ? index && keyOf(index) : undefined;
      this.#failure = { error: refusal, untilMs: nowMs + damageLimits.refusedMs, orderKey };
    }
    if (!this.#segments.isVerified) await this.#segments.clear();
  }

  async #store(cut: Cut, of: ContentBlock | undefined, stop: AbortController): Promise<void> {
    const { index } = cut;
    const { clock } = this.#deps;
    const { demandMs, quietMs, pollMs } = ownedBlobLimits;
    while (!(await this.#segments.add(cut, of))) {
      throwIfCancelled(stop.signal);
      const nowMs = clock.monotonicMs();
      for (const [position, sinceMs] of this.#demands) if (nowMs - sinceMs > demandMs) this.#demands.delete(position);
      const demanded = new Set(
        Array.from(this.#demands.keys(), (at) => (at === end ? end : this.#segments.indexAt(at))),
      );
      const wanted = [...demanded].filter((segment) => !this.#segments.has(segment));
      const ahead = wanted.filter((segment) => segment >= index);
      // Loads begin near the start, so that is the part to keep.
      if (ahead.length === 1 && ahead[0] === end) return;
      const isQuiet = nowMs - this.#servedMs >= quietMs;
      const mayDrop = (segment: number, wasRead: boolean): boolean =>
        !demanded.has(segment) && (wasRead || (isQuiet && ahead.length > 0));
      if (await this.#segments.dropOne(mayDrop)) continue;
      if (isQuiet && wanted.length > 0 && ahead.length === 0) stop.abort();
      else await this.#change(pollMs);
    }
    this.#wake();
  }

  #change(timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        timer.clear();
        this.#waiters.delete(wake);
        resolve();
      };
      const timer = this.#deps.clock.timer(timeoutMs, wake);
      this.#waiters.add(wake);
    });
  }

  #wake(): void {
    for (const wake of [...this.#waiters]) wake();
  }
}
