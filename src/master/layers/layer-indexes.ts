/**
 * Gives under stores the indexes of their archives. A missing one is made in the background, whether or not its caller
 * keeps waiting: from range reads if possible, or else by the worker that will feed the layer to its region.
 */

import { exponentialMs } from "../../base/backoff.ts";
import type { ArchiveEntry, ArchiveIndex } from "../../base/blobs.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { inProgress } from "../../base/in-progress.ts";
import { joinPath } from "../../base/path.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { Slots } from "../../base/slots.ts";
import { waitLimits } from "../../base/status/waits.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { BlobOwners } from "../../rpc/blob-owners.ts";
import { orderedEntries } from "../../under-store/archive-parts.ts";
import type { IndexRequest } from "../../under-store/under-store.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Terms } from "../state/term.ts";
import type { MountedSource, UnderStores } from "../state/under-stores.ts";
import { IndexStore } from "./index-store.ts";
import { indexByRanges } from "./range-index.ts";

export type LayerIndexesDependencies = {
  readonly namespace: Namespace;
  readonly proposer: Proposer;
  readonly terms: Terms;
  readonly stores: Pick<UnderStores, "readBlobRange">;
  readonly owners: Pick<BlobOwners, "ask">;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** A caller waits until the work is this old, so that a small artifact appears at once. */
const awaitedMs = 2000;
const layersAtOnce = 16;
const layersPerMount = 4;
/** The first and the longest pause before a layer is read again that was damaged or refused. Other failures get `retryMs`. */
const refusedMs = { min: 60_000, max: 3_600_000 };
const retryMs = 2000;
const failuresMax = 10_000;

type Work = {
  readonly mountId: MountId;
  readonly sizeBytes: number;
  readonly beganMs: number;
  ended: Promise<void>;
  position: number;
  /** Undefined while it is queued. */
  advancedMs: number | undefined;
  problem: string | undefined;
};

class TermState {
  readonly running = new Map<string, Work>();
  readonly failures = new BoundedMap<
    string,
    { readonly error: HeadpondError; readonly count: number; readonly untilMs: number }
  >({ entriesMax: failuresMax });
  readonly slots = new Slots({
    name: "layer indexes",
    limit: layersAtOnce,
    reserve: { perStore: layersPerMount },
    waitersMax: Number.POSITIVE_INFINITY,
  });
}

export class LayerIndexes {
  /** The layers that this master has indexed or refused. Directories may have become listable when it changes. */
  endedCount = 0;
  readonly #deps: LayerIndexesDependencies;
  readonly #store: IndexStore;
  readonly #state: () => TermState;
  /** Counts the steps of all layers, because those of one mount may be queued behind others. */
  #steps = 0;

  constructor(dependencies: LayerIndexesDependencies) {
    this.#deps = dependencies;
    this.#store = new IndexStore(dependencies);
    this.#state = dependencies.terms.local(() => new TermState());
  }

  /** The stored bytes that remain to be indexed. */
  get pendingBytes(): number {
    return remainingBytes([...this.#state().running.values()]);
  }

  /** See `ArchiveIndexes`. */
  async get(
    mountId: MountId,
    requests: readonly IndexRequest[],
    signal: AbortSignal,
    ifMissing: "make" | "leave",
  ): Promise<ArchiveEntry[][]> {
    const { clock } = this.#deps;
    if (ifMissing === "leave" && requests.some((request) => this.#storedKey(request) === undefined))
      throw inProgress("its layers are not indexed", 0);
    const begun = this.#pending(mountId, requests);
    const waitMs = (begun[0]?.beganMs ?? Number.NEGATIVE_INFINITY) + awaitedMs - clock.monotonicMs();
    if (waitMs > 0) {
      const over = new AbortController();
      const ended = Promise.all(begun.map((work) => work.ended));
      await Promise.race([ended, clock.sleep(waitMs, AbortSignal.any([signal, over.signal]))]).finally(() =>
        over.abort(),
      );
    }
    const pending = this.#pending(mountId, requests);
    if (pending.length === 0)
      return requests.map((request) => orderedEntries(this.#store.get(this.#storedKey(request) ?? "") ?? [], request));
    const totalBytes = requests.reduce((sum, { blob }) => sum + blob.sizeBytes, 0);
    const amount = `${formatBytes(totalBytes - remainingBytes(pending))} of ${formatBytes(totalBytes)}`;
    const message = `indexing ${formatCount(requests.length, "layer")} of ${requests[0]?.repository}: ${amount}`;
    const stuck = pending.find(
      ({ advancedMs }) => advancedMs !== undefined && clock.monotonicMs() - advancedMs >= waitLimits.stuckMs,
    );
    const [problem] = pending.flatMap((work) => work.problem ?? []);
    if (stuck === undefined) throw inProgress(problem === undefined ? message : `${message}: ${problem}`, this.#steps);
    throw new HeadpondError(
      "under-store",
      `${message}: ${stuck.problem ?? `the registry has sent nothing for ${formatDuration(waitLimits.stuckMs)}`}`,
    );
  }

  #storedKey(request: IndexRequest): string | undefined {
    return [keyOf(request), wholeKeyOf(request)].find((key) => this.#store.has(key));
  }

  /** Starts what is missing. Throws a recent failure. */
  #pending(mountId: MountId, requests: readonly IndexRequest[]): Work[] {
    const { running, failures } = this.#state();
    const missing = requests.filter((request) => this.#storedKey(request) === undefined);
    for (const request of missing) {
      const failure = failures.get(keyOf(request));
      if (failure !== undefined && this.#deps.clock.monotonicMs() < failure.untilMs) throw failure.error;
    }
    return missing.map((request) => running.get(keyOf(request)) ?? this.#begin(mountId, request));
  }

  #begin(mountId: MountId, request: IndexRequest): Work {
    const { clock, terms, logger } = this.#deps;
    const { running, failures, slots } = this.#state();
    const { signal } = terms.current;
    signal.throwIfAborted();
    const key = keyOf(request);
    const { sha256: layer, sizeBytes } = request.blob;
    const about = { repository: request.repository, layer, sizeBytes };
    const work: Work = {
      mountId,
      sizeBytes,
      beganMs: clock.monotonicMs(),
      ended: Promise.resolve(),
      position: 0,
      advancedMs: undefined,
      problem: undefined,
    };
    const run = async (): Promise<void> => {
      const release = await slots.take({ store: mountId, signal });
      const { entries, isWhole } = await this.#index(request, work, signal).finally(release);
      await this.#store.set(isWhole ? wholeKeyOf(request) : key, entries);
      this.endedCount++;
      logger.info("indexed a layer", { ...about, entries: entries.length });
    };
    running.set(key, work);
    work.ended = run()
      .catch((thrown: unknown) => {
        const error = listingError(toHeadpondError(thrown));
        if (signal.aborted || this.#deps.namespace.mountWithSecrets(mountId) === undefined) return;
        const count = failures.get(key)?.count ?? 0;
        const isRefusal = error.code === "corrupt" || error.code === "unsupported";
        if (isRefusal) this.endedCount++;
        const pauseMs = isRefusal ? exponentialMs(count, refusedMs.min, refusedMs.max) : retryMs;
        failures.set(key, { error, count: count + Number(isRefusal), untilMs: clock.monotonicMs() + pauseMs });
        logger.warn("could not index a layer", { ...about, error });
      })
      .finally(() => {
        running.delete(key);
        terms.current.notify();
      });
    return work;
  }

  async #index({ blob, directory, linked }: IndexRequest, work: Work, signal: AbortSignal): Promise<ArchiveIndex> {
    const order = defined({ directory, linked });
    const { stores, owners, clock } = this.#deps;
    const { mountId } = work;
    const advance = (position: number): void => {
      work.position = position;
      work.advancedMs = clock.monotonicMs();
      this.#steps++;
    };
    advance(0);
    if (blob.compression === "none" && directory !== undefined) {
      const index = await indexByRanges(blob, order, (position, length) => {
        advance(position);
        return stores.readBlobRange(this.#mount(mountId), blob, { position, length, signal });
      });
      if (index !== undefined) return index;
    }
    const deadline = new ProgressDeadline(clock.monotonicMs());
    let furthest = 0;
    for (let receivedBytes = 0; ;) {
      const path = joinPath(this.#mount(mountId).path, blob.sha256);
      const answer = await owners.ask({ mountId, path, blob, index: order }, signal).catch(async (error: unknown) => {
        // The only worker may be restarting, and a failure here would end the load jobs that wait.
        if (furthest === 0 || !isHeadpondError(error, "unavailable")) throw error;
        const pauseMs = deadline.retryAfterMs(error, clock.monotonicMs());
        if (pauseMs === undefined) throw error;
        work.problem = error.message;
        work.advancedMs = clock.monotonicMs();
        await clock.sleep(Math.min(pauseMs, retryMs), signal);
      });
      if (answer === undefined) continue;
      if (answer.kind === "index") return { entries: answer.entries, isWhole: answer.isWhole === true };
      if (answer.kind !== "wait") continue;
      if (answer.receivedBytes !== receivedBytes) advance(answer.position);
      if (answer.position > furthest) deadline.progressed(clock.monotonicMs());
      furthest = Math.max(furthest, answer.position);
      receivedBytes = answer.receivedBytes;
      work.problem = answer.problem;
    }
  }

  #mount(id: MountId): MountedSource {
    const mount = this.#deps.namespace.mountWithSecrets(id);
    if (mount === undefined) throw new HeadpondError("no-mount", `there is no mount ${id} any more`);
    return mount;
  }
}

function keyOf({ repository, blob, directory, linked = [] }: IndexRequest): string {
  return digestHex(
    "sha256",
    JSON.stringify([repository, blob.sha256, blob.sizeBytes, blob.compression, directory, ...linked]),
  );
}

function wholeKeyOf(request: IndexRequest): string {
  return keyOf(request.directory === undefined ? request : { ...request, directory: "", linked: [] });
}

function remainingBytes(all: readonly Work[]): number {
  return all.reduce((sum, { sizeBytes, position }) => sum + sizeBytes - position, 0);
}

/** A missing blob must not look like an empty directory. */
function listingError(error: HeadpondError): HeadpondError {
  if (error.code !== "not-found") return error;
  return new HeadpondError("denied", `${error.message}: push it again`, { cause: error, details: { withdrawn: true } });
}
