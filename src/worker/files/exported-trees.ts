/**
 * The exported trees of all cache directories, and the names that point to them. Makes, recovers and removes trees, and
 * keeps its tables in step with the disk. Callers run each change on the queue of its drive.
 *
 * After a power cut, the unsynced blocks of a file read as zeros. So a tree appears only once its files are durable,
 * unless a start waits for it, and gets its names only then in any case.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { errnoOf, messageOf } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { versionOfPath } from "../../base/models/hub-layout.ts";
import type { Path } from "../../base/path.ts";
import { watchedLinks } from "../../io/disk/watched-disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { DriveQueue } from "./drive-queue.ts";
import { type Drive, type ExportChecks, hasUnsyncedFiles, hideNames, makeDurable, type Tree } from "./export-checks.ts";
import type { LeaseStore } from "./lease-store.ts";
import { keyOf, ModelTrees, type TreeRecord } from "./model-tree.ts";
import { TreeUse, type TreeUseDependencies } from "./tree-use.ts";

export type ExportedTreesDependencies = TreeUseDependencies & { readonly logger: Logger };

type Listener = {
  /** A tree, its names or its use have changed. */
  readonly onChange: () => void;
  /** A drive that was behind takes changes again. */
  readonly onCaughtUp: () => void;
};

/** A waiting start repeats its request every few seconds. */
const awaitedForMs = 30_000;
const awaitedMax = 10_000;

export class ExportedTrees {
  /** Those in service, by the path of their cache directory. */
  readonly drives = new Map<string, Drive>();
  /** By `keyOf`. */
  readonly all = new Map<string, Tree>();
  readonly #byFile = new Map<FileVersionId, Set<Tree>>();
  /** The commit that each name or alias points to. */
  readonly names = new Map<string, Tree>();
  /** The aliases among `names`. */
  readonly aliases = new Set<string>();
  /** By subject. */
  readonly problems = new Map<string, string>();
  /** Undefined until the worker has a read guard. Until then nothing is handed out. */
  checks: ExportChecks | undefined;
  readonly use: TreeUse;
  readonly #deps: ExportedTreesDependencies;
  readonly #leases: LeaseStore;
  readonly #onChange: () => void;
  readonly #onCaughtUp: () => void;
  /** Models for which a start is waiting. */
  readonly #awaited: BoundedMap<Path, true>;
  /** Trees that are being made, by key. Drives work side by side, and a second tree would never be synced or removed. */
  readonly #making = new Map<string, Drive>();

  constructor(dependencies: ExportedTreesDependencies, leases: LeaseStore, { onChange, onCaughtUp }: Listener) {
    this.#deps = dependencies;
    this.#leases = leases;
    this.#onChange = onChange;
    this.#onCaughtUp = onCaughtUp;
    const expiry = { afterMs: awaitedForMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#awaited = new BoundedMap({ entriesMax: awaitedMax, expiry });
    this.use = new TreeUse({ ...dependencies, treesOf: (id) => this.treesOf(id), onChange });
  }

  /** A start waits for this model, so its directory must not wait for a sync. Returns whether that is a change. */
  noteAwaited(root: Path): boolean {
    const isNew = this.#awaited.get(root) === undefined;
    this.#awaited.set(root, true);
    return isNew;
  }

  /** The trees that link to the file. */
  treesOf(id: FileVersionId): Iterable<Tree> {
    return this.#byFile.get(id) ?? [];
  }

  hasFile(id: FileVersionId): boolean {
    return this.#byFile.has(id);
  }

  at(directory: string): Tree | undefined {
    const name = versionOfPath(directory);
    const tree = name && this.all.get(keyOf(name));
    return tree?.drive.trees.pathOf(tree.record) === directory ? tree : undefined;
  }

  /** Whether the cache still has the very files that the tree links to. */
  isIntact({ held }: Tree): boolean {
    return [...held].every(([id, file]) => this.#deps.cache.get(id) === file);
  }

  /** The drive with the largest file. Undefined unless all files are cached. */
  driveFor({ files }: TreeRecord): Drive | undefined {
    let largest: CachedFile | undefined;
    for (const [, id] of files) {
      const file = this.#deps.cache.get(id);
      if (file === undefined) return undefined;
      if (file.descriptor.sizeBytes > (largest?.descriptor.sizeBytes ?? -1)) largest = file;
    }
    return largest && this.drives.get(largest.directory.path);
  }

  async make(record: TreeRecord, drive: Drive): Promise<Tree | undefined> {
    const { cache, logger } = this.#deps;
    const { files, root, commit } = record;
    const { trees } = drive;
    const held = new Map<FileVersionId, CachedFile>();
    for (const [, id] of files) {
      const file = cache.get(id);
      if (file === undefined) return undefined;
      held.set(id, file);
    }
    // A drive that has returned to service may have a lease on a model that has moved to another.
    if ((this.all.get(keyOf(record))?.drive ?? this.#making.get(keyOf(record)) ?? drive) !== drive) return undefined;
    if (this.checks?.admit(record, [...held.values()]) !== true) return undefined;
    const isSynced = this.#awaited.get(root) === undefined;
    if (isSynced && hasUnsyncedFiles(held)) return undefined;
    const isInPlace = this.#leases.hasDirectory(trees.pathOf(record)) || this.all.get(keyOf(record))?.drive === drive;
    for (const file of held.values()) {
      file.acquire();
      file.wasExported = file.hasDataFile;
    }
    this.#making.set(keyOf(record), drive);
    try {
      // A withdrawn tree has kept its names if a program has it open.
      const former = this.all.get(keyOf(record));
      if (former !== undefined && hasUnsyncedFiles(held)) await hideNames({ ...former, use: undefined });
      await trees.make(record, held, { isInPlace, isSynced });
      this.problems.delete(root);
      // A file dropped meanwhile could not release a tree that did not exist yet.
      if ([...held.values()].some((file) => cache.get(file.id) !== file)) {
        if (!isInPlace) await trees.remove(record, held);
        return undefined;
      }
      logger.info("a model is there as files", { path: root, commit, directory: trees.pathOf(record) });
      this.#onChange();
      const tree = this.#add(record, drive, held, "offered");
      tree.isDurable = isSynced;
      await this.rebindLeases(tree);
      // A file that became suspect or durable while it was linked could not tell a tree that did not exist yet.
      if (!isSynced || !this.checks.admit(record, [...held.values()])) this.checks.checkSoon(tree);
      return tree;
    } catch (error) {
      this.fail(drive, root, error);
      return undefined;
    } finally {
      this.#making.delete(keyOf(record));
      for (const file of held.values()) file.release();
    }
  }

  /** Makes a former cluster's leases on an intact tree protect its current ids. Never rejects. */
  async rebindLeases({ record, drive: { trees }, held }: Tree): Promise<void> {
    const { clusterId } = this.#deps.cache;
    const directory = trees.pathOf(record);
    if (!this.#leases.all.some((lease) => lease.directory === directory && lease.clusterId !== clusterId)) return;
    const files = Array.from(held, ([id, { descriptor }]) => ({ id, sizeBytes: descriptor.sizeBytes }));
    await this.#leases.rebind(directory, { tree: record, files, clusterId });
  }

  #add(record: TreeRecord, drive: Drive, held: Tree["held"], state: Tree["state"]): Tree {
    const repaired = this.all.get(keyOf(record));
    if (repaired?.drive === drive) {
      repaired.held = held;
      return repaired;
    }
    const tree: Tree = {
      record,
      drive,
      clusterId: this.#deps.cache.clusterId,
      held,
      state,
      roots: new Set([record.root]),
      names: new Set(),
      isDurable: false,
      isRemoving: false,
      use: undefined,
      replacedMs: undefined,
      isUnwanted: false,
    };
    this.all.set(keyOf(record), tree);
    for (const [, id] of record.files) {
      const others = this.#byFile.get(id);
      if (others === undefined) this.#byFile.set(id, new Set([tree]));
      else others.add(tree);
    }
    return tree;
  }

  /** A model's name stays on its former commit until this one is durable. An alias is absent until then. */
  async point(tree: Tree, name = tree.record.name): Promise<void> {
    if (this.names.get(name) === tree || !this.all.has(keyOf(tree.record))) return;
    const { drive, record } = tree;
    try {
      const isShown = tree.state === "offered" && (await makeDurable(tree));
      if (tree.state === "offered" && !isShown && !this.aliases.has(name) && this.names.has(name)) return;
      if (isShown) await drive.trees.point(name, record);
      else await drive.trees.removeLink(name);
      const before = this.names.get(name);
      this.#lead(name, tree);
      if (before !== undefined && before.drive !== drive) void this.#removeFormerLink(before, name);
    } catch (error) {
      this.fail(drive, record.root, error);
    }
    this.#onChange();
  }

  /** Never rejects. */
  #removeFormerLink({ drive, record }: Tree, name: string): Promise<void> {
    return drive.queue.run(async () => {
      if (this.names.get(name)?.drive === drive) return;
      await drive.trees.removeLink(name).catch((error: unknown) => this.fail(drive, record.root, error));
    });
  }

  async removeLink(name: string): Promise<void> {
    const tree = this.names.get(name);
    await tree?.drive.trees.removeLink(name);
    if (this.names.get(name) !== tree) return;
    tree?.names.delete(name);
    this.names.delete(name);
    this.aliases.delete(name);
  }

  #lead(name: string, tree: Tree): void {
    // A former model name may now be a directory of versions.
    const parent = name.slice(0, Math.max(0, name.lastIndexOf("/")));
    this.names.get(parent)?.names.delete(parent);
    this.names.delete(parent);
    this.names.get(name)?.names.delete(name);
    this.names.set(name, tree);
    tree.names.add(name);
  }

  /** False, with the tree unchanged, if it is leased, a program has just opened it, or the disk refuses. Never rejects. */
  async remove(tree: Tree): Promise<boolean> {
    const { record, drive } = tree;
    const { trees } = drive;
    if (this.all.get(keyOf(record)) !== tree) return true;
    if (this.#leases.hasDirectory(trees.pathOf(record))) return false;
    const names = [...tree.names];
    tree.isRemoving = true;
    try {
      for (const name of names) await trees.removeLink(name);
      await this.use.check(tree);
      if (tree.use !== undefined) {
        const wasShown =
          tree.state === "offered" ? tree.isDurable : tree.use === "open" && !hasUnsyncedFiles(tree.held);
        if (wasShown) for (const name of names) await trees.point(name, record);
        return false;
      }
      await trees.remove(record, tree.held);
    } catch (error) {
      this.fail(drive, record.root, error);
      // The remaining links keep the space in use.
      tree.use = "linked";
      return false;
    } finally {
      tree.isRemoving = false;
    }
    this.#forget(tree);
    this.#deps.logger.info("a model is no longer there as files", { path: record.root, commit: record.commit });
    return true;
  }

  /**
   * Gives up a tree whose ids were those of a former cluster. Its directory stays for the programs that use it, and the
   * next export of its commit takes that over. False for any other tree. Never rejects.
   */
  async abandon(tree: Tree): Promise<boolean> {
    const { cache } = this.#deps;
    const { record, drive, held, clusterId } = tree;
    if (clusterId === cache.clusterId || this.isIntact(tree) || this.all.get(keyOf(record)) !== tree) return false;
    const confirmed = record.files.filter(([, id]) => cache.get(id) === held.get(id));
    await this.#leases.rebind(drive.trees.pathOf(record), {
      tree: { ...record, files: confirmed },
      files: [],
      clusterId,
    });
    for (const name of [...tree.names])
      await this.removeLink(name).catch((error) => this.fail(drive, record.root, error));
    this.#forget(tree);
    return true;
  }

  /** Forgets the trees of a failed directory, so that their models are exported elsewhere. */
  noteFailed({ path, disk }: CacheDirectory): void {
    const drive = this.drives.get(path);
    this.drives.delete(path);
    this.problems.delete(path);
    const lost = [...this.all.values()].filter((tree) => tree.drive === drive);
    const trees = new ModelTrees(path, { disk, links: this.#deps.links });
    // Its names would no longer follow their models. The drive may refuse this, or never answer.
    const hideAll = async (): Promise<void> => {
      for (const { record, names } of lost) {
        for (const name of names) await trees.removeLink(name);
        await trees.unlinkSnapshot(record);
      }
    };
    hideAll().catch(() => {});
    for (const tree of lost) {
      this.problems.delete(tree.record.root);
      this.#forget(tree);
    }
  }

  #forget(tree: Tree): void {
    if (this.all.get(keyOf(tree.record)) !== tree) return;
    for (const name of tree.names) this.names.delete(name);
    this.all.delete(keyOf(tree.record));
    for (const [, id] of tree.record.files) {
      const others = this.#byFile.get(id);
      others?.delete(tree);
      if (others?.size === 0) this.#byFile.delete(id);
    }
    this.#onChange();
  }

  async recover(directory: CacheDirectory): Promise<void> {
    const { cache, clock, links, logger } = this.#deps;
    const { path, disk, watchdog, boot } = directory;
    const trees = new ModelTrees(path, { disk, links: watchedLinks(links, watchdog.watch) });
    const drive = { directory, trees, queue: new DriveQueue(directory, clock, this.#onCaughtUp) };
    try {
      const leases = this.#leases.all.filter(({ cacheDirectory }) => cacheDirectory === path);
      const outdated = leases.map(({ tree }) => tree);
      const leased = this.#leases.all.map((lease) => lease.directory);
      const right = await trees.recover(cache, leased, (record) => outdated.push(record));
      const recovered = right
        .filter((record) => !this.all.has(keyOf(record)))
        .map((record) => {
          const held = record.files.flatMap(([, id]) => cache.get(id) ?? []);
          for (const file of held) file.wasExported = file.hasDataFile;
          return this.#add(record, drive, new Map(held.map((file) => [file.id, file])), "recovered");
        });
      for (const { tree, createdMs } of leases) {
        // A link to any other file than the cached one has holes only after a reboot. Otherwise it is the last good copy.
        const isOfThisBoot = createdMs >= (boot?.atMs ?? 0);
        await trees.removeFiles(tree, async (id, link) => {
          const file = cache.get(id);
          if (file?.isComplete === true) return false;
          return !isOfThisBoot || (file !== undefined && (await trees.isLinkOf(link, file)));
        });
      }
      for (const record of outdated) await this.#discardIncomplete(record);
      for (const { name, tree: target } of await trees.names()) {
        const tree = this.all.get(keyOf(target));
        if (tree?.drive === drive) this.#lead(name, tree);
        if (name !== target.name) this.aliases.add(name);
      }
      if (directory.state !== "failed") this.drives.set(path, drive);
      for (const tree of recovered) await this.#holdBack(tree);
    } catch (error) {
      logger.warn("models cannot be shown as files from this cache directory", { directory: path, error });
      this.problems.set(path, `${path}: models cannot be shown as files (${errnoOf(error) ?? String(error)})`);
    }
  }

  /** The checksums of their missing blocks are unknown, so they cannot be repaired while a program reads them. */
  async #discardIncomplete({ files }: TreeRecord): Promise<void> {
    const { cache, links } = this.#deps;
    for (const file of files.flatMap(([, id]) => cache.get(id) ?? [])) {
      if (!file.hasDataFile) continue;
      if (file.isComplete) file.wasExported = true;
      else if ((await links.isOpen(file.dataPath).catch(() => undefined)) !== false) {
        file.discard(new Error("it has lost blocks, and a program may have it open"));
      }
    }
  }

  /**
   * A tree of a previous run is not READY until it is verified, so a load of it verifies it first and shows why it waits.
   * Pinned files stay READY: they may be `workers://` replicas, which the masters would otherwise copy again.
   */
  async #holdBack(tree: Tree): Promise<void> {
    const unverified = [...tree.held.values()].filter((file) => !file.isFullyVerified());
    // After a clean stop only packed files are left, whose check takes no time.
    const isQuick = unverified.length < tree.held.size && unverified.every((file) => !file.hasDataFile);
    for (const file of isQuick ? [] : unverified) if (!file.isPinned) file.distrust();
    await this.use.check(tree);
    await hideNames(tree);
  }

  fail({ directory }: Drive, root: Path, error: unknown): void {
    if (errnoOf(error) === "EIO" || errnoOf(error) === "EROFS") directory.fail(error);
    if (directory.state === "failed") return;
    const reason = messageOf(error);
    if (!this.problems.has(root)) this.#deps.logger.warn("a model cannot be shown as files", { path: root, error });
    this.problems.set(root, `${root}: not shown as files: ${reason}`);
  }
}
