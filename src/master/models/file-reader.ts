/** Reads small ranges of files on the master: from the under store, or from a worker if the store cannot serve them. */

import { type BlobPart, blobOf } from "../../base/blobs.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import { HttpClient } from "../../io/http/client.ts";
import type { Network } from "../../io/network.ts";
import { nodeHeader } from "../../rpc/access-updates.ts";
import { type BlobOwners } from "../../rpc/blob-owners.ts";
import { relayDigestsRoute } from "../../rpc/relay.ts";
import { pathQuery, runParameter } from "../../rpc/worker-service.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { archivedCopyOf } from "./archived-copy.ts";

type Workers = ReturnType<WorkerRegistry["serving"]>;
type WorkerRequest = {
  readonly route: string;
  readonly headers?: Record<string, string>;
  readonly bytesMax: number;
  readonly signal: AbortSignal;
};

const workerTimeoutMs = 10_000;
const belowReaders = 1;
const askedMax = 3;
/** 64 digests, and the spaces that a worker sends in five minutes of waiting. */
const digestsBytesMax = 64 * 65 + 300;

export type FileReaderDependencies = {
  readonly stores: Pick<UnderStores, "readRange">;
  readonly leadership: Pick<Leadership, "mountById" | "mountOf" | "namespace">;
  readonly registry: Pick<WorkerRegistry, "serving">;
  readonly blockMap: Pick<BlockMap, "isComplete">;
  readonly network: Pick<Network, "tls">;
  readonly blobOwners: Pick<BlobOwners, "read">;
  readonly nodeToken?: string | undefined;
  readonly clock: Clock;
};

export class FileReader {
  readonly #deps: FileReaderDependencies;

  constructor(dependencies: FileReaderDependencies) {
    this.#deps = dependencies;
  }

  async read(file: FileDescriptor, position: number, length: number, signal: AbortSignal): Promise<Uint8Array> {
    const mount = this.#deps.leadership.mountById(file.mountId);
    if (mount === undefined) throw new HeadpondError("no-mount", `${file.path} is no longer under a mount`);
    if (isWorkerStorage(mount)) {
      return this.readReplica(file, position, length, signal).catch((error: unknown) => {
        const copy = archivedCopyOf(this.#deps.leadership, file);
        if (copy === undefined || signal.aborted) throw error;
        return this.read(copy, position, length, signal);
      });
    }
    return this.#deps.stores.readRange(mount, file, { position, length, signal }, (part) =>
      this.readReplica(file, position, length, signal).catch(() =>
        this.#fromBlob(file, part, position, length, signal),
      ),
    );
  }

  /** Prefers a worker's copy, which costs no egress and outlives the file's version in the store. */
  async readCached(file: FileDescriptor, position: number, length: number, signal: AbortSignal): Promise<Uint8Array> {
    try {
      return await this.readReplica(file, position, length, signal);
    } catch {
      signal.throwIfAborted();
      return this.read(file, position, length, signal);
    }
  }

  /** The SHA-256 of up to 64 blocks. Workers compute them, in the region of one that has `near`, and fetch what it lacks. */
  async blockDigests(
    file: FileDescriptor,
    { first, count, near }: { readonly first: number; readonly count: number; readonly near: FileDescriptor },
    signal: AbortSignal,
  ): Promise<string[]> {
    const workers = [...new Set([...this.#holders(file), ...this.#holders(near), ...this.#deps.registry.serving()])];
    const route = `${relayDigestsRoute}/${file.id}/${first}?${runParameter}=${count}&urgency=${belowReaders}&${new URLSearchParams(pathQuery(file.path))}`;
    const body = await this.#get(file, workers.slice(0, askedMax), { route, bytesMax: digestsBytesMax, signal });
    const digests =
      Buffer.from(body)
        .toString()
        .match(/[0-9a-f]{64}/g) ?? [];
    if (digests.length === count) return digests;
    throw new HeadpondError("unavailable", `the workers could not hash block ${first} of ${file.path}`);
  }

  async #fromBlob(
    file: FileDescriptor,
    part: BlobPart,
    position: number,
    length: number,
    signal: AbortSignal,
  ): Promise<Uint8Array> {
    const { mountId, path } = file;
    const chunks: Uint8Array[] = [];
    const range = { position: part.offset + position, length, isVerified: false };
    const listener = { onChunk: (chunk: Uint8Array) => void chunks.push(chunk), onWait: () => {} };
    await this.#deps.blobOwners.read({ mountId, path, blob: blobOf(part, file), range }, listener, signal);
    return Buffer.concat(chunks);
  }

  /** The SHA-256 that a worker computes of its complete copy. */
  async hashReplica(file: FileDescriptor, signal: AbortSignal): Promise<string> {
    const request = { route: `sha256/${file.id}`, bytesMax: digestsBytesMax, signal };
    const body = await this.#get(file, this.#holders(file).slice(0, askedMax), request);
    return (JSON.parse(Buffer.from(body).toString()) as { readonly sha256: string }).sha256;
  }

  /** Reads from a worker that has a complete copy. */
  readReplica(file: FileDescriptor, position: number, length: number, signal: AbortSignal): Promise<Uint8Array> {
    const headers = { range: `bytes=${position}-${position + length - 1}` };
    return this.#get(file, this.#holders(file), { route: `files/${file.id}`, headers, bytesMax: length, signal });
  }

  #holders({ inodeId, contentVersion }: FileDescriptor): Workers {
    const { registry, blockMap } = this.#deps;
    return registry.serving().filter(({ id }) => blockMap.isComplete(id, inodeId, contentVersion));
  }

  /** The body from the first of these workers that answers. */
  async #get(
    file: FileDescriptor,
    workers: Workers,
    { route, bytesMax, ...request }: WorkerRequest,
  ): Promise<Uint8Array> {
    const { network, nodeToken, clock } = this.#deps;
    const headers = nodeToken === undefined ? {} : { [nodeHeader]: nodeToken };
    const http = new HttpClient({ clock, clusterTls: network.tls, headers });
    let failure: unknown = new HeadpondError("unavailable", `no running worker has a replica of ${file.path}`);
    try {
      for (const { id, address } of workers) {
        try {
          const response = await http.request({
            method: "GET",
            url: `http://${address.data}/v1/${route}`,
            connectTimeoutMs: workerTimeoutMs,
            idleTimeoutMs: workerTimeoutMs,
            ...request,
          });
          if (response.status === 206 || response.status === 200) return await response.bytes(bytesMax);
          response.destroy();
          failure = new HeadpondError("unavailable", `worker ${id} returned ${response.status} for ${file.path}`);
        } catch (error) {
          request.signal.throwIfAborted();
          failure = error;
        }
      }
    } finally {
      await http.close();
    }
    throw failure;
  }
}
