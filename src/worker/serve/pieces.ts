/** Pieces of one body on their way out: each gives its memory back when it has left. The first that cannot be sent ends the body. */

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

  /** Resolves when fewer than `countMax` are on their way. */
  async fewerThan(countMax: number): Promise<void> {
    while (this.#writes.size >= countMax) await Promise.race(this.#writes);
  }

  /** Resolves when all have left, or failed. */
  async all(): Promise<void> {
    if (this.#writes.size > 0) await Promise.all(this.#writes);
  }
}
