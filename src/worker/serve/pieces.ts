/** Tracks the in-flight pieces of one response body. Each releases its memory once sent; a failure ends the body. */

import type { Loan } from "../fill/buffers.ts";

export class PiecesUnderWay {
  readonly #writes = new Set<Promise<void>>();
  #failure: { readonly error: unknown } | undefined;

  get count(): number {
    return this.#writes.size;
  }

  get hasFailed(): boolean {
    return this.#failure !== undefined;
  }

  throwIfFailed(): void {
    if (this.#failure !== undefined) throw this.#failure.error;
  }

  add(piece: Loan, sending: Promise<void>): void {
    const write = sending
      .catch((error: unknown) => {
        this.#failure ??= { error };
      })
      .finally(() => {
        this.#writes.delete(write);
        piece.giveBack();
      });
    this.#writes.add(write);
  }

  /** Resolves when fewer than `countMax` are in flight. */
  async fewerThan(countMax: number): Promise<void> {
    while (this.#writes.size >= countMax) await Promise.race(this.#writes);
  }

  /** Resolves when all have been sent or have failed. */
  async all(): Promise<void> {
    if (this.#writes.size > 0) await Promise.all(this.#writes);
  }
}
