/** The pieces of a request body that have arrived and that the handler has not read yet. */

import { copy } from "../system/shared-buffers.ts";

/** The socket is paused while this many pieces wait. Each holds at most one read of the socket. */
export const waitingPiecesMax = 8;

export class RequestBody {
  /** The last byte has arrived. */
  isComplete = false;
  onFailed: (() => void) | undefined;
  readonly #pieces: Uint8Array[] = [];
  readonly #onEmpty: () => void;
  #failure: Error | undefined;
  #wake: (() => void) | undefined;

  constructor(onEmpty: () => void) {
    this.#onEmpty = onEmpty;
  }

  get isFull(): boolean {
    return this.#pieces.length >= waitingPiecesMax;
  }

  add(piece: Uint8Array): void {
    if (this.#failure !== undefined) return;
    this.#pieces.push(piece);
    this.#wake?.();
  }

  end(): void {
    this.isComplete = true;
    this.#wake?.();
  }

  /** Makes the reader fail, and drops the pieces that have arrived or still will. */
  fail(error: Error): void {
    this.#failure ??= error;
    this.#pieces.length = 0;
    this.onFailed?.();
    this.#wake?.();
  }

  /** The next piece, if one has arrived. Throws the error given to `fail`. */
  take(): Uint8Array | undefined {
    if (this.#failure !== undefined) throw this.#failure;
    const piece = this.#pieces.shift();
    if (piece !== undefined && this.#pieces.length === 0) this.#onEmpty();
    return piece;
  }

  /** Moves as many arrived bytes as fit, and returns their number. Throws like `take`. */
  takeInto(buffer: Uint8Array): number {
    let filled = 0;
    while (filled < buffer.length) {
      const piece = this.take();
      if (piece === undefined) break;
      const count = Math.min(piece.length, buffer.length - filled);
      copy(piece.subarray(0, count), buffer.subarray(filled));
      filled += count;
      if (count < piece.length) this.#pieces.unshift(piece.subarray(count));
    }
    return filled;
  }

  /** Resolves at the next piece, the end or a failure. */
  changed(): Promise<void> {
    return new Promise((resolve) => (this.#wake = resolve));
  }
}
