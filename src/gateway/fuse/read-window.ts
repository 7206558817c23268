/**
 * Reads files that are not cached on this machine: those larger than the cache, and all files where no worker runs.
 * The kernel asks for 1 MiB at most, and waits for it. So whole blocks are kept in memory, and the blocks after a
 * sequential reader are requested ahead. All mounts of a server share one window.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";

/** Fills `target` with the file's bytes from `position` on. */
export type ReadRange = (target: Uint8Array, position: number, signal: AbortSignal) => Promise<void>;

export const readWindowLimits = {
  /** Blocks in memory per mount, apart from those that a reader waits for. A memory limit may allow less. */
  bytesPerMount: 128 * MiB,
  /** The part of the window for blocks that are not read yet. More would be dropped before their turn. */
  aheadShare: 1 / 2,
  /** Read-ahead of one sequential reader. It doubles up to this. */
  aheadBytesMax: 32 * MiB,
} as const;

type Block = {
  readonly bytes: Uint8Array;
  readonly filled: Promise<void>;
  readonly aborter: AbortController;
  /** How many blocks before this one were read in sequence; undefined until it is read. */
  streak?: number;
  readers: number;
};

/** Blocks are kept per `reader`, because a worker records who has received unverified bytes. */
type WindowSource = {
  readonly reader: string;
  readonly read: ReadRange;
  readonly readsAhead: boolean;
  readonly signal: AbortSignal;
};

const dropped = new HeadpondError("cancelled", "the block has left the read window");

export class ReadWindow {
  /** By reader and index, least recently used first. */
  readonly #blocks = new Map<string, Block>();
  readonly #bytesMax: () => number;
  #bytes = 0;
  /** Bytes in blocks without a `streak`. */
  #unreadBytes = 0;

  constructor(bytesMax: () => number) {
    this.#bytesMax = bytesMax;
  }

  async read(file: FileDescriptor, target: Uint8Array, position: number, source: WindowSource): Promise<void> {
    const { blockSizeBytes } = file;
    for (let done = 0; done < target.length;) {
      const index = Math.floor((position + done) / blockSizeBytes);
      const block = this.#block(file, index, source);
      block.readers++;
      if (block.streak === undefined) {
        block.streak = (this.#blocks.get(keyOf(source.reader, index - 1))?.streak ?? -1) + 1;
        this.#unreadBytes -= block.bytes.length;
        if (source.readsAhead) this.#readAhead(file, index, block.streak, source);
      }
      this.#shrink();
      try {
        await untilAborted(block.filled, source.signal);
      } finally {
        block.readers--;
      }
      const offset = position + done - index * blockSizeBytes;
      const piece = block.bytes.subarray(offset, offset + target.length - done);
      target.set(piece, done);
      done += piece.length;
    }
  }

  drop(reader: string): void {
    for (const [key, { readers }] of this.#blocks) if (readers === 0 && key.startsWith(`${reader}/`)) this.#remove(key);
  }

  #readAhead(file: FileDescriptor, index: number, streak: number, source: WindowSource): void {
    const { aheadBytesMax, aheadShare } = readWindowLimits;
    const { blockSizeBytes, sizeBytes } = file;
    const count = Math.min(2 ** streak - 1, aheadBytesMax / blockSizeBytes);
    const last = Math.min(index + count, (sizeBytes - 1) / blockSizeBytes);
    for (let next = index + 1; next <= last; next++) {
      const fits = this.#unreadBytes + blockSizeBytes <= this.#bytesMax() * aheadShare;
      if (fits || this.#blocks.has(keyOf(source.reader, next))) this.#block(file, next, source);
    }
  }

  #block(file: FileDescriptor, index: number, { reader, read }: WindowSource): Block {
    const key = keyOf(reader, index);
    let block = this.#blocks.get(key);
    if (block === undefined) {
      const position = index * file.blockSizeBytes;
      const bytes = Buffer.allocUnsafeSlow(Math.min(file.blockSizeBytes, file.sizeBytes - position));
      const aborter = new AbortController();
      const made: Block = { bytes, aborter, filled: read(bytes, position, aborter.signal), readers: 0 };
      made.filled.catch(() => this.#blocks.get(key) === made && this.#remove(key));
      this.#bytes += bytes.length;
      this.#unreadBytes += bytes.length;
      block = made;
    }
    this.#blocks.delete(key);
    this.#blocks.set(key, block);
    return block;
  }

  #shrink(): void {
    for (const [key, { readers }] of this.#blocks) {
      if (this.#bytes <= this.#bytesMax()) return;
      if (readers === 0) this.#remove(key);
    }
  }

  #remove(key: string): void {
    const block = this.#blocks.get(key);
    if (block === undefined) return;
    this.#blocks.delete(key);
    this.#bytes -= block.bytes.length;
    if (block.streak === undefined) this.#unreadBytes -= block.bytes.length;
    block.aborter.abort(dropped);
  }
}

function keyOf(reader: string, index: number): string {
  return `${reader}/${index}`;
}
