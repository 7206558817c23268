/**
 * Cuts the unpacked bytes of a blob into segments. Each block of a large file is one segment, and headers and small files
 * share the others. A blob that is no archive is one large file. The same bytes always give the same segments.
 */

import { largeFileBytes } from "../cache/scratch-space.ts";

export type Cut = {
  readonly index: number;
  readonly start: number;
  /** Reused afterwards. */
  readonly bytes: Uint8Array;
  /** Where the large file starts of which it is a block. */
  readonly fileStart: number | undefined;
};

export class SegmentCutter {
  /** One is filled while the other is stored. */
  #buffer: Buffer;
  #spare: Buffer;
  #storing = Promise.resolve();
  readonly #onCut: (cut: Cut) => Promise<void>;
  #index = 0;
  #start = 0;
  #filled = 0;
  /** The latest large file, and the one that the buffer belongs to. */
  #file = { start: 0, end: Number.POSITIVE_INFINITY };
  #fileStart: number | undefined;

  constructor(blockBytes: number, onCut: (cut: Cut) => Promise<void>) {
    this.#buffer = Buffer.allocUnsafeSlow(blockBytes);
    this.#spare = Buffer.allocUnsafeSlow(blockBytes);
    this.#onCut = onCut;
  }

  /** Call when all bytes before the entry's contents have been added. */
  noteMember(start: number, sizeBytes: number): void {
    this.#file = { start, end: sizeBytes >= largeFileBytes ? start + sizeBytes : start };
    this.#fileStart = undefined;
  }

  async add(bytes: Uint8Array): Promise<void> {
    for (let rest = bytes; rest.length > 0;) {
      const leftInFile = this.#file.end - this.#start - this.#filled;
      const fileStart = leftInFile > 0 ? this.#file.start : undefined;
      if (fileStart !== this.#fileStart || this.#filled === this.#buffer.length) await this.#flush();
      this.#fileStart = fileStart;
      const part = rest.subarray(
        0,
        Math.min(this.#buffer.length - this.#filled, leftInFile > 0 ? leftInFile : rest.length),
      );
      this.#buffer.set(part, this.#filled);
      this.#filled += part.length;
      rest = rest.subarray(part.length);
    }
  }

  async end(): Promise<void> {
    await this.#flush();
    await this.#storing;
  }

  /** Resolves when no segment is being stored, also after a failure. */
  settled(): Promise<void> {
    return this.#storing.catch(() => {});
  }

  async #flush(): Promise<void> {
    await this.#storing;
    if (this.#filled === 0) return;
    const bytes = this.#buffer.subarray(0, this.#filled);
    this.#storing = this.#onCut({ index: this.#index++, start: this.#start, bytes, fileStart: this.#fileStart });
    // The next flush throws its error.
    void this.settled();
    [this.#buffer, this.#spare] = [this.#spare, this.#buffer];
    this.#start += this.#filled;
    this.#filled = 0;
  }
}
