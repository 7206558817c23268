/**
 * Receives a large request body in batches of shared memory, one ahead of its consumer. A byte's place in that memory
 * follows from its position in the body, so whole blocks are contiguous and aligned for direct I/O.
 */

import type net from "node:net";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../clock.ts";
import type { IoThreads } from "../io-threads.ts";
import { BufferPool } from "../system/aligned-buffer.ts";
import type { HttpLimits } from "./limits.ts";
import type { RequestBody } from "./request-body.ts";
import { lendSocket, type SocketLoan } from "./socket-loan.ts";

type Connection = {
  readonly socket: net.Socket;
  readonly clock: Clock;
  readonly limits: HttpLimits;
  skipBody(bytes: number): void;
};
/** Both must fail the body. */
type Failures = { readonly onStall: (count: number) => void; readonly onBroken: (cause: unknown) => void };

export const batchLimits = {
  /** Each batch costs the main thread a few messages, whatever its size. */
  batchBytes: 16 * MiB,
  bodyBytesMin: 2 * MiB,
  /** Per process, with two batches each. Further bodies are received by the main thread. */
  bodiesMax: 12,
} as const;

const pools = new WeakMap<IoThreads, BufferPool>();

export function batchPool(threads: IoThreads, clock: Clock): BufferPool {
  const { batchBytes, bodiesMax: countMax } = batchLimits;
  const options = { bufferBytes: 2 * batchBytes, countMax, isShared: true, keptMax: { count: 0, clock } };
  return pools.getOrInsertComputed(threads, () => new BufferPool(options));
}

/** `read` fills the start of a buffer, and may return 0. No read is running when this ends. */
export async function* inBatches(
  lengthBytes: number,
  memory: Uint8Array,
  read: (into: Uint8Array) => Promise<number>,
): AsyncGenerator<Uint8Array, void, undefined> {
  const halfBytes = memory.length / 2;
  let position = 0;
  const next = async (): Promise<Uint8Array | undefined> => {
    if (position === lengthBytes) return undefined;
    const start = position % memory.length;
    const into = memory.subarray(start, start + Math.min(halfBytes - (position % halfBytes), lengthBytes - position));
    const count = await read(into);
    position += count;
    return into.subarray(0, count);
  };
  let reading = next();
  try {
    for (let batch = await reading; batch !== undefined; batch = await reading) {
      reading = next();
      // The consumer may take a while to ask for it.
      reading.catch(() => {});
      if (batch.length > 0) yield batch;
    }
  } finally {
    await reading.catch(() => {});
  }
}

/** A body whose socket is lent. The connection gets it back when the body ends or fails, even if its reader has left. */
export class LentBody {
  readonly #body: RequestBody;
  readonly #connection: Connection;
  readonly #failures: Failures;
  #loan: SocketLoan | undefined;
  #isReading = false;
  #isOver = false;
  #count = 0;
  /** Time spent in reads since the last byte. */
  #silentMs = 0;

  private constructor(body: RequestBody, connection: Connection, loan: SocketLoan, failures: Failures) {
    this.#body = body;
    this.#connection = connection;
    this.#loan = loan;
    this.#failures = failures;
    body.onFailed = () => this[Symbol.dispose]();
  }

  /** Undefined if the main thread must receive it. */
  static async of(
    body: RequestBody,
    connection: Connection,
    threads: IoThreads,
    failures: Failures,
  ): Promise<LentBody | undefined> {
    const loan = body.isComplete ? undefined : await lendSocket(connection.socket, threads);
    return loan && new LentBody(body, connection, loan, failures);
  }

  /** `into` must not be longer than the rest of the body. */
  async read(into: Uint8Array): Promise<number> {
    const { clock, limits } = this.#connection;
    const beganMs = clock.monotonicMs();
    let count = this.#body.takeInto(into);
    if (count < into.length && this.#loan !== undefined) {
      this.#isReading = true;
      const received = (await this.#loan.read(into.subarray(count)).catch(this.#failures.onBroken)) ?? 0;
      this.#isReading = false;
      this.#connection.skipBody(received);
      count += received;
    }
    if (this.#isOver || this.#body.isComplete) this[Symbol.dispose]();
    this.#count += count;
    this.#silentMs = count > 0 ? 0 : this.#silentMs + clock.monotonicMs() - beganMs;
    if (this.#silentMs >= limits.bodyTimeoutMs) this.#failures.onStall(this.#count);
    return count;
  }

  [Symbol.dispose](): void {
    this.#isOver = true;
    if (this.#isReading) return;
    this.#loan?.end();
    this.#loan = undefined;
  }
}
