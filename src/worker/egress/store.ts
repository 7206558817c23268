/**
 * A small file that persists the egress meter's counts. It has two checksummed copies that are written alternately, so
 * a torn write leaves the other intact. A write survives `kill -9`; after `sync` it also survives a power loss.
 */

import { errnoOf } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { type Disk, type DiskFile, readFully } from "../../io/disk/disk.ts";
import { crc32 } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";

/** Space for one copy, preallocated so that a full disk cannot stop the accounting. */
export const storeCopyBytes = 320 * KiB;
/** Magic, text length, checksum of the rest (4 bytes each), and write sequence number (6). */
const headerBytes = 18;
const checkedFrom = 12;
const magic = 0x48504547;

/** The cache directory that has the file. Transfers wait for writes, which must not wait for a hung drive. */
type Directory = {
  writeFailed(error: unknown): unknown;
  whileUsable<T>(work: Promise<T>): Promise<T | undefined>;
};

export class EgressStore {
  readonly #file: DiskFile | undefined;
  readonly #logger: Logger;
  readonly #directory: Directory | undefined;
  /** Text of the newest valid copy at startup, if any. */
  readonly found: string | undefined;
  #writes: number;
  #isBroken = false;
  #writing: Promise<void> | undefined;
  #syncing: Promise<void> | undefined;

  private constructor(file: DiskFile | undefined, found: Copy | undefined, logger: Logger, directory?: Directory) {
    this.#file = file;
    this.#logger = logger;
    this.#directory = directory;
    this.found = found?.text;
    this.#writes = found === undefined ? 0 : found.number + 1;
  }

  /** Never rejects: without a file, the counts stay in memory. */
  static async open(disk: Disk, path: string, logger: Logger, directory?: Directory): Promise<EgressStore> {
    try {
      const file = await disk.open(path, "open-or-create");
      const { sizeBytes } = await file.stat();
      if (sizeBytes < 2 * storeCopyBytes) {
        await file.write(Buffer.alloc(2 * storeCopyBytes - sizeBytes), sizeBytes);
        await disk.syncDirectory(path.slice(0, Math.max(1, path.lastIndexOf("/"))));
      }
      const copies = [await readCopy(file, 0), await readCopy(file, 1)].filter((copy) => copy !== undefined);
      return new EgressStore(file, copies.sort((a, b) => b.number - a.number)[0], logger, directory);
    } catch (error) {
      logger.error("egress is counted in memory only: a crash would lose the count", {
        path,
        code: errnoOf(error),
      });
      return new EgressStore(undefined, undefined, logger);
    }
  }

  /** The last write has failed or hangs, so the counts are only in memory until one succeeds. */
  get isBroken(): boolean {
    return this.#isBroken;
  }

  /** Replaces the content; calls must not overlap. Survives `kill -9` unless `isBroken`. Never rejects. */
  async write(text: string): Promise<void> {
    if (this.#writing !== undefined) return;
    this.#writing = this.#write(text).finally(() => (this.#writing = undefined));
    await (this.#directory?.whileUsable(this.#writing) ?? this.#writing);
    this.#isBroken ||= this.#writing !== undefined;
  }

  async #write(text: string): Promise<void> {
    const body = Buffer.from(text);
    if (body.length > storeCopyBytes - headerBytes) return;
    const copy = Buffer.alloc(headerBytes + body.length);
    copy.writeUInt32BE(magic, 0);
    copy.writeUInt32BE(body.length, 4);
    copy.writeUIntBE(this.#writes, checkedFrom, 6);
    body.copy(copy, headerBytes);
    copy.writeUInt32BE(crc32(copy.subarray(checkedFrom)), 8);
    try {
      await this.#file?.write(copy, (this.#writes % 2) * storeCopyBytes);
      // After a failure the same copy is written again, so the other stays intact.
      this.#writes++;
      this.#isBroken = false;
    } catch (error) {
      if (!this.#isBroken) this.#logger.error("the egress count could not be written", { error });
      this.#isBroken = true;
      this.#directory?.writeFailed(error);
    }
  }

  /** Flushes to disk. Never rejects. */
  async sync(): Promise<void> {
    this.#syncing ??= this.#sync().finally(() => (this.#syncing = undefined));
    await (this.#directory?.whileUsable(this.#syncing) ?? this.#syncing);
  }

  async #sync(): Promise<void> {
    await this.#file?.datasync().catch((error: unknown) => {
      this.#logger.warn("the egress count could not be synced and may not survive a power loss", { error });
    });
  }

  async close(): Promise<void> {
    await this.sync();
    const closed = this.#file?.close() ?? Promise.resolve();
    await (this.#directory?.whileUsable(closed) ?? closed);
  }
}

type Copy = { readonly text: string; readonly number: number };

async function readCopy(file: DiskFile, at: number): Promise<Copy | undefined> {
  const copy = Buffer.alloc(storeCopyBytes);
  await readFully(file, copy, at * storeCopyBytes);
  const length = copy.readUInt32BE(4);
  if (copy.readUInt32BE(0) !== magic || length > storeCopyBytes - headerBytes) return undefined;
  const end = headerBytes + length;
  if (copy.readUInt32BE(8) !== crc32(copy.subarray(checkedFrom, end))) return undefined;
  return { text: copy.toString("utf8", headerBytes, end), number: copy.readUIntBE(checkedFrom, 6) };
}
