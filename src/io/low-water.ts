/**
 * Fewer wake-ups for bytes that arrive in small pieces: while a receiver knows that at least so many more will come, the kernel says
 * "readable" only when a good part of them is there (`SO_RCVLOWAT`). On a line of packets this is a tenth of the processor time.
 *
 * A mark never holds bytes back for long: whoever sends slowly is noticed by a sweep, which takes the mark away until the next bytes
 * have come. An end of the stream, or an error, wakes at once whatever the mark says. Where the system calls are missing nothing is set.
 */

import type net from "node:net";
import type { SystemCalls } from "./system/system-calls.ts";

/** Waited for at most: a wake-up is worth little more, and what is behind waits in the kernel's buffer meanwhile. */
const markBytesMax = 256 * 1024;
/** Below, bytes are taken as they come, unless the end is near. */
const markBytesMin = 32 * 1024;
/** Bytes wait below a mark for this long at least, and for twice as long at most. */
const sweepEveryMs = 20;

export class LowWater {
  readonly #calls: SystemCalls;
  readonly #marked = new Set<LowWaterMark>();
  #sweeping: NodeJS.Timeout | undefined;

  constructor(calls: SystemCalls) {
    this.#calls = calls;
  }

  /** Of a socket that reads into memory of ours; undefined if it is not the kernel's TCP. */
  mark(socket: net.Socket): LowWaterMark {
    return new LowWaterMark(socket, this.#calls, {
      enter: (mark) => {
        this.#marked.add(mark);
        // Real time, whatever clock the owner has: the bytes come in it.
        this.#sweeping ??= setInterval(() => this.#sweep(), sweepEveryMs).unref();
      },
      leave: (mark) => this.#marked.delete(mark),
    });
  }

  #sweep(): void {
    for (const mark of this.#marked) mark.sweep();
    if (this.#marked.size > 0) return;
    clearInterval(this.#sweeping);
    this.#sweeping = undefined;
  }
}

type Marked = {
  readonly enter: (mark: LowWaterMark) => void;
  readonly leave: (mark: LowWaterMark) => void;
};

export class LowWaterMark {
  readonly #socket: net.Socket;
  readonly #calls: SystemCalls;
  readonly #marked: Marked;
  #bytes = 1;
  #cameSinceSweep = false;

  constructor(socket: net.Socket, calls: SystemCalls, marked: Marked) {
    this.#socket = socket;
    this.#calls = calls;
    this.#marked = marked;
  }

  /** After bytes have come: `certainBytes` more will, without any answer of ours between them; 0: that is not known. */
  expect(certainBytes: number): void {
    this.#cameSinceSweep = true;
    // Half of what is left each time: who passes the bytes on has little left to pass on when the last ones come.
    const bytes = Math.min(Math.max(certainBytes >> 1, markBytesMin), certainBytes, markBytesMax);
    this.#set(Math.max(1, bytes));
  }

  /** From the sweep: bytes that wait below the mark for others are given now. */
  sweep(): void {
    if (!this.#cameSinceSweep) this.#set(1);
    this.#cameSinceSweep = false;
  }

  #set(bytes: number): void {
    if (bytes === this.#bytes) return;
    const descriptor = descriptorOf(this.#socket);
    // Its number may be another socket's by now.
    if (descriptor === undefined) return this.#marked.leave(this);
    if (this.#calls.setReceiveLowWater(descriptor, bytes) < 0) return undefined;
    this.#bytes = bytes;
    if (bytes === 1) this.#marked.leave(this);
    else this.#marked.enter(this);
    return undefined;
  }
}

/** Node keeps it in a property without a promise: whatever else is found there counts as none. */
export function descriptorOf(socket: net.Socket | net.Server): number | undefined {
  const inside = socket as { readonly destroyed?: boolean; readonly encrypted?: boolean; _handle?: unknown };
  if (inside.destroyed === true || inside.encrypted === true) return undefined;
  const descriptor = (inside._handle as { readonly fd?: unknown } | null | undefined)?.fd;
  return typeof descriptor === "number" && descriptor > 2 ? descriptor : undefined;
}
