/**
 * A directory as an under store: a local disk or any mounted file system (NFS, Lustre, ...) that masters and workers
 * see under the same path.
 *
 * The etag is made of the file's attributes (base/file-system-etag.ts). It is checked before each range read and after
 * each block, which detects concurrent changes, except two of equal size within one tick of the file system's clock.
 * Writes go to a temporary file, are flushed, and get their name atomically.
 *
 * Symbolic links are followed only inside the mount unless `links=all` is set. That check prevents mistakes; it does
 * not stop a user with write access to the directory who races with it.
 */

import { errnoOf, HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { fileSystemEtag, hasChangeTime, isSameFile } from "../../base/file-system-etag.ts";
import type { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { type Disk, type DiskFile, type FileStat, type SmallRead, unlinkIfThere } from "../../io/disk/disk.ts";
import { type FileVersion, hasVersion } from "../../io/disk/file-stat.ts";
import type { Logger } from "../../io/logger.ts";
import { type RemoveOptions, type RenameOptions, requireEtag } from "../conditions.ts";
import {
  checkNotReserved,
  checkStagedName,
  isStagedName,
  maybePublished,
  type ObjectStaging,
  type PublishOptions,
  type StagedObject,
  type StageOptions,
  stagedName,
  stagedObjectGone,
} from "../staging.ts";
import {
  bodyChunks,
  CallerError,
  type CallOptions,
  checkFileKey,
  checkKey,
  handOver,
  type ListEntry,
  type ListOptions,
  type ListPage,
  lastName,
  type ObjectInfo,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  unwrapCaller,
  type WriteOptions,
} from "../under-store.ts";
import { isTemporaryName, LocalListings } from "./listings.ts";

export type LocalUnderStoreDependencies = {
  /** Absolute path of the directory. */
  readonly root: string;
  readonly links?: "inside" | "all";
  /** Files that have changed after this wall time have their change time in their etag. Default: none. */
  readonly changeTimeSinceMs?: number | undefined;
  readonly disk: Disk;
  readonly random: Random;
  readonly logger: Logger;
};

const never = Number.POSITIVE_INFINITY;
const readChunkBytes = MiB;
/** A read from offset 0 of at most this length is usually a whole small file. */
const smallReadBytes = 64 * KiB;
/** Idle buffers retained for reuse; more may be in use at once. */
const spareBuffersMax = 8;
const listPageMax = 1000;
/** Concurrent `stat` calls per listing page. */
const statsActiveMax = 32;

export class LocalUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits = {
    writable: true,
    exclusiveWrites: true,
    rename: "atomic",
    digestsByHead: false,
    streamsRanges: true,
    listPageMax,
    readBytesPreferred: 4 * MiB,
  };
  /** A staged object is a hidden file in the deepest directory of its key that exists. */
  readonly staging: ObjectStaging = {
    begin: (key) =>
      this.#translated(key, async () => {
        checkNotReserved(key, isTemporaryName);
        await this.#checkWritable(key);
        return stagedName(
          Array.from({ length: 3 }, () => this.#random.uint32().toString(36).padStart(7, "0")).join("-"),
        );
      }),
    stage: (key, handle, options) => this.#translated(key, () => this.#stage(key, checkStagedName(handle), options)),
    publish: (key, handle, options) =>
      this.#translated(key, () => this.#publish(key, checkStagedName(handle), options)),
    discard: (key, handle) =>
      this.#translated(key, async () => {
        // In the direction in which `removeDirectory` moves staged files, so that none slips through.
        for (const directory of await this.#existingParents(key)) {
          await this.#disk.unlink(`${directory}/${checkStagedName(handle)}`).catch(ignoreAbsence);
        }
      }),
  };
  readonly #disk: Disk;
  readonly #random: Random;
  readonly #logger: Logger;
  readonly #links: "inside" | "all";
  readonly #changeTimeSinceMs: number;
  /** With all symbolic links resolved. */
  readonly #root: string;
  /** Detects an unmounted file system, which must not be mistaken for the deletion of its files. */
  readonly #rootInode: number;
  readonly #listings: LocalListings;
  readonly #spareBuffers: Uint8Array[] = [];
  #hasWritten = false;
  #smallReader: ReturnType<NonNullable<Disk["makeReader"]>> | undefined;

  private constructor(dependencies: LocalUnderStoreDependencies, root: string, rootInode: number) {
    this.uri = `file://${dependencies.root}`;
    this.#disk = dependencies.disk;
    this.#random = dependencies.random;
    this.#logger = dependencies.logger;
    this.#links = dependencies.links ?? "inside";
    this.#changeTimeSinceMs = dependencies.changeTimeSinceMs ?? never;
    this.#root = root;
    this.#rootInode = rootInode;
    this.#listings = new LocalListings(dependencies.disk);
  }

  /** Throws `not-found` or `not-a-directory` for an unusable root. */
  static async open(dependencies: LocalUnderStoreDependencies): Promise<LocalUnderStore> {
    const { root, disk } = dependencies;
    try {
      const real = await disk.realPath(root);
      const stat = await disk.stat(real);
      if (stat.kind !== "directory") throw new HeadpondError("not-a-directory", `${root} is not a directory`);
      return new LocalUnderStore(dependencies, real, stat.inode);
    } catch (error) {
      if (errnoOf(error) === "ENOENT") {
        throw new HeadpondError("not-found", `${root} does not exist on this machine: make it, or correct the mount`);
      }
      throw translate(error, root);
    }
  }

  async list(directoryKey: string, options: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    throwIfCancelled(options.signal);
    try {
      if (directoryKey === "") await this.#checkRoot();
      const directory = await this.#resolve(directoryKey);
      const limit = Math.max(1, Math.min(options.limit ?? listPageMax, listPageMax));
      const { names, next, unreadable } = await this.#listings.page(directory, options.continuation, limit);
      const entries: ListEntry[] = [];
      let skipped = unreadable;
      for (let at = 0; at < names.length; at += statsActiveMax) {
        throwIfCancelled(options.signal);
        const found = await Promise.all(
          names.slice(at, at + statsActiveMax).map((name) => this.#statEntry(directory, directoryKey, name)),
        );
        for (const entry of found) {
          if (entry === "skipped") skipped++;
          else if (entry !== "gone") entries.push(entry);
        }
      }
      return { entries, skipped, ...(next === undefined ? {} : { next }) };
    } catch (error) {
      throw this.#failure(error, directoryKey);
    }
  }

  async head(key: string, options: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    throwIfCancelled(options.signal);
    try {
      if (key === "") await this.#checkRoot();
      const stat = await this.#disk.stat(await this.#resolve(key));
      if (stat.kind === "other" || isTemporaryName(lastName(key))) return undefined;
      return stat.kind === "directory" ? { kind: "directory", key } : { kind: "file", info: this.#infoOf(key, stat) };
    } catch (error) {
      if (key !== "" && isAbsence(error)) return undefined;
      throw this.#failure(error, key);
    }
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
      const path = await this.#resolve(key);
      // Opening a FIFO would block until it has a writer.
      checkKind(key, await this.#disk.stat(path));
      file = await this.#disk.open(path, "read");
      const version = checkEtag(await file.stat(), key, etag);
      const { sizeBytes } = version;
      if (position < 0 || length < 0 || position + length > sizeBytes) {
        throw new HeadpondError("invalid", `${key} has ${sizeBytes} bytes, not ${position} + ${length}`);
      }
      if (receive !== undefined) {
        const range = { file, directory: this.#root, name: key, position, lengthBytes: length, version };
        return await receive(range, { endsBody: true, onBytes: () => {} });
      }
      buffer = this.#spareBuffers.pop() ?? Buffer.allocUnsafeSlow(readChunkBytes);
      for (let done = 0; done < length; ) {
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
      throw this.#failure(error, key);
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
    return files.map(({ key, sizeBytes, etag }, i) => {
      try {
        return this.#checkSmall(key, sizeBytes, etag, reads[i]);
      } catch {
        return undefined;
      }
    });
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
      const bytes = this.#checkSmall(key, length, etag, read);
      if (length > 0) await handOver(onChunk, bytes);
      throwIfCancelled(signal);
    } catch (error) {
      throw this.#failure(error, key);
    }
  }

  async #readTogether(keys: readonly string[]): Promise<readonly (SmallRead | Error)[]> {
    this.#smallReader ??= this.#disk.makeReader?.();
    const paths = keys.map((key) => `${this.#root}/${key}`);
    return (await this.#smallReader?.(paths, smallReadBytes)) ?? [];
  }

  /** Returns the first `length` bytes if the file matched `etag` before and after the read. */
  #checkSmall(key: string, length: number, etag: string, read: SmallRead | Error | undefined): Uint8Array {
    if (read === undefined) throw new HeadpondError("internal", "this disk has no reader");
    if (read instanceof Error) throw read;
    const { realPath, before, bytes, after } = read;
    this.#checkAllowed(key, realPath);
    checkKind(key, before);
    checkEtag(before, key, etag);
    if (bytes.length < length) {
      throw new HeadpondError("invalid", `${key} has ${before.sizeBytes} bytes, not 0 + ${length}`);
    }
    checkEtag(after, key, etag);
    return bytes.subarray(0, length);
  }

  async write(key: string, options: WriteOptions): Promise<ObjectInfo> {
    const { ifAbsent = false, signal } = options;
    checkFileKey(key);
    checkNotReserved(key, isTemporaryName);
    throwIfCancelled(signal);
    try {
      const directory = await this.#resolveParent(key, true);
      const path = `${directory}/${lastName(key)}`;
      // Fail before reading the body if the final rename would fail.
      const kind = await this.#kindOf(path);
      if (kind === "directory") throw new HeadpondError("is-a-directory", `${key} is a directory`);
      if (ifAbsent && kind !== "absent") throw new HeadpondError("already-exists", `${key} already exists`);
      const temporary = await this.#createTemporary(directory);
      let stat: FileStat;
      try {
        stat = await fill(temporary, key, options);
        throwIfCancelled(signal);
        if (ifAbsent) await this.#disk.link(temporary.path, path);
        else await this.#disk.rename(temporary.path, path);
      } catch (error) {
        await this.#disk.unlink(temporary.path).catch(() => {});
        throw error;
      }
      if (ifAbsent) await this.#disk.unlink(temporary.path);
      await this.#disk.syncDirectory(directory);
      return await this.#named(path, this.#infoOf(key, stat));
    } catch (error) {
      throw this.#failure(error, key);
    }
  }

  async makeDirectory(key: string, options: CallOptions = {}): Promise<void> {
    checkKey(key);
    checkNotReserved(key, isTemporaryName);
    throwIfCancelled(options.signal);
    try {
      if (key !== "") await this.#resolveParent(`${key}/_`, true);
    } catch (error) {
      throw this.#failure(error, key);
    }
  }

  async remove(key: string, options: RemoveOptions = {}): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(options.signal);
    try {
      const directory = await this.#resolveParent(key, false);
      const path = `${directory}/${lastName(key)}`;
      const stat = await this.#disk.stat(path).catch(ignoreAbsence);
      if (stat?.kind === "directory") throw new HeadpondError("is-a-directory", `${key} is a directory`);
      // File systems have no conditional unlink or rename, so the check comes directly before the call.
      if (stat !== undefined) requireEtag(key, fileSystemEtag(stat, this.#changeTimeSinceMs), options);
      await this.#disk.unlink(path);
      await this.#disk.syncDirectory(directory);
    } catch (error) {
      if (!isAbsence(error)) throw this.#failure(error, key);
    }
  }

  async removeDirectory(key: string, options: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(options.signal);
    try {
      const directory = await this.#resolveParent(key, false);
      const path = `${directory}/${lastName(key)}`;
      const kind = await this.#kindOf(path);
      if (kind === "absent") return;
      if (kind !== "directory") throw new HeadpondError("not-a-directory", `${key} is a file`);
      await this.#disk.removeDirectory(path).catch(async (error: unknown) => {
        // Staged files do not keep a directory: they move up, where `publish` also finds them.
        const names = errnoOf(error) === "ENOTEMPTY" ? await this.#disk.list(path) : undefined;
        if (names?.every(isStagedName) !== true) throw error;
        for (const name of names)
          await this.#disk.rename(`${path}/${name}`, `${directory}/${name}`).catch(ignoreAbsence);
        await this.#disk.removeDirectory(path);
      });
      await this.#disk.syncDirectory(directory);
    } catch (error) {
      if (!isAbsence(error)) throw this.#failure(error, key);
    }
  }

  async rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    checkFileKey(from);
    checkFileKey(to);
    checkNotReserved(to, isTemporaryName);
    throwIfCancelled(options.signal);
    if (to.startsWith(`${from}/`))
      throw new HeadpondError("invalid", `${from} cannot be renamed to ${to}, below itself`);
    try {
      const fromDirectory = await this.#resolveParent(from, false);
      const source = `${fromDirectory}/${lastName(from)}`;
      if ((await this.#kindOf(source)) === "absent") throw new HeadpondError("not-found", `${from} does not exist`);
      const toDirectory = await this.#resolveParent(to, true);
      if (options.ifEtag !== undefined)
        requireEtag(from, this.#infoOf(from, await this.#disk.stat(source)).etag, options);
      await this.#disk.rename(source, `${toDirectory}/${lastName(to)}`);
      await this.#disk.syncDirectory(toDirectory);
      if (toDirectory !== fromDirectory) await this.#disk.syncDirectory(fromDirectory);
    } catch (error) {
      throw this.#failure(error, `${from} to ${to}`);
    }
  }

  async close(): Promise<void> {
    this.#listings.clear();
    this.#spareBuffers.length = 0;
  }

  /** Masters may see the directory read-only while workers can write. They must know before a body is sent. */
  async #checkWritable(key: string): Promise<void> {
    if (this.#hasWritten) return;
    const [directory = this.#root] = await this.#existingParents(key);
    const probe = await this.#createTemporary(directory).catch(ignoreAbsence);
    if (probe === undefined) return;
    await Promise.all([probe.close(), this.#disk.unlink(probe.path)]);
    this.#hasWritten = true;
  }

  async #stage(key: string, name: string, options: StageOptions): Promise<StagedObject> {
    let file: DiskFile | undefined;
    for (const directory of await this.#existingParents(key)) {
      // A directory may have been removed meanwhile.
      file ??= await this.#disk.open(`${directory}/${name}`, "create").catch(ignoreAbsence);
    }
    if (file === undefined) throw new HeadpondError("under-store", `${this.uri} is gone: is its file system mounted?`);
    try {
      const stat = await fill(file, key, options);
      await this.#disk.syncDirectory(file.path.slice(0, -name.length - 1) || "/").catch(ignoreAbsence);
      throwIfCancelled(options.signal);
      return { sizeBytes: stat.sizeBytes, receipt: fileSystemEtag(stat, never) };
    } catch (error) {
      await this.staging.discard(key, name).catch(() => {});
      throw error;
    }
  }

  /** A rename or link changes only the change time, which a receipt lacks. So the receipt identifies the file under either name. */
  async #publish(key: string, name: string, { receipt, ifAbsent, ifEtag }: PublishOptions): Promise<ObjectInfo> {
    const staged = await this.#findStaged(key, name);
    const current = await this.head(key);
    const etag = current?.kind === "file" ? current.info.etag : undefined;
    const stat = staged === undefined ? undefined : await this.#disk.stat(staged);
    const isPublished = current?.kind === "file" && isSameFile(current.info.etag, receipt);
    const info = isPublished ? current.info : stat && this.#infoOf(key, stat);
    if (info === undefined || !isSameFile(info.etag, receipt)) throw stagedObjectGone(key);
    if (!isPublished && ifEtag !== undefined && etag !== ifEtag) {
      throw new HeadpondError("version-mismatch", `${key} is ${etag ?? "absent"} in ${this.uri}, not ${ifEtag}`);
    }
    const directory = await this.#resolveParent(key, true);
    const path = `${directory}/${lastName(key)}`;
    try {
      if (staged !== undefined && !isPublished) await this.#disk[ifAbsent === true ? "link" : "rename"](staged, path);
    } catch (error) {
      // A network file system can report an error for a repeated request that succeeded the first time.
      const now = await this.head(key).catch((thrown: unknown) => Promise.reject(maybePublished(key, thrown)));
      if (now?.kind !== "file" || !isSameFile(now.info.etag, receipt)) throw error;
    }
    try {
      if (staged !== undefined) await unlinkIfThere(this.#disk, staged);
      await this.#disk.syncDirectory(directory);
    } catch (error) {
      throw maybePublished(key, error);
    }
    return this.#named(path, info);
  }

  /** The version of a file that has just got its name, and with it a new change time. */
  async #named(path: string, written: ObjectInfo): Promise<ObjectInfo> {
    if (this.#changeTimeSinceMs === never) return written;
    const stat = await this.#disk.stat(path).catch(() => undefined);
    const info = stat && this.#infoOf(written.key, stat);
    // If another program has replaced it already, the next sync finds that.
    return info !== undefined && isSameFile(info.etag, written.etag) ? info : written;
  }

  #infoOf(key: string, stat: FileStat): ObjectInfo {
    const etag = fileSystemEtag(stat, this.#changeTimeSinceMs);
    return { key, sizeBytes: stat.sizeBytes, etag, modifiedMs: Math.max(0, Math.floor(stat.modifiedMs)) };
  }

  async #findStaged(key: string, name: string): Promise<string | undefined> {
    for (const directory of await this.#existingParents(key)) {
      if ((await this.#kindOf(`${directory}/${name}`)) === "file") return `${directory}/${name}`;
    }
    return undefined;
  }

  /** The real paths of the directories above `key` that exist, deepest first. */
  async #existingParents(key: string): Promise<string[]> {
    const parents = [this.#root];
    for (const name of key.split("/").slice(0, -1)) {
      const directory = await this.#disk.realPath(`${parents[0]}/${name}`).catch(ignoreAbsence);
      if (directory === undefined || (await this.#kindOf(directory)) !== "directory") break;
      this.#checkAllowed(key, directory);
      parents.unshift(directory);
    }
    return parents;
  }

  async #translated<T>(key: string, work: () => Promise<T>): Promise<T> {
    checkFileKey(key);
    try {
      return await work();
    } catch (error) {
      throw this.#failure(error, key);
    }
  }

  /** Stats one name of a listing. Skips and logs links that leave the mount or loop, and special files. */
  async #statEntry(directory: string, directoryKey: string, name: string): Promise<ListEntry | "skipped" | "gone"> {
    const key = directoryKey === "" ? name : `${directoryKey}/${name}`;
    try {
      let path = `${directory}/${name}`;
      let stat = await this.#disk.statUnlinked?.(path);
      if (stat === undefined) {
        path = await this.#disk.realPath(path);
        stat = await this.#disk.stat(path);
      }
      const isLoop = stat.kind === "directory" && isInside(directory, path);
      if (stat.kind === "other" || isLoop || !this.#isAllowed(path)) {
        const why = isLoop
          ? "a link to its own ancestor"
          : stat.kind === "other"
            ? "not a file"
            : "a link out of the mount";
        this.#logger.warn("under store: skipped a name", { uri: this.uri, objectKey: key, why });
        return "skipped";
      }
      return stat.kind === "directory" ? { kind: "directory", key } : { kind: "file", info: this.#infoOf(key, stat) };
    } catch (error) {
      if (!isAbsence(error) && errnoOf(error) !== "ELOOP") throw error;
      // The name was removed since the listing, is a dangling link, or is not valid UTF-8.
      if (errnoOf(error) === "ENOENT" && !name.includes("\ufffd")) return "gone";
      this.#logger.warn("under store: skipped a name", {
        uri: this.uri,
        objectKey: key,
        why: "not UTF-8, or a link to itself",
      });
      return "skipped";
    }
  }

  /** The real path of an existing key. */
  async #resolve(key: string): Promise<string> {
    const path = await this.#disk.realPath(key === "" ? this.#root : `${this.#root}/${key}`);
    this.#checkAllowed(key, path);
    return path;
  }

  #checkAllowed(key: string, realPath: string): void {
    if (this.#isAllowed(realPath)) return;
    throw new HeadpondError("denied", `${key} is a link that leaves the mount: mount with links=all to follow it`);
  }

  /** The real path of the parent directory of `key`, which is created if `create` is set. */
  async #resolveParent(key: string, create: boolean): Promise<string> {
    let directory = this.#root;
    for (const name of key.split("/").slice(0, -1)) {
      const child = `${directory}/${name}`;
      let kind = await this.#kindOf(child);
      if (kind === "absent" && create) {
        await this.#disk.makeDirectory(child);
        await this.#disk.syncDirectory(directory);
        kind = "directory";
      }
      if (kind !== "directory" && kind !== "absent" && create) {
        throw new HeadpondError("not-a-directory", `${key}: ${name} is not a directory`);
      }
      directory = await this.#disk.realPath(child);
      if (!this.#isAllowed(directory)) {
        throw new HeadpondError("denied", `${key}: ${name} is a link that leaves the mount`);
      }
    }
    return directory;
  }

  async #kindOf(path: string): Promise<FileStat["kind"] | "absent"> {
    try {
      return (await this.#disk.stat(path)).kind;
    } catch (error) {
      if (isAbsence(error)) return "absent";
      throw error;
    }
  }

  #isAllowed(realPath: string): boolean {
    return this.#links === "all" || isInside(realPath, this.#root);
  }

  async #checkRoot(): Promise<void> {
    const stat = await this.#disk.stat(this.#root).catch(() => undefined);
    if (stat?.inode === this.#rootInode) return;
    throw new HeadpondError("under-store", `${this.uri} is gone or another directory: is its file system mounted?`);
  }

  async #createTemporary(directory: string): Promise<DiskFile> {
    for (let attempt = 1; ; attempt++) {
      const suffix = `${this.#random.uint32().toString(36)}${this.#random.uint32().toString(36)}`;
      try {
        return await this.#disk.open(`${directory}/.headpond-${suffix}.tmp`, "create");
      } catch (error) {
        if (errnoOf(error) !== "EEXIST" || attempt === 3) throw error;
      }
    }
  }

  #failure(error: unknown, key: string): unknown {
    if (error instanceof CallerError) return unwrapCaller(error);
    return translate(error, `${key === "" ? "/" : key} in ${this.uri}`);
  }
}

/** Writes the body, makes it durable, and closes the file. */
async function fill(file: DiskFile, key: string, options: WriteOptions): Promise<FileStat> {
  try {
    let position = 0;
    for await (const chunk of bodyChunks(key, options)) {
      await file.write(chunk, position);
      position += chunk.length;
    }
    await file.datasync();
    return await file.stat();
  } finally {
    await file.close();
  }
}

function ignoreAbsence(error: unknown): undefined {
  if (!isAbsence(error)) throw error;
  return undefined;
}

/** A read checks the change time if its etag has one, because workers do not know from when on the masters use it. */
function checkEtag(stat: FileStat, key: string, etag: string): FileVersion {
  const isStrict = hasChangeTime(etag);
  const found = fileSystemEtag(stat, isStrict ? Number.NEGATIVE_INFINITY : never);
  if (found !== etag) throw new HeadpondError("version-mismatch", `${key} is ${found}, not ${etag}`);
  return isStrict ? stat : { sizeBytes: stat.sizeBytes, modifiedMs: stat.modifiedMs };
}

function checkKind(key: string, { kind }: FileStat): void {
  if (kind === "file") return;
  throw new HeadpondError(kind === "directory" ? "is-a-directory" : "unsupported", `${key} is not a file`);
}

function isInside(path: string, root: string): boolean {
  return path === root || root === "/" || path.startsWith(`${root}/`);
}

function isAbsence(error: unknown): boolean {
  const code = errnoOf(error);
  return code === "ENOENT" || code === "ENOTDIR";
}

const translations: Readonly<Record<string, readonly [code: HeadpondError["code"], text: string]>> = {
  ENOENT: ["not-found", "does not exist"],
  ENOTDIR: ["not-a-directory", "is below something that is not a directory"],
  EISDIR: ["is-a-directory", "is a directory"],
  EEXIST: ["already-exists", "already exists"],
  ENOTEMPTY: ["not-empty", "is not empty"],
  EACCES: ["denied", "may not be used: check owner and mode of the file and of the process"],
  EPERM: ["denied", "may not be changed: check owner, mode and attributes"],
  ELOOP: ["invalid", "is a link to itself"],
  ENAMETOOLONG: ["invalid", "has a name that is too long for this file system"],
  EILSEQ: ["invalid", "has a name that this file system does not take"],
  EROFS: ["read-only", "is on a file system that is mounted read-only"],
  ENOSPC: ["no-space", "does not fit: the file system is full"],
  EDQUOT: ["no-space", "does not fit: the quota is used up"],
};

function translate(error: unknown, what: string): HeadpondError {
  if (error instanceof HeadpondError) return error;
  const code = errnoOf(error) ?? "";
  const [ours, text] = translations[code] ?? ["under-store", `failed with ${code || String(error)}`];
  return new HeadpondError(ours, `${what} ${text}`, { cause: error });
}
