/**
 * Reduces wake-ups on sockets that receive small packets. While more bytes are certain to arrive, `SO_RCVLOWAT` delays
 * "readable" until a good part of them has. That saves about a tenth of the CPU time on a packet link.
 *
 * A periodic sweep clears the mark for a slow sender, so bytes are never held back for long. End of stream and errors
 * always wake the reader. Does nothing if the system calls are unavailable.
 */

import type net from "node:net";
import { plainDescriptor } from "./system/node-internals.ts";
import type { SystemCalls } from "./system/system-calls.ts";

/** Highest mark. A higher one saves little and fills the kernel's buffer. */
const markBytesMax = 512 * 1024;
/** Lowest mark, unless fewer bytes remain. */
const markBytesMin = 32 * 1024;
/** Bytes below the mark are delivered after one to two of these intervals. */
const sweepEveryMs = 20;

export class LowWater {
  readonly #calls: SystemCalls;
  readonly #marked = new Set<LowWaterMark>();
  #sweeping: NodeJS.Timeout | undefined;

  constructor(calls: SystemCalls) {
    this.#calls = calls;
  }

  /** Creates the mark for a socket. */
  mark(socket: net.Socket): LowWaterMark {
    return new LowWaterMark(socket, this.#calls, {
      enter: (mark) => {
        this.#marked.add(mark);
        // Uses real time even under a simulated clock, because the socket does.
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
  #receivedSinceSweep = false;

  constructor(socket: net.Socket, calls: SystemCalls, marked: Marked) {
    this.#socket = socket;
    this.#calls = calls;
    this.#marked = marked;
  }

  /** Call after each read. `certainBytes` more will arrive without any action from this side; 0 if unknown. */
  expect(certainBytes: number): void {
    this.#receivedSinceSweep = true;
    // Wait for half of the remainder, so that a forwarding reader has little backlog at the end.
    const bytes = Math.min(Math.max(certainBytes >> 1, markBytesMin), certainBytes, markBytesMax);
    this.#set(Math.max(1, bytes));
  }

  /** Clears the mark if nothing was read since the previous sweep. */
  sweep(): void {
    if (!this.#receivedSinceSweep) this.#set(1);
    this.#receivedSinceSweep = false;
  }

  #set(bytes: number): void {
    if (bytes === this.#bytes) return;
    const descriptor = plainDescriptor(this.#socket);
    // The socket is closed, and its descriptor may have been reused.
    if (descriptor === undefined) return this.#marked.leave(this);
    if (this.#calls.setReceiveLowWater(descriptor, bytes) < 0) return undefined;
    this.#bytes = bytes;
    if (bytes === 1) this.#marked.leave(this);
    else this.#marked.enter(this);
    return undefined;
  }
}
