/**
 * A local file in the state that it had when it was listed. Its links are resolved once, and every read fails with
 * `version-mismatch` if the file has been replaced or modified since. Of a file that `mayGrow`, the listed part
 * is read.
 */

import { createHash } from "node:crypto";
import type { BigIntStats } from "node:fs";
import { type FileHandle, open, realpath, stat } from "node:fs/promises";
import { HeadpondError, isHeadpondError, isMissingFile } from "../../base/errors.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import { KiB, MiB } from "../../base/units.ts";

/** Can be posted to another thread. */
export type SourceState = Pick<SourceFile, "location" | "sizeBytes" | "identity" | "mayGrow"> & {
  readonly modifiedNs: bigint;
  /** As with `cp`, it may be renamed or removed while `chunks` reads it. It must keep its size. */
  readonly mayMove: boolean;
};

const chunkBytes = MiB;
const sampleCount = 8;
const sampleBytes = 4 * KiB;

export class SourceFile {
  /** Without links. */
  readonly location: string;
  readonly sizeBytes: number;
  /** Inode, size and times. Unlike the device, they are the same on every client of a network file system. */
  readonly identity: string;
  readonly mayGrow: boolean;
  readonly state: SourceState;

  constructor(state: SourceState) {
    this.state = state;
    ({ location: this.location, sizeBytes: this.sizeBytes, identity: this.identity, mayGrow: this.mayGrow } = state);
  }

  static async at(path: string, { mayGrow = false, mayMove = false } = {}): Promise<SourceFile> {
    const location = await realpath(path);
    const status = await stat(location, { bigint: true });
    return new SourceFile({
      location,
      sizeBytes: Number(status.size),
      identity: identityOf(status),
      modifiedNs: status.mtimeNs,
      mayMove,
      mayGrow,
    });
  }

  async requireUnchanged(): Promise<void> {
    const status = await stat(this.location, { bigint: true }).catch(this.#rethrow);
    if (identityOf(status) === this.identity || (this.mayGrow && status.size >= this.sizeBytes)) return;
    if (Number(status.size) !== this.sizeBytes || status.mtimeNs !== this.state.modifiedNs)
      throw sourceChanged(`${this.location} has changed`);
    // Probably `chmod`, a hard link or a FUSE file system that has forgotten the inode. Only the digests can tell.
    const message = `${this.location} has a new inode or change time: publish again to compare its content and resume`;
    throw new HeadpondError("version-mismatch", message);
  }

  /** A chunk is valid until the next one is requested. Ends without an error only if all are of the listed state. */
  async *chunks(): AsyncGenerator<Uint8Array, void, undefined> {
    await using file = await this.#open();
    const allocate = (): Uint8Array => Buffer.allocUnsafeSlow(Math.min(chunkBytes, this.sizeBytes));
    let current = allocate();
    let spare = allocate();
    let reading = this.#fill(file, current, 0);
    for (let position = 0; position < this.sizeBytes;) {
      const chunk = await reading;
      position += chunk.length;
      [current, spare] = [spare, current];
      reading = this.#fill(file, current, position);
      // The consumer may stop before it needs the next chunk.
      reading.catch(() => {});
      yield chunk;
    }
    if (!this.state.mayMove) await this.requireUnchanged();
    else if ((await file.stat()).size !== this.sizeBytes)
      throw new HeadpondError("invalid", `${this.location} has grown beyond ${this.sizeBytes} bytes: copy it again`);
  }

  async read(position: number, length: number): Promise<Uint8Array> {
    await using file = await this.#open();
    return await this.#fill(file, Buffer.alloc(length), position);
  }

  /** A digest of a few evenly spaced ranges. It tells most different files apart, and never proves that two are equal. */
  async sample(): Promise<string> {
    await using file = await this.#open();
    const count = Math.min(sampleCount, Math.ceil(this.sizeBytes / sampleBytes));
    const stepBytes = count > 1 ? (this.sizeBytes - sampleBytes) / (count - 1) : 0;
    const ranges = Array.from({ length: count }, (_, i) =>
      this.#fill(file, Buffer.alloc(sampleBytes), Math.round(i * stepBytes)),
    );
    return shortDigest(Buffer.concat(await Promise.all(ranges)));
  }

  async #open(): Promise<FileHandle> {
    await this.requireUnchanged();
    return open(this.location).catch(this.#rethrow);
  }

  async #fill(file: FileHandle, buffer: Uint8Array, position: number): Promise<Uint8Array> {
    const length = Math.max(0, Math.min(buffer.length, this.sizeBytes - position));
    for (let at = 0; at < length;) {
      const { bytesRead } = await file.read(buffer, at, length - at, position + at).catch(this.#rethrow);
      if (bytesRead === 0) throw sourceChanged(`${this.location} has been truncated`);
      at += bytesRead;
    }
    return buffer.subarray(0, length);
  }

  readonly #rethrow = (error: Error): never => {
    if (isMissingFile(error)) throw sourceChanged(`${this.location} has been removed`);
    const { code, message } =
      explainSystemError(error, this.location) ??
      ({ code: "internal", message: `${this.location}: ${error.message}` } as const);
    throw new HeadpondError(code, message, { cause: error, retryable: false });
  };
}

/** The real path of a directory. Throws `not-found` or `not-a-directory`. */
export async function realDirectory(path: string): Promise<string> {
  const location = await realpath(path).catch((error: Error) => {
    throw new HeadpondError("not-found", `${path}: ${error.message}`, { cause: error });
  });
  if ((await stat(location)).isDirectory()) return location;
  throw new HeadpondError("not-a-directory", `${path} is a file: give the directory that contains the model`);
}

export function sourceChanged(what: string): HeadpondError {
  const message = `${what} since the upload began: try again when nothing writes to it`;
  return new HeadpondError("version-mismatch", message, { details: { isSourceChanged: true } });
}

export function isSourceChanged(error: unknown): boolean {
  return isHeadpondError(error) && error.details?.["isSourceChanged"] === true;
}

/** The first 128 bits of the SHA-256, in hexadecimal. */
export function shortDigest(data: Uint8Array | string): string {
  return createHash("sha256").update(data).digest("hex").slice(0, 32);
}

function identityOf({ ino, size, mtimeNs, ctimeNs }: BigIntStats): string {
  return `${ino}-${size}-${mtimeNs}-${ctimeNs}`;
}
