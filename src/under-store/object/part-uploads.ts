/**
 * Decides for all object stores how a body is sent in parts: their size, how many are in flight, where they are in
 * memory and how long they are retried. With I/O threads the parts are in shared memory, so that those threads copy,
 * hash and send them.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { checksumOnThread, copyOnThread, type PartChecksum } from "../../io/hash/upload-operations.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { bodyChunks, type WriteOptions } from "../under-store.ts";
import { inParts, sendPieces } from "./body-parts.ts";

export const partLimits = {
  /** Parts of one file in flight. Stores limit the bandwidth of each connection. */
  perFileMax: 16,
  /** Parts of all files of a mount in flight, which leaves some of its requests to reads. Each file may have two. */
  perMountMax: 56,
  /** The same in bytes. */
  perMountBytesMax: 768 * MiB,
} as const;

/** S3's minimum. */
const partBytesMin = 5 * MiB;
/** Parts come from pools of powers of two in this range. Unused pages of a buffer take no memory. */
const pooledBytesMin = 16 * MiB;
const pooledBytesMax = 256 * MiB;
const buffersPerPool = 128;
/** Shared memory is never unmapped, so the pools outlive the stores that use them. */
const pools = new WeakMap<IoThreads, Map<number, BufferPool>>();

export type SendPart<Sent> = (part: Uint8Array, number: number, signal: AbortSignal) => Promise<Sent>;

/** Must be disposed of, after which no part is valid. */
export type PartedBody = AsyncDisposable & {
  readonly parts: AsyncGenerator<Uint8Array>;
  /** Bytes read so far. */
  readonly sizeBytes: () => number;
  /** Sends parts of this body concurrently, and releases each. Returns the results in order. */
  readonly send: <Sent>(parts: AsyncIterable<Uint8Array>, send: SendPart<Sent>) => Promise<readonly Sent[]>;
  /** Lets the memory of a part be filled again. */
  readonly release: (part: Uint8Array) => void;
};

/** Smaller than configured if the file would not use all its connections, and larger if it would have too many parts. */
export function partSizeFor(sizeBytes: number | undefined, configuredBytes: number, partsMax: number): number {
  if (sizeBytes === undefined) return configuredBytes;
  const spreadBytes = Math.max(partBytesMin, Math.ceil(sizeBytes / partLimits.perFileMax / MiB) * MiB);
  return Math.max(Math.min(configuredBytes, spreadBytes), Math.ceil(sizeBytes / partsMax));
}

/** The idle timeout of a request with a body. Megabytes of it may wait in buffers on the way, where no progress shows. */
export function sendTimeoutMs(requestTimeoutMs: number, bodyBytes: number): number {
  return requestTimeoutMs * (1 + Math.min(4, Math.floor(bodyBytes / MiB)));
}

export class PartUploads {
  readonly #clock: Clock;
  readonly #threads: IoThreads | undefined;
  #sendingCount = 0;

  constructor({ clock, threads }: { readonly clock: Clock; readonly threads?: IoThreads | undefined }) {
    this.#clock = clock;
    this.#threads = threads;
  }

  async checksum(algorithm: PartChecksum, part: Uint8Array): Promise<Buffer> {
    return Buffer.from(await checksumOnThread(this.#threads, algorithm, part), "hex");
  }

  split(key: string, options: WriteOptions, partSizeBytes: number): PartedBody {
    const pool = (options.sizeBytes ?? Infinity) > MiB ? this.#poolFor(partSizeBytes) : undefined;
    const borrowed = new Map<Uint8Array, Buffer>();
    /** Parts from the heap are reused too. Otherwise the garbage collector needs as much CPU time as the upload. */
    const spare: Uint8Array[] = [];
    let sizeBytes = 0;
    const parts = inParts(bodyChunks(key, options), partSizeBytes, {
      take: () => {
        const buffer = pool?.tryTake();
        if (buffer === undefined) return spare.pop();
        const part = buffer.subarray(0, partSizeBytes);
        borrowed.set(part, buffer);
        return part;
      },
      copy: (from, to) => {
        sizeBytes += from.length;
        return copyOnThread(this.#threads, from, to);
      },
    });
    const release = (part: Uint8Array): void => {
      const buffer = borrowed.get(part);
      borrowed.delete(part);
      if (buffer !== undefined) pool?.give(buffer);
      else if (part.length === partSizeBytes) spare.push(part);
    };
    return {
      parts,
      release,
      sizeBytes: () => sizeBytes,
      send: (some, send) => this.#send(some, send, { ...options, partSizeBytes, release }),
      [Symbol.asyncDispose]: () =>
        parts
          .return(undefined)
          .then(() => {})
          .finally(() => {
            for (const part of borrowed.keys()) release(part);
          }),
    };
  }

  async #send<Sent>(
    parts: AsyncIterable<Uint8Array>,
    send: SendPart<Sent>,
    {
      signal,
      stallTimeoutMs = 0,
      partSizeBytes,
      release,
    }: WriteOptions & Pick<PartedBody, "release"> & { readonly partSizeBytes: number },
  ): Promise<readonly Sent[]> {
    const clock = this.#clock;
    const deadline = new ProgressDeadline(clock.monotonicMs(), stallTimeoutMs);
    const { perFileMax, perMountMax, perMountBytesMax } = partLimits;
    const sharedMax = Math.min(perMountMax, perMountBytesMax / partSizeBytes);
    const activeMax = (): number => Math.max(2, Math.min(perFileMax, Math.floor(sharedMax / this.#sendingCount)));
    const sendWithRetries: SendPart<Sent> = async (part, number, partSignal) => {
      // A body of one part loses nothing if its writer gets the error and starts again.
      const isOnly = number === 1 && part.length < partSizeBytes;
      // The time that the body took to arrive is not the store's.
      deadline.progressed(clock.monotonicMs());
      for (;;) {
        try {
          const sent = await send(part, number, partSignal);
          deadline.progressed(clock.monotonicMs());
          release(part);
          return sent;
        } catch (error) {
          const mayPass = isHeadpondError(error) && error.code !== "no-space";
          const pauseMs = mayPass && !isOnly ? deadline.retryAfterMs(error, clock.monotonicMs()) : undefined;
          if (pauseMs === undefined) throw error;
          await clock.sleep(pauseMs, partSignal);
        }
      }
    };
    this.#sendingCount++;
    return sendPieces(parts, activeMax, signal, sendWithRetries).finally(() => this.#sendingCount--);
  }

  #poolFor(partSizeBytes: number): BufferPool | undefined {
    const threads = this.#threads;
    if (threads === undefined || threads.count === 0 || partSizeBytes > pooledBytesMax) return undefined;
    const bufferBytes = Math.max(pooledBytesMin, 2 ** Math.ceil(Math.log2(partSizeBytes)));
    const bySize = pools.get(threads) ?? new Map<number, BufferPool>();
    pools.set(threads, bySize);
    const keptMax = { count: 0, clock: this.#clock };
    return bySize.getOrInsertComputed(
      bufferBytes,
      () => new BufferPool({ bufferBytes, countMax: buffersPerPool, isShared: true, keptMax }),
    );
  }
}
