/**
 * Reads file contents from another cluster. A path and an etag resolve to one remote file version, which is cached with
 * its locations, so block reads need no master. If that version is gone, the path is synced and resolved once more,
 * because the same content may exist under a newer version.
 */

import { BlockBitmap, blockCount } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/client.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { FileLocation } from "../../rpc/master/locations.ts";
import { masterService } from "../../rpc/master-service.ts";
import { type BlocksRead, handOver, type ReadOptions } from "../under-store.ts";
import type { RemoteRead } from "./block-request.ts";
import type { HeadpondBlocks, Holder } from "./blocks.ts";
import type { RemoteMasters } from "./remote.ts";

/** Size of the version cache, and the age at which an entry's locations are refreshed. */
const openedMax = 4096;
const holdersMs = 30_000;
/** Maximum number of partial holders that are asked for their block bitmaps. */
const partHoldersMax = 8;
const holdingsTimeoutMs = 1000;

export type HeadpondContentsParts = {
  readonly client: Pick<HeadpondClient, "location" | "openVersion">;
  readonly blocks: Pick<HeadpondBlocks, "read" | "readRange">;
  readonly remote: Pick<RemoteMasters, "relayAddress" | "openStream">;
  /** Closed by its creator. */
  readonly http: HttpClient;
  readonly clock: Clock;
  /** Time that the remote masters may take to query their under store. */
  readonly requestTimeoutMs: number;
};

type Progress = { doneBytes: number };
type Opened = { readonly file: FileDescriptor; readonly holders: readonly Holder[]; readonly locatedMs: number };

export class HeadpondContents {
  readonly #parts: HeadpondContentsParts;
  /** By path and etag. */
  readonly #opened = new BoundedMap<string, Promise<Opened>>({ entriesMax: openedMax });

  constructor(parts: HeadpondContentsParts) {
    this.#parts = parts;
  }

  /** Like `UnderStore.read`. Errors of `onChunk` are wrapped in `CallerError`. */
  read(path: Path, options: ReadOptions): Promise<void> {
    const progress: Progress = { doneBytes: 0 };
    return this.#withVersion(path, options, ({ file }) => this.#readRange(file, options, progress));
  }

  /** Like `UnderStore.readBlocks`. */
  readBlocks(path: Path, read: Omit<BlocksRead, "bases"> & Pick<RemoteRead, "bases">): Promise<void> {
    return this.#withVersion(path, read, async ({ file, holders }) => {
      const hasSameBlocks =
        file.blockSizeBytes === read.blockSizeBytes ||
        file.sizeBytes <= Math.min(file.blockSizeBytes, read.blockSizeBytes);
      if (hasSameBlocks) await this.#parts.blocks.read({ ...read, file, holders });
    });
  }

  async #withVersion(
    path: Path,
    options: Pick<ReadOptions, "etag" | "signal">,
    read: (opened: Opened) => Promise<void>,
  ): Promise<void> {
    const { etag } = options;
    let goneId: string | undefined;
    let syncError: HeadpondError | undefined;
    for (;;) {
      const opened = await this.#open(path, etag);
      throwIfCancelled(options.signal);
      try {
        if (opened.file.id === goneId) break;
        await read(opened);
        return;
      } catch (error) {
        if (!isGone(error)) throw error;
        this.#opened.delete(keyOf(path, etag));
        if (goneId !== undefined) break;
        goneId = opened.file.id;
        // The remote masters may not have noticed yet that the file changed in their under store.
        syncError = await this.#sync(path, options.signal);
      }
    }
    const unsynced = syncError === undefined ? "" : `, and the path could not be synced there: ${syncError.message}`;
    throw new HeadpondError("version-mismatch", `${path}: the content ${etag} is no longer available${unsynced}`);
  }

  /** The remote version with this content. Throws like `read`. */
  async versionOf(path: Path, etag: string): Promise<FileVersionId> {
    return (await this.#open(path, etag)).file.id;
  }

  async #readRange(file: FileDescriptor, options: ReadOptions, progress: Progress): Promise<void> {
    const { position, length, signal, onChunk, budget } = options;
    checkRange(file, options);
    if (length === 0) return;
    const counted = (chunk: Uint8Array): void | Promise<void> => {
      progress.doneBytes += chunk.length;
      return handOver(onChunk, chunk);
    };
    const relayAddress = await this.#parts.remote.relayAddress(signal);
    const rest = { position: position + progress.doneBytes, length: length - progress.doneBytes };
    if (relayAddress !== undefined) {
      return this.#parts.blocks.readRange(relayAddress, { ...options, ...rest, file, onChunk: counted });
    }
    await budget?.beforeRequest(signal);
    const range = signal === undefined ? rest : { ...rest, signal };
    for await (const chunk of this.#parts.client.openVersion(file).borrowedStream(range)) {
      await counted(chunk);
      throwIfCancelled(signal);
    }
  }

  /** Resolves `etag` to a file version. Throws `version-mismatch` if the path has other content. */
  async #open(path: Path, etag: string): Promise<Opened> {
    const key = keyOf(path, etag);
    const known = this.#opened.get(key);
    const opened = await (known ?? this.#remember(key, this.#locate(path, etag)));
    const ageMs = this.#parts.clock.monotonicMs() - opened.locatedMs;
    if (ageMs > holdersMs && this.#opened.get(key) === known) {
      // Refresh in the background; the stale entry is good enough until then.
      const locating = this.#locate(path, etag);
      void this.#remember(
        key,
        locating.catch(() => ({ ...opened, locatedMs: this.#parts.clock.monotonicMs() })),
      );
    }
    return opened;
  }

  /** Concurrent block reads share one lookup, which none of their signals can abort. */
  #remember(key: string, opening: Promise<Opened>): Promise<Opened> {
    this.#opened.set(key, opening);
    opening.catch(() => {
      if (this.#opened.get(key) === opening) this.#opened.delete(key);
    });
    return opening;
  }

  async #locate(path: Path, etag: string): Promise<Opened> {
    const { client, clock, requestTimeoutMs: timeoutMs } = this.#parts;
    const { file, holders } = await client.location(path, { timeoutMs, isLong: true, etag });
    const found = etagOf(file);
    if (found !== etag) throw new HeadpondError("version-mismatch", `${path} is ${found}, not ${etag}`);
    return { file, holders: await this.#holders(file, holders), locatedMs: clock.monotonicMs() };
  }

  async #holders(file: FileDescriptor, given: FileLocation["holders"]): Promise<readonly Holder[]> {
    if ((await this.#parts.remote.relayAddress()) !== undefined) return [];
    const whole = given.filter(({ complete }) => complete).map(({ worker }) => ({ worker, blocks: "all" as const }));
    if (whole.length > 0) return whole;
    const parts = given.toSorted((a, b) => b.bytes - a.bytes).slice(0, partHoldersMax);
    const found = await Promise.all(
      parts.map(async ({ worker }) => {
        try {
          const response = await this.#parts.http.request({
            method: "GET",
            url: `http://${worker.data}/v1/holdings/${file.id}`,
            connectTimeoutMs: holdingsTimeoutMs,
            idleTimeoutMs: holdingsTimeoutMs,
          });
          const count = blockCount(file.sizeBytes, file.blockSizeBytes);
          const body = await response.bytes(Math.ceil(count / 8) + 4096);
          return response.status === 200 ? [{ worker, blocks: BlockBitmap.fromBytes(body, count) }] : [];
        } catch {
          // The block owners will locate the data.
          return [];
        }
      }),
    );
    return found.flat();
  }

  /** Returns the failure, if any. The remote masters may have noticed the change by themselves. */
  async #sync(path: Path, signal: AbortSignal | undefined): Promise<HeadpondError | undefined> {
    const { remote, requestTimeoutMs: timeoutMs } = this.#parts;
    const options = { timeoutMs, ...(signal === undefined ? {} : { signal }) };
    try {
      for await (const _ of remote.openStream(masterService.methods.sync, { path, isLookup: true }, options));
      return undefined;
    } catch (error) {
      throwIfCancelled(signal);
      if (!isHeadpondError(error)) throw error;
      return isHeadpondError(error, "not-found") ? undefined : error;
    }
  }
}

/** The etag from the remote under store. A file outside its mounts has none (and is empty), so its id is used. */
export function etagOf({ id, etag }: Pick<FileDescriptor, "id" | "etag">): string {
  return etag === "" ? `"${id}"` : etag;
}

function isGone(error: unknown): boolean {
  return (
    isHeadpondError(error, "compacted", "not-found") ||
    (isHeadpondError(error, "version-mismatch") && error.details?.["gone"] === true)
  );
}

function keyOf(path: Path, etag: string): string {
  return `${path}\n${etag}`;
}

function checkRange({ path, sizeBytes }: FileDescriptor, { position, length }: ReadOptions): void {
  const isRange = Number.isSafeInteger(position) && Number.isSafeInteger(length) && position >= 0 && length >= 0;
  if (isRange && position + length <= sizeBytes) return;
  throw new HeadpondError("invalid", `${path} has ${sizeBytes} bytes, not ${position} + ${length}`);
}
