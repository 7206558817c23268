/**
 * One commit of a model as an ordinary directory next to the cache: hard links to the cache's data files, and copies of
 * small and empty files, which have none. The directory appears and disappears atomically, by a rename.
 *
 * Hard links cannot cross file systems. If a model spans several disks, a file on another disk gets a hard link there,
 * under the same relative name, and a symbolic link here. Volumes rely on that name (kubernetes/csi/model-layers.ts).
 *
 *     files/org/name                       -> .versions/org/name/COMMIT      appears last, goes first
 *     files/.versions/org/name/COMMIT/...  the files
 *     files/.versions/org/name/COMMIT-SUBSET/...  only the files of a selection
 *     files/.versions/_local/name/HASH/COMMIT/...  a model that has only a path
 *     files/.hub/models--org--name/        refs/main, and snapshots/COMMIT -> the same directory: a cache of Hub clients
 *     files/.trees/ID.json                 the contents of each directory, for recovery
 *     files/.parts/ID/...                  files of a directory that is on another disk
 *
 * The contents of files are durable before a name leads to them. Directory entries are not synced: a power cut may lose
 * some, and each directory is then compared with the cache (docs/reference/model-files.md).
 */

import { errnoOf, HeadpondError, isMissingFile } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { FileVersionId } from "../../base/ids.ts";
import {
  directoryOfRepository,
  hubCacheDirectory,
  refOfLink,
  refPath,
  rejectedListName,
  snapshotPath,
  versionOfPath,
  versionPath,
  versionsDirectory,
} from "../../base/models/hub-layout.ts";
import { commitSource } from "../../base/models/name.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { closeAfter, type Disk, isFullDisk, readFully, readTextFile } from "../../io/disk/disk.ts";
import type { Links } from "../../io/disk/links.ts";
import { digestHex, xxh64 } from "../../io/hash/hash.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** A commit of a model, with its file versions by relative path. */
export type TreeRecord = {
  readonly format: 1;
  /** `org/name`, or `name`. */
  readonly name: string;
  readonly commit: string;
  /** Set if `files` are only those of a selection (`SelectionStatus.subset`). */
  readonly subset?: string;
  /** The first selection that has chosen them. */
  readonly selection?: FileSelection;
  /** The model's namespace path. */
  readonly root: Path;
  readonly files: readonly Entry[];
};

type Entry = readonly [path: string, id: FileVersionId];
export type Files = ReadonlyMap<FileVersionId, CachedFile>;
export type TreeName = Pick<TreeRecord, "name" | "commit" | "subset">;

/** The names of tree directories. */
const directoryPattern = new RegExp(`^${commitSource}(?:-[0-9a-f]+)?$`);
/** `org/name/version`. */
const nameDepth = 3;
/** `name` differs from the tree's own name for an alias. */
type NamedTree = { readonly name: string; readonly tree: TreeName };

/** Selects among the files that a version has in `.parts`. */
export type PartFilter = (id: FileVersionId, drive: string) => boolean;

/** `keptParts`: as for `remove`. */
type MakeOptions = {
  readonly isInPlace: boolean;
  readonly isSynced: boolean;
  readonly keptParts: PartFilter;
};

const recordBytesMax = 64 * 1024 * 1024;
/** Files that are linked, or trees that are recovered, at once. */
const parallelMax = 16;

export class ModelTrees {
  readonly path: string;
  readonly cacheDirectory: string;
  readonly #staging: string;
  readonly #records: string;
  readonly #disk: Disk;
  readonly #links: Links;
  #made = 0;
  #rejected: string | undefined;
  /** Per tree, the attributes with which each of its copied files last had the right bytes. */
  readonly #copies = new WeakMap<TreeRecord, Map<string, string>>();

  /** `directory`: a cache directory. */
  constructor(directory: string, { disk, links }: { readonly disk: Disk; readonly links: Links }) {
    this.cacheDirectory = directory;
    this.path = `${directory}/files`;
    this.#staging = `${this.path}/.new`;
    this.#records = `${this.path}/.trees`;
    this.#disk = disk;
    this.#links = links;
  }

  /** The directory of a commit. */
  pathOf(tree: TreeName): string {
    return `${this.path}/${versionPath(tree)}`;
  }

  /**
   * Returns the trees of a previous run that are still cached, and their names. Removes the `outdated` ones, except for
   * the `leased` directories, which a program may be reading. Needs no free space. Throws disk errors. `tidyHub` should
   * follow for each of the `repositories`. With more than `comparedMax` trees, only leased ones have their copies read.
   */
  async recover(cache: Pick<BlockCache, "get">, leased: readonly string[], comparedMax = Infinity) {
    const outdated: TreeRecord[] = [];
    await this.#disk.removeTree(this.#staging);
    const files = await this.#disk.makeDirectory(this.#records).then(
      () => this.#disk.list(this.#records),
      (error: Error) => (isFullDisk(error) ? [] : Promise.reject(error)),
    );
    const right: TreeRecord[] = [];
    const records = files.filter((name) => /^[0-9a-f]{40}\.json$/.test(name));
    const kept = new Set(leased);
    const matches = (record: TreeRecord): Promise<boolean> =>
      this.matches(record, cache, { skipsCopies: records.length > comparedMax && !kept.has(this.pathOf(record)) });
    await forEachConcurrently(records, parallelMax, async (file) => {
      const record = await this.#readRecord(`${this.#records}/${file}`).catch(() => undefined);
      if (record !== undefined && (await matches(record))) right.push(record);
      else {
        if (record !== undefined) outdated.push(record);
        await this.#disk.unlink(`${this.#records}/${file}`);
      }
    });
    for (const record of right) kept.add(this.pathOf(record));
    await this.#removeOthers(`${this.path}/${versionsDirectory}`, kept);
    const names = await this.#recoverNames(this.path, nameDepth);
    const hub = `${this.path}/${hubCacheDirectory}`;
    const repositories = (await this.#disk.list(hub).catch(() => [])).map((name) => `${hub}/${name}`);
    return { right, outdated, names, repositories };
  }

  /** Removes the dangling snapshots and refs of a repository in the Hub client cache. */
  async tidyHub(repository: string): Promise<void> {
    await this.#recoverNames(snapshotPath(repository), 1);
    await this.#tidyRefs(repository, refPath(repository));
    await this.#removeEmpty(snapshotPath(repository), parentOf(repository));
  }

  /** Unlinks files that have holes or were truncated from a directory that must stay. */
  async removeFiles(record: TreeRecord, isBroken: (entry: Entry, path: string) => unknown): Promise<void> {
    for (const [name, id] of record.files) {
      const path = `${this.pathOf(record)}/${name}`;
      if (await isBroken([name, id], path)) await this.#unlink(path);
    }
  }

  /** Whether `path` leads to the file's data file. Inode numbers are unique only within one file system. */
  async isLinkOf(path: string, { dataPath, directory }: CachedFile): Promise<boolean> {
    const [link, data] = await Promise.all([this.#disk.stat(path), directory.disk.stat(dataPath)]);
    if (link.inode !== data.inode || directory.path === this.cacheDirectory) return link.inode === data.inode;
    return (await this.#disk.space(path)).device === (await directory.disk.space(dataPath)).device;
  }

  /** Makes the copies of small files durable. The cache syncs the others. */
  async sync(record: TreeRecord, files: Files, path = this.pathOf(record)): Promise<void> {
    const copies = record.files.filter(([, id]) => files.get(id)?.blockCount === 1);
    await forEachConcurrently(copies, parallelMax, async ([name]) => {
      await closeAfter(await this.#disk.open(`${path}/${name}`, "read"), (file) => file.datasync());
    });
  }

  /** Removes the parts of all other trees. Call after all cache directories are recovered. */
  async keepParts(records: () => readonly TreeRecord[]): Promise<void> {
    const names = await this.#disk.list(`${this.path}/.parts`).catch(() => []);
    const kept = new Set(names.length === 0 ? [] : records().map(partsName));
    for (const name of names) {
      if (!kept.has(name)) await this.#disk.removeTree(`${this.path}/.parts/${name}`);
    }
  }

  /** Removes everything that this class created, and nothing else, so that no stale link keeps a file on disk. */
  async clear(): Promise<void> {
    if ((await this.#links.lstat(this.#records)) === undefined) return;
    for (const each of (await this.recover({ get: () => undefined }, [])).repositories) await this.tidyHub(each);
    await this.keepParts(() => []);
    await this.listRejected("");
    for (const name of [".new", ".trees", versionsDirectory, hubCacheDirectory, ".parts", ""]) {
      await this.#disk.removeDirectory(`${this.path}/${name}`).catch(() => {});
    }
  }

  /**
   * `files` must be complete, and protected from eviction until this resolves. With `isInPlace`, an existing directory
   * is repaired file by file, because a bind mount or a working directory would not follow its replacement. With
   * `isSynced`, the copies are durable before they appear. `former`: cached files that lose their link. Throws
   * disk errors.
   */
  make(record: TreeRecord, files: Files, how: MakeOptions, former: readonly CachedFile[] = []): Promise<void> {
    return relinking([...files.values(), ...former], () => this.#make(record, files, how));
  }

  async #make(record: TreeRecord, files: Files, { isInPlace, isSynced, keptParts }: MakeOptions): Promise<void> {
    const staged = await this.#spare();
    const path = this.pathOf(record);
    const folders = new Set(record.files.map(([name]) => `${staged}/${name}`.replace(/\/[^/]*$/, "")));
    try {
      for (const folder of folders) await this.#disk.makeDirectory(folder);
      await forEachConcurrently(record.files, parallelMax, async ([name, id]) => {
        const file = files.get(id);
        if (file === undefined) throw new HeadpondError("internal", `${name} of ${record.root} is not in the cache`);
        await this.#add(file, `${staged}/${name}`, partOf(record, file, name));
      });
      // The path of a lost data file may have led to its incomplete successor.
      for (const file of files.values()) if (file.isGone) throw file.goneError();
      if (isSynced) await this.sync(record, files, staged);
      await this.#replace(this.#recordPath(record), JSON.stringify(record), false);
      if (isInPlace && (await this.#links.lstat(path))?.kind === "directory")
        await this.#moveFiles(record, staged, path);
      else {
        await this.#disk.removeTree(path);
        await this.#disk.makeDirectory(parentOf(path));
        await this.#disk.rename(staged, path);
      }
    } catch (error) {
      await this.#disk.removeTree(staged).catch(() => {});
      if (!isInPlace) await this.#removeParts(record, files, keptParts).catch(() => {});
      throw error;
    }
  }

  /** Makes this tree the one that Hub clients see of its commit. */
  async linkSnapshot(tree: TreeName): Promise<void> {
    const { path, target } = this.#snapshotLink(tree);
    if ((await this.#links.target(path)) === target) return;
    await this.#disk.makeDirectory(parentOf(path));
    await this.#links.point(path, target, await this.#spare());
  }

  /** Hides the tree from Hub clients. */
  async unlinkSnapshot(tree: TreeName): Promise<void> {
    const { path, target } = this.#snapshotLink(tree);
    if ((await this.#links.target(path)) === target) await this.#unlink(path);
  }

  /**
   * Its names must be removed first. Programs with open files can keep reading. `files`: those it was built from. `kept`:
   * the parts of the version's other trees, which are in the same directories as its own.
   */
  async remove(record: TreeRecord, files: Files, kept: PartFilter): Promise<void> {
    await this.unlinkSnapshot(record);
    const going = await this.#spare();
    await this.#disk.rename(this.pathOf(record), going).catch(ignoreAbsent);
    await relinking(files.values(), async () => {
      await this.#disk.removeTree(going);
      await this.#removeParts(record, files, kept);
    });
    await this.#unlink(this.#recordPath(record));
    await this.#removeEmpty(parentOf(this.pathOf(record)), `${this.path}/${versionsDirectory}`);
  }

  /** Points `name` at the tree, for file readers and Hub clients. */
  async point(name: string, tree: TreeName): Promise<void> {
    const path = `${this.path}/${name}`;
    await this.#replace(refPath(this.#hubDirectory(name), refOfLink(name).ref), tree.commit, true);
    // A former model name may now be a directory of versions.
    if ((await this.#links.target(parentOf(path))) !== undefined) await this.#unlink(parentOf(path));
    await this.#disk.makeDirectory(parentOf(path));
    const up = "../".repeat(name.split("/").length - 1);
    await this.#links.point(path, `${up}${versionPath(tree)}`, `${this.#staging}/${++this.#made}`);
  }

  /** Whether all that `point` has created for the name is still there. */
  async isPointed(name: string, tree: TreeName): Promise<boolean> {
    const target = await this.#links.target(`${this.path}/${name}`);
    if (target?.endsWith(versionPath(tree)) !== true) return false;
    return (await this.#links.lstat(refPath(this.#hubDirectory(name), refOfLink(name).ref))) !== undefined;
  }

  /** Whether the directory and its record exist and match the cached files. Reads a copy only if it has changed. */
  async isIntact(record: TreeRecord, files: Files): Promise<boolean> {
    return (await this.#links.lstat(this.#recordPath(record))) !== undefined && this.matches(record, files);
  }

  /** Whether the directory has a file of the right size under each name. */
  async isWhole(record: TreeRecord, files: Files): Promise<boolean> {
    for (const [name, id] of record.files) {
      const found = await this.#disk.stat(`${this.pathOf(record)}/${name}`).catch(() => undefined);
      if (found?.sizeBytes !== files.get(id)?.descriptor.sizeBytes) return false;
    }
    return true;
  }

  listsRejected(text: string): boolean {
    return text === this.#rejected;
  }

  async listRejected(text: string): Promise<void> {
    const path = `${this.cacheDirectory}/${rejectedListName}`;
    await (text === "" ? this.#unlink(path) : this.#replace(path, text, true));
    this.#rejected = text;
  }

  async removeLink(name: string): Promise<void> {
    await this.#unlink(`${this.path}/${name}`);
    const refs = refPath(this.#hubDirectory(name));
    const ref = `${refs}/${refOfLink(name).ref}`;
    await this.#unlink(ref);
    await this.#removeEmpty(parentOf(ref), refs);
    await this.#removeEmpty(parentOf(`${this.path}/${name}`), this.path);
  }

  /** An unused name in the staging directory, which another program may have removed. */
  async #spare(): Promise<string> {
    await this.#disk.makeDirectory(this.#staging);
    return `${this.#staging}/${++this.#made}`;
  }

  #recordPath(record: TreeRecord): string {
    return `${this.#records}/${partsName(record)}.json`;
  }

  #snapshotLink(tree: TreeName): { readonly path: string; readonly target: string } {
    return { path: snapshotPath(this.#hubDirectory(tree.name), tree.commit), target: `../../../${versionPath(tree)}` };
  }

  #hubDirectory(name: string): string {
    return `${this.path}/${hubCacheDirectory}/${directoryOfRepository({ kind: "model", name: refOfLink(name).name })}`;
  }

  async #moveFiles({ files }: TreeRecord, from: string, to: string): Promise<void> {
    for (const [name] of files) {
      await this.#disk.makeDirectory(parentOf(`${to}/${name}`));
      const found = await this.#links.lstat(`${to}/${name}`);
      if (found?.kind === "directory") await this.#disk.removeTree(`${to}/${name}`);
      await this.#disk.rename(`${from}/${name}`, `${to}/${name}`);
    }
    await this.#disk.removeTree(from);
  }

  /** Parts on a failed or hung disk are left to `keepParts`. */
  async #removeParts(record: TreeRecord, files: Files, kept: PartFilter): Promise<void> {
    for (const directory of new Set(Array.from(files.values(), (file) => file.directory))) {
      const { path, disk } = directory;
      if (!directory.isUsable || path === this.cacheDirectory) continue;
      const keptIds = new Set(record.files.flatMap(([, id]) => (kept(id, path) ? id : [])));
      const parts = `${path}/files/.parts/${partsName(record)}`;
      if (keptIds.size === 0) await disk.removeTree(parts);
      else
        for (const [name, id] of record.files)
          if (!keptIds.has(id)) await disk.unlink(`${parts}/${name}`).catch(ignoreAbsent);
    }
  }

  /** `part`: the file's link on its own disk, if that is another one. */
  async #add(file: CachedFile, path: string, part: string): Promise<void> {
    const { descriptor } = file;
    if (file.hasDataFile) {
      try {
        return await this.#links.link(file.dataPath, path);
      } catch (error) {
        if (errnoOf(error) === "EXDEV" && file.directory.path !== this.cacheDirectory) {
          // A hang must count against the drive that has the file.
          const { disk } = file.directory;
          // Recovery empties this folder. Elsewhere, a link left by a crash would look like another program's.
          const spare = `${file.directory.path}/files/.new/${digestHex("sha1", part)}.${file.id}`;
          await disk.makeDirectory(parentOf(spare));
          await disk.makeDirectory(parentOf(part));
          await disk.unlink(spare).catch(ignoreAbsent);
          await disk.link(file.dataPath, spare);
          // An engine may be using the former link. A rename between links of one file leaves both.
          if (!file.isGone) await disk.rename(spare, part);
          await disk.unlink(spare).catch(ignoreAbsent);
          return await this.#links.point(path, part, `${this.#staging}/${++this.#made}`);
        }
        // The link count is limited; a small file can be copied instead.
        if (errnoOf(error) !== "EMLINK" || file.blockCount > 1) throw error;
      }
    }
    const bytes =
      file.blockCount === 0 ? new Uint8Array(0) : await file.readBlock(firstBlock, Buffer.alloc(descriptor.sizeBytes));
    await this.#write(path, bytes);
    await this.#links.setModified(path, descriptor.modifiedMs);
  }

  async #write(path: string, bytes: Uint8Array, { isSynced = false } = {}): Promise<void> {
    await closeAfter(await this.#disk.open(path, "create"), async (file) => {
      if (bytes.length > 0) await file.write(bytes, 0);
      if (isSynced) await file.datasync();
    });
  }

  async #replace(path: string, text: string, isSynced: boolean): Promise<void> {
    const spare = await this.#spare();
    await this.#write(spare, Buffer.from(text), { isSynced });
    await this.#disk.makeDirectory(parentOf(path));
    await this.#disk.rename(spare, path);
  }

  async #readRecord(path: string): Promise<TreeRecord | undefined> {
    if ((await this.#disk.stat(path)).sizeBytes > recordBytesMax) return undefined;
    const record = JSON.parse(await readTextFile(this.#disk, path)) as TreeRecord;
    return record.format === 1 && this.#recordPath(record) === path ? record : undefined;
  }

  /** Whether the directory matches complete cached files: the same inodes, or copies with the same bytes. */
  async matches(record: TreeRecord, cache: Pick<BlockCache, "get">, { skipsCopies = false } = {}): Promise<boolean> {
    for (const [name, id] of record.files) {
      const held = cache.get(id);
      if (held === undefined || !held.isComplete) return false;
      if (skipsCopies && !held.hasDataFile) continue;
      let path = `${this.pathOf(record)}/${name}`;
      const part = partOf(record, held, name);
      if (held.directory.path !== this.cacheDirectory && (await this.#links.target(path)) === part) path = part;
      const found = await this.#links.lstat(path);
      if (found?.kind !== "file" || found.sizeBytes !== held.descriptor.sizeBytes) return false;
      const isLinked = held.hasDataFile && (await this.#links.lstat(held.dataPath))?.inode === found.inode;
      if (isLinked && (path.startsWith(`${held.directory.path}/`) || (await this.isLinkOf(path, held)))) continue;
      if (held.blockCount > 1 || !(await this.#isCopy(record, path, held))) return false;
    }
    return true;
  }

  async #isCopy(record: TreeRecord, path: string, held: CachedFile): Promise<boolean> {
    if (held.blockCount === 0) return true;
    const known = this.#copies.getOrInsertComputed(record, () => new Map<string, string>());
    const { inode, modifiedMs, changedMs } = await this.#disk.stat(path);
    const attributes = `${inode} ${modifiedMs} ${changedMs}`;
    if (known.get(path) === attributes) return true;
    const bytes = Buffer.alloc(held.descriptor.sizeBytes);
    await closeAfter(await this.#disk.open(path, "read"), (file) => readFully(file, bytes, 0));
    if (!held.has(firstBlock) || Buffer.compare(xxh64(bytes), held.checksum(firstBlock)) !== 0) return false;
    known.set(path, attributes);
    return true;
  }

  /** Removes the commit directories below `path` that are not in `kept`. Returns whether it has kept any. */
  async #removeOthers(path: string, kept: ReadonlySet<string>, depth = nameDepth + 1, atOnce = parallelMax) {
    let hasKept = false;
    await this.#forEachIn(path, atOnce, async (child, name, part): Promise<void> => {
      if (kept.has(child)) hasKept = true;
      else if (directoryPattern.test(name) || depth === 1) await this.#disk.removeTree(child);
      else if (await this.#removeOthers(child, kept, depth - 1, part)) hasKept = true;
      else await this.#removeEmpty(child, path);
    });
    return hasKept;
  }

  /** Returns the names below `path`. Removes dangling ones. */
  async #recoverNames(path: string, depth: number, atOnce = parallelMax): Promise<NamedTree[]> {
    const names: NamedTree[] = [];
    await this.#forEachIn(path, atOnce, async (child, name, part) => {
      const target = await this.#links.target(child);
      if (target !== undefined) {
        const tree = versionOfPath(target);
        if (tree === undefined) return;
        if (await this.#leadsSomewhere(child)) names.push({ name: child.slice(this.path.length + 1), tree });
        else await this.#unlink(child);
      } else if (depth > 1 && !name.startsWith(".")) {
        const below = await this.#recoverNames(child, depth - 1, part);
        for (const each of below) names.push(each);
        if (below.length === 0) await this.#removeEmpty(child, path);
      }
    });
    return names;
  }

  /** `part`: what is left of `atOnce` for the entries of each entry. */
  async #forEachIn(path: string, atOnce: number, visit: (child: string, name: string, part: number) => Promise<void>) {
    const names = await this.#disk.list(path).catch(() => []);
    const count = Math.min(names.length, atOnce);
    await forEachConcurrently(names, count, (name) => visit(`${path}/${name}`, name, Math.floor(atOnce / count)));
  }

  async #tidyRefs(repository: string, directory: string): Promise<void> {
    for (const name of await this.#disk.list(directory).catch(() => [])) {
      const ref = `${directory}/${name}`;
      if ((await this.#links.lstat(ref))?.kind === "directory") await this.#tidyRefs(repository, ref);
      else if (!(await this.#leadsSomewhere(snapshotPath(repository, await readTextFile(this.#disk, ref)))))
        await this.#unlink(ref);
    }
    await this.#removeEmpty(directory, parentOf(directory));
  }

  async #leadsSomewhere(path: string): Promise<boolean> {
    return (await this.#disk.stat(path).catch(() => undefined)) !== undefined;
  }

  #unlink(path: string): Promise<void> {
    return this.#disk.unlink(path).catch(ignoreAbsent);
  }

  /** Removes empty directories from `path` upwards, stopping below `end`. */
  async #removeEmpty(path: string, end: string): Promise<void> {
    for (let at = path; at !== end && at.startsWith(end); at = parentOf(at)) {
      if ((await this.#disk.removeDirectory(at).catch(() => false)) === false) return;
    }
  }
}

/** Runs a change to the hard links of the files, so that the cache does not take it for another program's. */
function relinking(files: Iterable<CachedFile>, change: () => Promise<void>): Promise<void> {
  const linked = [...files].filter(({ hasDataFile }) => hasDataFile);
  const { promise: changed, resolve } = Promise.withResolvers<void>();
  let waiting = linked.length;
  const begin = (): Promise<void> => {
    if (--waiting === 0) resolve(change());
    return changed;
  };
  if (waiting === 0) return change();
  return Promise.allSettled(linked.map((file) => file.relink(begin))).then(() => changed);
}

const firstBlock = 0 as Parameters<CachedFile["readBlock"]>[0];

/** The hard link of a file that is on a different disk than its tree. */
function partOf(record: TreeRecord, { directory }: CachedFile, name: string): string {
  return `${directory.path}/files/.parts/${partsName(record)}/${name}`;
}

/** Unique among the trees of a worker. */
export function keyOf({ name, commit, subset }: TreeName): string {
  return subset === undefined ? `${name}@${commit}` : `${name}@${commit}-${subset}`;
}

function partsName(tree: TreeName): string {
  return digestHex("sha1", keyOf(tree));
}

function parentOf(path: string): string {
  return path.slice(0, path.lastIndexOf("/"));
}

function ignoreAbsent(error: unknown): void {
  if (!isMissingFile(error)) throw error;
}
