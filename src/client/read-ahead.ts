/**
 * Prefetching for sequential reads: fetches the next windows in bulk while the caller processes the current one. Random
 * reads bypass it. Uses at most `windowsMax` windows of memory per file. It looks ahead in proportion to the bytes read
 * in sequence, so a reader of a header or of a few tensors makes the cluster fetch little else.
 */

import type { FileSource } from "./file-source.ts";

export type ReadAheadLimits = {
  readonly windowBytes: number;
  /** Maximum number of windows buffered or in flight. */
  readonly windowsMax: number;
  /** Number of consecutive sequential reads that starts prefetching. */
  readonly sequentialReadsMin: number;
  /** Bytes fetched ahead per byte of a sequence that began after a seek. For one from the file's start it is 1. */
  readonly aheadShare: number;
};

const defaultLimits: ReadAheadLimits = {
  windowBytes: 4 * 1024 * 1024,
  windowsMax: 3,
  sequentialReadsMin: 2,
  aheadShare: 1 / 16,
};

export class ReadAhead {
  readonly #source: FileSource;
  readonly #limits: ReadAheadLimits;
  /** By number, in ascending order. */
  readonly #windows = new Map<number, Promise<Uint8Array | undefined>>();
  #stop = new AbortController();
  #nextPosition = 0;
  #sequentialReads = 0;
  #sequenceStart = 0;

  constructor(source: FileSource, limits: Partial<ReadAheadLimits> = {}) {
    this.#source = source;
    this.#limits = { ...defaultLimits, ...limits };
  }

  /** Reads a range, which must lie within the file, into a buffer that the caller owns. */
  async read(position: number, length: number, signal: AbortSignal | undefined): Promise<Uint8Array> {
    const sequential = position === this.#nextPosition;
    this.#sequentialReads = sequential ? this.#sequentialReads + 1 : 0;
    this.#nextPosition = position + length;
    if (!sequential) {
      this.#drop();
      this.#sequenceStart = position;
    }
    if (this.#sequentialReads < this.#limits.sequentialReadsMin) return this.#direct(position, length, signal);
    const { windowBytes, windowsMax, aheadShare } = this.#limits;
    const first = Math.floor(position / windowBytes);
    const last = Math.floor((position + length - 1) / windowBytes);
    // A read as large as all windows gains nothing from them.
    if (last - first + 1 >= windowsMax) return this.#direct(position, length, signal);
    for (const number of this.#windows.keys()) if (number < first) this.#windows.delete(number);
    const aheadBytes = (position + length - this.#sequenceStart) * (this.#sequenceStart === 0 ? 1 : aheadShare);
    const stop = Math.min(first + windowsMax, (position + length + aheadBytes) / windowBytes);
    for (let number = first; number < stop; number++) this.#fetch(number);
    const bytes = new Uint8Array(length);
    for (let number = first; number <= last; number++) {
      const window = await this.#windows.get(number);
      signal?.throwIfAborted();
      // The prefetch failed. Read directly, with this read's own retries and timeout.
      if (window === undefined) return this.#direct(position, length, signal);
      const start = Math.max(position, number * windowBytes);
      const end = Math.min(position + length, number * windowBytes + window.length);
      bytes.set(window.subarray(start - number * windowBytes, end - number * windowBytes), start - position);
    }
    return bytes;
  }

  close(): void {
    this.#drop();
  }

  #direct(position: number, length: number, signal: AbortSignal | undefined): Promise<Uint8Array> {
    return this.#source.read({ position, length, signal });
  }

  #fetch(number: number): void {
    const { windowBytes } = this.#limits;
    const position = number * windowBytes;
    if (this.#windows.has(number) || position >= this.#source.file.sizeBytes) return;
    const length = Math.min(windowBytes, this.#source.file.sizeBytes - position);
    const window = this.#source.read({ position, length, signal: this.#stop.signal }).catch(() => undefined);
    this.#windows.set(number, window);
  }

  #drop(): void {
    if (this.#windows.size === 0) return;
    this.#stop.abort();
    this.#stop = new AbortController();
    this.#windows.clear();
  }
}
