/**
 * Decides how the bytes of a file are read: as a range of its blob, or through the worker that reads that blob in order.
 * The second applies to archives and compressed layers, and while the registry ignores ranges, as a pull-through cache
 * does for a blob that it lacks.
 */

import { blobName, type StoredBlob } from "../../base/blobs.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlobRead, ReadOptions } from "../under-store.ts";
import type { RegistryClient } from "./client.ts";
import { packedPart } from "./model-tree.ts";

export type BlobReadsDependencies = {
  readonly client: RegistryClient;
  readonly clock: Clock;
  /** The mount's option. A file in a plain tar has no digest, so only reading the whole layer verifies it. */
  readonly verifyTar: boolean;
};

/** Ranges are tried again after this long without a read in order. */
const inOrderMs = 60_000;
const probedMax = 10_000;

class RangesIgnored extends HeadpondError {
  constructor(name: string) {
    super("unsupported", `${name}: the registry ignores ranges, so only a worker can read it`);
  }
}

export class BlobReads {
  readonly #deps: BlobReadsDependencies;
  /** By blob: resolves when its first request has shown whether ranges work. Each ignored range starts a whole download. */
  readonly #probes: BoundedMap<string, Promise<void>>;
  #inOrderUntilMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: BlobReadsDependencies) {
    this.#deps = dependencies;
    this.#probes = new BoundedMap({ entriesMax: probedMax });
  }

  /** `path` is for messages. */
  async readFile(path: string, options: ReadOptions): Promise<void> {
    const { clock, verifyTar } = this.#deps;
    const { etag, position, inOrder, isSample = false } = options;
    const packed = packedPart(etag);
    if (packed !== undefined && (packed.blob.compression !== "none" || (verifyTar && !isSample))) {
      if (inOrder === undefined)
        throw new HeadpondError(
          "unsupported",
          `${path} is packed in ${blobName(packed.blob)}, so only a load can read it`,
        );
      return inOrder(packed);
    }
    const { offset } = packed ?? { offset: 0 };
    const range = { ...options, etag: packed?.blob.sha256 ?? etag, position: offset + position };
    if (inOrder === undefined) return this.#deps.client.readBlob(path, range);
    if (await this.#readRange(path, range)) return;
    await inOrder(packed ?? { offset });
    this.#inOrderUntilMs = clock.monotonicMs() + inOrderMs;
  }

  async readBlob(blob: StoredBlob, read: BlobRead): Promise<void> {
    const name = blobName(blob);
    const range = { ...read, etag: blob.sha256 };
    if (read.isSequential || read.length === blob.sizeBytes)
      return this.#deps.client.readBlob(name, range, (lengthBytes) => lengthBytes ?? blob.sizeBytes);
    if (!(await this.#readRange(name, range))) throw new RangesIgnored(name);
  }

  /** Throws `not-found` unless the repository has the blob of this file. */
  requireBlob(fileEtag: string, signal: AbortSignal | undefined): Promise<void> {
    const etag = packedPart(fileEtag)?.blob.sha256 ?? fileEtag;
    const read = { position: 0, length: 1, etag, signal, onChunk: () => {} };
    return this.#deps.client.readBlob(
      blobName({ sha256: etag }),
      read,
      (lengthBytes) => lengthBytes ?? Number.MAX_SAFE_INTEGER,
    );
  }

  /** False if the registry ignores ranges, and nothing was delivered. */
  async #readRange(path: string, options: ReadOptions): Promise<boolean> {
    const { client, clock } = this.#deps;
    const { etag, length, signal, onChunk, receive } = options;
    const earlier = this.#probes.touch(etag);
    const probe = Promise.withResolvers<void>();
    if (earlier === undefined) this.#probes.set(etag, probe.promise);
    else await untilAborted(earlier, signal);
    let hasBegun = false;
    const noting =
      <Given extends unknown[], Result>(deliver: (...given: Given) => Result) =>
      (...given: Given): Result => {
        hasBegun = true;
        probe.resolve();
        return deliver(...given);
      };
    try {
      if (clock.monotonicMs() < this.#inOrderUntilMs) return false;
      await client.readBlob(
        path,
        { ...options, onChunk: noting(onChunk), ...(receive && { receive: noting(receive) }) },
        (lengthBytes) => {
          if (lengthBytes === length && !hasBegun) return length;
          this.#inOrderUntilMs = clock.monotonicMs() + inOrderMs;
          throw new RangesIgnored(path);
        },
      );
      return true;
    } catch (error) {
      if (!(error instanceof RangesIgnored)) throw error;
      // The caller's next attempt reads the rest in order.
      if (hasBegun) throw new HeadpondError("under-store", `${path}: the registry has broken off, and ignores ranges`);
      return false;
    } finally {
      probe.resolve();
    }
  }
}
