/**
 * A directory as a journal's shared store: a local disk, or a network file system that all masters mount.
 *
 * An object is written to a temporary file, flushed, and named by a hard link, which is exclusive and atomic. The
 * directory is flushed before the create resolves; concurrent creates share a flush. Objects that this store has read
 * become durable before anything that it creates later, so a crash cannot leave a hole in the log. A name is reported
 * absent only after checking that the directory is still the one that was opened: if unmounted, it would look empty.
 * Locks and leases are not used, because NFS implements them badly. `.headpond` holds temporary files and one marker
 * per process. Later processes remove the leftovers of dead ones.
 */

import { errnoOf, HeadpondError, isMissingFile, messageOf } from "../../base/errors.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk, DiskFile } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { CallWatch, type WatchedCall } from "./call-watch.ts";
import { DurableNames } from "./durable-names.ts";
import { checkMount, isVolatileMount, mountOf } from "./mount-check.ts";
import { checkedPrefix, checkSharedName, isSharedPart, parentOfName } from "./names.ts";
import { objectBytesMax, type SharedObject, type SharedStore } from "./shared-store.ts";
import { TemporaryFiles } from "./temporary-files.ts";

export type SharedDirectoryLimits = {
  /** A call is abandoned after this long without progress. */
  readonly callTimeoutMs: number;
  /** Maximum abandoned calls that still hang. Beyond it, new calls are refused. */
  readonly hungCallsMax: number;
  /** Maximum directories whose sync is deferred after objects were read from them. */
  readonly seenDirectoriesMax: number;
};

export const sharedDirectoryLimitsDefault: SharedDirectoryLimits = {
  callTimeoutMs: 10_000,
  hungCallsMax: 3,
  seenDirectoriesMax: 16,
};

export type SharedDirectoryDependencies = {
  /** Absolute; must exist: an empty directory where a file system is not mounted must not become a store. */
  readonly root: string;
  readonly disk: Disk;
  /** The disk with the files that `upload` reads and `download` writes. Default: the store's disk. */
  readonly localDisk?: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Uses a file system that is not known to be fit. */
  readonly trusted?: boolean;
  readonly limits?: Partial<SharedDirectoryLimits>;
};

/** Names of a directory in order, of which those before `at` were shown. */
type Listing = { readonly after: string; readonly leaves: readonly string[]; readonly at: number };

const copyChunkBytes = MiB;
/** Size of the first read of an object, before its size is known. */
const beginningBytes = 64 * KiB;
/** Kept for the next reads: new memory has to be cleared first. */
const beginningsMax = 8;
/** Directories known to exist, so that they are not made again. */
const knownDirectoriesMax = 256;
/** Another process may remove an empty directory between its creation and its use. */
const linkAttemptsMax = 3;
const openAttemptsMax = 3;

export class SharedDirectory implements SharedStore {
  readonly uri: string;
  /** One flush serves all waiters, so more slots in flight would only make each smaller at the same cost. */
  readonly parallelCalls = 2;
  readonly #root: string;
  readonly #disk: Disk;
  readonly #localDisk: Disk;
  readonly #watch: CallWatch;
  readonly #limits: SharedDirectoryLimits;
  readonly #names: DurableNames;
  readonly #temporaries: TemporaryFiles;
  /** Directories with objects that other masters may have created and not yet flushed. */
  readonly #seen = new Set<string>();
  readonly #knownDirectories = new Set<string>();
  readonly #beginnings: Uint8Array[] = [];
  /** Cached for the next page: an epoch may have hundreds of thousands of slots, too many to list for each page. */
  #listing: Listing | undefined;
  #isClosed = false;

  private constructor(dependencies: SharedDirectoryDependencies, root: string, temporaries: TemporaryFiles) {
    const { disk, localDisk, clock, limits } = dependencies;
    this.uri = `file://${dependencies.root}`;
    this.#root = root;
    this.#disk = disk;
    this.#localDisk = localDisk ?? disk;
    this.#limits = { ...sharedDirectoryLimitsDefault, ...limits };
    const { callTimeoutMs, hungCallsMax } = this.#limits;
    this.#watch = new CallWatch({ clock, timeoutMs: callTimeoutMs, hungMax: hungCallsMax, store: this.uri });
    this.#names = new DurableNames(disk);
    this.#temporaries = temporaries;
  }

  /** Throws `not-found`, `not-a-directory`, `unsupported` (a file system that cannot keep the promises), `denied`, `no-space`. */
  static async open(dependencies: SharedDirectoryDependencies): Promise<SharedDirectory> {
    const { root, disk, clock, logger, trusted = false } = dependencies;
    try {
      const real = await disk.realPath(root).catch((error: unknown) => {
        if (!isMissingFile(error)) throw error;
        throw new HeadpondError("not-found", `${root} does not exist: make the directory, or mount what belongs there`);
      });
      if ((await disk.stat(real)).kind !== "directory") {
        throw new HeadpondError("not-a-directory", `${root} is not a directory: a shared journal needs one`);
      }
      const mount = await mountOf(disk, real);
      if (mount !== undefined && !trusted) checkMount(mount, root);
      if (mount !== undefined && isVolatileMount(mount)) {
        logger.warn("shared store: the directory is in memory, a reboot loses the journal", { root, type: mount.type });
      }
      const temporaries = await TemporaryFiles.open({ directory: `${real}/.headpond`, disk, clock, logger });
      return new SharedDirectory(dependencies, real, temporaries);
    } catch (error) {
      throw translate(error, `file://${root}`, "open", false);
    }
  }

  create(name: string, bytes: Uint8Array, signal?: AbortSignal): Promise<"created" | "exists"> {
    return this.#call("create", name, signal, async (call) => {
      if (bytes.length > objectBytesMax) {
        throw new HeadpondError("invalid", `${name} has ${bytes.length} bytes, more than ${objectBytesMax}`);
      }
      return this.#publish(name, call, (file) => file.write(bytes, 0));
    });
  }

  read(name: string, signal?: AbortSignal): Promise<Uint8Array | undefined> {
    return this.#call("read", name, signal, async (call) => {
      // Opens the file each time, which makes NFS revalidate it.
      const file = await this.#openIfAny(name);
      if (file === undefined) return undefined;
      try {
        const bytes = await this.#readWhole(file, name);
        await this.#noteSeen(name, call);
        return bytes;
      } finally {
        // A read-only file is closed in the background.
        file.close().catch(() => {});
      }
    });
  }

  list(prefix: string, after: string, limit: number, signal?: AbortSignal): Promise<readonly SharedObject[]> {
    const directory = checkedPrefix(prefix);
    return this.#call("list", directory, signal, async (call) => {
      const listing = this.#listing?.after === after ? this.#listing : await this.#readDirectory(directory, after);
      this.#listing = undefined;
      const { leaves } = listing;
      const found: SharedObject[] = [];
      let { at } = listing;
      for (; at < leaves.length && found.length < limit; at++) {
        const name = `${directory}/${leaves[at]}`;
        call.progress();
        const stat = await this.#disk.stat(this.#path(name)).catch((error: unknown) => {
          if (isMissingFile(error)) return undefined;
          throw error;
        });
        if (stat?.kind === "file") found.push({ name, sizeBytes: stat.sizeBytes });
      }
      const last = found.at(-1);
      if (at < leaves.length && last !== undefined) this.#listing = { after: last.name, leaves, at };
      return found;
    });
  }

  remove(name: string, signal?: AbortSignal): Promise<void> {
    return this.#call("remove", name, signal, async (call) => {
      call.mayHaveHappened = true;
      try {
        await this.#disk.unlink(this.#path(name));
      } catch (error) {
        if (!isMissingFile(error)) throw error;
        await this.#checkStillHere();
        return;
      }
      const directory = parentOfName(name);
      if (!directory.includes("/")) return;
      // An epoch's directory is removed with its last slot; a concurrent create makes it again.
      await this.#disk.removeDirectory(this.#path(directory)).then(
        () => void this.#knownDirectories.delete(this.#path(directory)),
        () => {},
      );
    });
  }

  upload(name: string, path: string, signal?: AbortSignal): Promise<"created" | "exists"> {
    return this.#call("upload", name, signal, async (call) => {
      const source = await this.#localDisk.open(path, "read");
      try {
        return await this.#publish(name, call, (file) => copy(source, file, call));
      } finally {
        await source.close();
      }
    });
  }

  download(name: string, path: string, signal?: AbortSignal): Promise<{ readonly bytes: number } | undefined> {
    return this.#call("download", name, signal, async (call) => {
      const source = await this.#openIfAny(name);
      if (source === undefined) return undefined;
      try {
        const { sizeBytes } = await source.stat();
        const target = await this.#localDisk.open(path, "create");
        try {
          const bytes = await copy(source, target, call);
          if (bytes !== sizeBytes) {
            throw new HeadpondError(
              "unavailable",
              `${this.uri}: ${name}: read only ${bytes} of its ${sizeBytes} bytes`,
            );
          }
          await target.datasync();
        } catch (error) {
          await target.close();
          await this.#localDisk.unlink(path).catch(() => {});
          throw error;
        }
        await target.close();
        await this.#localDisk.syncDirectory(path.slice(0, Math.max(1, path.lastIndexOf("/"))));
        await this.#noteSeen(name, call);
        return { bytes: sizeBytes };
      } finally {
        await source.close();
      }
    });
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    await this.#temporaries.close();
  }

  async #readDirectory(directory: string, after: string): Promise<Listing> {
    try {
      const leaves = (await this.#disk.list(this.#path(directory))).filter(isSharedPart).sort();
      const next = after === "" ? 0 : leaves.findIndex((leaf) => `${directory}/${leaf}` > after);
      return { after, leaves, at: next < 0 ? leaves.length : next };
    } catch (error) {
      if (!isMissingFile(error)) throw error;
      await this.#checkStillHere();
      return { after, leaves: [], at: 0 };
    }
  }

  async #publish(
    name: string,
    call: WatchedCall,
    fill: (file: DiskFile) => Promise<unknown>,
  ): Promise<"created" | "exists"> {
    const temporary = await this.#temporaries.make(fill);
    try {
      call.progress();
      const directory = this.#path(parentOfName(name));
      const answer = await this.#link(temporary, name, directory, call);
      // Also if it exists: its creator may have died before it was durable, and later objects may depend on it.
      this.#names.mark(directory);
      for (const seen of this.#seen) this.#names.mark(seen);
      this.#seen.clear();
      await this.#names.settleAll();
      return answer;
    } finally {
      this.#temporaries.discard(temporary);
    }
  }

  async #link(temporary: string, name: string, directory: string, call: WatchedCall): Promise<"created" | "exists"> {
    for (let attempt = 1; ; attempt++) {
      try {
        // A concurrent removal can cause this error too.
        await this.#ensureDirectory(directory);
        call.progress();
        call.mayHaveHappened = true;
        await this.#disk.link(temporary, this.#path(name));
        return "created";
      } catch (error) {
        if (errnoOf(error) === "EEXIST") return "exists";
        if (refusedLinks.has(errnoOf(error) ?? "")) call.mayHaveHappened = false;
        if (errnoOf(error) !== "ENOENT" || attempt >= linkAttemptsMax) throw error;
        await this.#checkStillHere();
        this.#knownDirectories.delete(directory);
      }
    }
  }

  /** Creates a directory and its ancestors, each durably. */
  async #ensureDirectory(directory: string): Promise<void> {
    if (directory === this.#root || this.#knownDirectories.has(directory)) return;
    // The file that is written may be in the right directory still, and this path lead to another one by now.
    await this.#checkStillHere();
    await this.#disk.makeDirectory(directory);
    // Their creator may not have flushed them.
    for (let at = directory; at !== this.#root;) {
      at = at.slice(0, at.lastIndexOf("/"));
      this.#names.mark(at);
      await this.#names.settle(at);
    }
    if (this.#knownDirectories.size >= knownDirectoriesMax) this.#knownDirectories.clear();
    this.#knownDirectories.add(directory);
  }

  async #openIfAny(name: string): Promise<DiskFile | undefined> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#disk.open(this.#path(name), "read");
      } catch (error) {
        // NFS had cached a file that is gone. A retry makes its server resolve the name again.
        if (errnoOf(error) === "ESTALE" && attempt < openAttemptsMax) continue;
        if (!isMissingFile(error)) throw error;
        await this.#checkStillHere();
        return undefined;
      }
    }
  }

  /** Throws if the path now leads to another directory, where a missing name proves nothing. */
  async #checkStillHere(): Promise<void> {
    if (await this.#temporaries.isMarkerThere()) return;
    throw new HeadpondError(
      "unavailable",
      `${this.uri} is another directory than the one that was opened: it was unmounted, mounted over or replaced: mount it again and restart`,
    );
  }

  async #noteSeen(name: string, call: WatchedCall): Promise<void> {
    const directory = this.#path(parentOfName(name));
    // This may be one of this process's names that are not durable yet, and a read-back would treat it as written.
    if (this.#names.isPending(directory)) {
      await this.#names.settle(directory);
      return;
    }
    this.#seen.add(directory);
    if (this.#seen.size <= this.#limits.seenDirectoriesMax) return;
    for (const seen of this.#seen) this.#names.mark(seen);
    this.#seen.clear();
    call.progress();
    await this.#names.settleAll();
  }

  async #readWhole(file: DiskFile, name: string): Promise<Uint8Array> {
    // Reads the start concurrently with the size; for most objects that is everything.
    const beginning = this.#beginnings.pop() ?? Buffer.allocUnsafeSlow(beginningBytes);
    const [{ sizeBytes }, count] = await Promise.all([file.stat(), file.read(beginning, 0)]);
    if (sizeBytes > objectBytesMax) {
      throw new HeadpondError("corrupt", `${this.uri}: ${name} has ${sizeBytes} bytes, more than ${objectBytesMax}`);
    }
    const bytes = new Uint8Array(Buffer.allocUnsafeSlow(sizeBytes).buffer);
    bytes.set(beginning.subarray(0, Math.min(count, sizeBytes)));
    // Reuse the buffer only after success: the read of a failed call may still write to it.
    if (this.#beginnings.length < beginningsMax) this.#beginnings.push(beginning);
    if (count < sizeBytes) await this.#fill(file, bytes.subarray(count), count, name);
    return bytes;
  }

  async #fill(file: DiskFile, bytes: Uint8Array, position: number, name: string): Promise<void> {
    for (let filled = 0; filled < bytes.length;) {
      const count = await file.read(bytes.subarray(filled), position + filled);
      if (count === 0) {
        throw new HeadpondError(
          "unavailable",
          `${this.uri}: ${name}: read only ${filled} of its ${bytes.length} bytes`,
        );
      }
      filled += count;
    }
  }

  async #call<T>(
    what: string,
    name: string,
    signal: AbortSignal | undefined,
    body: (call: WatchedCall) => Promise<T>,
  ): Promise<T> {
    checkSharedName(name);
    if (this.#isClosed) throw new HeadpondError("cancelled", `${this.uri} is closed: ${what} ${name} was not begun`);
    return this.#watch.run(`${what} ${name}`, signal, body, (error, mayHaveHappened) =>
      translate(error, this.uri, `${what} ${name}`, mayHaveHappened),
    );
  }

  #path(name: string): string {
    return name === "" ? this.#root : `${this.#root}/${name}`;
  }
}

async function copy(source: DiskFile, target: DiskFile, call: WatchedCall): Promise<number> {
  const buffer = new Uint8Array(copyChunkBytes);
  for (let position = 0; ;) {
    const count = await source.read(buffer, position);
    if (count === 0) return position;
    await target.write(buffer.subarray(0, count), position);
    position += count;
    call.progress();
  }
}

/** After these errors the link certainly does not exist. After others, such as a silent server, it may. */
const refusedLinks: ReadonlySet<string> = new Set([
  "ENOSPC",
  "EDQUOT",
  "EACCES",
  "EPERM",
  "EROFS",
  "ENOENT",
  "EMLINK",
  "ENAMETOOLONG",
]);

function translate(error: unknown, store: string, what: string, mayHaveHappened: boolean): HeadpondError {
  const outcome = mayHaveHappened ? "unknown" : "none";
  if (error instanceof HeadpondError) {
    return error.outcome === outcome ? error : new HeadpondError(error.code, error.message, { cause: error, outcome });
  }
  const errno = errnoOf(error) ?? "";
  const text = `${store}: ${what}: ${messageOf(error)}`;
  if (errno === "ENOSPC" || errno === "EDQUOT") {
    return new HeadpondError("no-space", `${text}: free some space there`, { cause: error, outcome });
  }
  if (errno === "EACCES" || errno === "EPERM" || errno === "EROFS") {
    return new HeadpondError("denied", `${text}: this process must be able to write there`, { cause: error, outcome });
  }
  return new HeadpondError("unavailable", text, { cause: error, outcome });
}
