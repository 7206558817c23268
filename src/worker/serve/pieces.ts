/** Tracks the in-flight pieces of one response body. Each releases its memory once sent; a failure ends the body. */

import type { Loan } from "../fill/buffers.ts";

export class PiecesInFlight {
  #count = 0;
  /** Wakes the one caller that waits. */
  #onSent: (() => void) | undefined;
  #failure: { readonly error: unknown } | undefined;

  get count(): number {
    return this.#count;
  }

  get hasFailed(): boolean {
    return this.#failure !== undefined;
  }

  throwIfFailed(): void {
    if (this.#failure !== undefined) throw this.#failure.error;
  }

  add(piece: Loan, sending: Promise<void>): void {
    this.#count++;
    const release = (): void => {
      this.#count--;
      piece.giveBack();
      this.#onSent?.();
    };
    sending.then(release, (error: unknown) => {
      this.#failure ??= { error };
      release();
    });
  }

  /** Resolves when fewer than `countMax` are in flight. */
  async fewerThan(countMax: number): Promise<void> {
    while (this.#count >= countMax) await new Promise<void>((resolve) => (this.#onSent = resolve));
  }

  /** Resolves when all have been sent or have failed. */
  all(): Promise<void> {
    return this.fewerThan(1);
  }
}
