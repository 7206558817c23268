/**
 * Has other workers keep a file that is written through this one and will be nowhere else. They copy it while it arrives, each from the one before it; at the
 * end each answers when it has all of it durably. Who fails is replaced by the next one that the leading master has named; a file that too few keep is
 * not written.
 */

import { errorFromDocument, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { Logger } from "../../io/logger.ts";
import type { WrittenFile } from "../cache/written-file.ts";
import type { PeerClient } from "../fetch/peer-client.ts";
import type { Keepers } from "../masters/master-link.ts";
import type { Members } from "../peers/members.ts";
import { othersMax } from "./copy-offers.ts";
import { type CopyConfirmation, copyLine, keptStatus } from "./copy-wire.ts";

/** More often than the data port gives a body up. */
const lifeSignMs = 10_000;
const connectTimeoutMs = 1500;
/** A worker that says nothing for so long must show that it lives. */
const quietMs = 5000;
/** For a list of workers that names a new one. */
const listWaitMs = 2000;
const listLookMs = 50;

export type KeptOfferDependencies = {
  readonly http: HttpClient;
  readonly members: Pick<Members, "self" | "address">;
  readonly peers: Pick<PeerClient, "isAlive">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** So long after the whole is here, one more worker is asked, and then again: another one may hang. */
  readonly helpAfterMs: number;
};

export class KeptOffer {
  readonly #deps: KeptOfferDependencies;
  readonly #file: WrittenFile;
  readonly #path: string;
  readonly #needed: number;
  readonly #candidates: WorkerId[];
  /** Those that copy it, or have done so, in the order in which they were asked. */
  #copying: readonly WorkerId[] = [];
  readonly #enough = Promise.withResolvers<void>();
  readonly #cancelled = new AbortController();
  /** The whole is here. */
  readonly #ended = new AbortController();
  #confirmation: CopyConfirmation | undefined;
  #keptCount = 0;
  /** Copies that are being made. */
  #openCount = 0;
  #failure: HeadpondError | undefined;
  readonly #problems: string[] = [];

  /** Begins at once. `confirm` or `cancel` must follow. */
  constructor(dependencies: KeptOfferDependencies, file: WrittenFile, path: string, keepers: Keepers) {
    this.#deps = dependencies;
    this.#file = file;
    this.#path = path;
    this.#needed = keepers.needed;
    this.#candidates = [...keepers.workers];
    this.#enough.promise.catch(() => {});
    if (this.#needed === 0) this.#enough.resolve();
    for (let i = 0; i < keepers.wanted; i++) void this.#makeCopy();
  }

  /** Too few workers are left that could keep it: there is no use in going on. */
  get failure(): HeadpondError | undefined {
    return this.#failure;
  }

  /** All of it is here. Resolves when enough others have it durably, too; those that take long get help. */
  async confirm(confirmation: CopyConfirmation): Promise<void> {
    const { clock, helpAfterMs } = this.#deps;
    this.#confirmation = confirmation;
    this.#ended.abort();
    let timer: Timer | undefined;
    const helpLater = (): void => {
      timer = clock.timer(helpAfterMs, () => {
        if (this.#candidates.length > 0) void this.#makeCopy();
        helpLater();
      });
    };
    helpLater();
    try {
      await this.#enough.promise;
    } finally {
      timer?.clear();
    }
  }

  /** The write has failed: whoever has copied something of it drops that. */
  cancel(): void {
    this.#cancelled.abort(new HeadpondError("cancelled", "the write has failed"));
    this.#ended.abort();
  }

  /** By one worker after the other, until one keeps it. Never rejects. */
  async #makeCopy(): Promise<void> {
    const { logger } = this.#deps;
    const { id } = this.#file;
    this.#openCount++;
    for (let worker = this.#candidates.shift(); worker !== undefined; worker = this.#candidates.shift()) {
      try {
        await this.#offer(worker);
        this.#openCount--;
        this.#keptCount++;
        if (this.#keptCount >= this.#needed) this.#enough.resolve();
        return;
      } catch (thrown) {
        if (this.#cancelled.signal.aborted) return;
        const { message } = toHeadpondError(thrown);
        logger.warn("a worker does not keep a file that is nowhere else: the next one is asked", {
          id,
          worker,
          message,
        });
        this.#problems.push(`${worker}: ${message}`);
        this.#copying = this.#copying.filter((other) => other !== worker);
        // This worker gives it to readers only by now: what a replica target wants beyond comes by a load.
        if (this.#ended.signal.aborted && this.#keptCount >= this.#needed) return;
      }
    }
    this.#openCount--;
    if (this.#openCount + this.#keptCount >= this.#needed) return;
    const [copies, have] = [this.#needed + 1, this.#keptCount + 1];
    const message = `${this.#path}: ${copies} copies are wanted, and ${have} could be made (${this.#problems.join("; ")}): write it again`;
    // With another code the writer would send the same version to another worker, while some may still have it from here.
    this.#failure = new HeadpondError("under-store", message);
    this.#enough.reject(this.#failure);
  }

  async #offer(worker: WorkerId): Promise<void> {
    const { http, members, peers } = this.#deps;
    const address = await this.#addressOf(worker);
    // Who has all of it already gives it to readers only: of a small file, and at the end, that may be everybody else.
    const isShort = this.#file.sizeBytes <= this.#file.blockSizeBytes || this.#ended.signal.aborted;
    const before = isShort ? [] : this.#copying.slice(-othersMax).reverse();
    this.#copying = [...this.#copying, worker];
    const response = await http.request({
      method: "POST",
      url: `http://${address}/v1/copies/${this.#file.id}`,
      headers: { "content-type": "application/x-ndjson" },
      body: this.#lines([...before, members.self]),
      signal: this.#cancelled.signal,
      connectTimeoutMs,
      idleTimeoutMs: quietMs,
      goesOn: () => peers.isAlive(address),
    });
    const text = await response.text(64 * 1024);
    if (response.status === keptStatus) return;
    if (response.status >= 300) throw errorFromDocument(parseJson(text));
    throw new HeadpondError("unsupported", "its release copies files and does not keep them: update it");
  }

  /** The leading master may know of a worker a moment before this one does. */
  async #addressOf(worker: WorkerId): Promise<string> {
    const { members, clock } = this.#deps;
    for (let waitedMs = 0; ; waitedMs += listLookMs) {
      const address = members.address(worker);
      if (address !== undefined) return address;
      if (waitedMs >= listWaitMs) throw new HeadpondError("unavailable", "it is not in the list of workers");
      await clock.sleep(listLookMs, this.#cancelled.signal);
    }
  }

  async *#lines(from: WorkerId[]): AsyncGenerator<Uint8Array> {
    yield copyLine({ path: this.#path, sizeBytes: this.#file.sizeBytes, from, keep: true });
    const { signal } = this.#ended;
    while (!signal.aborted) {
      await this.#deps.clock.sleep(lifeSignMs, signal).catch(() => {});
      if (!signal.aborted) yield copyLine(undefined);
    }
    if (this.#confirmation !== undefined) yield copyLine(this.#confirmation);
  }
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
