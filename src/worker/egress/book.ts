/**
 * A small file in which a meter's numbers outlive the process. It holds two copies, written in turn, each with a checksum: a write that was cut short leaves
 * the other one. What is written is in the page cache, where no `kill -9` reaches it; `sync` makes it outlive a loss of power, too.
 */

import { errnoOf } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { type Disk, type DiskFile, readFully } from "../../io/disk/disk.ts";
import { crc32 } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";

/** Room for one copy. It is taken when the file is made: a full disk must not stop the counting. */
export const bookCopyBytes = 320 * KiB;
/** Magic, length of the text, checksum of what follows (4 bytes each), number of the write (6). */
const headerBytes = 18;
const checkedFrom = 12;
const magic = 0x48504547;

export class EgressStore {
  readonly #file: DiskFile | undefined;
  readonly #logger: Logger;
  readonly #onFailed: (error: unknown) => void;
  /** Text of the newest copy that was found; undefined: there is none. */
  readonly found: string | undefined;
  #writes: number;
  #isBroken = false;

  private constructor(
    file: DiskFile | undefined,
    found: Copy | undefined,
    logger: Logger,
    onFailed: (error: unknown) => void = () => {},
  ) {
    this.#file = file;
    this.#logger = logger;
    this.#onFailed = onFailed;
    this.found = found?.text;
    this.#writes = found === undefined ? 0 : found.number + 1;
  }

  /** Never rejects: without a file the numbers live as long as the process. `onFailed`: hears what the disk threw at a write. */
  static async open(
    disk: Disk,
    path: string,
    logger: Logger,
    onFailed?: (error: unknown) => void,
  ): Promise<EgressStore> {
    try {
      const file = await disk.open(path, "open-or-create");
      const { sizeBytes } = await file.stat();
      if (sizeBytes < 2 * bookCopyBytes) {
        await file.write(Buffer.alloc(2 * bookCopyBytes - sizeBytes), sizeBytes);
        await disk.syncDirectory(path.slice(0, Math.max(1, path.lastIndexOf("/"))));
      }
      const copies = [await readCopy(file, 0), await readCopy(file, 1)].filter((copy) => copy !== undefined);
      return new EgressStore(file, copies.sort((a, b) => b.number - a.number)[0], logger, onFailed);
    } catch (error) {
      logger.error("what comes from elsewhere is counted in memory only: the count would not outlive a crash", {
        path,
        code: errnoOf(error),
      });
      return new EgressStore(undefined, undefined, logger);
    }
  }

  /** The disk did not take the last write: the numbers live as long as the process, until it takes one again. */
  get isBroken(): boolean {
    return this.#isBroken;
  }

  /** In the place of what there was; one at a time. No `kill -9` forgets it once it resolves, unless the book `isBroken`. Never rejects. */
  async write(text: string): Promise<void> {
    const body = Buffer.from(text);
    if (body.length > bookCopyBytes - headerBytes) return;
    const copy = Buffer.alloc(headerBytes + body.length);
    copy.writeUInt32BE(magic, 0);
    copy.writeUInt32BE(body.length, 4);
    copy.writeUIntBE(this.#writes, checkedFrom, 6);
    body.copy(copy, headerBytes);
    copy.writeUInt32BE(crc32(copy.subarray(checkedFrom)), 8);
    try {
      await this.#file?.write(copy, (this.#writes % 2) * bookCopyBytes);
      // One that failed is written anew: the other copy is whole.
      this.#writes++;
      this.#isBroken = false;
    } catch (error) {
      if (!this.#isBroken) this.#logger.error("a count of what comes from elsewhere could not be written", { error });
      this.#isBroken = true;
      this.#onFailed(error);
    }
  }

  /** What was written is on the disk when it resolves. Never rejects. */
  async sync(): Promise<void> {
    await this.#file?.datasync().catch((error: unknown) => {
      this.#logger.warn("a count of what comes from elsewhere may not outlive a loss of power", { error });
    });
  }

  async close(): Promise<void> {
    await this.sync();
    await this.#file?.close();
  }
}

type Copy = { readonly text: string; readonly number: number };

async function readCopy(file: DiskFile, at: number): Promise<Copy | undefined> {
  const copy = Buffer.alloc(bookCopyBytes);
  await readFully(file, copy, at * bookCopyBytes);
  const length = copy.readUInt32BE(4);
  if (copy.readUInt32BE(0) !== magic || length > bookCopyBytes - headerBytes) return undefined;
  const end = headerBytes + length;
  if (copy.readUInt32BE(8) !== crc32(copy.subarray(checkedFrom, end))) return undefined;
  return { text: copy.toString("utf8", headerBytes, end), number: copy.readUIntBE(checkedFrom, 6) };
}
