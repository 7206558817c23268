/**
 * Single blocks of another cluster, from its workers while they arrive there: as its workers take them from each other
 * (docs/formats/blocks.md). A block comes from a worker that holds it, else from its owner in the nearest region, which brings it in for everybody
 * there, too. So each byte leaves the other cluster's store once, and its workers once.
 *
 * The bytes are not checked yet when they come. Their checksum follows, and whoever reads compares.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerAddress, WorkerList } from "../../base/cluster.ts";
import {
  type ErrorCode,
  errorFromDocument,
  HeadpondError,
  isHeadpondError,
  toHeadpondError,
} from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, ClusterId, WorkerId } from "../../base/ids.ts";
import { egressDomain, nearness, type Place } from "../../base/place.ts";
import { ownerOrder } from "../../base/rendezvous.ts";
import type { HeadpondClient } from "../../client/client.ts";
import { WorkerHealth } from "../../client/worker-health.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import {
  checksumHeader,
  clusterParameter,
  descriptorHeader,
  tailBytes,
  tailHeader,
  tailParameter,
} from "../../rpc/worker-service.ts";
import type { RequestGate } from "../requests/gate.ts";
import { CallerError, handOver, type ReadOptions } from "../under-store.ts";

/** What is known of who has a file: `all` of it, or these blocks. */
export type Holder = { readonly worker: WorkerAddress; readonly blocks: "all" | BlockBitmap };

export type BlockRead = Pick<ReadOptions, "signal" | "onChunk" | "onUnused" | "into" | "budget"> & {
  readonly file: FileDescriptor;
  readonly holders: readonly Holder[];
  readonly block: BlockIndex;
  /** Bytes of the block that are not wanted again. */
  readonly from: number;
  readonly length: number;
};

export type HeadpondBlocksParts = {
  readonly client: Pick<HeadpondClient, "workers">;
  /** Closed by whoever made it. */
  readonly http: HttpClient;
  readonly gate: RequestGate;
  readonly clock: Clock;
  /** Where this process runs. */
  readonly place: Place | undefined;
  /** The other cluster: after it was set up anew, the same ids mean other files. Undefined: it is not known. */
  readonly clusterId: () => ClusterId | undefined;
};

const connectTimeoutMs = 1500;
/** Silence after which a worker must show that it lives: it may itself wait for its store. */
const quietMs = 2000;
/** How long the list of the other cluster's workers is taken for right, and how soon it is asked for again when one of them fails, or knows another. */
const listMs = 15_000;
const listAgainMs = 10;
/** While lists change, workers may name each other the owner; after so many times the block comes in another way. */
const missesMax = 3;
const errorBytesMax = 64 * 1024;
/** Answers that say nothing of the content: a reader's way through any worker there may still lead to it. */
const otherWayCodes: ReadonlySet<ErrorCode> = new Set(["already-exists", "no-space", "unavailable"]);

type Source = {
  readonly worker: WorkerAddress;
  /** It is asked for what it holds, and not to bring the block in. */
  readonly isHolder: boolean;
  /** Better owners that do not answer. */
  readonly skipped: readonly WorkerId[];
};

/** How far one read is. */
type Progress = {
  doneBytes: number;
  /** Said that they do not hold the block. */
  readonly refused: Set<WorkerId>;
  /** Times that a worker did not take itself for the owner. */
  misses: number;
  /** Ends the read without another attempt. */
  end: HeadpondError | undefined;
};

export class HeadpondBlocks {
  readonly #parts: HeadpondBlocksParts;
  readonly #health: WorkerHealth;
  #list: { readonly workers: Promise<WorkerList>; readonly askedMs: number } | undefined;

  constructor(parts: HeadpondBlocksParts) {
    this.#parts = parts;
    this.#health = new WorkerHealth(parts);
  }

  /**
   * Hands over `length` bytes, to the end of the block, and resolves with the xxh64 of the whole block. Undefined: nothing was handed over,
   * and the block is not to be had in this way. Errors of `onChunk` come as `CallerError`.
   */
  async read(read: BlockRead): Promise<Uint8Array | undefined> {
    const progress: Progress = { doneBytes: 0, refused: new Set(), misses: 0, end: undefined };
    const checksum = await this.#parts.gate.run("read", read.signal, () => this.#attempt(read, progress), read.budget);
    if (checksum !== undefined || progress.end === undefined) return checksum;
    if (!otherWayCodes.has(progress.end.code)) throw progress.end;
    if (progress.doneBytes === 0 && read.from === 0) return undefined;
    // What has come is not checked yet, and another way has no checksum of it: the block begins anew.
    throw new HeadpondError("under-store", progress.end.message, { cause: progress.end, retryable: false });
  }

  async #attempt(read: BlockRead, progress: Progress): Promise<Uint8Array | undefined> {
    const { file, block, signal } = read;
    const list = await this.#workers(false);
    const source = this.#choose(read, list, progress.refused);
    if (source === undefined) {
      progress.end = new HeadpondError("unavailable", `no worker there gives block ${block} of ${file.path}`);
      return undefined;
    }
    const { worker } = source;
    try {
      const checksum = await this.#take(read, source, list.version, progress);
      this.#health.succeeded(worker.id);
      return checksum;
    } catch (thrown) {
      if (thrown instanceof CallerError || signal?.aborted === true) throw thrown;
      const error = toHeadpondError(thrown);
      switch (error.code) {
        case "unavailable":
        case "timeout":
        case "corrupt":
          this.#health.failed(worker.id);
          // Others may have come in its place.
          await this.#workers(true);
          // Should none of them be reached: whoever else reads here would wait as long.
          throw new HeadpondError("under-store", `worker ${worker.id} there: ${error.message}`, {
            cause: error,
            details: { storeSilent: true },
          });
        case "not-found":
          if (!source.isHolder) break;
          progress.refused.add(worker.id);
          throw new HeadpondError("under-store", error.message, { cause: error });
        case "already-exists":
          if (++progress.misses >= missesMax) break;
          await this.#workers(true);
          throw new HeadpondError("under-store", error.message, { cause: error });
        case "overloaded":
          throw error;
        default:
      }
      // What its own store says, no other worker there would say otherwise: it has been tried there.
      progress.end = error;
      return undefined;
    }
  }

  /** A worker that holds the block, the nearest first and each for other blocks; else the block's owner. */
  #choose({ file, block, holders }: BlockRead, list: WorkerList, refused: ReadonlySet<WorkerId>): Source | undefined {
    const { place } = this.#parts;
    const near = (worker: WorkerAddress): number => (place === undefined ? 0 : nearness(place, worker.place));
    const having = holders.filter(
      ({ worker, blocks }) =>
        (blocks === "all" || blocks.has(block)) && !refused.has(worker.id) && !this.#health.isAvoided(worker.id),
    );
    const nearest = Math.max(...having.map(({ worker }) => near(worker)));
    const best = having.filter(({ worker }) => near(worker) === nearest).map(({ worker }) => worker);
    const [holder] = ownerOrder(
      file.id,
      block,
      best.map(({ id }) => id),
    );
    const byId = new Map([...list.workers, ...best].map((worker) => [worker.id, worker]));
    const sourceOf = (id: WorkerId, isHolder: boolean, skipped: readonly WorkerId[]): Source | undefined => {
      const worker = byId.get(id);
      return worker === undefined ? undefined : { worker, isHolder, skipped };
    };
    if (holder !== undefined) return sourceOf(holder, true, []);
    const skipped: WorkerId[] = [];
    for (const owner of ownerOrder(file.id, block, ownersNear(list, place))) {
      if (!this.#health.isAvoided(owner)) return sourceOf(owner, false, skipped);
      skipped.push(owner);
    }
    // All of them failed a moment ago: that may have been the network.
    const [first] = skipped;
    return first === undefined ? undefined : sourceOf(first, false, []);
  }

  async #take(read: BlockRead, source: Source, listVersion: number, progress: Progress): Promise<Uint8Array> {
    const { file, block, from, length, signal, onChunk, into } = read;
    const { worker, isHolder, skipped } = source;
    // All bytes came, and then the connection broke before the checksum: nobody gives an empty rest.
    const again = progress.doneBytes === length ? 1 : 0;
    const first = from + progress.doneBytes - again;
    const query = new URLSearchParams({ workers: String(listVersion), [tailParameter]: "1" });
    const clusterId = this.#parts.clusterId();
    if (clusterId !== undefined) query.set(clusterParameter, clusterId);
    if (isHolder) query.set("held", "1");
    if (skipped.length > 0) query.set("after", skipped.join(","));
    if (first > 0) query.set("from", String(first));
    const response = await this.#parts.http.request({
      method: "GET",
      url: `http://${worker.data}/v1/blocks/${file.id}/${block}?${query}`,
      headers: { [descriptorHeader]: Buffer.from(JSON.stringify(file)).toString("base64url") },
      signal,
      connectTimeoutMs,
      idleTimeoutMs: quietMs,
      goesOn: () => this.#isAlive(worker),
    });
    if (response.status !== 200) throw await refusal(response);
    response.onLost = read.onUnused;
    const tail: number[] = [];
    const tailMax = response.headers[tailHeader] === "xxh64" ? tailBytes : 0;
    let unwanted = again;
    await response.consume(
      (given) => {
        const chunk = unwanted === 0 ? given : given.subarray(unwanted);
        unwanted -= given.length - chunk.length;
        const count = Math.min(chunk.length, length - progress.doneBytes);
        if (chunk.length > count) tail.push(...chunk.subarray(count, count + tailBytes + 1));
        if (tail.length > tailMax) throw new HeadpondError("corrupt", `${worker.id} sent more bytes than it should`);
        if (count === 0) return undefined;
        progress.doneBytes += count;
        return handOver(onChunk, count === chunk.length ? chunk : chunk.subarray(0, count));
      },
      into === undefined || again > 0 ? {} : { into: into.subarray(progress.doneBytes, length) },
    );
    if (progress.doneBytes < length) {
      throw new HeadpondError("corrupt", `${worker.id} ended block ${block} of ${file.path} early`);
    }
    if (tailMax > 0 && tail.length === tailMax) return Uint8Array.from(tail);
    const text = response.trailers[checksumHeader] ?? response.headers[checksumHeader];
    if (text !== undefined && /^[0-9a-f]{16}$/.test(text)) return Buffer.from(text, "hex");
    throw new HeadpondError("corrupt", `${worker.id} sent a block without a checksum`);
  }

  async #isAlive({ data }: WorkerAddress): Promise<boolean> {
    const response = await this.#parts.http.request({
      method: "HEAD",
      url: `http://${data}/v1/alive`,
      connectTimeoutMs,
      idleTimeoutMs: connectTimeoutMs,
    });
    response.destroy();
    return response.status === 204;
  }

  /** The workers there. `again`: one of them knows of another list. */
  #workers(again: boolean): Promise<WorkerList> {
    const { client, clock } = this.#parts;
    const nowMs = clock.monotonicMs();
    const known = this.#list;
    if (known !== undefined && nowMs - known.askedMs < (again ? listAgainMs : listMs)) return known.workers;
    const workers = client.workers().catch((error: unknown) => {
      // Without masters the workers are still there.
      if (known !== undefined && isHeadpondError(error, "unavailable", "timeout", "not-leader")) return known.workers;
      this.#list = undefined;
      throw error;
    });
    this.#list = { workers, askedMs: nowMs };
    return workers;
  }
}

/** Workers of the nearest region, which own its blocks: those that stay, unless all of them leave. */
function ownersNear({ workers }: WorkerList, place: Place | undefined): readonly WorkerId[] {
  const domains = [...Map.groupBy(workers, (worker) => egressDomain(worker.place)).values()];
  const near = (domain: readonly WorkerAddress[]): number =>
    place === undefined ? 0 : Math.max(...domain.map((worker) => nearness(place, worker.place)));
  // Of equals the largest: all who read here choose the same one.
  const [domain = []] = domains.toSorted((a, b) => near(b) - near(a) || b.length - a.length);
  const staying = domain.filter(({ draining }) => draining !== true);
  return (staying.length > 0 ? staying : domain).map(({ id }) => id);
}

async function refusal(response: HttpClientResponse): Promise<HeadpondError> {
  const text = await response.text(errorBytesMax);
  try {
    return errorFromDocument(JSON.parse(text));
  } catch {
    return new HeadpondError("unavailable", `HTTP status ${response.status}`);
  }
}
