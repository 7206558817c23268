/**
 * Reads one file version, with failover between workers. A failed read resumes on another worker at the exact offset.
 * Versions are immutable, so two contents never mix. The holders come from the `open` response, and are refreshed after
 * all of them have failed.
 *
 * For a whole file with a store digest, the worker withholds the last block and closes the connection if the digest
 * does not match. That failure goes to the caller and is not retried on another worker.
 */

import type { WorkerAddress } from "../base/cluster.ts";
import { cancellation, HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { WorkerId } from "../base/ids.ts";
import { OriginFailures } from "../base/origin-failures.ts";
import type { Place } from "../base/place.ts";
import type { Clock } from "../io/clock.ts";
import { smallReadBytesMax } from "../rpc/worker-service.ts";
import type { ByteSink, DataPort } from "./data-port.ts";
import { chooseWorkers } from "./worker-choice.ts";
import type { WorkerHealth } from "./worker-health.ts";

/** The workers that may serve the file. */
export type FileLocations = {
  readonly holders: readonly WorkerId[];
  readonly workers: readonly WorkerAddress[];
  /** Required by workers if access control is on. It expires. */
  readonly ticket?: string | undefined;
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
};

const idleTimeoutMsDefault = 20_000;
/** Backoff between rounds over all workers; doubles each round. */
const roundPauseFirstMs = 50;
const roundPauseMaxMs = 2000;

export class FileSource {
  readonly file: FileDescriptor;
  readonly #parts: FileSourceParts;
  #locations: FileLocations;

  constructor(parts: FileSourceParts) {
    this.file = parts.file;
    this.#parts = parts;
    this.#locations = parts.locations;
  }

  /** Yields bytes in order. A chunk is valid until the next one is requested. The range must lie within the file. */
  async *stream(range: ByteRange): AsyncGenerator<Uint8Array, void, undefined> {
    const { file, dataPort } = { file: this.file, dataPort: this.#parts.dataPort };
    const end = range.position + range.length;
    const whole = range.position === 0 && end === file.sizeBytes;
    let offset = range.position;
    const attempts = this.#attempts(range);
    while (offset < end) {
      const worker = await attempts.next();
      try {
        const { ticket } = this.#locations;
        const rest = { address: worker.data, file, position: offset, length: end - offset, ticket };
        for await (const chunk of dataPort.stream({ ...rest, signal: range.signal })) {
          if (chunk.length > end - offset) {
            throw new HeadpondError("corrupt", `worker ${worker.id} sent more of ${file.path} than was requested`);
          }
          offset += chunk.length;
          attempts.progress(worker);
          yield chunk;
        }
        if (offset < end) {
          throw new HeadpondError("unavailable", `worker ${worker.id} ended ${file.path} at ${offset} of ${end} bytes`);
        }
      } catch (error) {
        if (whole && this.#isHeldBack(offset)) throw this.#heldBack(worker, error);
        attempts.failed(worker, error);
      }
    }
  }

  /** Like `stream`, but writes to `sink`, which may take local data as file ranges. Rethrows the sink's errors. */
  async send(range: ByteRange, sink: ByteSink): Promise<void> {
    const { file } = this;
    const end = range.position + range.length;
    const whole = range.position === 0 && end === file.sizeBytes;
    let offset = range.position;
    const attempts = this.#attempts(range);
    while (offset < end) {
      const worker = await attempts.next();
      // A sink failure is final: another worker would not help.
      let sinkFailure: { readonly error: unknown } | undefined;
      const failed = (error: unknown): never => {
        sinkFailure ??= { error };
        throw error;
      };
      const counted =
        (give: ByteSink["write"]): ByteSink["write"] =>
        (bytes) => {
          offset += bytes.length;
          attempts.progress(worker);
          return give(bytes).catch(failed);
        };
      const counting: ByteSink = {
        write: counted((bytes) => sink.write(bytes)),
        ...(sink.sendShared === undefined ? {} : { sendShared: counted(sink.sendShared) }),
        ...(sink.sendFile === undefined
          ? {}
          : {
              sendFile: async (part, onSent) => {
                const sent = await sink.sendFile?.(part, onSent).catch(failed);
                offset += sent ?? 0;
                attempts.progress(worker);
                return sent ?? 0;
              },
            }),
      };
      try {
        const { ticket } = this.#locations;
        const rest = {
          address: worker.data,
          file,
          position: offset,
          length: end - offset,
          ticket,
          signal: range.signal,
        };
        await this.#parts.dataPort.send(rest, counting);
        if (offset === end) return;
        throw new HeadpondError("unavailable", `worker ${worker.id} ended ${file.path} at ${offset} of ${end} bytes`);
      } catch (error) {
        if (sinkFailure !== undefined) throw sinkFailure.error;
        if (whole && this.#isHeldBack(offset)) throw this.#heldBack(worker, error);
        attempts.failed(worker, error);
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
          file: this.file,
          position,
          length,
          ticket: this.#locations.ticket,
          signal,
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

  /** Whether a failure at `offset` may mean that the worker withheld the last block after a digest mismatch. */
  #isHeldBack(offset: number): boolean {
    const { digest, sizeBytes, blockSizeBytes } = this.file;
    if (digest === undefined || offset === 0) return false;
    const lastBlock = Math.floor((sizeBytes - 1) / blockSizeBytes) * blockSizeBytes;
    return offset >= lastBlock;
  }

  #heldBack(worker: WorkerAddress, cause: unknown): HeadpondError {
    const message = `worker ${worker.id} did not release the last block of ${this.file.path}: read again`;
    return new HeadpondError("unavailable", message, { cause, details: { heldBack: true } });
  }

  #attempts(range: ByteRange): Attempts {
    return new Attempts({
      ...this.#parts,
      signal: range.signal,
      patienceMs: range.patienceMs ?? this.#parts.patienceMs ?? idleTimeoutMsDefault,
      locations: () => this.#locations,
      relocate: async () => {
        this.#locations = await this.#parts.locate(range.signal);
      },
    });
  }
}

type AttemptsParts = Pick<FileSourceParts, "file" | "gone" | "health" | "clock" | "place" | "preferred"> & {
  readonly signal: AbortSignal | undefined;
  readonly patienceMs: number;
  readonly locations: () => FileLocations;
  readonly relocate: () => Promise<void>;
};

/** Worker order for one read: each worker once per round, then backoff and fresh locations, until the timeout. */
class Attempts {
  readonly #parts: AttemptsParts;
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

  constructor(parts: AttemptsParts) {
    this.#parts = parts;
    const { preferred, health } = parts;
    this.#isPreferredOnly = preferred !== undefined && !health.isAvoided(preferred.id);
    this.#queue = preferred !== undefined && this.#isPreferredOnly ? [preferred] : this.#choose();
    this.#deadlineMs = parts.clock.monotonicMs() + parts.patienceMs;
  }

  async next(): Promise<WorkerAddress> {
    for (;;) {
      if (this.#parts.signal?.aborted === true) throw cancellation(this.#parts.signal);
      const worker = this.#queue.shift();
      if (worker !== undefined) return worker;
      if (this.#isPreferredOnly) {
        this.#isPreferredOnly = false;
        this.#queue = this.#choose().filter(({ id }) => id !== this.#parts.preferred?.id);
      } else await this.#nextRound();
    }
  }

  progress(worker: WorkerAddress): void {
    this.#deadlineMs = this.#parts.clock.monotonicMs() + this.#parts.patienceMs;
    this.#pauseMs = roundPauseFirstMs;
    this.#goneBefore = false;
    this.#originFailures.reset();
    this.#parts.health.succeeded(worker.id);
  }

  /** Records the error, or throws it if another worker would not help. */
  failed(worker: WorkerAddress, error: unknown): void {
    if (this.#parts.signal?.aborted === true) throw cancellation(this.#parts.signal);
    const failure = toHeadpondError(error);
    // Every worker would reject this ticket. The next round gets a new one.
    if (isExpiredTicket(failure)) {
      this.#errors.push(failure);
      this.#queue = [];
      this.#isPreferredOnly = false;
      return;
    }
    // If the under store is unresponsive, every other worker would wait for it too.
    const isStoreSilent = failure.details?.["storeSilent"] === true;
    if (isStoreSilent || isHeadpondError(failure, "invalid", "denied", "unauthenticated", "cancelled")) throw failure;
    this.#originFailures.note(failure);
    if (!isGone(failure)) this.#parts.health.failed(worker.id);
    this.#errors.push(failure);
  }

  async #nextRound(): Promise<void> {
    const { clock, signal, file } = this.#parts;
    const errors = this.#errors;
    this.#errors = [];
    const allGone = errors.length > 0 && errors.every(isGone);
    if (allGone && this.#goneBefore) throw await this.#gone(errors);
    this.#goneBefore = allGone;
    const busy = errors.find((error) => error.code === "overloaded");
    const retryAfterMs = Number(busy?.details?.["retryAfterMs"] ?? 0);
    const pauseMs = Math.max(this.#pauseMs, retryAfterMs);
    this.#pauseMs = Math.min(this.#pauseMs * 2, roundPauseMaxMs);
    if (clock.monotonicMs() + pauseMs >= this.#deadlineMs) throw this.#finalError(errors, busy);
    const isWithoutTicket = errors.some(isExpiredTicket) && this.#pauseMs <= roundPauseFirstMs * 2;
    if (!allGone && !isWithoutTicket && errors.length > 0) await clock.sleep(pauseMs, signal).catch(() => {});
    try {
      await this.#parts.relocate();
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
    const cause = errors.find((error) => !isGone(error)) ?? errors[0];
    if (cause !== undefined) return cause;
    return new HeadpondError("unavailable", `no live worker can serve ${this.#parts.file.path}: start one`);
  }

  #choose(): WorkerAddress[] {
    const { file, place, preferred, health } = this.#parts;
    const { holders, workers } = this.#parts.locations();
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
  return error.code === "not-found" || error.code === "compacted";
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
