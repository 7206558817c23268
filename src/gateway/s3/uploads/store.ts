/**
 * Stages the parts of multipart uploads on the worker's disk (docs/formats/uploads.md). They survive a restart but are
 * not fsynced; the MD5 in a part's name detects crash damage on completion. Parts take their space from the cache, up
 * to a limit. Uploads that are idle for a day are removed.
 */

import type { ErrorDetails } from "../../../base/error-details.ts";
import { HeadpondError, isHeadpondError } from "../../../base/errors.ts";
import { formatBytes } from "../../../base/units.ts";
import type { Clock, Timer } from "../../../io/clock.ts";
import { type Disk, isFullDisk, readFully, unlinkIfThere } from "../../../io/disk/disk.ts";
import { BodyDigests } from "../../../io/hash/body-digests.ts";
import type { IoThreads } from "../../../io/io-threads.ts";
import type { Logger } from "../../../io/logger.ts";
import type { ChecksumAlgorithm, ChecksumType } from "../checksums.ts";
import type { ObjectNotes } from "../object-notes.ts";
import { S3Error } from "../s3-error.ts";
import { damaged, readPart } from "./part-reading.ts";

export const uploadRetentionMs = 24 * 3600_000;
const sweepMs = 10 * 60_000;
const aboutBytesMax = 64 * 1024;

export type UploadAbout = {
  readonly bucket: string;
  readonly key: string;
  readonly startedMs: number;
  readonly notes: ObjectNotes;
  /** The type and algorithm of the client's whole-object checksum, if it gave them. */
  readonly sums?: ChecksumType;
  readonly algorithm?: ChecksumAlgorithm;
};

export type UploadPart = {
  readonly number: number;
  readonly sizeBytes: number;
  /** Hex digest, which is also the part's ETag. */
  readonly md5: string;
  readonly storedMs: number;
  /** Base64, in the upload's algorithm. */
  readonly checksum?: string | undefined;
};

export type PartOptions = {
  readonly threads?: IoThreads | undefined;
  /** If known, the space is reserved before the body is read. */
  readonly sizeBytes?: number | undefined;
  /** Called after the body has ended. */
  readonly checksum?: () => string | undefined;
};

/** The worker's cache, as the source of disk space. */
export interface UploadSpace {
  /** Evicts cached files if necessary. Throws `no-space`. */
  reserve(bytes: number): Promise<void>;
  noteWritten(bytes: number): void;
  release(reservedBytes: number, writtenBytes: number): void;
  /** Accounts for bytes that a previous process wrote. */
  recover(bytes: number): Promise<void>;
}

type Upload = {
  readonly about: UploadAbout;
  readonly parts: Map<number, UploadPart>;
  readonly requests: Set<Promise<unknown>>;
  touchedMs: number;
  isRemoved: boolean;
};

export type UploadStoreOptions = {
  readonly disk: Disk;
  readonly directory: string;
  readonly capacityBytes: number;
  /** Given if the drive is out of service. The store refuses all requests until this resolves. */
  readonly outage?: Promise<void> | undefined;
  readonly space: UploadSpace;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class UploadStore {
  readonly #options: UploadStoreOptions;
  readonly #uploads = new Map<string, Upload>();
  /** Uploads that are being created or copied from another worker. */
  readonly #arriving = new Set<string>();
  #usedBytes = 0;
  #state: "recovering" | "open" | "closed" = "recovering";
  #sweep: Timer | undefined;

  private constructor(options: UploadStoreOptions) {
    this.#options = options;
  }

  /** Opens the store and recovers the uploads of a previous process. */
  static async open(options: UploadStoreOptions): Promise<UploadStore> {
    const store = new UploadStore(options);
    const { outage, logger } = options;
    if (outage === undefined) await store.#recoverAll();
    outage
      ?.then(() => store.#recoverAll())
      .catch((error: unknown) =>
        logger.error("could not recover the multipart uploads: restart the worker", { error }),
      );
    return store;
  }

  async #recoverAll(): Promise<void> {
    const { disk, directory, space } = this.#options;
    await disk.makeDirectory(directory);
    for (const id of await disk.list(directory)) await this.#recover(id);
    await space.recover(this.#usedBytes);
    if (this.#state === "closed") return;
    this.#state = "open";
    this.#sweepLater();
  }

  #requireRecovered(): void {
    if (this.#state === "recovering")
      throw new HeadpondError(
        "unavailable",
        `the drive of ${this.#options.directory} is out of service: try again, or use another worker`,
      );
  }

  get usedBytes(): number {
    return this.#usedBytes;
  }

  /** The uploads that would be lost with this worker. */
  get count(): number {
    return this.#uploads.size + this.#arriving.size;
  }

  /** `id` consists of letters, digits, dots, hyphens and underscores. */
  create(id: string, about: UploadAbout): Promise<void> {
    return this.#add(id, about, async () => {});
  }

  /**
   * Copies an upload from another worker, if `spareBytes` more fit as well. It becomes visible when it is complete.
   * Throws `no-space` or the errors of `fetch`.
   */
  adopt(
    id: string,
    source: { readonly about: UploadAbout; readonly parts: readonly UploadPart[]; readonly spareBytes: number },
    fetch: (part: UploadPart) => AsyncIterable<Uint8Array>,
  ): Promise<void> {
    const copy = async (upload: Upload): Promise<void> => {
      const missing = source.parts.filter((part) => (upload.parts.get(part.number)?.storedMs ?? -1) < part.storedMs);
      const neededBytes = totalBytes(missing) + source.spareBytes;
      await this.#reserve(neededBytes);
      this.#release(neededBytes, 0);
      for (const part of missing) {
        const options = { sizeBytes: part.sizeBytes, checksum: () => part.checksum };
        const { md5 } = await this.#writePart(id, upload, part.number, fetch(part), options);
        if (md5 !== part.md5) throw damaged(part);
      }
    };
    // An earlier copy is here if the other worker crashed before it removed its own.
    return this.has(id) ? this.use(id, () => copy(this.#upload(id))) : this.#add(id, source.about, copy);
  }

  has(id: string): boolean {
    return this.#uploads.has(id);
  }

  /** Throws `NoSuchUpload`. */
  about(id: string): UploadAbout {
    return this.#upload(id).about;
  }

  /** Returns the parts, sorted by number. Throws `NoSuchUpload`. */
  parts(id: string): readonly UploadPart[] {
    return [...this.#upload(id).parts.values()].sort((a, b) => a.number - b.number);
  }

  list(): readonly { readonly id: string; readonly about: UploadAbout }[] {
    return [...this.#uploads].map(([id, { about }]) => ({ id, about }));
  }

  /** Runs a request on an upload. The upload does not expire meanwhile, and `whenIdle` waits for it. */
  async use<T>(id: string, request: () => Promise<T>): Promise<T> {
    const requests = this.#uploads.get(id)?.requests;
    const running = request();
    requests?.add(running);
    try {
      return await running;
    } finally {
      requests?.delete(running);
    }
  }

  /** Waits for the requests that are running now. */
  async whenIdle(id: string): Promise<void> {
    await Promise.allSettled([...(this.#uploads.get(id)?.requests ?? [])]);
  }

  /**
   * Stores a part, replacing one with the same number once it is complete. Throws `NoSuchUpload`, the errors of `body`,
   * or `no-space`, which has the detail `unreadBytes` if the body has not been touched.
   */
  writePart(
    id: string,
    number: number,
    body: AsyncIterable<Uint8Array>,
    options: PartOptions = {},
  ): Promise<UploadPart> {
    return this.#writePart(id, this.#upload(id), number, body, options);
  }

  /** Yields the bytes of the parts in order. Throws `InvalidPart` for a damaged part. */
  async *read(
    id: string,
    parts: readonly UploadPart[],
    threads?: IoThreads,
  ): AsyncGenerator<Uint8Array, void, undefined> {
    for (const part of parts) {
      const file = await this.#options.disk.open(this.#partPath(id, part), "read");
      try {
        yield* readPart(file, part, this.#options.clock, threads);
      } finally {
        await file.close();
      }
    }
  }

  /** No error if there is no such upload. */
  async remove(id: string): Promise<void> {
    const upload = this.#uploads.get(id);
    if (upload === undefined) return;
    this.#uploads.delete(id);
    await this.#discard(id, upload);
  }

  close(): void {
    this.#state = "closed";
    this.#sweep?.clear();
  }

  #upload(id: string): Upload {
    this.#requireRecovered();
    const upload = this.#uploads.get(id);
    if (upload === undefined) throw noSuchUpload();
    return upload;
  }

  /** `about.json` is written last, so recovery discards an upload that `fill` has not finished. */
  async #add(id: string, about: UploadAbout, fill: (upload: Upload) => Promise<void>): Promise<void> {
    const { disk, clock } = this.#options;
    this.#requireRecovered();
    if (this.#arriving.has(id)) throw new HeadpondError("unavailable", "the upload is already being copied");
    const upload = newUpload(about, new Map(), clock.wallMs());
    this.#arriving.add(id);
    try {
      await disk.makeDirectory(this.#path(id));
      await fill(upload);
      const file = await disk.open(`${this.#path(id)}/about.json`, "create");
      try {
        await file.write(Buffer.from(JSON.stringify(about)), 0);
      } finally {
        await file.close();
      }
      this.#uploads.set(id, upload);
    } catch (error) {
      await this.#discard(id, upload).catch(() => {});
      throw isFullDisk(error) ? this.#fullDisk(error) : error;
    } finally {
      this.#arriving.delete(id);
    }
  }

  async #discard(id: string, upload: Upload): Promise<void> {
    upload.isRemoved = true;
    const bytes = totalBytes([...upload.parts.values()]);
    await this.#options.disk.removeTree(this.#path(id)).finally(() => this.#release(bytes, bytes));
  }

  async #writePart(
    id: string,
    upload: Upload,
    number: number,
    body: AsyncIterable<Uint8Array>,
    options: PartOptions,
  ): Promise<UploadPart> {
    const { disk, clock, space } = this.#options;
    const path = `${this.#path(id)}/${crypto.randomUUID()}.new`;
    let reservedBytes = options.sizeBytes ?? 0;
    await this.#reserve(reservedBytes, { unreadBytes: reservedBytes });
    let sizeBytes = 0;
    let part: UploadPart;
    try {
      const digest = new BodyDigests(["md5"], options.threads);
      const file = await disk.open(path, "create");
      try {
        for await (const bytes of digest.through(body)) {
          const lackingBytes = sizeBytes + bytes.length - reservedBytes;
          if (lackingBytes > 0) {
            await this.#reserve(lackingBytes);
            reservedBytes += lackingBytes;
          }
          await file.write(bytes, sizeBytes);
          sizeBytes += bytes.length;
          space.noteWritten(bytes.length);
        }
      } finally {
        await file.close();
      }
      part = { number, sizeBytes, md5: digest.hex("md5"), storedMs: clock.wallMs(), checksum: options.checksum?.() };
      await disk.rename(path, this.#partPath(id, part));
      if (upload.isRemoved) throw noSuchUpload();
    } catch (error) {
      await unlinkIfThere(disk, path).catch(() => {});
      this.#release(reservedBytes, sizeBytes);
      if (upload.isRemoved) throw noSuchUpload();
      throw isFullDisk(error) ? this.#fullDisk(error) : error;
    }
    this.#release(reservedBytes - sizeBytes, 0);
    upload.touchedMs = part.storedMs;
    // Read this only now, because the same part may be uploaded twice concurrently.
    const before = upload.parts.get(number);
    upload.parts.set(number, part);
    if (before !== undefined) await this.#removePart(id, before, part);
    return part;
  }

  async #reserve(bytes: number, details: ErrorDetails = {}): Promise<void> {
    const { capacityBytes, space } = this.#options;
    if (bytes === 0) return;
    if (this.#usedBytes + bytes > capacityBytes) {
      const message = `multipart uploads have used up their ${formatBytes(capacityBytes)} on this worker: complete or abort some, or raise gateways.s3UploadRoom`;
      throw new HeadpondError("no-space", message, { details });
    }
    this.#usedBytes += bytes;
    try {
      await space.reserve(bytes);
    } catch (error) {
      this.#usedBytes -= bytes;
      if (!isHeadpondError(error, "no-space")) throw error;
      const remedy = "complete or abort multipart uploads, delete or unpin files, or add capacity";
      throw new HeadpondError("no-space", `${error.message}: ${remedy}`, { cause: error, details });
    }
  }

  #release(reservedBytes: number, writtenBytes: number): void {
    if (reservedBytes === 0) return;
    this.#usedBytes -= reservedBytes;
    this.#options.space.release(reservedBytes, writtenBytes);
  }

  #fullDisk(cause: unknown): HeadpondError {
    const message =
      "no space for the upload: the worker's file system is full; free disk space, or abort multipart uploads";
    return new HeadpondError("no-space", message, { cause });
  }

  async #removePart(id: string, before: UploadPart, after: UploadPart): Promise<void> {
    this.#release(before.sizeBytes, before.sizeBytes);
    const path = this.#partPath(id, before);
    if (path !== this.#partPath(id, after)) await unlinkIfThere(this.#options.disk, path);
  }

  async #recover(id: string): Promise<void> {
    const { disk, logger } = this.#options;
    const path = this.#path(id);
    try {
      const about = await readAbout(disk, `${path}/about.json`);
      const { modifiedMs } = await disk.stat(path);
      const parts = new Map<number, UploadPart>();
      for (const name of await disk.list(path)) {
        if (name === "about.json") continue;
        const stat = await disk.stat(`${path}/${name}`);
        const part = parsePartName(name, stat.modifiedMs);
        const other = parts.get(part?.number ?? 0);
        // A crash may leave partial files, or two parts with one number. The newer part wins.
        if (part?.sizeBytes !== stat.sizeBytes || (other?.storedMs ?? 0) > part.storedMs) {
          await disk.unlink(`${path}/${name}`);
          continue;
        }
        parts.set(part.number, part);
        if (other !== undefined) await disk.unlink(this.#partPath(id, other));
      }
      this.#usedBytes += totalBytes([...parts.values()]);
      this.#uploads.set(id, newUpload(about, parts, modifiedMs));
    } catch (error) {
      logger.warn("removing an upload that could not be recovered", { path, error });
      await disk.removeTree(path);
    }
  }

  #sweepLater(): void {
    this.#sweep = this.#options.clock.timer(sweepMs, () => {
      const oldestMs = this.#options.clock.wallMs() - uploadRetentionMs;
      for (const [id, { touchedMs, requests }] of this.#uploads) {
        if (requests.size > 0 || touchedMs >= oldestMs) continue;
        this.remove(id).catch((error: unknown) => {
          this.#options.logger.warn("an old upload could not be removed", { id, error });
        });
      }
      this.#sweepLater();
    });
  }

  #path(id: string): string {
    return `${this.#options.directory}/${id}`;
  }

  #partPath(id: string, { number, sizeBytes, md5, checksum }: UploadPart): string {
    const suffix = checksum === undefined ? "" : `.${Buffer.from(checksum, "base64").toString("hex")}`;
    return `${this.#path(id)}/${number}.${sizeBytes}.${md5}${suffix}`;
  }
}

export function totalBytes(parts: readonly Pick<UploadPart, "sizeBytes">[]): number {
  return parts.reduce((sum, part) => sum + part.sizeBytes, 0);
}

function newUpload(about: UploadAbout, parts: Map<number, UploadPart>, touchedMs: number): Upload {
  return { about, parts, touchedMs, requests: new Set(), isRemoved: false };
}

function parsePartName(name: string, storedMs: number): UploadPart | undefined {
  const [, number, size, md5, hex] = /^([0-9]+)\.([0-9]+)\.([0-9a-f]{32})(?:\.([0-9a-f]+))?$/.exec(name) ?? [];
  if (md5 === undefined) return undefined;
  const checksum = hex === undefined ? undefined : Buffer.from(hex, "hex").toString("base64");
  return { number: Number(number), sizeBytes: Number(size), md5, storedMs, checksum };
}

async function readAbout(disk: Disk, path: string): Promise<UploadAbout> {
  const file = await disk.open(path, "read");
  try {
    const buffer = new Uint8Array(aboutBytesMax);
    const count = await readFully(file, buffer, 0);
    return JSON.parse(Buffer.from(buffer.subarray(0, count)).toString("utf8")) as UploadAbout;
  } finally {
    await file.close();
  }
}

export function noSuchUpload(): S3Error {
  const message =
    "The specified multipart upload does not exist. The upload ID may be invalid, or the upload may have been aborted or completed.";
  return new S3Error("NoSuchUpload", message);
}
