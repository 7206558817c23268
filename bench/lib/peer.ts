/** The interface of a compared metadata service (a "peer"): small durable writes, linearizable reads and failover. */

import type { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { breathe, concurrencyOf, isSmoke, median, percentile } from "./benchmark.ts";
import { cpuSeconds } from "./processes.ts";

export type LoadResult = {
  readonly count: number;
  readonly perSecond: number;
  readonly medianUs: number;
  readonly p99Us: number;
  /** CPU time per operation, of all nodes together and of the client. */
  readonly serversCpuUs: number;
  readonly clientCpuUs: number;
};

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
  /** The `outstanding` client loops draw the names of directories and files from one counter. */
  writes(outstanding: number, seconds: number): Promise<LoadResult>;
  /** Reads the entries that `writes` has created. */
  reads(outstanding: number, seconds: number): Promise<LoadResult>;
  /** Kills the leader under load, waits until the others take over, and brings it back. */
  failover(): Promise<FailoverResult>;
  close(): Promise<void>;
}

/** Closed loop: `outstanding` concurrent clients, each sending its next request after a response. */
export async function measureLoad(options: {
  readonly outstanding: number;
  readonly seconds: number;
  readonly servers: readonly ServerProcess[];
  readonly task: () => Promise<unknown>;
}): Promise<LoadResult> {
  const { outstanding, seconds, servers, task } = options;
  const serversNow = (): number => servers.reduce((sum, server) => sum + cpuSeconds(server), 0);
  const latencies: number[] = [];
  const serversBegan = serversNow();
  const clientBegan = process.cpuUsage();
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
  const client = process.cpuUsage(clientBegan);
  return {
    count,
    perSecond: count / ((performance.now() - began) / 1000),
    medianUs: median(latencies),
    p99Us: percentile(latencies, 0.99),
    serversCpuUs: ((serversNow() - serversBegan) / count) * 1e6,
    clientCpuUs: (client.user + client.system) / count,
  };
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
  readonly settleMs: number;
  readonly timeoutMs: number;
};

/** Maximum paced writes in flight. */
const pacedMax = 4000;
const failedPauseMs = 20;

export const usualFailoverLoad = {
  loops: concurrencyOf(16),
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
      if (this.#paced.size >= pacedMax) return;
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
