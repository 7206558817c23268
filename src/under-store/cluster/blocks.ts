/**
 * Reads blocks from another cluster's workers over the peer protocol (docs/formats/blocks.md), also while a
 * block is still arriving there. The source is a worker that has the block cached, or else its owner in the nearest
 * region, which fetches it for that cluster too. So each byte leaves the remote under store once, and the remote
 * workers once. Through one address, whichever worker answers serves a whole run, unless home names a relay.
 *
 * Bytes are delivered unverified. The checksum follows them, and the caller must compare it.
 */

import type { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerAddress } from "../../base/cluster.ts";
import { type ErrorCode, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { ClusterId, WorkerId } from "../../base/ids.ts";
import { egressDomain, nearness, type Place } from "../../base/place.ts";
import { ownerOrder } from "../../base/rendezvous.ts";
import type { WorkerList } from "../../base/worker-messages.ts";
import type { HeadpondClient } from "../../client/client.ts";
import { WorkerHealth } from "../../client/worker-health.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import { relayDigestsRoute, relayRoute } from "../../rpc/relay.ts";
import { clusterParameter, descriptorHeader, pathQuery, runParameter } from "../../rpc/worker-service.ts";
import type { RequestGate } from "../requests/gate.ts";
import { CallerError, handOver, type ReadOptions } from "../under-store.ts";
import { type BlockTarget, positionOf, type RemoteRead, refusal, requestBlocks } from "./block-request.ts";
import type { RelaySites } from "./relay-sites.ts";
import type { RelayedReads, RelayedRequest } from "./relayed-reads.ts";
import type { RemoteMasters } from "./remote.ts";

/** A worker that has `all` of a file cached, or these blocks. */
export type Holder = { readonly worker: WorkerAddress; readonly blocks: "all" | BlockBitmap };

type BlockRead = RemoteRead & { readonly holders: readonly Holder[] };

type RangeRead = Pick<ReadOptions, "position" | "length" | "signal" | "onChunk" | "budget"> & {
  readonly file: FileDescriptor;
};

export type HeadpondBlocksParts = {
  readonly client: Pick<HeadpondClient, "workers">;
  readonly remote: Pick<RemoteMasters, "relayAddress">;
  readonly relayed: Pick<RelayedReads, "run" | "permitFor" | "permitForBase" | "forget">;
  readonly relays: Pick<RelaySites, "read">;
  /** Closed by its creator. */
  readonly http: HttpClient;
  readonly gate: RequestGate;
  readonly clock: Clock;
  /** Location of this process. */
  readonly place: Place | undefined;
  /** The remote cluster's id, if known. A re-created cluster reuses file ids for other files. */
  readonly clusterId: () => ClusterId | undefined;
};

const connectTimeoutMs = 1500;
/** A worker that is idle this long gets a liveness probe: it may just be waiting for its under store. */
const quietMs = 2000;
/** Lifetime of the cached worker list, and its minimum age for a refresh after a failure or version mismatch. */
const listMs = 15_000;
const listAgainMs = 10;
/** While the list changes, workers may disagree about the owner. After this many misses, use the client path. */
const missesMax = 3;
const digestListBytesMax = 64 * 1024;
/** Errors that are not about the content, so the ordinary client path may still succeed. */
const otherWayCodes: ReadonlySet<ErrorCode> = new Set(["already-exists", "no-space", "unavailable"]);

type Source = {
  readonly worker: WorkerAddress;
  /** Request the block only if it is cached; do not trigger a fetch. */
  readonly isHolder: boolean;
  /** Preferred owners that were skipped as unreachable. */
  readonly skipped: readonly WorkerId[];
};

/** State of one read across attempts. */
type Progress = {
  /** Workers that reported not having the block. */
  readonly refused: Set<WorkerId>;
  /** Number of times that a worker denied being the owner. */
  misses: number;
  /** An error that ends the read without a retry. */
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

  /** Like `UnderStore.readBlocks`. Blocks that are still missing afterwards need the client path. */
  async read(read: BlockRead): Promise<void> {
    const address = await this.#parts.remote.relayAddress(read.signal);
    while (read.missing().count > 0) {
      if (address !== undefined) await this.#readThrough(address, read);
      else if (!(await this.#readFromWorker(read))) return;
    }
  }

  #readThrough(address: string, given: BlockRead): Promise<void> {
    const { gate, relayed, relays, http } = this.#parts;
    const { file, signal, budget } = given;
    const read: BlockRead = {
      ...given,
      receive: async (response, body) =>
        given.receive(response, { ...body, isPassedOn: (await relayed.permitFor(file.id)).isPassedOn }),
    };
    const digestsOfMissing = () =>
      relayed.run({ id: file.id, path: file.path, signal, doneBytes: () => positionOf(read) }, (request) =>
        this.#digests(address, read, request),
      );
    const target = {
      url: `http://${address}/v1/${relayRoute}`,
      query: this.#query(pathQuery(file.path)),
      servesRuns: true,
    };
    const blocks = (each: RemoteRead): Promise<void> =>
      relayed.run(
        { id: file.id, path: file.path, signal: each.signal, doneBytes: () => positionOf(read) },
        async (request) => {
          if (read.missing().count > 0) await requestBlocks(http, each, { ...target, request });
        },
      );
    const attempt = async (): Promise<void> => {
      await relays.read(read, relayed, { digestsOfMissing, blocks });
      await blocks(read);
    };
    return gate.run("read", signal, attempt, budget);
  }

  /** The SHA-256 of each missing block. */
  async #digests(
    address: string,
    { file, missing, signal, onWaiting }: BlockRead,
    request: RelayedRequest,
  ): Promise<string[]> {
    const { block, count } = missing();
    const query = new URLSearchParams(this.#query({ [runParameter]: String(count), ...pathQuery(file.path) }));
    const url = `http://${address}/v1/${relayDigestsRoute}/${file.id}/${block}?${query}`;
    const response = await this.#parts.http.request({
      ...request,
      method: "GET",
      url,
      signal,
      isBulk: true,
      onQueued: onWaiting,
    });
    if (response.status !== 200) throw await refusal(response);
    let text = "";
    await response.consume((chunk) => {
      // Spaces come first while home fetches the blocks.
      text = `${text}${Buffer.from(chunk).toString("latin1")}`.trimStart();
      if (text.length > digestListBytesMax) throw new HeadpondError("corrupt", `${address} sent too many digests`);
      onWaiting?.();
    });
    if (text === "") throw new HeadpondError("under-store", `${address} could not hash block ${block} of ${file.path}`);
    return text.split("\n");
  }

  /** Reads the next block. False if nothing was delivered and the caller should use the client path. */
  async #readFromWorker(read: BlockRead): Promise<boolean> {
    const progress: Progress = { refused: new Set(), misses: 0, end: undefined };
    await this.#parts.gate.run("read", read.signal, () => this.#attempt(read, progress), read.budget);
    if (progress.end === undefined) return true;
    // With authentication on, the remote cluster serves blocks only to its own nodes.
    if (progress.end.code === "unauthenticated") return false;
    if (!otherWayCodes.has(progress.end.code)) throw progress.end;
    if (read.missing().from === 0) return false;
    // The delivered bytes are unverified and the client path has no checksum for them, so the block must restart.
    throw new HeadpondError("under-store", progress.end.message, { cause: progress.end, retryable: false });
  }

  /** Delivers any range of a file through one address. The remote worker verifies it, and no checksum follows. */
  async readRange(address: string, read: RangeRead): Promise<void> {
    const { file, position, length, signal, onChunk } = read;
    const progress = { doneBytes: 0 };
    await this.#relayed(read, progress, async (request) => {
      if (progress.doneBytes === length) return;
      const range = `bytes=${position + progress.doneBytes}-${position + length - 1}`;
      const url = `http://${address}/v1/files/${file.id}?${new URLSearchParams(this.#query(pathQuery(file.path)))}`;
      const headers = { ...request.headers, range };
      const response = await this.#parts.http.request({ ...request, method: "GET", url, headers, signal });
      if (response.status !== 206) throw await refusal(response);
      await response.consume((chunk) => {
        if (progress.doneBytes + chunk.length > length)
          throw new HeadpondError("corrupt", `${address} sent too many bytes`);
        progress.doneBytes += chunk.length;
        return handOver(onChunk, chunk);
      });
      if (progress.doneBytes < length) throw new HeadpondError("corrupt", `${address} ended ${file.path} early`);
    });
  }

  #relayed<T>(
    { file, signal, budget }: RangeRead,
    progress: { readonly doneBytes: number },
    attempt: (request: RelayedRequest) => Promise<T>,
  ): Promise<T> {
    const { gate, relayed } = this.#parts;
    const read = { id: file.id, path: file.path, signal, doneBytes: () => progress.doneBytes };
    return gate.run("read", signal, () => relayed.run(read, attempt), budget);
  }

  async #attempt(read: BlockRead, progress: Progress): Promise<undefined> {
    const { file, signal } = read;
    const { block, count } = read.missing();
    if (count === 0) return undefined;
    const list = await this.#workers(false);
    const source = this.#choose(read, list, progress.refused);
    if (source === undefined) {
      progress.end = new HeadpondError(
        "unavailable",
        `no worker of the remote cluster can serve block ${block} of ${file.path}`,
      );
      return undefined;
    }
    const { worker } = source;
    try {
      await requestBlocks(this.#parts.http, read, this.#targetOf(read, source, list.version));
      this.#health.succeeded(worker.id);
      return undefined;
    } catch (thrown) {
      if (thrown instanceof CallerError || signal?.aborted === true) throw thrown;
      const error = toHeadpondError(thrown);
      switch (error.code) {
        case "unavailable":
        case "timeout":
        case "corrupt":
          this.#health.failed(worker.id);
          // The worker may have been replaced.
          await this.#workers(true);
          // `storeSilent`: if no remote worker is reachable, other local workers would only wait as long.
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
      // Errors from the remote under store were already retried there, and are the same on every worker.
      progress.end = error;
      return undefined;
    }
  }

  /** Picks the nearest worker that has the block, spreading blocks over equally near ones; else the block's owner. */
  #choose({ file, missing, holders }: BlockRead, list: WorkerList, refused: ReadonlySet<WorkerId>): Source | undefined {
    const { place } = this.#parts;
    const { block } = missing();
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
    // All owners failed recently, which may have been a network problem: try the first again.
    const [first] = skipped;
    return first === undefined ? undefined : sourceOf(first, false, []);
  }

  #targetOf({ file }: BlockRead, { worker, isHolder, skipped }: Source, listVersion: number): BlockTarget {
    return {
      servesRuns: false,
      url: `http://${worker.data}/v1/blocks`,
      query: this.#query({
        workers: String(listVersion),
        ...(isHolder ? { held: "1" } : {}),
        ...(skipped.length > 0 ? { after: skipped.join(",") } : {}),
      }),
      request: {
        headers: { [descriptorHeader]: Buffer.from(JSON.stringify(file)).toString("base64url") },
        connectTimeoutMs,
        idleTimeoutMs: quietMs,
        keepWaiting: () => this.#isAlive(worker),
      },
    };
  }

  /** Every request for bytes names the cluster that its version id comes from. */
  #query(parameters: Readonly<Record<string, string>>): Record<string, string> {
    const clusterId = this.#parts.clusterId();
    return { ...parameters, ...(clusterId && { [clusterParameter]: clusterId }) };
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

  /** The remote worker list. `again` refreshes it early. */
  #workers(again: boolean): Promise<WorkerList> {
    const { client, clock } = this.#parts;
    const nowMs = clock.monotonicMs();
    const known = this.#list;
    if (known !== undefined && nowMs - known.askedMs < (again ? listAgainMs : listMs)) return known.workers;
    const workers = client.workers().catch((error: unknown) => {
      // The workers keep serving while the masters are down.
      if (known !== undefined && isHeadpondError(error, "unavailable", "timeout", "not-leader")) return known.workers;
      this.#list = undefined;
      throw error;
    });
    this.#list = { workers, askedMs: nowMs };
    return workers;
  }
}

/** The block owners: the workers of the nearest region, without draining ones unless all are draining. */
function ownersNear({ workers }: WorkerList, place: Place | undefined): readonly WorkerId[] {
  const domains = [...Map.groupBy(workers, (worker) => egressDomain(worker.place)).values()];
  const near = (domain: readonly WorkerAddress[]): number =>
    place === undefined ? 0 : Math.max(...domain.map((worker) => nearness(place, worker.place)));
  // Ties go to the largest region, so that all local readers choose the same one.
  const [domain = []] = domains.toSorted((a, b) => near(b) - near(a) || b.length - a.length);
  const staying = domain.filter(({ draining }) => draining !== true);
  return (staying.length > 0 ? staying : domain).map(({ id }) => id);
}
