/**
 * Replicates a file to other workers while it is written through this one (docs/formats/copies.md). Each target pulls
 * the bytes from the one before it, so this worker sends them once. A target that fails is replaced by the next
 * candidate. The write fails if fewer than the required number of copies can be made; with none required, replication
 * is best effort, and the replication manager makes up for what is missing after the commit.
 */

import { errorFromDocument, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { parseJson } from "../../base/lenient.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { Logger } from "../../io/logger.ts";
import type { WrittenFile } from "../cache/written-file.ts";
import type { PeerClient } from "../fetch/peer-client.ts";
import type { Members } from "../peers/members.ts";
import { type CopyConfirmation, copyLine } from "./copy-wire.ts";

/** Earlier targets that a target may pull from, before it falls back to this worker. */
const upstreamsMax = 3;
/** Shorter than the data port's timeout for a paused body. */
const heartbeatMs = 10_000;
const connectTimeoutMs = 1500;
/** A target that is silent for this long gets a liveness probe. */
const quietMs = 5000;
/** How long to wait for a worker list that includes a new target, and how often to check. */
const listWaitMs = 2000;
const listPollMs = 50;
/** A write that ends sooner is replicated just as fast by a load. */
const bestEffortDelayMs = 500;

export type ChainReplicationDependencies = {
  readonly http: HttpClient;
  readonly members: Pick<Members, "self" | "address">;
  readonly peers: Pick<PeerClient, "isAlive">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** After the last byte, one more candidate is tried at this interval, in case a target hangs. */
  readonly hedgeAfterMs: number;
};

export type ReplicationPlan = {
  /** Candidates, best first. */
  readonly workers: readonly WorkerId[];
  /** Copies to make on other workers. */
  readonly wanted: number;
  /** Copies that `confirm` waits for; at most `wanted`. */
  readonly required: number;
  /** Targets make their copy durable and pin it before they respond (`workers://`). */
  readonly pins: boolean;
};

/** `confirm` or `cancel` must follow `start`. */
export class ChainReplication {
  readonly #deps: ChainReplicationDependencies;
  readonly #file: WrittenFile;
  readonly #path: string;
  #required = 0;
  #pins = false;
  #candidates: WorkerId[] = [];
  /** Targets that have not failed, in the order in which they were started. */
  #chain: readonly WorkerId[] = [];
  readonly #enough = Promise.withResolvers<void>();
  readonly #cancelled = new AbortController();
  /** Fires on `confirm` and on `cancel`. */
  readonly #ended = new AbortController();
  #confirmation: CopyConfirmation | undefined;
  #doneCount = 0;
  #runningCount = 0;
  #failure: HeadpondError | undefined;
  readonly #problems: { readonly worker: WorkerId; readonly error: HeadpondError }[] = [];

  constructor(dependencies: ChainReplicationDependencies, file: WrittenFile, path: string) {
    this.#deps = dependencies;
    this.#file = file;
    this.#path = path;
    this.#enough.promise.catch(() => {});
  }

  start({ workers, wanted, required, pins }: ReplicationPlan): this {
    this.#required = required;
    this.#pins = pins;
    this.#candidates = [...workers];
    for (let i = 0; i < wanted; i++) void this.#makeCopy();
    return this;
  }

  /** Copies to all of `targets`, which is called only if the write lasts long enough. */
  startBestEffort(targets: () => Promise<readonly WorkerId[]>): this {
    const { clock, logger } = this.#deps;
    const { signal } = this.#ended;
    clock
      .sleep(bestEffortDelayMs, signal)
      .then(targets)
      .then((workers) => {
        if (!signal.aborted) this.start({ workers, wanted: workers.length, required: 0, pins: false });
      })
      .catch((error: unknown) => {
        if (!signal.aborted) logger.debug("no replication targets for a write", { id: this.#file.id, error });
      });
    return this;
  }

  /** Set as soon as the required copies can no longer be made. */
  get failure(): HeadpondError | undefined {
    return this.#failure;
  }

  /** Tells the targets that the file is complete. Resolves when the required copies are durable. */
  async confirm(content: Omit<CopyConfirmation, "checksums">): Promise<void> {
    const { clock, hedgeAfterMs } = this.#deps;
    this.#confirmation = { ...content, checksums: Buffer.from(this.#file.checksums).toString("base64") };
    this.#ended.abort();
    if (this.#required === 0) return;
    let timer: Timer | undefined;
    const hedgeLater = (): void => {
      timer = clock.timer(hedgeAfterMs, () => {
        if (this.#candidates.length > 0) void this.#makeCopy();
        hedgeLater();
      });
    };
    hedgeLater();
    try {
      await this.#enough.promise;
    } finally {
      timer?.clear();
    }
  }

  /** The targets drop what they have copied. */
  cancel(): void {
    this.#cancelled.abort(new HeadpondError("cancelled", "the write has failed"));
    this.#ended.abort();
  }

  /** Tries candidates until one has the file. Never rejects. */
  async #makeCopy(): Promise<void> {
    const { id } = this.#file;
    this.#runningCount++;
    for (let worker = this.#candidates.shift(); worker !== undefined; worker = this.#candidates.shift()) {
      try {
        await this.#copyTo(worker);
        this.#runningCount--;
        this.#doneCount++;
        if (this.#doneCount >= this.#required) this.#enough.resolve();
        return;
      } catch (thrown) {
        if (this.#cancelled.signal.aborted) return;
        const error = toHeadpondError(thrown);
        const level = this.#pins ? "warn" : "debug";
        this.#deps.logger[level]("a replication target failed", { id, worker, message: error.message });
        this.#problems.push({ worker, error });
        this.#chain = this.#chain.filter((other) => other !== worker);
        // The file has left this worker's staging area by now; a load makes the optional copies.
        if (this.#ended.signal.aborted && this.#doneCount >= this.#required) return;
      }
    }
    this.#runningCount--;
    if (this.#runningCount + this.#doneCount >= this.#required) return;
    this.#failure = this.#tooFewCopies();
    this.#enough.reject(this.#failure);
  }

  #tooFewCopies(): HeadpondError {
    const isFull = this.#problems.every(({ error }) => error.code === "no-space");
    const problems = this.#problems.map(({ worker, error }) => `${worker}: ${error.message}`).join("; ");
    const counts = `${this.#required + 1} copies are wanted, and ${this.#doneCount + 1} could be made`;
    const remedy = isFull ? "free space on the workers, or add one" : "write it again";
    // Without `isEverywhere` a client would send the same version to another worker while targets still hold it.
    return new HeadpondError(isFull ? "no-space" : "under-store", `${this.#path}: ${counts} (${problems}): ${remedy}`, {
      details: { isEverywhere: true },
    });
  }

  async #copyTo(worker: WorkerId): Promise<void> {
    const { http, members, peers } = this.#deps;
    const address = await this.#addressOf(worker);
    // A target that has the whole file no longer forwards it, which is likely for a small file and after the end.
    const isShort = this.#file.sizeBytes <= this.#file.blockSizeBytes || this.#ended.signal.aborted;
    const upstreams = isShort ? [] : this.#chain.slice(-upstreamsMax).reverse();
    this.#chain = [...this.#chain, worker];
    const response = await http.request({
      method: "POST",
      url: `http://${address}/v1/copies/${this.#file.id}`,
      headers: { "content-type": "application/x-ndjson" },
      body: this.#lines([...upstreams, members.self]),
      signal: this.#cancelled.signal,
      connectTimeoutMs,
      idleTimeoutMs: quietMs,
      keepWaiting: () => peers.isAlive(address, worker),
    });
    const text = await response.text(64 * 1024);
    if (response.status >= 300) throw errorFromDocument(parseJson(text));
  }

  /** The leader may know of a worker a moment before this one does. */
  async #addressOf(worker: WorkerId): Promise<string> {
    const { members, clock } = this.#deps;
    for (let waitedMs = 0; ; waitedMs += listPollMs) {
      const address = members.address(worker);
      if (address !== undefined) return address;
      if (waitedMs >= listWaitMs) throw new HeadpondError("unavailable", "it is not in the list of workers");
      await clock.sleep(listPollMs, this.#cancelled.signal);
    }
  }

  async *#lines(from: WorkerId[]): AsyncGenerator<Uint8Array> {
    yield copyLine({ path: this.#path, sizeBytes: this.#file.sizeBytes, from, ...(this.#pins ? { keep: true } : {}) });
    const { signal } = this.#ended;
    while (!signal.aborted) {
      await this.#deps.clock.sleep(heartbeatMs, signal).catch(() => {});
      if (!signal.aborted) yield copyLine(undefined);
    }
    if (this.#confirmation !== undefined) yield copyLine(this.#confirmation);
  }
}
