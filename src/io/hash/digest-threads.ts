/**
 * Computes whole-file digests on separate threads, because a gigabyte takes 0.5 to 1 s of CPU time. Threads start on
 * demand and exit when idle.
 */

import { Worker } from "node:worker_threads";
import type { ContentDigest } from "../../base/file.ts";
import type { Clock, Timer } from "../clock.ts";
import type { DigestReply, DigestRequest } from "./digest-thread.ts";

const idleMs = 30_000;

export class DigestThreads {
  readonly #threadsMax: number;
  readonly #clock: Clock;
  readonly #threads = new Set<DigestThread>();

  constructor(options: { readonly threadsMax: number; readonly clock: Clock }) {
    this.#threadsMax = options.threadsMax;
    this.#clock = options.clock;
  }

  get threadCount(): number {
    return this.#threads.size;
  }

  /** Finish the digest with `hex` or `drop`. */
  begin(algorithm: ContentDigest["algorithm"]): ThreadedDigest {
    return new ThreadedDigest(this.#leastBusy(), algorithm);
  }

  async close(): Promise<void> {
    await Promise.all([...this.#threads].map((thread) => thread.end()));
  }

  #leastBusy(): DigestThread {
    let best: DigestThread | undefined;
    for (const thread of this.#threads) if (best === undefined || thread.digests < best.digests) best = thread;
    if (best !== undefined && (best.digests === 0 || this.#threads.size >= this.#threadsMax)) return best;
    const thread = new DigestThread(this.#clock, () => this.#threads.delete(thread));
    this.#threads.add(thread);
    return thread;
  }
}

/** A streaming digest on a thread. All calls reject if the thread has exited. */
export class ThreadedDigest {
  static #lastId = 0;
  readonly #id = ++ThreadedDigest.#lastId;
  readonly #thread: DigestThread;
  #isOver = false;

  constructor(thread: DigestThread, algorithm: ContentDigest["algorithm"]) {
    this.#thread = thread;
    thread.digests++;
    thread.tell({ kind: "begin", id: this.#id, algorithm });
  }

  /** Hashes the first `lengthBytes` of `piece`. Transfers its memory to the thread, and returns it for reuse. */
  update(piece: Uint8Array<ArrayBuffer>, lengthBytes: number): Promise<Uint8Array<ArrayBuffer>> {
    return this.#thread.ask({ kind: "update", id: this.#id, piece, lengthBytes }, [piece.buffer]);
  }

  /** The final digest, in lower case. */
  async hex(): Promise<string> {
    this.#isOver = true;
    try {
      return await this.#thread.ask<string>({ kind: "end", id: this.#id });
    } finally {
      this.#thread.release();
    }
  }

  /** Discards the digest; a no-op after `hex`. */
  drop(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#thread.tell({ kind: "drop", id: this.#id });
    this.#thread.release();
  }
}

type Waiting = { readonly resolve: (reply: never) => void; readonly reject: (error: Error) => void };

class DigestThread {
  digests = 0;
  readonly #worker: Worker;
  readonly #clock: Clock;
  readonly #onGone: () => void;
  readonly #waiting: Waiting[] = [];
  #failure: Error | undefined;
  #idle: Timer | undefined;

  constructor(clock: Clock, onGone: () => void) {
    this.#clock = clock;
    this.#onGone = onGone;
    // The thread's entry file has the same extension as this one: .ts, or .js when built.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    this.#worker = new Worker(new URL(`./digest-thread${suffix}`, import.meta.url));
    this.#worker.unref();
    this.#worker.on("message", (reply: DigestReply) => this.#waiting.shift()?.resolve(reply as never));
    this.#worker.on("error", (error) => this.#fail(error as Error));
    this.#worker.on("exit", () => this.#fail(new Error("a thread for digests has ended")));
  }

  tell(request: DigestRequest): void {
    this.#idle?.clear();
    this.#worker.postMessage(request);
  }

  ask<T>(request: DigestRequest, transfer: readonly ArrayBuffer[] = []): Promise<T> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return new Promise<T>((resolve, reject) => {
      this.#waiting.push({ resolve: resolve as Waiting["resolve"], reject });
      this.#worker.postMessage(request, [...transfer]);
    });
  }

  release(): void {
    this.digests--;
    if (this.digests > 0) return;
    this.#idle?.clear();
    this.#idle = this.#clock.timer(idleMs, () => void this.end());
  }

  async end(): Promise<void> {
    this.#idle?.clear();
    this.#onGone();
    await this.#worker.terminate();
  }

  #fail(error: Error): void {
    this.#failure ??= error;
    this.#onGone();
    for (const { reject } of this.#waiting.splice(0)) reject(error);
  }
}
