/**
 * Stages the parts of multipart uploads on the worker's disk, as `UPLOAD/about.json` and `UPLOAD/PART.SIZE.MD5`. They
 * survive a restart but are not fsynced; the MD5 in the name detects crash damage on completion. Total size is limited,
 * and uploads idle for a day are removed.
 */

import { HeadpondError } from "../../base/errors.ts";
import { formatBytes } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { type Disk, type DiskFile, isFullDisk, readFully, unlinkIfThere } from "../../io/disk/disk.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import type { ChecksumType } from "./checksums.ts";
import type { ObjectNotes } from "./object-notes.ts";
import { S3Error } from "./s3-error.ts";

const retentionMs = 24 * 3600_000;
const sweepMs = 10 * 60_000;
const readBytes = 1024 * 1024;
const aboutBytesMax = 64 * 1024;

export type UploadAbout = {
  readonly bucket: string;
  readonly key: string;
  readonly startedMs: number;
  readonly notes: ObjectNotes;
  /** The type of the client's whole-object checksum, if it gave one. */
  readonly sums?: ChecksumType;
};

export type UploadPart = {
  readonly number: number;
  readonly sizeBytes: number;
  /** Hex digest, which is also the part's ETag. */
  readonly md5: string;
  readonly storedMs: number;
};

type Upload = {
  readonly about: UploadAbout;
  readonly parts: Map<number, UploadPart>;
  touchedMs: number;
  users: number;
};

export type UploadStoreOptions = {
  readonly disk: Disk;
  readonly directory: string;
  readonly roomBytes: number;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class UploadStore {
  readonly #options: UploadStoreOptions;
  readonly #uploads = new Map<string, Upload>();
  #usedBytes = 0;
  #sweep: Timer | undefined;

  private constructor(options: UploadStoreOptions) {
    this.#options = options;
  }

  /** Opens the store and recovers the uploads of a previous process. */
  static async open(options: UploadStoreOptions): Promise<UploadStore> {
    const store = new UploadStore(options);
    const { disk, directory } = options;
    await disk.makeDirectory(directory);
    for (const id of await disk.list(directory)) await store.#recover(id);
    store.#sweepLater();
    return store;
  }

  get usedBytes(): number {
    return this.#usedBytes;
  }

  /** `id` consists of letters, digits, dots and hyphens. */
  async create(id: string, about: UploadAbout): Promise<void> {
    const { disk, clock } = this.#options;
    await disk.makeDirectory(this.#path(id));
    const file = await disk.open(`${this.#path(id)}/about.json`, "create");
    try {
      await file.write(Buffer.from(JSON.stringify(about)), 0);
    } finally {
      await file.close();
    }
    this.#uploads.set(id, { about, parts: new Map(), touchedMs: clock.wallMs(), users: 0 });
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

  /**
   * Stores a part, replacing one with the same number once it is complete. Throws `NoSuchUpload`, `no-space` or the
   * errors of `body`.
   */
  async writePart(id: string, number: number, body: AsyncIterable<Uint8Array>): Promise<UploadPart> {
    const { disk, clock } = this.#options;
    const upload = this.#upload(id);
    upload.users++;
    const path = `${this.#path(id)}/${crypto.randomUUID()}.new`;
    let sizeBytes = 0;
    try {
      const digest = new Digest("md5");
      const file = await disk.open(path, "create");
      try {
        for await (const bytes of body) {
          this.#reserve(bytes.length);
          sizeBytes += bytes.length;
          digest.update(bytes);
          await file.write(bytes, sizeBytes - bytes.length);
        }
      } finally {
        await file.close();
      }
      const part: UploadPart = { number, sizeBytes, md5: digest.hex(), storedMs: clock.wallMs() };
      // The upload was aborted in the meantime.
      if (this.#uploads.get(id) !== upload) throw noSuchUpload();
      await disk.rename(path, this.#partPath(id, part));
      if (this.#uploads.get(id) !== upload) throw noSuchUpload();
      // Read this only now, because the same part may be uploaded twice concurrently.
      const before = upload.parts.get(number);
      upload.parts.set(number, part);
      if (before !== undefined) await this.#removePart(id, before, part);
      return part;
    } catch (error) {
      this.#usedBytes -= sizeBytes;
      await unlinkIfThere(disk, path).catch(() => {});
      throw isFullDisk(error) ? this.#noSpace(error) : error;
    } finally {
      upload.users--;
      upload.touchedMs = clock.wallMs();
    }
  }

  /** Yields the bytes of the parts in order. Throws `InvalidPart` for a damaged part. */
  async *read(id: string, parts: readonly UploadPart[]): AsyncGenerator<Uint8Array, void, undefined> {
    const upload = this.#upload(id);
    upload.users++;
    try {
      for (const part of parts) {
        const file = await this.#options.disk.open(this.#partPath(id, part), "read");
        try {
          yield* readPart(file, part);
        } finally {
          await file.close();
        }
      }
    } finally {
      upload.users--;
      upload.touchedMs = this.#options.clock.wallMs();
    }
  }

  /** No error if there is no such upload. */
  async remove(id: string): Promise<void> {
    const upload = this.#uploads.get(id);
    if (upload === undefined) return;
    this.#uploads.delete(id);
    for (const { sizeBytes } of upload.parts.values()) this.#usedBytes -= sizeBytes;
    await this.#options.disk.removeTree(this.#path(id));
  }

  close(): void {
    this.#sweep?.clear();
  }

  #upload(id: string): Upload {
    const upload = this.#uploads.get(id);
    if (upload === undefined) throw noSuchUpload();
    return upload;
  }

  #reserve(bytes: number): void {
    if (this.#usedBytes + bytes > this.#options.roomBytes) throw this.#noSpace();
    this.#usedBytes += bytes;
  }

  #noSpace(cause?: unknown): HeadpondError {
    const capacity = formatBytes(this.#options.roomBytes);
    const message = `multipart uploads have used up their ${capacity} on this worker (gateways.s3UploadRoom): complete or abort some`;
    return new HeadpondError("no-space", message, { cause });
  }

  async #removePart(id: string, before: UploadPart, after: UploadPart): Promise<void> {
    this.#usedBytes -= before.sizeBytes;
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
        const match = /^([0-9]+)\.([0-9]+)\.([0-9a-f]{32})$/.exec(name);
        const [, number = "", size = "", md5 = ""] = match ?? [];
        const other = parts.get(Number(number));
        const stat = match === null ? undefined : await disk.stat(`${path}/${name}`);
        // A crash may leave partial files, or two parts with one number. The newer part wins.
        const isRight = stat?.sizeBytes === Number(size) && (other?.storedMs ?? 0) <= stat.modifiedMs;
        if (isRight)
          parts.set(Number(number), {
            number: Number(number),
            sizeBytes: stat.sizeBytes,
            md5,
            storedMs: stat.modifiedMs,
          });
        else if (name !== "about.json") await disk.unlink(`${path}/${name}`);
        if (isRight && other !== undefined) await disk.unlink(this.#partPath(id, other));
      }
      for (const { sizeBytes } of parts.values()) this.#usedBytes += sizeBytes;
      this.#uploads.set(id, { about, parts, touchedMs: modifiedMs, users: 0 });
    } catch (error) {
      logger.warn("removing an upload that could not be recovered", { path, error });
      await disk.removeTree(path);
    }
  }

  #sweepLater(): void {
    this.#sweep = this.#options.clock.timer(sweepMs, () => {
      const oldestMs = this.#options.clock.wallMs() - retentionMs;
      for (const [id, { touchedMs, users }] of this.#uploads) {
        if (users > 0 || touchedMs >= oldestMs) continue;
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

  #partPath(id: string, { number, sizeBytes, md5 }: UploadPart): string {
    return `${this.#path(id)}/${number}.${sizeBytes}.${md5}`;
  }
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

async function* readPart(file: DiskFile, part: UploadPart): AsyncGenerator<Uint8Array, void, undefined> {
  const digest = new Digest("md5");
  for (let at = 0; at < part.sizeBytes; ) {
    // Allocate a new buffer, because the consumer may retain it.
    const buffer = new Uint8Array(Math.min(readBytes, part.sizeBytes - at));
    const count = await file.read(buffer, at);
    if (count === 0) break;
    const bytes = buffer.subarray(0, count);
    digest.update(bytes);
    at += count;
    yield bytes;
  }
  if (digest.hex() !== part.md5) throw new S3Error("InvalidPart", `Part ${part.number} was damaged: upload it again.`);
}

export function noSuchUpload(): S3Error {
  const message =
    "The specified multipart upload does not exist. The upload ID may be invalid, or the upload may have been aborted or completed.";
  return new S3Error("NoSuchUpload", message);
}
