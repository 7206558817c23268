/**
 * Reads one file version, with failover between workers. A failed read resumes on another worker at the exact offset.
 * Versions are immutable, so two contents never mix. The holders come from the `open` response, and are refreshed after
 * all of them have failed.
 *
 * A whole read of a file with a digest never completes with bytes that the digest has not covered (`read-cursor.ts`).
 */

import type { WorkerAddress } from "../base/cluster.ts";
import { cancellation, HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { WorkerId } from "../base/ids.ts";
import { OriginFailures } from "../base/origin-failures.ts";
import type { Place } from "../base/place.ts";
import { ProgressDeadline } from "../base/progress-deadline.ts";
import { isDigestMismatch, newHandleReader } from "../base/reader-id.ts";
import type { Clock } from "../io/clock.ts";
import { smallReadBytesMax } from "../rpc/worker-service.ts";
import type { ByteSink, DataPort, DataRange } from "./data-port.ts";
import { ReadCursor } from "./read-cursor.ts";
import { chooseWorkers } from "./worker-choice.ts";
import type { WorkerHealth } from "./worker-health.ts";

/** The workers that may serve the file. */
export type FileLocations = {
  readonly holders: readonly WorkerId[];
  readonly workers: readonly WorkerAddress[];
  /** Required by workers if access control is on. It expires. */
  readonly ticket?: string | undefined;
  /** Set if the same bytes have another id now, because they were separated from another team's. */
  readonly file?: FileDescriptor;
};

export type FileSourceParts = {
  readonly file: FileDescriptor;
  readonly locations: FileLocations;
  /** Called when every known worker has failed. */
  readonly locate: (signal?: AbortSignal) => Promise<FileLocations>;
  /** Called when the content is no longer available, before the read fails, so that reopening gets the new version. */
  readonly gone: () => Promise<void>;
  readonly dataPort: DataPort;
  readonly health: WorkerHealth;
  readonly clock: Clock;
  readonly place: Place | undefined;
  readonly preferred?: WorkerAddress | undefined;
  /** Timeout without any progress. */
  readonly patienceMs?: number | undefined;
};

export type ByteRange = {
  readonly position: number;
  readonly length: number;
  readonly signal?: AbortSignal | undefined;
  readonly patienceMs?: number | undefined;
  readonly stallTimeoutMs?: number | undefined;
  readonly failsEarly?: boolean | undefined;
  /** Default: this handle. */
  readonly reader?: string | undefined;
  readonly onGone?: (() => void) | undefined;
};

const idleTimeoutMsDefault = 20_000;
/** Backoff between rounds over all workers; doubles each round. */
const roundPauseFirstMs = 50;
const roundPauseMaxMs = 2000;

export class FileSource {
  readonly file: FileDescriptor;
  readonly #parts: FileSourceParts;
  readonly #known: KnownLocations;
  #reader: string | undefined;

  constructor(parts: FileSourceParts) {
    this.file = parts.file;
    this.#parts = parts;
    this.#known = { locations: parts.locations };
  }

  /** Yields bytes in order. A chunk is valid until the next one is requested. The range must lie within the file. */
  async *stream(range: ByteRange): AsyncGenerator<Uint8Array, void, undefined> {
    const cursor = new ReadCursor(this.file, range.position, range.length);
    const attempts = this.#attempts(range);
    for (let worker: WorkerAddress | undefined; cursor.offset < cursor.end;) {
      worker ??= attempts.queued() ?? (await nextWorker(attempts, cursor));
      try {
        for await (const chunk of this.#parts.dataPort.stream(this.#rest(worker, cursor, range))) {
          const fresh = cursor.take(chunk);
          if (fresh.length === 0) continue;
          attempts.progress(worker);
          yield fresh;
        }
        this.#requireEnd(worker, cursor);
      } catch (error) {
        worker = afterFailure(attempts, cursor, worker, error);
      }
    }
  }

  /** Like `stream`, but writes to `sink`, which may take local data as file ranges. Rethrows the sink's errors. */
  async send(range: ByteRange, sink: ByteSink): Promise<void> {
    const cursor = new ReadCursor(this.file, range.position, range.length);
    const attempts = this.#attempts(range);
    for (let worker: WorkerAddress | undefined; cursor.offset < cursor.end;) {
      worker ??= attempts.queued() ?? (await nextWorker(attempts, cursor));
      const counting = new CountingSink(sink, cursor, attempts, worker);
      try {
        await this.#parts.dataPort.send(this.#rest(worker, cursor, range), counting);
        this.#requireEnd(worker, cursor);
      } catch (error) {
        // Another worker would not help a sink that has failed.
        if (counting.failure !== undefined) throw counting.failure.error;
        worker = afterFailure(attempts, cursor, worker, error);
      }
    }
  }

  /** Reads the range into a buffer that the caller owns. Up to `smallReadBytesMax` bytes take a single RPC. */
  async read(range: ByteRange): Promise<Uint8Array> {
    if (range.length > smallReadBytesMax) return collect(this.stream(range), range.length);
    const attempts = this.#attempts(range);
    const { position, length, signal } = range;
    for (;;) {
      const worker = await attempts.next();
      try {
        const bytes = await this.#parts.dataPort.read({
          address: worker.data,
          file: this.#known.locations.file ?? this.file,
          position,
          length,
          ticket: this.#known.locations.ticket,
          signal,
          reader: this.#readerOf(range),
        });
        if (bytes.length !== length) {
          throw new HeadpondError("corrupt", `worker ${worker.id} sent ${bytes.length} bytes instead of ${length}`);
        }
        attempts.progress(worker);
        return bytes;
      } catch (error) {
        attempts.failed(worker, error);
      }
    }
  }

  #rest(worker: WorkerAddress, { position, end, check }: ReadCursor, range: ByteRange): DataRange {
    const { signal } = range;
    const reader = this.#readerOf(range);
    const { ticket, file = this.file } = this.#known.locations;
    return { address: worker.data, file, position, length: end - position, ticket, signal, check, reader };
  }

  #readerOf({ reader }: ByteRange): string | undefined {
    return this.file.digest === undefined ? undefined : (reader ?? (this.#reader ??= newHandleReader()));
  }

  #requireEnd(worker: WorkerAddress, { offset, end }: ReadCursor): void {
    if (offset === end) return;
    throw new HeadpondError("unavailable", `worker ${worker.id} ended ${this.file.path} at ${offset} of ${end} bytes`);
  }

  #attempts(range: ByteRange): Attempts {
    return new Attempts(this.#parts, this.#known, range);
  }
}

function nextWorker(attempts: Attempts, cursor: ReadCursor): Promise<WorkerAddress> {
  return attempts.next().catch((error: unknown) => {
    throw cursor.failure(error);
  });
}

/** Returns the worker if it should be asked again. Throws if the read cannot continue. */
function afterFailure(
  attempts: Attempts,
  cursor: ReadCursor,
  worker: WorkerAddress,
  error: unknown,
): WorkerAddress | undefined {
  attempts.throwIfAborted();
  if (cursor.interrupted(error)) return worker;
  try {
    attempts.failed(worker, error);
  } catch (final) {
    throw cursor.failure(final);
  }
  return undefined;
}

/** Passes the bytes of one attempt to a sink, and advances the cursor. */
class CountingSink implements ByteSink {
  /** The first error of the sink itself. */
  failure: { readonly error: unknown } | undefined;
  readonly sendFile?: NonNullable<ByteSink["sendFile"]>;
  readonly sendShared?: NonNullable<ByteSink["sendShared"]>;
  readonly #sink: ByteSink;
  readonly #cursor: ReadCursor;
  readonly #attempts: Attempts;
  readonly #worker: WorkerAddress;
  /** Pieces that follow a rejected one must not reach the sink. */
  #rejection: Promise<never> | undefined;

  constructor(sink: ByteSink, cursor: ReadCursor, attempts: Attempts, worker: WorkerAddress) {
    this.#sink = sink;
    this.#cursor = cursor;
    this.#attempts = attempts;
    this.#worker = worker;
    if (cursor.isReplay) return;
    const { sendFile, sendShared } = sink;
    if (sendShared !== undefined) {
      this.sendShared = (bytes) => {
        this.#count(bytes.length);
        return sendShared.call(sink, bytes).catch(this.#failed);
      };
    }
    if (sendFile !== undefined) {
      this.sendFile = async (part, onSent) => {
        const sent = await sendFile.call(sink, part, onSent).catch(this.#failed);
        this.#count(sent);
        return sent;
      };
    }
  }

  write(bytes: Uint8Array): Promise<void> {
    if (this.#rejection !== undefined) return this.#rejection;
    let fresh: Uint8Array;
    try {
      fresh = this.#cursor.take(bytes);
    } catch (error) {
      this.#rejection = Promise.reject(error as Error);
      return this.#rejection;
    }
    if (fresh.length === 0) return Promise.resolve();
    this.#attempts.progress(this.#worker);
    return this.#sink.write(fresh).catch(this.#failed);
  }

  #count(bytes: number): void {
    this.#cursor.advance(bytes);
    this.#attempts.progress(this.#worker);
  }

  readonly #failed = (error: unknown): never => {
    this.failure ??= { error };
    throw error;
  };
}

/** The latest locations of a file, shared by its reads. */
type KnownLocations = { locations: FileLocations };

/** Worker order for one read: each worker once per round, then backoff and fresh locations, until the timeout. */
class Attempts {
  readonly #parts: FileSourceParts;
  readonly #known: KnownLocations;
  readonly #signal: AbortSignal | undefined;
  readonly #onGone: ByteRange["onGone"];
  readonly #idleTimeoutMs: number;
  #queue: WorkerAddress[];
  /** Only the preferred worker is queued so far. Most reads need no other, so ranking is deferred. */
  #isPreferredOnly: boolean;
  #deadlineMs: number;
  #pauseMs = roundPauseFirstMs;
  /** Errors of this round. */
  #errors: HeadpondError[] = [];
  /** Every worker already reported the version gone in the previous round, before the locations were refreshed. */
  #goneBefore = false;
  readonly #originFailures = new OriginFailures();
  readonly #stallTimeoutMs: number;
  #mayResume: boolean;
  /** Runs from the first error since the last progress that would have ended the read. */
  #stall: ProgressDeadline | undefined;
  /** The pause after such an error. */
  #resumeInMs = 0;

  constructor(parts: FileSourceParts, known: KnownLocations, range: ByteRange) {
    this.#parts = parts;
    this.#known = known;
    this.#signal = range.signal;
    this.#onGone = range.onGone;
    this.#stallTimeoutMs = range.stallTimeoutMs ?? 0;
    this.#mayResume = range.failsEarly !== true;
    this.#idleTimeoutMs = range.patienceMs ?? parts.patienceMs ?? idleTimeoutMsDefault;
    const { preferred, health } = parts;
    this.#isPreferredOnly = preferred !== undefined && !health.isAvoided(preferred.id);
    this.#queue = preferred !== undefined && this.#isPreferredOnly ? [preferred] : this.#choose();
    this.#deadlineMs = parts.clock.monotonicMs() + this.#idleTimeoutMs;
  }

  throwIfAborted(): void {
    if (this.#signal?.aborted === true) throw cancellation(this.#signal);
  }

  /** The next worker, if there is one without waiting. */
  queued(): WorkerAddress | undefined {
    this.throwIfAborted();
    return this.#queue.shift();
  }

  async next(): Promise<WorkerAddress> {
    for (;;) {
      const worker = this.queued();
      if (worker !== undefined) return worker;
      if (this.#isPreferredOnly) {
        this.#isPreferredOnly = false;
        this.#queue = this.#choose().filter(({ id }) => id !== this.#parts.preferred?.id);
      } else await this.#nextRound().catch((error: unknown) => this.#resumeLater(error));
    }
  }

  progress(worker: WorkerAddress): void {
    this.#deadlineMs = this.#parts.clock.monotonicMs() + this.#idleTimeoutMs;
    this.#pauseMs = roundPauseFirstMs;
    this.#goneBefore = false;
    this.#stall = undefined;
    this.#mayResume = true;
    this.#originFailures.reset();
    this.#parts.health.succeeded(worker.id);
  }

  /** Throws if the read cannot continue. */
  failed(worker: WorkerAddress, error: unknown): void {
    try {
      this.#record(worker, error);
    } catch (final) {
      this.#resumeLater(final);
    }
  }

  /** Starts over after a pause, or throws the error. A cluster that has never sent anything is not waited for. */
  #resumeLater(error: unknown): void {
    const { clock, health } = this.#parts;
    const failure = toHeadpondError(error);
    if (!this.#mayResume || !health.hasSucceeded) throw error;
    if (this.#signal?.aborted === true || failure.details?.["budget"] !== undefined) throw error;
    this.#stall ??= new ProgressDeadline(clock.monotonicMs(), this.#stallTimeoutMs);
    const pauseMs = this.#stall.retryAfterMs(failure, clock.monotonicMs());
    if (pauseMs === undefined) throw error;
    this.#resumeInMs = pauseMs;
    this.#deadlineMs = clock.monotonicMs() + pauseMs + this.#idleTimeoutMs;
    this.#pauseMs = roundPauseFirstMs;
    this.#queue = [];
    this.#isPreferredOnly = false;
    this.#originFailures.reset();
  }

  /** Throws the error if another worker would not help. */
  #record(worker: WorkerAddress, error: unknown): void {
    this.throwIfAborted();
    const failure = toHeadpondError(error);
    // Every worker would reject this ticket. The next round gets a new one.
    if (isExpiredTicket(failure)) {
      this.#errors.push(failure);
      this.#queue = [];
      this.#isPreferredOnly = false;
      return;
    }
    if (isDigestMismatch(failure)) throw failure;
    // If the under store is unresponsive, every other worker would wait for it too.
    const isStoreSilent = failure.details?.["storeSilent"] === true;
    if (isStoreSilent || isHeadpondError(failure, "invalid", "denied", "unauthenticated", "cancelled")) throw failure;
    this.#originFailures.note(failure);
    if (isGone(failure)) this.#onGone?.();
    else this.#parts.health.failed(worker.id);
    this.#errors.push(failure);
  }

  async #nextRound(): Promise<void> {
    const { clock, file } = this.#parts;
    const signal = this.#signal;
    if (this.#resumeInMs > 0) await clock.sleep(this.#resumeInMs, signal).catch(() => {});
    this.#resumeInMs = 0;
    const errors = this.#errors;
    this.#errors = [];
    const allGone = errors.length > 0 && errors.every(isGone);
    if (allGone && this.#goneBefore) throw await this.#gone(errors);
    this.#goneBefore = allGone;
    const busy = errors.find((error) => error.code === "overloaded");
    const retryAfterMs = Number(busy?.details?.["retryAfterMs"] ?? 0);
    const pauseMs = Math.max(this.#pauseMs, retryAfterMs);
    this.#pauseMs = Math.min(this.#pauseMs * 2, roundPauseMaxMs);
    if (clock.monotonicMs() + pauseMs >= this.#deadlineMs) {
      // A worker's `not-found` is about this version. Callers would take it to mean that the path does not exist.
      throw allGone ? await this.#gone(errors) : this.#finalError(errors, busy);
    }
    const isWithoutTicket = errors.some(isExpiredTicket) && this.#pauseMs <= roundPauseFirstMs * 2;
    if (!allGone && !isWithoutTicket && errors.length > 0) await clock.sleep(pauseMs, signal).catch(() => {});
    try {
      this.#known.locations = await this.#parts.locate(signal);
    } catch (error) {
      // Without a master, retry the known workers. A version that the master does not know is gone.
      if (isHeadpondError(error, "denied", "unauthenticated")) throw error;
      if (isGone(toHeadpondError(error))) throw await this.#gone([toHeadpondError(error)]);
    }
    this.#queue = this.#choose();
    if (this.#queue.length === 0) {
      this.#errors.push(new HeadpondError("unavailable", `no live worker can serve ${file.path}: start one`));
    }
  }

  async #gone(causes: readonly HeadpondError[]): Promise<HeadpondError> {
    const { path, id } = this.#parts.file;
    await this.#parts.gone();
    return new HeadpondError("compacted", `${path}: version ${id} is no longer available: open it again`, {
      cause: causes[0],
    });
  }

  #finalError(errors: readonly HeadpondError[], busy: HeadpondError | undefined): HeadpondError {
    if (busy !== undefined) return busy;
    const cause = errors.find((error) => !isGone(error));
    if (cause !== undefined) return cause;
    return new HeadpondError("unavailable", `no live worker can serve ${this.#parts.file.path}: start one`);
  }

  #choose(): WorkerAddress[] {
    const { place, preferred, health } = this.#parts;
    const { holders, workers, file = this.#parts.file } = this.#known.locations;
    const others = workers.filter((worker) => worker.id !== preferred?.id);
    return [
      ...chooseWorkers({
        file: file.id,
        holders,
        workers: preferred === undefined ? others : [preferred, ...others],
        place: place ?? preferred?.place,
        preferred: preferred?.id,
        isAvoided: (worker) => health.isAvoided(worker),
      }),
    ];
  }
}

function isExpiredTicket({ code, details }: HeadpondError): boolean {
  return code === "unauthenticated" && details?.["ticket"] === true;
}

function isGone(error: HeadpondError): boolean {
  return error.code === "not-found" || error.code === "compacted" || error.code === "no-mount";
}

/** Concatenates `chunks`. */
async function collect(chunks: AsyncIterable<Uint8Array>, length: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(length);
  let filled = 0;
  for await (const chunk of chunks) {
    bytes.set(chunk, filled);
    filled += chunk.length;
  }
  return bytes;
}
