/** Reads files of a `file://` store, and checks their etag before and after each read. */

import { HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { fileSystemEtag, hasChangeTime } from "../../base/file-system-etag.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { Disk, DiskFile, FileStat, SmallRead } from "../../io/disk/disk.ts";
import { type FileVersion, hasVersion } from "../../io/disk/file-stat.ts";
import { checkFileKey, handOver, type ObjectInfo, type ReadOptions } from "../under-store.ts";
import { LocalRoot, never } from "./root.ts";

const readChunkBytes = MiB;
/** A read from offset 0 of at most this length is usually a whole small file. */
const smallReadBytes = 64 * KiB;
/** Idle buffers retained for reuse; more may be in use at once. */
const spareBuffersMax = 8;

export class LocalReads {
  readonly #root: LocalRoot;
  readonly #disk: Disk;
  readonly #spareBuffers: Uint8Array[] = [];
  #smallReader: ReturnType<NonNullable<Disk["makeReader"]>> | undefined;

  constructor(root: LocalRoot, disk: Disk) {
    this.#root = root;
    this.#disk = disk;
  }

  async read(key: string, { position, length, etag, signal, onChunk, receive, budget }: ReadOptions): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(signal);
    await budget?.beforeRequest(signal);
    if (length <= smallReadBytes && position === 0 && this.#disk.makeReader !== undefined) {
      return this.#readSmall(key, length, etag, signal, onChunk);
    }
    let file: DiskFile | undefined;
    let buffer: Uint8Array | undefined;
    try {
      const path = await this.#root.resolve(key);
      // Opening a FIFO would block until it has a writer.
      checkKind(key, await this.#disk.stat(path));
      file = await this.#disk.open(path, "read");
      const version = checkEtag(await file.stat(), key, etag);
      const { sizeBytes } = version;
      if (position < 0 || length < 0 || position + length > sizeBytes) {
        throw new HeadpondError("invalid", `${key} has ${sizeBytes} bytes, not ${position} + ${length}`);
      }
      if (receive !== undefined) {
        const range = { file, directory: this.#root.path, name: key, position, lengthBytes: length, version };
        return await receive(range, { endsBody: true, onBytes: () => {} });
      }
      buffer = this.#spareBuffers.pop() ?? Buffer.allocUnsafeSlow(readChunkBytes);
      for (let done = 0; done < length;) {
        const wanted = buffer.subarray(0, Math.min(readChunkBytes, length - done));
        const count = await file.read(wanted, position + done);
        throwIfCancelled(signal);
        if (count === 0) {
          throw new HeadpondError("version-mismatch", `${key} became shorter while it was read`);
        }
        done += count;
        await handOver(onChunk, wanted.subarray(0, count));
        throwIfCancelled(signal);
      }
      if (!hasVersion(await file.stat(), version))
        throw new HeadpondError("version-mismatch", `${key} changed while it was read`);
    } catch (error) {
      throw this.#root.failure(error, key);
    } finally {
      if (buffer !== undefined && this.#spareBuffers.length < spareBuffersMax) this.#spareBuffers.push(buffer);
      await file?.close();
    }
  }

  async readWhole(
    files: readonly Pick<ObjectInfo, "key" | "sizeBytes" | "etag">[],
    signal?: AbortSignal,
  ): Promise<readonly (Uint8Array | undefined)[]> {
    const reads = await this.#readTogether(files.map(({ key }) => key));
    throwIfCancelled(signal);
    return Promise.all(
      files.map(({ key, sizeBytes, etag }, i) =>
        this.#checkSmall(key, sizeBytes, etag, reads[i]).catch(() => undefined),
      ),
    );
  }

  releaseBuffers(): void {
    this.#spareBuffers.length = 0;
  }

  /** Reads in a single call to another thread: for a small file the system calls cost more than the bytes. */
  async #readSmall(
    key: string,
    length: number,
    etag: string,
    signal: AbortSignal | undefined,
    onChunk: ReadOptions["onChunk"],
  ): Promise<void> {
    try {
      const [read] = await this.#readTogether([key]);
      throwIfCancelled(signal);
      const bytes = await this.#checkSmall(key, length, etag, read);
      if (length > 0) await handOver(onChunk, bytes);
      throwIfCancelled(signal);
    } catch (error) {
      throw this.#root.failure(error, key);
    }
  }

  async #readTogether(keys: readonly string[]): Promise<readonly (SmallRead | Error)[]> {
    this.#smallReader ??= this.#disk.makeReader?.();
    const paths = keys.map((key) => `${this.#root.path}/${key}`);
    return (await this.#smallReader?.(paths, smallReadBytes)) ?? [];
  }

  /** Returns the first `length` bytes if the file matched `etag` before and after the read. */
  async #checkSmall(
    key: string,
    length: number,
    etag: string,
    read: SmallRead | Error | undefined,
  ): Promise<Uint8Array> {
    if (read === undefined) throw new HeadpondError("internal", "this disk has no reader");
    if (read instanceof Error) throw read;
    const { realPath, before, bytes, after } = read;
    await this.#root.checkAllowed(key, realPath);
    checkKind(key, before);
    checkEtag(before, key, etag);
    if (bytes.length < length) {
      throw new HeadpondError("invalid", `${key} has ${before.sizeBytes} bytes, not 0 + ${length}`);
    }
    checkEtag(after, key, etag);
    return bytes.subarray(0, length);
  }
}

/** A read checks the change time if its etag has one, because workers do not know from when on the masters use it. */
export function checkEtag(stat: FileStat, key: string, etag: string): FileVersion {
  const isStrict = hasChangeTime(etag);
  const found = fileSystemEtag(stat, isStrict ? Number.NEGATIVE_INFINITY : never);
  if (found !== etag) throw new HeadpondError("version-mismatch", `${key} is ${found}, not ${etag}`);
  return isStrict ? stat : { sizeBytes: stat.sizeBytes, modifiedMs: stat.modifiedMs };
}

function checkKind(key: string, { kind }: FileStat): void {
  if (kind === "file") return;
  throw new HeadpondError(kind === "directory" ? "is-a-directory" : "unsupported", `${key} is not a file`);
}
