/**
 * Downloads a whole blob in order from parallel ranges, because the stores behind registries limit each connection. A
 * range that breaks is resumed alone. If the registry ignores or refuses ranges, one request reads the rest.
 */

import { HeadpondError, isHeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { BlobRequest } from "../../rpc/blob-owners.ts";
import { type RangeDependencies, readStoredRange } from "./stored-range.ts";

/** See `BlobWait`. */
export type DownloadProgress = { receivedBytes: number; position: number; problem: string | undefined };

export type Download = (
  request: BlobRequest,
  progress: DownloadProgress,
  onChunk: (chunk: Uint8Array) => Promise<void>,
  signal: AbortSignal,
) => Promise<void>;

const rangesMax = 32;
const rangeBytesMin = MiB;
const rangeBytesMax = 8 * MiB;
/** Each chunk is hashed in one turn of the event loop. */
const chunkBytesMax = MiB;

/** A worker's range buffers, which its downloads share evenly. Each may have one buffer beyond them. */
type Memory = { readonly totalBytes: number; freeBytes: number; downloadCount: number };

type Range = {
  readonly buffer: Buffer;
  readonly length: number;
  filled: number;
  problem?: string | undefined;
  failure?: HeadpondError;
  /** Never rejects. */
  ended: Promise<void>;
};

export function downloader(deps: RangeDependencies, bufferBytes: number): Download {
  const memory = { totalBytes: bufferBytes, freeBytes: bufferBytes, downloadCount: 0 };
  return async (request, progress, onChunk, signal) => {
    const deliver = (chunk: Uint8Array): Promise<void> => {
      progress.position += chunk.length;
      return onChunk(chunk);
    };
    progress.position = 0;
    let position = 0;
    try {
      await using window = new RangeWindow({ deps, memory, request, progress, signal });
      return await window.deliverAll(deliver);
    } catch (error) {
      // A server that refuses a part may still send the whole.
      const isRefused = isHeadpondError(error, "invalid", "under-store") && !error.retryable;
      if (isHeadpondError(error, "unsupported")) position = progress.position;
      else if (!isRefused) throw error;
    }
    await readStoredRange(deps, request, {
      position,
      end: request.blob.sizeBytes,
      isSequential: true,
      signal,
      onChunk: async (chunk) => {
        const unseen = chunk.subarray(progress.position - position);
        position += chunk.length;
        if (unseen.length > 0) await deliver(unseen);
      },
      onRetry: (problem) => (progress.problem = problem),
      onReceived: (bytes) => {
        progress.receivedBytes += bytes;
        progress.problem = undefined;
      },
    });
  };
}

type WindowParts = {
  readonly deps: RangeDependencies;
  readonly memory: Memory;
  readonly request: BlobRequest;
  readonly progress: DownloadProgress;
  readonly signal: AbortSignal;
};

/** The ranges of one download that have been requested and not yet delivered. */
class RangeWindow implements AsyncDisposable {
  readonly #parts: WindowParts;
  readonly #rangeBytes: number;
  readonly #ranges: Range[] = [];
  readonly #stop = new AbortController();
  #spare: Buffer | undefined;
  #requestedTo = 0;
  /** Until then there is one request, because each ignored range starts a whole download. */
  #hasAnswer = false;
  #wake = (): void => {};

  constructor(parts: WindowParts) {
    this.#parts = parts;
    parts.memory.downloadCount++;
    const evenBytes = Math.ceil(parts.request.blob.sizeBytes / rangesMax);
    this.#rangeBytes = Math.min(rangeBytesMax, Math.max(rangeBytesMin, evenBytes));
  }

  async deliverAll(deliver: (chunk: Uint8Array) => Promise<void>): Promise<void> {
    const { memory, progress, signal } = this.#parts;
    for (let delivered = 0; ;) {
      throwIfCancelled(signal);
      this.#extend();
      const [first] = this.#ranges;
      progress.problem = first?.problem;
      if (first === undefined) return;
      if (delivered < first.filled) {
        const chunk = first.buffer.subarray(delivered, Math.min(first.filled, delivered + chunkBytesMax));
        delivered += chunk.length;
        await deliver(chunk);
      } else if (delivered === first.length) {
        await first.ended;
        this.#spare = this.#ranges.shift()?.buffer;
        memory.freeBytes += this.#rangeBytes;
        delivered = 0;
      } else if (first.failure !== undefined) throw first.failure;
      else await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    this.#parts.memory.downloadCount--;
    await Promise.all(this.#ranges.map(({ ended }) => ended));
    this.#parts.memory.freeBytes += this.#ranges.length * this.#rangeBytes;
  }

  #extend(): void {
    const { deps, memory, request } = this.#parts;
    const mayReadAhead = (): boolean =>
      this.#hasAnswer &&
      this.#ranges.length < rangesMax &&
      this.#ranges.length * this.#rangeBytes < memory.totalBytes / memory.downloadCount &&
      memory.freeBytes >= this.#rangeBytes &&
      deps.origins.of(request.mountId).takesLayerRead;
    while (this.#requestedTo < request.blob.sizeBytes && (this.#ranges.length === 0 || mayReadAhead())) this.#begin();
  }

  #begin(): void {
    const { deps, memory, request, progress, signal } = this.#parts;
    const position = this.#requestedTo;
    const length = Math.min(this.#rangeBytes, request.blob.sizeBytes - position);
    const range: Range = {
      buffer: this.#spare ?? Buffer.allocUnsafeSlow(length),
      length,
      filled: 0,
      ended: Promise.resolve(),
    };
    this.#spare = undefined;
    this.#requestedTo += length;
    this.#ranges.push(range);
    memory.freeBytes -= this.#rangeBytes;
    const noteChange = (problem?: string): void => {
      range.problem = problem;
      if (range === this.#ranges[0]) this.#wake();
    };
    range.ended = readStoredRange(deps, request, {
      position,
      end: position + length,
      isSequential: false,
      signal: AbortSignal.any([signal, this.#stop.signal]),
      onReceived: (bytes) => (progress.receivedBytes += bytes),
      onRetry: noteChange,
      onChunk: (chunk) => {
        range.buffer.set(chunk, range.filled);
        range.filled += chunk.length;
        this.#hasAnswer = true;
        noteChange();
      },
    })
      .catch((error: unknown) => void (range.failure = toHeadpondError(error)))
      .finally(() => this.#wake());
  }
}
