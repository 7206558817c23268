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
import type { Leadership } from "../leader/leadership.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { archivedCopyOf } from "./archived-copy.ts";

const workerTimeoutMs = 10_000;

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
      return this.#fromReplica(file, position, length, signal).catch((error: unknown) => {
        const copy = archivedCopyOf(this.#deps.leadership, file);
        if (copy === undefined || signal.aborted) throw error;
        return this.read(copy, position, length, signal);
      });
    }
    return this.#deps.stores.readRange(mount, file, { position, length, signal }, (part) =>
      this.#fromReplica(file, position, length, signal).catch(() =>
        this.#fromBlob(file, part, position, length, signal),
      ),
    );
  }

  /** Prefers a worker's copy, which costs no egress and outlives the file's version in the store. */
  async readCached(file: FileDescriptor, position: number, length: number, signal: AbortSignal): Promise<Uint8Array> {
    try {
      return await this.#fromReplica(file, position, length, signal);
    } catch {
      signal.throwIfAborted();
      return this.read(file, position, length, signal);
    }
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

  async #fromReplica(file: FileDescriptor, position: number, length: number, signal: AbortSignal): Promise<Uint8Array> {
    const { registry, blockMap, network, nodeToken, clock } = this.#deps;
    const holders = registry.serving().filter(({ id }) => blockMap.isComplete(id, file.inodeId, file.contentVersion));
    const headers = nodeToken === undefined ? {} : { [nodeHeader]: nodeToken };
    const http = new HttpClient({ clock, clusterTls: network.tls, headers });
    let failure: unknown = new HeadpondError("unavailable", `no running worker has a replica of ${file.path}`);
    try {
      for (const { id, address } of holders) {
        try {
          const response = await http.request({
            method: "GET",
            url: `http://${address.data}/v1/files/${file.id}`,
            headers: { range: `bytes=${position}-${position + length - 1}` },
            signal,
            connectTimeoutMs: workerTimeoutMs,
            idleTimeoutMs: workerTimeoutMs,
          });
          if (response.status === 206 || response.status === 200) return await response.bytes(length);
          response.destroy();
          failure = new HeadpondError("unavailable", `worker ${id} returned ${response.status} for ${file.path}`);
        } catch (error) {
          signal.throwIfAborted();
          failure = error;
        }
      }
    } finally {
      await http.close();
    }
    throw failure;
  }
}
