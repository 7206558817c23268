/**
 * Records the bytes of one file that readers received before its digest had matched, with the checksums that their
 * blocks had then. Once a copy has matched, the checksums show which readers got damaged bytes. `read-guard.ts` draws
 * the conclusions. Pure.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex } from "../../base/ids.ts";

/** Separate parts of a block that are recorded. More are merged into one. */
const partsMax = 16;
/** Stands for several checksums, of which at most one is right. */
const conflicting = "conflicting";

/** File positions: from the first, to before the second. */
type Part = readonly [from: number, to: number];
type ReceivedBlock = { checksum: string; parts: readonly Part[] };

/** A receipt as workers exchange it. */
export type ReceiptRow = readonly [block: number, checksum: string, from: number, to: number];

/** The unverified bytes that one reader has received. */
export class Receipt {
  /** `suspect`: a copy of the file has failed its digest. `damaged`: the comparison has shown wrong bytes. */
  state: "unverified" | "suspect" | "damaged" = "unverified";
  /** When the reader last received bytes, or when they were found damaged. */
  changedMs = 0;
  /** A block stays here without parts if those were right or were read again. */
  readonly #blocks = new Map<number, ReceivedBlock>();

  add(block: number, checksum: string, from: number, to: number): void {
    const known = this.#blocks.get(block);
    if (known === undefined || known.parts.length === 0) {
      this.#blocks.set(block, { checksum, parts: [[from, to]] });
      return;
    }
    if (known.checksum !== checksum) known.checksum = conflicting;
    const isApart = (part: Part): boolean => known.parts.length < partsMax && (part[1] < from || part[0] > to);
    known.parts = [...known.parts.filter(isApart), hull([[from, to], ...known.parts.filter((part) => !isApart(part))])];
  }

  /** The reader replaces these bytes. */
  remove(from: number, to: number, blockSizeBytes: number): void {
    for (let block = Math.floor(from / blockSizeBytes); block * blockSizeBytes < to; block++) {
      const known = this.#blocks.get(block);
      if (known === undefined) continue;
      known.parts = known.parts
        .flatMap(([start, end]): Part[] => [
          [start, Math.min(end, from)],
          [Math.max(start, to), end],
        ])
        .filter(([start, end]) => start < end);
    }
  }

  /** Whether the reader has nothing that could be wrong. */
  get isEmpty(): boolean {
    for (const { parts } of this.#blocks.values()) if (parts.length > 0) return false;
    return true;
  }

  /** Whether the reader has received bytes of every block from `first` to before `end`. */
  hasBlocks(first: number, end: number): boolean {
    for (let block = first; block < end; block++) if (!this.#blocks.has(block)) return false;
    return true;
  }

  /** Keeps only the bytes of blocks that differ from a copy that has matched. */
  compare(rightChecksum: (block: BlockIndex) => string | undefined): void {
    for (const [block, known] of this.#blocks) {
      if (known.checksum === rightChecksum(block as BlockIndex)) known.parts = [];
    }
  }

  rows(): ReceiptRow[] {
    return [...this.#blocks].flatMap(([block, { checksum, parts }]): ReceiptRow[] =>
      parts.length === 0 ? [] : [[block, checksum, ...hull(parts)]],
    );
  }
}

export class ServedBytes {
  /** By reader. */
  readonly receipts = new Map<string, Receipt>();
  /** Blocks of which any reader has received unverified bytes. Allocated with the first. */
  #served: BlockBitmap | undefined;
  /** The block that `isLastMissing` found last time. It usually still answers the question. */
  #missing = 0 as BlockIndex;

  noteServed(block: BlockIndex, blockCount: number): void {
    (this.#served ??= new BlockBitmap(blockCount)).add(block);
  }

  /** A copy has matched, so all later bytes are verified. */
  forgetServed(): void {
    this.#served = undefined;
  }

  /** Whether every block but `block` is cached or was served. */
  isLastMissing(file: { readonly blockCount: number; has(block: BlockIndex): boolean }, block: BlockIndex): boolean {
    const isMissing = (other: BlockIndex): boolean =>
      other !== block && !file.has(other) && this.#served?.has(other) !== true;
    if (isMissing(this.#missing)) return false;
    for (let other = (file.blockCount - 1) as BlockIndex; other >= 0; other--) {
      if (!isMissing(other)) continue;
      this.#missing = other;
      return false;
    }
    return true;
  }
}

function hull(parts: readonly Part[]): Part {
  return [Math.min(...parts.map(([from]) => from)), Math.max(...parts.map(([, to]) => to))];
}
