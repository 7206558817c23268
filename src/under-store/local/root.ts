/** The root directory of a `file://` store: maps keys to paths that stay inside it, and files to their versions. */

import { errnoOf, HeadpondError, isMissingFile } from "../../base/errors.ts";
import { fileSystemEtag, isSameFile } from "../../base/file-system-etag.ts";
import { isWithin, type Path, parentPath, relativePath } from "../../base/path.ts";
import type { Random } from "../../base/random.ts";
import { type FollowedLink, isRefusedLink, type LinkGuard, refusedLink } from "../../base/symlinks.ts";
import type { Disk, DiskFile, FileStat } from "../../io/disk/disk.ts";
import { CallerError, type ObjectInfo, unwrapCaller } from "../under-store.ts";
import { ignoreAbsence, translate } from "./errors.ts";

export type LocalRootOptions = {
  /** Absolute path of the directory. */
  readonly root: string;
  readonly links?: "inside" | "all";
  /** Files that have changed after this wall time have their change time in their etag. Default: none. */
  readonly changeTimeSinceMs?: number | undefined;
  readonly disk: Disk;
  readonly random: Random;
};

export const never = Number.POSITIVE_INFINITY;

export class LocalRoot {
  readonly uri: string;
  /** With all symbolic links resolved. */
  readonly path: string;
  guard: LinkGuard | undefined;
  readonly #disk: Disk;
  readonly #random: Random;
  readonly #links: "inside" | "all";
  readonly #changeTimeSinceMs: number;
  /** The root's file system as last seen, and those that it was mounted on. */
  #device: number | undefined;
  readonly #devicesBelow = new Set<number | undefined>();

  private constructor(options: LocalRootOptions, path: string) {
    this.uri = `file://${options.root}`;
    this.path = path;
    this.#disk = options.disk;
    this.#random = options.random;
    this.#links = options.links ?? "inside";
    this.#changeTimeSinceMs = options.changeTimeSinceMs ?? never;
  }

  /** Throws `not-found` or `not-a-directory` for an unusable root. */
  static async open(options: LocalRootOptions): Promise<LocalRoot> {
    const { root, disk } = options;
    try {
      const real = await disk.realPath(root);
      const stat = await disk.stat(real);
      if (stat.kind !== "directory") throw new HeadpondError("not-a-directory", `${root} is not a directory`);
      const opened = new LocalRoot(options, real);
      await opened.checkPresent();
      return opened;
    } catch (error) {
      if (errnoOf(error) === "ENOENT") {
        throw new HeadpondError("not-found", `${root} does not exist on this machine: make it, or correct the mount`);
      }
      throw translate(error, root);
    }
  }

  /** The real path of an existing key. */
  async resolve(key: string): Promise<string> {
    const path = await this.#disk.realPath(key === "" ? this.path : `${this.path}/${key}`);
    await this.checkAllowed(key, path);
    return path;
  }

  async checkAllowed(key: string, realPath: string, use: FollowedLink["use"] = "read"): Promise<void> {
    if (this.isAllowed(realPath)) return this.#askGuard(key, realPath, use);
    throw new HeadpondError("denied", `${key} is a link that leaves the mount: mount with links=all to follow it`);
  }

  /** The key of a real path, or the path itself if it is outside. */
  keyOf(realPath: string): string {
    return isWithin(realPath, this.path) ? relativePath(realPath as Path, this.path as Path) : realPath;
  }

  async #askGuard(key: string, realPath: string, use: FollowedLink["use"]): Promise<void> {
    const link = { key, target: this.keyOf(realPath), use };
    if (link.target !== key && (await this.guard?.(link)) === false) throw refusedLink(link);
  }

  /** For a change: the real path of the parent directory of `key`, which is created if `create` is set. */
  async resolveParent(key: string, create: boolean): Promise<string> {
    let directory = this.path;
    const names = key.split("/");
    for (const [i, name] of names.slice(0, -1).entries()) {
      const child = `${directory}/${name}`;
      let kind = await this.kindOf(child);
      if (kind === "absent" && create) {
        await this.#disk.makeDirectory(child);
        await this.#disk.syncDirectory(directory);
        kind = "directory";
      }
      if (kind !== "directory" && kind !== "absent" && create) {
        throw new HeadpondError("not-a-directory", `${key}: ${name} is not a directory`);
      }
      directory = await this.#disk.realPath(child);
      if (!this.isAllowed(directory)) {
        throw new HeadpondError("denied", `${key}: ${name} is a link that leaves the mount`);
      }
      if (directory !== child) await this.#askGuard(key, below(directory, names.slice(i + 1)), "write");
    }
    return directory;
  }

  /** For a change: the real paths of the directories above `key` that exist, deepest first. */
  async existingParents(key: string, atRefusedLink: "throw" | "stop" = "throw"): Promise<string[]> {
    const parents = [this.path];
    const names = key.split("/");
    for (const [i, name] of names.slice(0, -1).entries()) {
      const directory = await this.#disk.realPath(`${parents[0]}/${name}`).catch(ignoreAbsence);
      if (directory === undefined || (await this.kindOf(directory)) !== "directory") break;
      try {
        await this.checkAllowed(
          key,
          this.isAllowed(directory) ? below(directory, names.slice(i + 1)) : directory,
          "write",
        );
      } catch (error) {
        if (atRefusedLink === "stop" && isRefusedLink(error)) break;
        throw error;
      }
      parents.unshift(directory);
    }
    return parents;
  }

  async kindOf(path: string): Promise<FileStat["kind"] | "absent"> {
    try {
      return (await this.#disk.stat(path)).kind;
    } catch (error) {
      if (isMissingFile(error)) return "absent";
      throw error;
    }
  }

  isAllowed(realPath: string): boolean {
    return this.#links === "all" || isWithin(realPath, this.path);
  }

  /** A file system may be mounted late. Once it has been, whatever its bare mount point holds is not the store. */
  async checkPresent(): Promise<void> {
    const deviceOf = async (path: string) => (await this.#disk.space(path).catch(() => undefined))?.device;
    const stat = await this.#disk.stat(this.path).catch(() => undefined);
    const device = (await deviceOf(this.path)) ?? this.#device;
    if (stat?.kind !== "directory" || this.#devicesBelow.has(device))
      throw new HeadpondError("under-store", `${this.uri} is gone: is its file system mounted?`);
    if (device === this.#device) return;
    this.#device = device;
    for (let above = parentPath(this.path as Path); above !== undefined; above = parentPath(above)) {
      const other = await deviceOf(above);
      if (other !== undefined && other !== device) this.#devicesBelow.add(other);
    }
  }

  async createTemporary(directory: string): Promise<DiskFile> {
    for (let attempt = 1; ; attempt++) {
      const suffix = `${this.#random.uint32().toString(36)}${this.#random.uint32().toString(36)}`;
      try {
        return await this.#disk.open(`${directory}/.headpond-${suffix}.tmp`, "create");
      } catch (error) {
        if (errnoOf(error) !== "EEXIST" || attempt === 3) throw error;
      }
    }
  }

  infoOf(key: string, stat: FileStat): ObjectInfo {
    const etag = fileSystemEtag(stat, this.#changeTimeSinceMs);
    return { key, sizeBytes: stat.sizeBytes, etag, modifiedMs: Math.max(0, Math.floor(stat.modifiedMs)) };
  }

  /** The version of a file that has just got its name, and with it a new change time. */
  async named(path: string, written: ObjectInfo): Promise<ObjectInfo> {
    if (this.#changeTimeSinceMs === never) return written;
    const stat = await this.#disk.stat(path).catch(() => undefined);
    const info = stat && this.infoOf(written.key, stat);
    // If another program has replaced it already, the next sync finds that.
    return info !== undefined && isSameFile(info.etag, written.etag) ? info : written;
  }

  failure(error: unknown, key: string): unknown {
    if (error instanceof CallerError) return unwrapCaller(error);
    return translate(error, `${key === "" ? "/" : key} in ${this.uri}`);
  }
}

function below(directory: string, names: readonly string[]): string {
  return [directory === "/" ? "" : directory, ...names].join("/");
}
