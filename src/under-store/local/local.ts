/**
 * A directory as an under store: a local disk or any mounted file system (NFS, Lustre, ...) that masters and workers
 * see under the same path.
 *
 * The etag is made of the file's attributes (base/file-system-etag.ts). It is checked before each range read and after
 * each block, which detects concurrent changes, except two of equal size within one tick of the file system's clock.
 * Writes go to a temporary file, are flushed, and get their name atomically.
 *
 * Symbolic links are followed only inside the mount unless `links=all` is set, and only if the guard of
 * `restrictLinks` agrees. Each call checks again, but Node has no `openat`: a user with write access to the directory can
 * still win a race between the check and the system call.
 */

import { defined } from "../../base/defined.ts";
import { errnoOf, HeadpondError, isMissingFile, messageOf, throwIfCancelled } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { isWithin, lastName } from "../../base/path.ts";
import { isRefusedLink, type LinkGuard, type LinkUse } from "../../base/symlinks.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { type RemoveOptions, type RenameOptions, requireEtag } from "../conditions.ts";
import { checkNotReserved, isStagedName } from "../staging.ts";
import {
  type CallOptions,
  checkFileKey,
  checkKey,
  type LinkSearch,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type ObjectInfo,
  pageLimit,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  type WriteOptions,
} from "../under-store.ts";
import { ignoreAbsence } from "./errors.ts";
import { fill } from "./fill.ts";
import { entriesPassedBy, findLinks, findRefusedLinks } from "./links.ts";
import { isTemporaryName, LocalListings } from "./listings.ts";
import { LocalReads } from "./reads.ts";
import type { LocalRootOptions } from "./root.ts";
import { LocalRoot } from "./root.ts";
import { LocalStaging } from "./staging.ts";

export type LocalUnderStoreDependencies = LocalRootOptions & { readonly logger: Logger };

/** Concurrent `stat` calls per listing page. */
const statsActiveMax = 32;

export class LocalUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits = {
    writable: true,
    rename: "atomic",
    listsAllMetadata: true,
    streamsRanges: true,
  };
  readonly staging: LocalStaging;
  readonly #root: LocalRoot;
  readonly #disk: Disk;
  readonly #logger: Logger;
  readonly #listings: LocalListings;
  readonly #reads: LocalReads;

  private constructor({ disk, random, logger }: LocalUnderStoreDependencies, root: LocalRoot) {
    this.uri = root.uri;
    this.staging = new LocalStaging({ root, disk, random, head: (key) => this.head(key) });
    this.#root = root;
    this.#disk = disk;
    this.#logger = logger;
    this.#listings = new LocalListings(disk);
    this.#reads = new LocalReads(root, disk);
  }

  /** Throws `not-found` or `not-a-directory` for an unusable root. */
  static async open(dependencies: LocalUnderStoreDependencies): Promise<LocalUnderStore> {
    return new LocalUnderStore(dependencies, await LocalRoot.open(dependencies));
  }

  async list(directoryKey: string, options: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    throwIfCancelled(options.signal);
    try {
      if (directoryKey === "") await this.#root.checkPresent();
      if (options.noFollow === true && (await this.#isLink(directoryKey))) return { entries: [], skipped: 0 };
      const directory = await this.#root.resolve(directoryKey);
      const limit = pageLimit(options.limit);
      const { names, next, unreadable } = await this.#listings.page(directory, options.continuation, limit);
      const entries: ListEntry[] = [];
      let skipped = unreadable;
      for (let at = 0; at < names.length; at += statsActiveMax) {
        throwIfCancelled(options.signal);
        const found = await Promise.all(
          names.slice(at, at + statsActiveMax).map((name) => this.#statEntry(directory, directoryKey, name, options)),
        );
        for (const entry of found) {
          if (entry === "skipped") skipped++;
          else if (entry !== "gone") entries.push(entry);
        }
      }
      return { entries, skipped, ...defined({ next }) };
    } catch (error) {
      if (this.#skipsLink(error, directoryKey)) return { entries: [], skipped: 1 };
      throw this.#root.failure(error, directoryKey);
    }
  }

  async head(key: string, options: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    throwIfCancelled(options.signal);
    try {
      if (key === "") await this.#root.checkPresent();
      const stat = await this.#disk.stat(await this.#root.resolve(key));
      if (stat.kind === "other" || isTemporaryName(lastName(key))) return undefined;
      return stat.kind === "directory"
        ? { kind: "directory", key }
        : { kind: "file", info: this.#root.infoOf(key, stat) };
    } catch (error) {
      if (key !== "" && isMissingFile(error)) return undefined;
      // A refusal would tell which names exist behind the link.
      if (this.#skipsLink(error, key)) return undefined;
      throw this.#root.failure(error, key);
    }
  }

  read(key: string, options: ReadOptions): Promise<void> {
    return this.#reads.read(key, options);
  }

  readWhole(
    files: readonly Pick<ObjectInfo, "key" | "sizeBytes" | "etag">[],
    signal?: AbortSignal,
  ): Promise<readonly (Uint8Array | undefined)[]> {
    return this.#reads.readWhole(files, signal);
  }

  async write(key: string, options: WriteOptions): Promise<ObjectInfo> {
    const { ifAbsent = false, signal } = options;
    checkFileKey(key);
    checkNotReserved(key, isTemporaryName);
    throwIfCancelled(signal);
    try {
      const directory = await this.#root.resolveParent(key, true);
      const path = `${directory}/${lastName(key)}`;
      // Fail before reading the body if the final rename would fail.
      const kind = await this.#root.kindOf(path);
      if (kind === "directory") throw new HeadpondError("is-a-directory", `${key} is a directory`);
      if (ifAbsent && kind !== "absent") throw new HeadpondError("already-exists", `${key} already exists`);
      const temporary = await this.#root.createTemporary(directory);
      try {
        const stat = await fill(this.#disk, temporary, key, options);
        throwIfCancelled(signal);
        return await this.staging.moveIntoPlace(temporary.path, directory, this.#root.infoOf(key, stat), ifAbsent);
      } catch (error) {
        await this.#disk.unlink(temporary.path).catch(() => {});
        throw error;
      }
    } catch (error) {
      throw this.#root.failure(error, key);
    }
  }

  async makeDirectory(key: string, options: CallOptions = {}): Promise<void> {
    checkKey(key);
    checkNotReserved(key, isTemporaryName);
    throwIfCancelled(options.signal);
    try {
      if (key !== "") await this.#root.resolveParent(`${key}/_`, true);
    } catch (error) {
      throw this.#root.failure(error, key);
    }
  }

  async remove(key: string, options: RemoveOptions = {}): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(options.signal);
    try {
      const directory = await this.#root.resolveParent(key, false);
      const path = `${directory}/${lastName(key)}`;
      const stat = await this.#disk.stat(path).catch(ignoreAbsence);
      if (stat?.kind === "directory") throw new HeadpondError("is-a-directory", `${key} is a directory`);
      // File systems have no conditional unlink or rename, so the check comes directly before the call.
      if (stat !== undefined) requireEtag(key, this.#root.infoOf(key, stat).etag, options);
      await this.#disk.unlink(path);
      await this.#disk.syncDirectory(directory);
    } catch (error) {
      if (!isMissingFile(error)) throw this.#root.failure(error, key);
    }
  }

  async removeDirectory(key: string, options: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(options.signal);
    try {
      const directory = await this.#root.resolveParent(key, false);
      const path = `${directory}/${lastName(key)}`;
      if (await this.#isLink(key)) {
        await this.#disk.unlink(path);
        return await this.#disk.syncDirectory(directory);
      }
      const kind = await this.#root.kindOf(path);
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
      if (!isMissingFile(error)) throw this.#root.failure(error, key);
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
      const fromDirectory = await this.#root.resolveParent(from, false);
      const source = `${fromDirectory}/${lastName(from)}`;
      if ((await this.#root.kindOf(source)) === "absent")
        throw new HeadpondError("not-found", `${from} does not exist`);
      const toDirectory = await this.#root.resolveParent(to, true);
      if (options.ifEtag !== undefined)
        requireEtag(from, this.#root.infoOf(from, await this.#disk.stat(source)).etag, options);
      await this.#disk.rename(source, `${toDirectory}/${lastName(to)}`);
      await this.#disk.syncDirectory(toDirectory);
      if (toDirectory !== fromDirectory) await this.#disk.syncDirectory(fromDirectory);
    } catch (error) {
      throw this.#root.failure(error, `${from} to ${to}`);
    }
  }

  async findLinks(directoryKey: string, search: LinkSearch): Promise<LinkUse[]> {
    checkKey(directoryKey);
    try {
      return await findLinks(this.#disk, this.#root, directoryKey, search);
    } catch (error) {
      throw this.#root.failure(error, directoryKey);
    }
  }

  restrictLinks(guard: LinkGuard): void {
    this.#root.guard = guard;
  }

  async refusedLinks(directoryKey: string): Promise<string[]> {
    checkKey(directoryKey);
    try {
      if (directoryKey === "") await this.#root.checkPresent();
      return await findRefusedLinks(this.#disk, this.#root, directoryKey);
    } catch (error) {
      if (isMissingFile(error)) await this.#root.checkPresent();
      throw this.#root.failure(error, directoryKey);
    }
  }

  async linksOfModel(directoryKey: string, folders: readonly string[]): Promise<string[]> {
    checkKey(directoryKey);
    const links: string[] = [];
    try {
      const directory = await this.#root.resolve(directoryKey);
      for (const folder of this.#disk.statUnlinked === undefined ? [] : folders) {
        const names = (await this.#disk.list(`${directory}/${folder}`).catch(ignoreAbsence)) ?? [];
        await forEachConcurrently(names, statsActiveMax, async (name) => {
          const stat = await this.#disk.statUnlinked?.(`${directory}/${folder}${name}`).catch(() => "gone");
          if (stat === undefined) links.push(folder + name);
        });
      }
      return links.sort();
    } catch (error) {
      throw this.#root.failure(error, directoryKey);
    }
  }

  async isBehindLink(key: string): Promise<boolean> {
    checkKey(key);
    try {
      return this.#root.keyOf(await this.#root.resolve(key)) !== key;
    } catch (error) {
      // A file system that is gone says nothing about its links.
      if (isMissingFile(error)) await this.#root.checkPresent();
      throw this.#root.failure(error, key);
    }
  }

  localPath(key: string): string {
    return `${this.#root.path}/${key}`;
  }

  async entriesPassed(directoryKey: string, paths: readonly string[], options: CallOptions = {}): Promise<string[]> {
    checkKey(directoryKey);
    try {
      return await entriesPassedBy(this.#disk, await this.#root.resolve(directoryKey), paths, options);
    } catch (error) {
      throw this.#root.failure(error, directoryKey);
    }
  }

  async close(): Promise<void> {
    this.#listings.clear();
    this.#reads.releaseBuffers();
  }

  async #isLink(key: string): Promise<boolean> {
    if (key === "" || this.#disk.statUnlinked === undefined) return false;
    const directory = await this.#root.resolveParent(key, false);
    return (await this.#disk.statUnlinked(`${directory}/${lastName(key)}`)) === undefined;
  }

  #skipsLink(error: unknown, objectKey: string): boolean {
    if (!isRefusedLink(error)) return false;
    this.#logger.warn("under store: skipped a name", { uri: this.uri, objectKey, why: messageOf(error) });
    return true;
  }

  /** Stats one name of a listing. Skips and logs links that leave the mount or loop, and special files. */
  async #statEntry(
    directory: string,
    directoryKey: string,
    name: string,
    { noFollow }: ListOptions,
  ): Promise<ListEntry | "skipped" | "gone"> {
    const key = directoryKey === "" ? name : `${directoryKey}/${name}`;
    try {
      let path = `${directory === "/" ? "" : directory}/${name}`;
      let stat = await this.#disk.statUnlinked?.(path);
      if (stat === undefined) {
        if (noFollow === true && this.#disk.statUnlinked !== undefined) return { kind: "directory", key };
        path = await this.#disk.realPath(path);
        stat = await this.#disk.stat(path);
      }
      const isLoop = stat.kind === "directory" && isWithin(directory, path);
      if (stat.kind === "other" || isLoop || !this.#root.isAllowed(path)) {
        const why = isLoop
          ? "a link to its own ancestor"
          : stat.kind === "other"
            ? "not a file"
            : "a link out of the mount";
        this.#logger.warn("under store: skipped a name", { uri: this.uri, objectKey: key, why });
        return "skipped";
      }
      await this.#root.checkAllowed(key, path);
      return stat.kind === "directory"
        ? { kind: "directory", key }
        : { kind: "file", info: this.#root.infoOf(key, stat) };
    } catch (error) {
      if (this.#skipsLink(error, key)) return "skipped";
      if (!isMissingFile(error) && errnoOf(error) !== "ELOOP") throw error;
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
}
