/**
 * `PUT /v1/objects/<mountId>/staged` stages a body in the under store, and `PUT /v1/objects/<mountId>` writes it to its
 * key directly (rpc/worker-service.ts). With a length and a `file`, the bytes are also cached as that version
 * (`masters/written-versions.ts`). In a `workers://` mount, the second route stores and replicates them, and they stay
 * invisible until the commit (`writes/worker-storage-writes.ts`). The worker's own gateways call `put` directly.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type FileVersionId, type MountId, parseFileVersionId } from "../../base/ids.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { stallTimeoutMsDefault } from "../../base/progress-deadline.ts";
import { Slots } from "../../base/slots.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { BodyFile } from "../../io/disk/body-file.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { StageOptions } from "../../under-store/staging.ts";
import { checkFileKey, type ObjectInfo, type UnderStore } from "../../under-store/under-store.ts";
import type { EgressMeter } from "../egress/meter.ts";
import type { WrittenVersions } from "../masters/written-versions.ts";
import type { UnderStores } from "../origin/under-stores.ts";
import type { BodyHashing } from "../writes/hashed-body.ts";
import type { WorkerStorageWrites } from "../writes/worker-storage-writes.ts";

export type IncomingObject = {
  readonly mountId: MountId;
  readonly key: string;
  /** The version to cache it as. */
  readonly file: FileVersionId | undefined;
  readonly ifAbsent: boolean;
  /** False: an object of an under store is not cached. */
  readonly cache?: boolean | undefined;
  /** Stages it under this handle, instead of writing it to its key. */
  readonly handle?: string | undefined;
  /** The write fails if the body has another digest. */
  readonly sha256?: string | undefined;
  readonly body: AsyncIterable<Uint8Array>;
  readonly sizeBytes?: number | undefined;
  /** If set, a body of unknown length is cached too. */
  readonly bodyFile?: BodyFile | undefined;
  readonly signal: AbortSignal;
};

type StoredObject = Omit<ObjectInfo, "key"> & { readonly receipt?: string; readonly crc32?: number };

const objectBytesMax = 5 * 1024 ** 4;
/** Writes that each mount may have, even if those to other mounts have reached the limit. */
const writesPerMount = 4;

async function stage(
  { staging, uri }: UnderStore,
  key: string,
  handle: string,
  options: StageOptions,
): Promise<ObjectInfo & { readonly receipt: string }> {
  if (staging === undefined) throw new HeadpondError("unsupported", `${uri} does not support staged writes`);
  return { key, etag: "", modifiedMs: 0, ...(await staging.stage(key, handle, options)) };
}

export class ObjectRoutes {
  readonly #stores: UnderStores;
  readonly #written: WrittenVersions;
  readonly #kept: WorkerStorageWrites;
  readonly #egress: Pick<EgressMeter, "uploaded">;
  readonly #hashing: BodyHashing;
  readonly #running = new Set<IncomingObject>();
  readonly #writesMax: number;
  readonly #writes: Slots;

  constructor(options: {
    readonly stores: UnderStores;
    readonly written: WrittenVersions;
    readonly kept: WorkerStorageWrites;
    readonly egress: Pick<EgressMeter, "uploaded">;
    readonly writesMax: number;
  }) {
    this.#stores = options.stores;
    this.#written = options.written;
    this.#kept = options.kept;
    this.#egress = options.egress;
    this.#hashing = options.kept.hashing;
    this.#writesMax = options.writesMax;
    this.#writes = new Slots({ name: "writes", limit: options.writesMax, reserve: { perStore: writesPerMount } });
  }

  async serve(request: HttpRequest, response: HttpResponse, mountText: string, isStaged: boolean): Promise<void> {
    if (!/^[0-9]{1,16}$/.test(mountText)) throw new HeadpondError("invalid", "not a mount id");
    const key = request.query.get("key");
    if (key === null) throw new HeadpondError("invalid", "the query has no key");
    const file = request.query.get("file");
    const written = await this.put({
      mountId: Number(mountText) as MountId,
      key,
      file: file === null ? undefined : parseFileVersionId(file).id,
      ifAbsent: request.query.get("ifAbsent") === "true",
      cache: request.query.get("cache") !== "false",
      handle: isStaged ? (request.query.get("handle") ?? "") : undefined,
      sha256: request.headers["x-headpond-sha256"]?.toLowerCase(),
      body: request.borrowedStream(objectBytesMax),
      sizeBytes: request.lengthBytes,
      signal: request.signal,
    });
    response.json(200, written);
  }

  /** A write ends by itself when its client or its store stalls, so the client of a running one keeps waiting. */
  isWriting(id: string): boolean {
    return [...this.#running].some(({ file }) => file === id);
  }

  /** Does not check permissions. Has copied or written each chunk when it asks for the next. */
  async put(object: IncomingObject): Promise<StoredObject> {
    const { mountId, key, file: version, ifAbsent, handle, sha256: expected, sizeBytes, bodyFile, signal } = object;
    checkFileKey(key);
    const store = await this.#stores.writable(mountId);
    const release = this.#writes.tryTake({ store: mountId });
    if (release === undefined) {
      throw new HeadpondError(
        "overloaded",
        `this worker has reached its limit of ${this.#writesMax} concurrent writes`,
        {
          details: { retryAfterMs: 1000 },
        },
      );
    }
    this.#running.add(object);
    try {
      const path = joinPath(this.#stores.path(mountId) as Path, key);
      if (isWorkerStorage(this.#stores.mount(mountId))) {
        if (version === undefined)
          throw new HeadpondError("invalid", `${path}: the client did not send a file version: upgrade the client`);
        const { body } = object;
        const { key: _, ...stored } = await this.#kept.write({
          id: version,
          mountId,
          key,
          path,
          body,
          sizeBytes,
          bodyFile,
          sha256: expected,
          signal,
        });
        return stored;
      }
      const isSized = object.cache !== false && version !== undefined && sizeBytes !== undefined;
      let kept = isSized ? await this.#written.begin(version, key, sizeBytes, bodyFile) : undefined;
      const checksums = sizeBytes === undefined && bodyFile !== undefined ? this.#written.newChecksums() : undefined;
      try {
        const egress = this.#egress;
        const { threads } = this.#hashing;
        const { chunks, sums } = this.#hashing.of(object.body, sizeBytes);
        const target = { mountId, path };
        const body = async function* (): AsyncGenerator<Uint8Array> {
          for await (const chunk of chunks) {
            checksums?.add(chunk);
            const caching = kept?.add(chunk, threads);
            try {
              await egress.uploaded(target, chunk.length);
              yield chunk;
            } finally {
              await caching;
            }
          }
          const { sha256 } = sums();
          if (expected === undefined || expected === sha256) return;
          throw new HeadpondError("invalid", `${key}: the body has the SHA-256 ${sha256}, not ${expected}`);
        };
        const options = { body: body(), signal, stallTimeoutMs: stallTimeoutMsDefault, ...defined({ sizeBytes }) };
        const info =
          handle !== undefined
            ? await stage(store, key, handle, options)
            : await store.write(key, { ...options, ifAbsent });
        const { sha256, crc32 } = sums();
        if (version !== undefined && bodyFile !== undefined && checksums !== undefined)
          kept = await this.#written.beginUploaded(version, key, bodyFile, checksums);
        if (kept !== undefined) await this.#written.end(kept, { mountId, key, etag: info.etag, sha256 });
        return {
          sizeBytes: info.sizeBytes,
          etag: info.etag,
          modifiedMs: info.modifiedMs,
          digest: { algorithm: "sha256", value: sha256 },
          crc32,
          ...("receipt" in info ? { receipt: info.receipt as string } : {}),
        };
      } catch (error) {
        if (kept !== undefined) await this.#written.fail(kept);
        throw error;
      }
    } finally {
      this.#running.delete(object);
      release();
    }
  }
}
