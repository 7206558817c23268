/**
 * Detects whether this worker is slow, by comparing its receive throughput with that of peers fetching the same file,
 * polled once a second. Below half of theirs it is slow, and other workers stop depending on it. The best of several
 * seconds counts, because a worker that waits for others receives nothing; idle seconds are ignored.
 */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Random } from "../../base/random.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Members } from "./members.ts";

const sampleMs = 1000;
const ratesMax = 10;
/** A second counts if blocks were awaited for this fraction of it. */
const busyShare = 0.8;
/** Peers polled each time, responses retained, and responses needed for a comparison. */
const askedAtOnce = 4;
const othersMax = 16;
const othersMin = 3;
/** The first second is not representative: it includes connection setup and lookups. */
const ratesMin = 2;
const fasterShare = 0.75;
/** Hysteresis: the fractions of the peers' throughput at which a worker becomes slow and fast again. */
const slowShare = 0.5;
const fastShare = 0.75;

/** The throughput that a worker reports to peers. */
export type OwnThroughput = {
  /** The best of the recent busy seconds; 0 if there was none. */
  readonly bytesPerSecond: number;
  /** The file whose block was awaited last. */
  readonly file: FileVersionId | undefined;
};

export type ThroughputMonitorDependencies = {
  readonly clock: Clock;
  readonly random: Random;
  readonly members: Pick<Members, "peers" | "address">;
  /** Polls the worker at an address; undefined if it does not respond. */
  readonly peers: { throughputOf(address: string): Promise<OwnThroughput | undefined> };
  /** Total bytes received from all sources. */
  readonly receivedBytes: () => number;
};

export class ThroughputMonitor {
  readonly #deps: ThroughputMonitorDependencies;
  readonly #rates: number[] = [];
  /** When each file was last awaited, oldest first. Throughput is only comparable per file, since sources differ. */
  readonly #filesMs = new Map<FileVersionId, number>();
  /** Bytes per second of peers that fetch one of these files, oldest response first. */
  readonly #others = new Map<WorkerId, number>();
  #receivedBytes = 0;
  #waiting = 0;
  #waitingSinceMs = 0;
  #waitedMs = 0;
  #sampledMs = 0;
  #isSampling = false;
  #isSlow = false;
  /** The throughput of the faster peers: one slow worker may hold back most of the others. */
  #usual = 0;

  constructor(dependencies: ThroughputMonitorDependencies) {
    this.#deps = dependencies;
  }

  get isSlow(): boolean {
    return this.#isSlow;
  }

  problems(): readonly string[] {
    if (!this.#isSlow) return [];
    const [own, usual] = [this.own.bytesPerSecond, this.#usual].map((rate) => `${formatBytes(rate)}/s`);
    return [`this worker receives blocks at ${own}, other workers at ${usual}: they no longer fetch through it`];
  }

  get own(): OwnThroughput {
    return { bytesPerSecond: Math.max(0, ...this.#rates), file: [...this.#filesMs.keys()].at(-1) };
  }

  /** Records a wait for a block of the file until the returned function is called. */
  wait(file: FileVersionId): () => void {
    const { clock } = this.#deps;
    this.#filesMs.delete(file);
    this.#filesMs.set(file, clock.monotonicMs());
    if (this.#waiting++ === 0) this.#waitingSinceMs = clock.monotonicMs();
    if (!this.#isSampling) {
      this.#isSampling = true;
      this.#beginSecond();
    }
    return () => {
      if (--this.#waiting === 0) this.#waitedMs += clock.monotonicMs() - this.#waitingSinceMs;
    };
  }

  #sample(): void {
    const { clock, receivedBytes } = this.#deps;
    const nowMs = clock.monotonicMs();
    if (this.#waiting > 0) {
      this.#waitedMs += nowMs - this.#waitingSinceMs;
      this.#waitingSinceMs = nowMs;
    }
    const lengthMs = nowMs - this.#sampledMs;
    const isBusy = this.#waitedMs >= busyShare * lengthMs;
    this.#rates.push(isBusy ? ((receivedBytes() - this.#receivedBytes) * 1000) / lengthMs : 0);
    if (this.#rates.length > ratesMax) this.#rates.shift();
    for (const [file, waitedMs] of this.#filesMs) {
      if (waitedMs > nowMs - sampleMs * ratesMax) break;
      this.#filesMs.delete(file);
    }
    if (this.own.bytesPerSecond === 0) {
      this.#isSampling = false;
      this.#isSlow = false;
      this.#others.clear();
      return;
    }
    void this.#compare();
    this.#beginSecond();
  }

  #beginSecond(): void {
    const { clock, receivedBytes } = this.#deps;
    this.#sampledMs = clock.monotonicMs();
    this.#receivedBytes = receivedBytes();
    this.#waitedMs = 0;
    clock.timer(sampleMs, () => this.#sample());
  }

  async #compare(): Promise<void> {
    const { random, members, peers } = this.#deps;
    const left = [...members.peers()];
    if (left.length < othersMin) return;
    const asked: WorkerId[] = [];
    while (asked.length < askedAtOnce && left.length > 0)
      asked.push(...left.splice(Math.floor(random.float() * left.length), 1));
    await Promise.all(
      asked.map(async (worker) => {
        const address = members.address(worker);
        const other = address === undefined ? undefined : await peers.throughputOf(address);
        this.#others.delete(worker);
        if (other?.file === undefined || other.bytesPerSecond === 0 || !this.#filesMs.has(other.file)) return;
        this.#others.set(worker, other.bytesPerSecond);
      }),
    );
    for (const worker of this.#others.keys()) {
      if (this.#others.size <= othersMax) break;
      this.#others.delete(worker);
    }
    if (this.#others.size < othersMin || this.#rates.filter((rate) => rate > 0).length < ratesMin) return;
    const rates = [...this.#others.values()].sort((a, b) => a - b);
    this.#usual = rates[Math.floor(fasterShare * rates.length)] as number;
    this.#isSlow = this.own.bytesPerSecond < (this.#isSlow ? fastShare : slowShare) * this.#usual;
  }
}
