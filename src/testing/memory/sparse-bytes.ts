/** The contents of an in-memory file. Unwritten pages use no space and read as zeros. */

export const sparsePageBytes = 4096;

/** Stands for every allocated page that holds only zeros, such as those of a new journal segment. Never written. */
const zeroPage = new Uint8Array(sparsePageBytes);

export class SparseBytes {
  readonly #pages = new Map<number, Uint8Array>();
  #sizeBytes = 0;

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  get allocatedBytes(): number {
    return this.#pages.size * sparsePageBytes;
  }

  /** Copies up to `buffer.length` bytes from `position`; returns how many there were. */
  read(buffer: Uint8Array, position: number): number {
    const count = Math.max(0, Math.min(buffer.length, this.#sizeBytes - position));
    for (const { page, from, to, offset } of pieces(position, count)) {
      const bytes = this.#pages.get(page);
      if (bytes === undefined) buffer.fill(0, offset, offset + to - from);
      else buffer.set(bytes.subarray(from, to), offset);
    }
    return count;
  }

  write(bytes: Uint8Array, position: number): void {
    for (const { page, from, to, offset } of pieces(position, bytes.length)) {
      const piece = bytes.subarray(offset, offset + to - from);
      if (Buffer.compare(piece, zeroPage) === 0) this.#pages.set(page, zeroPage);
      else this.#writable(page).set(piece, from);
    }
    this.#sizeBytes = Math.max(this.#sizeBytes, position + bytes.length);
  }

  truncate(sizeBytes: number): void {
    const keptPages = Math.ceil(sizeBytes / sparsePageBytes);
    if (sizeBytes < this.#sizeBytes) {
      for (const page of this.#pages.keys()) if (page >= keptPages) this.#pages.delete(page);
      this.#pages.get(keptPages - 1)?.fill(0, sizeBytes - (keptPages - 1) * sparsePageBytes);
    }
    this.#sizeBytes = sizeBytes;
  }

  /** Whole pages. */
  punch(position: number, lengthBytes: number): void {
    for (const { page } of pieces(position, lengthBytes)) this.#pages.delete(page);
  }

  /** The additional space that a write would allocate. */
  growthBytes(position: number, lengthBytes: number): number {
    let pages = 0;
    for (const { page } of pieces(position, lengthBytes)) if (!this.#pages.has(page)) pages++;
    return pages * sparsePageBytes;
  }

  copy(): SparseBytes {
    const result = new SparseBytes();
    for (const [page, bytes] of this.#pages) result.#pages.set(page, bytes === zeroPage ? bytes : bytes.slice());
    result.#sizeBytes = this.#sizeBytes;
    return result;
  }

  #writable(page: number): Uint8Array {
    if (this.#pages.get(page) === zeroPage) this.#pages.delete(page);
    return this.#pages.getOrInsertComputed(page, () => new Uint8Array(sparsePageBytes));
  }
}

type Piece = { readonly page: number; readonly from: number; readonly to: number; readonly offset: number };

/** Splits a range at page boundaries. `offset` is the piece's position in the caller's buffer. */
function* pieces(position: number, lengthBytes: number): Generator<Piece> {
  for (let offset = 0; offset < lengthBytes;) {
    const at = position + offset;
    const page = Math.floor(at / sparsePageBytes);
    const from = at - page * sparsePageBytes;
    const to = Math.min(sparsePageBytes, from + lengthBytes - offset);
    yield { page, from, to, offset };
    offset += to - from;
  }
}
