/** Computes the checksums of a body's blocks as it streams by, without knowing its size. */

import { Xxh64 } from "./hash.ts";

export class BlockChecksums {
  readonly #blockSizeBytes: number;
  readonly #ofFullBlocks: Uint8Array[] = [];
  #current = new Xxh64();
  #sizeBytes = 0;

  constructor(blockSizeBytes: number) {
    this.#blockSizeBytes = blockSizeBytes;
  }

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  add(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length;) {
      const taken = bytes.subarray(at, at + this.#blockSizeBytes - (this.#sizeBytes % this.#blockSizeBytes));
      this.#current.update(taken);
      at += taken.length;
      this.#sizeBytes += taken.length;
      if (this.#sizeBytes % this.#blockSizeBytes !== 0) continue;
      this.#ofFullBlocks.push(this.#current.bytes());
      this.#current = new Xxh64();
    }
  }

  /** The xxh64 of each block, 8 bytes each. */
  bytes(): Uint8Array {
    const hasShortBlock = this.#sizeBytes % this.#blockSizeBytes !== 0;
    return Buffer.concat(hasShortBlock ? [...this.#ofFullBlocks, this.#current.bytes()] : this.#ofFullBlocks);
  }
}
