/** The interface of a compared metadata service (a "peer"), and the loads that all of them get. */

import { breathe, isSmoke, median } from "./benchmark.ts";

/**
 * A change that users make. `alias` switches the alias of one of the models to its other version, and `file` commits a
 * new small file in one of the directories. A peer makes its nearest equivalent.
 */
export type Change = "alias" | "file";

/** There are more models than outstanding requests, so that no two of those concern the same alias. */
export const workload = { models: isSmoke ? 20 : 512, directories: 100, fileBytes: 1024 };

export type LoadResult = { readonly count: number; readonly perSecond: number; readonly medianUs: number };

export type FailoverResult = {
  /** From the signal to the first acknowledgement of a write that began after it. */
  readonly ms: number;
  /** Writes that were answered with an error, from the signal on. */
  readonly failed: number;
};

export interface Peer {
  readonly system: string;
  /** Version and settings, for the reader of a result. */
  readonly conditions: string;
  /** Kills the leader under load, waits until the others take over, and brings it back. */
  failover(): Promise<FailoverResult>;
  close(): Promise<void>;
}

export interface LoadedPeer extends Peer {
  changes(change: Change, outstanding: number, seconds: number): Promise<LoadResult>;
}

/** Closed loop: `outstanding` concurrent clients, each sending its next request after a response. */
export async function measureLoad(
  outstanding: number,
  seconds: number,
  task: () => Promise<unknown>,
): Promise<LoadResult> {
  const latencies: number[] = [];
  const began = performance.now();
  const endMs = began + seconds * 1000;
  const loop = async (): Promise<void> => {
    for (;;) {
      const askedMs = performance.now();
      if (askedMs >= endMs) return;
      await task();
      latencies.push((performance.now() - askedMs) * 1000);
    }
  };
  await Promise.all(Array.from({ length: outstanding }, loop));
  const count = latencies.length;
  return { count, perSecond: count / ((performance.now() - began) / 1000), medianUs: median(latencies) };
}

/**
 * Client loops that write continuously, plus one paced write every few milliseconds regardless of the others. The paced
 * writes detect the end of an outage.
 */
export type FailoverLoad = {
  /** Rejects when the write was not acknowledged. */
  readonly write: () => Promise<unknown>;
  readonly loops: number;
  readonly everyMs: number;
  /** Maximum paced writes in flight. */
  readonly pacedMax: number;
  readonly settleMs: number;
  readonly timeoutMs: number;
};

const failedPauseMs = 20;

export const usualFailoverLoad = {
  loops: 1,
  pacedMax: 4000,
  everyMs: isSmoke ? 50 : 5,
  settleMs: 700,
  timeoutMs: 90_000,
};

/**
 * Runs the load, strikes once, and resolves when a write that began after the blow is acknowledged. The time counts from the
 * beginning of the blow, the write from its end: a disk may take a moment to hang.
 */
export async function measureFailover(
  load: FailoverLoad,
  strike: () => unknown,
  /** Just before the blow; its time does not count. */
  prepare: () => Promise<void> = async () => {},
): Promise<FailoverResult> {
  const { settleMs, timeoutMs } = load;
  let struckMs = Number.POSITIVE_INFINITY;
  const acknowledged = Promise.withResolvers<number>();
  // Awaited at the end only, when it may have failed long before.
  acknowledged.promise.catch(() => {});
  const running = new RunningLoad(load, (beganMs, endedMs) => {
    if (beganMs > struckMs) acknowledged.resolve(endedMs - struckMs);
  });
  const timer = setTimeout(
    () => acknowledged.reject(new Error(`no write was acknowledged within ${timeoutMs} ms after the signal`)),
    settleMs + timeoutMs,
  );
  try {
    await pause(settleMs);
    const failedBefore = running.failed;
    await prepare();
    const beganMs = performance.now();
    await strike();
    struckMs = performance.now();
    const ms = (await acknowledged.promise) + struckMs - beganMs;
    return { ms, failed: running.failed - failedBefore };
  } finally {
    clearTimeout(timer);
    await running.stop();
  }
}

/** The longest time without an acknowledgement, from the beginning of `act` until a write is acknowledged that began after its end. */
export async function measureGap(load: FailoverLoad, act: () => Promise<unknown>): Promise<FailoverResult> {
  let lastMs = Number.POSITIVE_INFINITY;
  let gapMs = 0;
  let actedMs = Number.POSITIVE_INFINITY;
  const resumed = Promise.withResolvers<void>();
  const running = new RunningLoad(load, (beganMs, endedMs) => {
    gapMs = Math.max(gapMs, endedMs - lastMs);
    lastMs = endedMs;
    if (beganMs > actedMs) resumed.resolve();
  });
  let timer: NodeJS.Timeout | undefined;
  try {
    await pause(load.settleMs);
    const failedBefore = running.failed;
    gapMs = 0;
    await act();
    actedMs = performance.now();
    const late = new Error(`no write was acknowledged within ${load.timeoutMs} ms afterwards`);
    timer = setTimeout(() => resumed.reject(late), load.timeoutMs);
    await resumed.promise;
    await pause(load.settleMs);
    return { ms: gapMs, failed: running.failed - failedBefore };
  } finally {
    clearTimeout(timer);
    await running.stop();
  }
}

/** The load while it runs. */
class RunningLoad {
  readonly #load: FailoverLoad;
  readonly #onAcknowledged: (beganMs: number, endedMs: number) => void;
  readonly #loops: Promise<void>[];
  readonly #paced = new Set<Promise<unknown>>();
  readonly #timer: NodeJS.Timeout;
  #ended = false;
  failed = 0;

  constructor(load: FailoverLoad, onAcknowledged: (beganMs: number, endedMs: number) => void) {
    this.#load = load;
    this.#onAcknowledged = onAcknowledged;
    this.#loops = Array.from({ length: load.loops }, () => this.#loop());
    this.#timer = setInterval(() => {
      if (this.#paced.size >= load.pacedMax) return;
      const attempt = this.#attempt().finally(() => this.#paced.delete(attempt));
      this.#paced.add(attempt);
    }, load.everyMs);
  }

  /** Resolves when every write in flight has ended. */
  async stop(): Promise<void> {
    this.#ended = true;
    clearInterval(this.#timer);
    await Promise.all([...this.#loops, ...this.#paced]);
  }

  async #loop(): Promise<void> {
    while (!this.#ended) {
      if (!(await this.#attempt())) await pause(failedPauseMs);
      await breathe();
    }
  }

  async #attempt(): Promise<boolean> {
    const beganMs = performance.now();
    try {
      await this.#load.write();
      this.#onAcknowledged(beganMs, performance.now());
      return true;
    } catch {
      this.failed++;
      return false;
    }
  }
}

function pause(ms: number): Promise<void> {
  return new Promise((done) => setTimeout(done, ms));
}
