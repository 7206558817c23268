/** Writes text files into a new .tar.gz (POSIX ustar) as they arrive, so that a large bundle is never held in memory. */

import { type FileHandle, open, rm } from "node:fs/promises";
import { gzipSync } from "node:zlib";
import { Header } from "tar";
import { assert } from "../../base/assert.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";

const blockBytes = 512;

export class Archive {
  readonly #path: string;
  readonly #file: FileHandle;
  /** Rejected from the first failed write on. */
  #written: Promise<void> = Promise.resolve();

  private constructor(path: string, file: FileHandle) {
    this.#path = path;
    this.#file = file;
  }

  /** Only the owner can read the file. Throws `already-exists`. */
  static async create(path: string): Promise<Archive> {
    try {
      return new Archive(path, await open(path, "wx", 0o600));
    } catch (error) {
      if (errnoOf(error) !== "EEXIST") throw error;
      throw new HeadpondError("already-exists", `${path} exists: remove it, or name another file`);
    }
  }

  add(name: string, text: string): Promise<void> {
    const body = Buffer.from(text);
    const padding = Buffer.alloc((blockBytes - (body.length % blockBytes)) % blockBytes);
    return this.#append(Buffer.concat([header(name, body.length), body, padding]));
  }

  /** Returns the size of the file. */
  async finish(): Promise<number> {
    await this.#append(Buffer.alloc(2 * blockBytes));
    const { size } = await this.#file.stat();
    await this.#file.close();
    return size;
  }

  async discard(): Promise<void> {
    await this.#file.close().catch(() => {});
    await rm(this.#path, { force: true });
  }

  /** A gzip file may consist of several members (RFC 1952). */
  #append(bytes: Buffer): Promise<void> {
    const member = gzipSync(bytes);
    this.#written = this.#written.then(() => this.#file.appendFile(member));
    return this.#written;
  }
}

function header(name: string, sizeBytes: number): Buffer {
  const block = Buffer.alloc(blockBytes);
  const fields = { path: name, type: "File", mode: 0o600, uid: 0, gid: 0, size: sizeBytes, mtime: new Date() } as const;
  const needsPax = new Header(fields).encode(block);
  assert(!needsPax, "the name fits a tar header");
  return block;
}
