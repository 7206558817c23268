/**
 * Lets the main thread measure and slow down a transfer on any thread. All state is in shared memory, so a transfer that
 * is not limited costs no messages. A limited one leaves its bytes in the socket, and TCP slows down its sender.
 */

import { KiB, MiB } from "../../base/units.ts";

/** TypeScript declares this only in a newer library than the project's. */
declare const Atomics: typeof globalThis.Atomics & {
  waitAsync(array: Int32Array, index: number, value: number): { value: unknown };
};

/** A valve in a form that can be posted to another thread. */
export type ValveRef = SharedArrayBuffer;

/** Bytes since `takeMoved`, 1 while there is a limit, the bytes left under it, and a count of changes. */
const [movedAt, isLimitedAt, leftAt, changesAt] = [0, 1, 2, 3];
const leftBytesMax = 2 ** 30;
/** A source that delivers whole chunks exceeds its limit. Up to this much is taken from the following ones. */
const owedBytesMax = 64 * KiB;
/** A transfer looks at its valve after each piece. Pieces grow and shrink so that one takes about this long. */
const pieceMs = 50;
const pieceBytes = { least: 64 * KiB, first: 256 * KiB, most: 64 * MiB };

export class Valve {
  readonly ref: ValveRef;
  readonly #state: Int32Array;
  #pieceBytes = pieceBytes.first;
  #pieceBeganMs = performance.now();

  constructor(ref: ValveRef = new SharedArrayBuffer(16)) {
    this.ref = ref;
    this.#state = new Int32Array(ref);
  }

  get isLimited(): boolean {
    return Atomics.load(this.#state, isLimitedAt) === 1;
  }

  /** For the main thread: the transfer waits after this many more bytes. Infinite: it has no limit. */
  allow(bytes: number): void {
    const owed = this.isLimited ? Math.max(0, Math.min(owedBytesMax, -Atomics.load(this.#state, leftAt))) : 0;
    Atomics.store(this.#state, leftAt, Math.min(leftBytesMax, bytes - owed));
    Atomics.store(this.#state, isLimitedAt, Number.isFinite(bytes) ? 1 : 0);
    this.#wake();
  }

  /** For the main thread: the bytes since the last call. */
  takeMoved(): number {
    return Atomics.exchange(this.#state, movedAt, 0);
  }

  /** For the transfer: the most that it may move before it calls `passage` again. */
  get allowedBytes(): number {
    return this.isLimited ? Math.max(1, Atomics.load(this.#state, leftAt)) : this.#pieceBytes;
  }

  count(bytes: number): void {
    Atomics.add(this.#state, movedAt, bytes);
    if (this.isLimited) Atomics.sub(this.#state, leftAt, bytes);
  }

  /** For the transfer, after each piece. Returns a promise to await if it must wait, which the signal also resolves. */
  passage(signal: AbortSignal): Promise<void> | undefined {
    const nowMs = performance.now();
    const tookMs = nowMs - this.#pieceBeganMs;
    const factor = tookMs < pieceMs / 2 ? 2 : tookMs > pieceMs ? 1 / 2 : 1;
    this.#pieceBeganMs = nowMs;
    this.#pieceBytes = Math.max(pieceBytes.least, Math.min(pieceBytes.most, factor * this.#pieceBytes));
    if (!this.isLimited) return undefined;
    // The bytes that gather in the socket meanwhile say nothing about the link.
    this.#pieceBytes = pieceBytes.least;
    return this.isShut ? this.#untilOpen(signal) : undefined;
  }

  /** The transfer has used up its limit. */
  get isShut(): boolean {
    return this.isLimited && Atomics.load(this.#state, leftAt) <= 0;
  }

  async #untilOpen(signal: AbortSignal): Promise<void> {
    signal.addEventListener("abort", this.#wake, { once: true });
    for (;;) {
      const seen = Atomics.load(this.#state, changesAt);
      if (!this.isShut || signal.aborted) break;
      await Atomics.waitAsync(this.#state, changesAt, seen).value;
    }
    signal.removeEventListener("abort", this.#wake);
  }

  readonly #wake = (): void => {
    Atomics.add(this.#state, changesAt, 1);
    Atomics.notify(this.#state, changesAt);
  };
}
