/**
 * The only writer of `files/`. It passes events to the core, runs the resulting actions on the queue of each tree's
 * drive, and feeds their results back. It also compares all trees with the cache in turn.
 */

import { assert, present } from "../../base/assert.ts";
import { errnoOf, messageOf } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Links } from "../../io/disk/links.ts";
import { watchedLinks } from "../../io/disk/watched-disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import { State, type Tree } from "./core/state.ts";
import { type Action, type Event, type Findings, step, type TreeEvent } from "./core/step.ts";
import { isAwaited, type Removal } from "./core/wanted.ts";
import { DriveQueue } from "./drive-queue.ts";
import {
  cachedFiles,
  driveOfLargest,
  inspect,
  isIntact,
  mayHavePart,
  namedFiles,
  needsOtherDrive,
} from "./findings.ts";
import { type LeaseStore, sizedFiles } from "./lease-store.ts";
import { type Files, keyOf, ModelTrees, type PartFilter, type TreeName, type TreeRecord } from "./model-tree.ts";
import { recoverTrees } from "./recovery.ts";
import { findUse } from "./tree-use.ts";
import { type ExportGuard, VerificationPasses, type VerificationPassLimits } from "./verification-passes.ts";

export type ReconcilerLimits = VerificationPassLimits & {
  /** Interval between rounds that compare directories with the cache, and the files that one round compares. */
  readonly compareMs: number;
  readonly comparedFilesMax: number;
  /** How long a commit stays after it was replaced. */
  readonly replacedKeptMs: number;
  /** Recovered trees, and Hub repositories, that are put right before their drive serves. The others follow. */
  readonly settledFirst: number;
};

type Drive = { readonly directory: CacheDirectory; readonly trees: ModelTrees; readonly queue: DriveQueue };

type Dependencies = {
  readonly cache: BlockCache;
  readonly links: Links;
  readonly leases: LeaseStore;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: ReconcilerLimits;
  /** The listed trees or their use may have changed. */
  readonly onReport: () => void;
  /** Changes that were skipped can be made now. */
  readonly onCaughtUp: () => void;
};

export class Reconciler {
  readonly state = new State();
  /** By the path of their cache directory. */
  readonly drives = new Map<string, Drive>();
  /** By subject. */
  readonly problems = new Map<string, string>();
  /** The last text of `listRejected`, which a full or slow drive may lack. */
  rejected: string | undefined;
  /** Undefined until the worker has a read guard. Until then nothing is handed out. */
  verifier: { readonly guard: ExportGuard; readonly passes: VerificationPasses } | undefined;
  readonly #deps: Dependencies;
  readonly #queuedChecks = new Map<Tree, { readonly isForStart: boolean; readonly checked: Promise<unknown> }>();
  readonly #pauses = new Set<{ readonly ids: ReadonlySet<FileVersionId>; hasSkipped: boolean }>();
  #change = Promise.withResolvers<void>();
  #timer: Timer | undefined;
  #isClosed = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Resolves when a tree changes its stage or its report, or a verification ends. */
  get changed(): Promise<void> {
    return this.#change.promise;
  }

  /** Starts to verify and offer the recovered trees, those with a lease or a pin first. */
  start(guard: ExportGuard): void {
    const onEnded = (directory: string): void => {
      const tree = this.state.trees.get(directory);
      if (tree !== undefined) void this.check(tree);
      this.#wake();
    };
    this.verifier = { guard, passes: new VerificationPasses({ ...this.#deps, guard, onEnded }) };
    const rank = (tree: Tree): number =>
      Number(this.#isLeased(tree) || [...tree.held.values()].some((file) => file.isPinned));
    for (const tree of [...this.state.trees.values()].sort((a, b) => rank(b) - rank(a))) void this.check(tree);
    this.#scheduleRound(this.state.trees.values(), 0);
  }

  /** For events from outside a drive's queue. */
  note(event: Event): void {
    assert(this.#step(event).length === 0, `${event.kind} needs no disk`);
  }

  /** Brings a tree up to date. Never rejects. */
  check(tree: Tree): Promise<unknown> {
    if (this.verifier === undefined || this.#isClosed) return Promise.resolve();
    const isForStart = this.#isAwaited(tree);
    const queued = this.#queuedChecks.get(tree);
    if (queued !== undefined && (queued.isForStart || !isForStart)) return queued.checked;
    const checked = this.driveOf(tree).queue[isForStart ? "run" : "runLater"](async () => {
      this.#queuedChecks.delete(tree);
      if (!this.#isClosed || tree.stage !== "recovered") await this.#run([{ kind: "inspect", tree }]);
    });
    this.#queuedChecks.set(tree, { isForStart, checked });
    return checked;
  }

  inspect(tree: Tree): Promise<Findings> {
    const { guard } = present(this.verifier, "a read guard");
    const parts = { cache: this.#deps.cache, guard, trees: this.driveOf(tree).trees };
    return inspect(tree, this.#isLeased(tree), { ...parts, homeOf: () => this.homeOf(tree.record) });
  }

  /**
   * The drive on which a version's directory belongs: that of its largest file, unless linking it there would take a
   * file from the holder of a lease. Undefined unless all its files are cached.
   */
  homeOf(record: TreeRecord): string | undefined {
    const files = cachedFiles(this.#deps.cache, record);
    const usual = files && driveOfLargest(files);
    if (files === undefined || usual === undefined) return undefined;
    const taken = this.treesOf(record).filter((tree) => this.#isLeased(tree) && needsOtherDrive(tree, files));
    const others = [...this.drives].flatMap(([path, { directory }]) => (directory.isUsable ? path : []));
    return [usual, ...others].find((path) => !taken.some(({ drive }) => drive === path)) ?? usual;
  }

  /** The directories of a version on all drives. */
  treesOf(name: TreeName): Tree[] {
    return [...this.drives.values()].flatMap(({ trees }) => this.state.trees.get(trees.pathOf(name)) ?? []);
  }

  /** Exports a version if its files are cached and it may replace its directories. Returns its current tree, in any stage. */
  async plan(record: TreeRecord, isForStart: boolean, mayReplace: (tree: Tree) => boolean): Promise<Tree | undefined> {
    const { cache } = this.#deps;
    const { clusterId } = cache;
    const files = cachedFiles(cache, record) ?? new Map<never, never>();
    if (isForStart) cache.hungDrives.displace([...files.values()]);
    const drive = this.drives.get(this.homeOf(record) ?? "");
    await drive?.queue[isForStart ? "run" : "runBriefly"](async () => {
      const { path } = drive.directory;
      if (this.#isClosed || this.homeOf(record) !== path) return;
      if (!this.treesOf(record).every(mayReplace)) return;
      const pause = [...this.#pauses].find(({ ids }) => record.files.some(([, id]) => ids.has(id)));
      if (pause !== undefined && !isForStart) {
        pause.hasSkipped = true;
        return;
      }
      const directory = drive.trees.pathOf(record);
      this.note({ kind: "planned", identity: { directory, drive: path, record, clusterId } });
      const tree = present(this.state.trees.get(directory), "the planned tree");
      if (isForStart) {
        this.note({ kind: "started", tree });
        cache.hungDrives.recall(tree.held);
      }
      await this.#run([{ kind: "inspect", tree }]);
    });
    return this.state.current.get(keyOf(record));
  }

  /** Until disposal, only a start exports these files. The masters list a model as READY while it is being evicted. */
  pauseExports(ids: readonly FileVersionId[]): Disposable {
    const pause = { ids: new Set(ids), hasSkipped: false };
    this.#pauses.add(pause);
    return {
      [Symbol.dispose]: () => {
        this.#pauses.delete(pause);
        if (pause.hasSkipped) this.#deps.onCaughtUp();
      },
    };
  }

  /** Removes the tree unless it must stay. Never rejects. */
  async remove(tree: Tree, removal: Removal): Promise<void> {
    await this.driveOf(tree).queue[removal === "sweep" ? "runBriefly" : "run"](async () => {
      await this.#run([{ kind: "find use", tree }]);
      await this.#run(this.#step({ kind: "unwanted", tree, removal }));
    });
  }

  driveOf({ drive }: Tree): Drive {
    return present(this.drives.get(drive), "the drive of a tree");
  }

  /** Takes a drive into service. Never rejects. */
  async recover(directory: CacheDirectory): Promise<void> {
    const { clock, limits, links, leases, logger, onCaughtUp } = this.#deps;
    const { path, disk, watchdog } = directory;
    const trees = new ModelTrees(path, { disk, links: watchedLinks(links, watchdog.watch) });
    const queue = new DriveQueue(directory, clock, onCaughtUp);
    const warn = (error: unknown): void => logger.warn("leftover names stay on disk", { directory: path, error });
    try {
      await this.drives.get(path)?.queue.drained();
      const own = leases.protecting.filter(({ cacheDirectory }) => cacheDirectory === path);
      const { events, names, repositories } = await recoverTrees(directory, own, { ...this.#deps, trees });
      await queue.run(async () => {
        this.drives.set(path, { directory, trees, queue });
        for (const event of events) this.note(event);
        for (const { name, tree: target } of names) {
          const tree = this.state.trees.get(trees.pathOf(target));
          if (tree !== undefined) this.note({ kind: "link found", tree, name });
        }
        const found = this.#treesOn(path).sort((a, b) => Number(this.#isLeased(b)) - Number(this.#isLeased(a)));
        const holdBacks = found.map((tree) => () => this.#holdBack(tree));
        for (const tasks of [holdBacks, repositories.map((each) => () => trees.tidyHub(each))]) {
          for (const task of tasks.splice(0, limits.settledFirst)) await task();
          for (const task of tasks) queue.runLater(async () => this.#isClosed || task()).catch(warn);
        }
        for (const tree of found) void this.check(tree);
      });
    } catch (error) {
      logger.warn("models cannot be shown as files from this cache directory", { directory: path, error });
      this.#fail(directory, path, `models cannot be shown as files (${errnoOf(error) ?? String(error)})`, error);
      // It has had exports before. In service without them, it would take models that no start could lease.
      if (this.drives.has(path)) directory.fail(error);
    }
  }

  /** Removes the links that vanished or rebuilt trees had on other drives. Never rejects. */
  async removeStrayParts(): Promise<void> {
    const { leases, logger } = this.#deps;
    const warn = (error: unknown): void => logger.warn("leftover model parts still use disk space", { error });
    for (const [path, { trees, queue }] of this.drives) {
      // Only of an offered tree is it certain where its links lead.
      const mayLinkHere = (tree: Tree): boolean =>
        tree.drive !== path &&
        (!this.state.isOffered(tree) || [...tree.held.values()].some(({ directory }) => directory.path === path));
      const kept = (): TreeRecord[] => [
        ...[...this.state.trees.values()].filter(mayLinkHere).map(({ record }) => record),
        ...leases.protecting
          .filter(({ cacheDirectory, directory }) => cacheDirectory !== path && !this.state.trees.has(directory))
          .map(({ tree }) => tree),
      ];
      await queue.runBriefly(() => trees.keepParts(kept)).catch(warn);
    }
  }

  /** Forgets the trees of a failed drive, so that their models are exported elsewhere. */
  noteFailed({ path }: CacheDirectory): void {
    const lost = this.#treesOn(path).map((tree) => ({ tree, links: tree.links }));
    this.note({ kind: "drive failed", drive: path });
    this.problems.delete(path);
    for (const { tree } of lost) this.#queuedChecks.delete(tree);
    const { trees, queue } = this.drives.get(path) ?? {};
    // Its names would no longer follow their models.
    queue?.end(async () => {
      for (const { tree, links } of lost) {
        for (const name of links) await trees?.removeLink(name);
        await trees?.unlinkSnapshot(tree.record);
      }
    });
  }

  /** For the CSI driver and the mirrors of engines, which resolve names by themselves while no master leads. */
  async listRejected(text: string): Promise<void> {
    this.rejected = text;
    for (const { trees, queue } of this.drives.values()) {
      if (trees.listsRejected(text)) continue;
      await queue
        .runBriefly(() => trees.listRejected(text))
        .catch((error: unknown) => this.#deps.logger.warn("could not list the rejected versions", { error }));
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    await this.verifier?.passes.close();
    await Promise.all(
      Array.from(this.drives.values(), ({ directory, queue }) => directory.whileUsable(queue.drained())),
    );
  }

  /** Takes its names from a recovered tree that is not verified yet, unless a program has it open. */
  async #holdBack(tree: Tree): Promise<void> {
    if (this.state.isOffered(tree)) return;
    await this.#run([{ kind: "find use", tree }]);
    await this.#run(this.#step({ kind: "held back", tree }));
  }

  /** Returns the actions that need the disk. */
  #step(event: Event): Action[] {
    const { cache, clock, limits, onReport } = this.#deps;
    const actions = step(this.state, event, {
      nowMs: clock.monotonicMs(),
      replacedKeptMs: limits.replacedKeptMs,
      isLeased: (tree) => this.#isLeased(tree),
      isIntact: (tree) => isIntact(cache, tree),
      changesOthers: (tree, files) => this.#sharesUnsyncedPart(tree, files),
    });
    for (const { kind, tree } of actions) if (kind === "check" && this.state.has(tree)) void this.check(tree);
    for (const { kind, tree } of actions)
      if (kind === "report" && !this.state.has(tree)) this.problems.delete(tree.record.root);
    const isReported = actions.some(({ kind }) => kind === "report");
    if (isReported) onReport();
    if (isReported || ["planned", "linked", "synced", "failed"].includes(event.kind)) this.#wake();
    return actions.filter(({ kind }) => kind !== "check" && kind !== "report");
  }

  /** Must run on the queue of the actions' drive. */
  async #run(actions: readonly Action[]): Promise<void> {
    for (const action of actions) {
      const { tree } = action;
      if (!this.state.has(tree)) return;
      const result = await this.#perform(action).catch((error: unknown): TreeEvent => {
        const { root } = tree.record;
        if (!this.problems.has(root)) this.#deps.logger.warn("a model cannot be shown as files", { path: root, error });
        this.#fail(this.driveOf(tree).directory, root, `not shown as files: ${messageOf(error)}`, error);
        return { kind: "failed", action: action.kind };
      });
      if (result !== undefined) await this.#run(this.#step({ tree, ...result }));
      if (result?.kind === "failed" && action.kind !== "point") return;
    }
  }

  async #perform(action: Action): Promise<TreeEvent | void> {
    const { cache, leases, links, logger } = this.#deps;
    const { tree } = action;
    const { record, held, directory, clusterId } = tree;
    const { trees } = this.driveOf(tree);
    switch (action.kind) {
      case "inspect":
        return { kind: "inspected", findings: await this.inspect(tree) };
      case "verify": {
        const mayWait = tree.stage === "recovered" && !this.#isAwaited(tree);
        const pass = { root: record.root, files: [...action.files.values()], mayWait };
        return this.verifier?.passes.request(directory, pass);
      }
      case "expedite":
        for (const file of action.files.values()) if (file.directory.path !== tree.drive) file.expediteSync();
        return;
      case "link":
        return this.#link(tree, action.files, action.isSynced);
      case "sync":
        await trees.sync(record, held);
        return { kind: "synced" };
      case "point":
        if (!(await trees.isPointed(action.name, record))) await trees.point(action.name, record);
        return { kind: "pointed", name: action.name };
      case "publish":
        if (action.hasSnapshot) await trees.linkSnapshot(record);
        if (tree.names.every((name) => tree.links.includes(name))) this.problems.delete(record.root);
        return { kind: "published" };
      case "unpoint":
        await trees.removeLink(action.name);
        return { kind: "unpointed", name: action.name };
      case "hide snapshot":
        return trees.unlinkSnapshot(record);
      case "prune":
        return trees.removeFiles(record, ([, id]) => held.get(id)?.isDiscarded === true);
      case "rebind":
        if (!this.#isLeased(tree)) return;
        return leases.rebind(directory, { tree: record, files: sizedFiles(held), clusterId });
      case "disown": {
        const files = record.files.filter(([, id]) => held.has(id) && cache.get(id) === held.get(id));
        return held.size === 0
          ? undefined
          : leases.rebind(directory, { tree: { ...record, files }, files: [], clusterId });
      }
      case "find use": {
        const use = await findUse(this.state, links, tree, (each) => this.#isLeased(each));
        if (use === "open") for (const named of namedFiles(cache, record.root, record)) cache.holds.touch(...named);
        return { kind: "used", use };
      }
      case "remove":
        await trees.remove(record, held, this.#partsOfOthers(tree));
        logger.info("a model is no longer there as files", { path: record.root, commit: record.commit });
        return { kind: "removed" };
      case "check":
      case "report":
    }
  }

  async #link(tree: Tree, files: Files, isSynced: boolean): Promise<TreeEvent | undefined> {
    const { cache, logger } = this.#deps;
    const { record, directory, stage } = tree;
    const all = [...files.values()];
    // A file that has changed since the inspection has queued the next one.
    if (all.some((file) => cache.get(file.id) !== file || !file.isComplete)) return undefined;
    for (const file of all) {
      file.acquire("maintenance");
      file.wasExported = file.hasDataFile;
    }
    try {
      const how = { isInPlace: stage !== "planned", isSynced, keptParts: this.#partsOfOthers(tree) };
      const former = [...tree.held.values()].filter(
        (file) => !files.has(file.id) && !file.isGone && file.directory.isUsable,
      );
      await this.driveOf(tree).trees.make(record, files, how, former);
    } finally {
      for (const file of all) file.release("maintenance");
    }
    this.problems.delete(record.root);
    logger.info("a model is there as files", { path: record.root, commit: record.commit, directory });
    return { kind: "linked", files, isSynced };
  }

  /** Each round continues where the last has stopped. `extraFiles`: how far that one went beyond its limit. */
  #scheduleRound(turn: Iterator<Tree>, extraFiles: number): void {
    const { clock, limits } = this.#deps;
    const round = async (): Promise<void> => {
      let left = limits.comparedFilesMax;
      while (left > 0 && !this.#isClosed) {
        const next = turn.next();
        if (next.done === true) return this.#scheduleRound(this.state.trees.values(), 0);
        left -= next.value.record.files.length;
        await this.driveOf(next.value).queue.runBriefly(() => this.#run([{ kind: "inspect", tree: next.value }]));
      }
      this.#scheduleRound(turn, -left);
    };
    const delayMs = limits.compareMs * (1 + extraFiles / limits.comparedFilesMax);
    if (!this.#isClosed) this.#timer = clock.timer(delayMs, () => void round());
  }

  #fail(directory: CacheDirectory, subject: string, problem: string, error: unknown): void {
    if (errnoOf(error) === "EIO" || errnoOf(error) === "EROFS") {
      // A tree may have files on other drives. The target of a symbolic link is only text, and a hard link fails
      // with EROFS only for its destination.
      const { syscall, path, dest } = error as Partial<Readonly<Record<"syscall" | "path" | "dest", string>>>;
      const used = syscall === "symlink" || errnoOf(error) === "EROFS" ? (dest ?? path) : path;
      const hasIt = (each: CacheDirectory): boolean =>
        [each.versionsPath, `${each.path}/files`].some((folder) => used?.startsWith(`${folder}/`));
      (this.#deps.cache.directories.find(hasIt) ?? directory).fail(error);
    }
    if (directory.state !== "failed") this.problems.set(subject, `${subject}: ${problem}`);
  }

  #wake(): void {
    this.#change.resolve();
    this.#change = Promise.withResolvers();
  }

  #isAwaited(tree: Tree): boolean {
    return isAwaited(tree, { nowMs: this.#deps.clock.monotonicMs() });
  }

  #isLeased({ directory }: Tree): boolean {
    return this.#deps.leases.hasDirectory(directory);
  }

  /** A failed drive may have any tree of the version, with names that could not be removed. */
  #sharesUnsyncedPart(tree: Tree, files: Files): boolean {
    const isOfOthers = this.#partsOfOthers(tree);
    const hasFailedDrive = this.#deps.cache.directories.some(
      ({ path }) => this.drives.get(path)?.queue.hasEnded ?? true,
    );
    return [...files.values()].some(
      ({ id, directory: { path }, hasDataFile, hasUnsyncedBlocks }) =>
        hasDataFile && hasUnsyncedBlocks && path !== tree.drive && (hasFailedDrive || isOfOthers(id, path)),
    );
  }

  /** The files that the version's other trees may have on drives other than their own. */
  #partsOfOthers(tree: Tree): PartFilter {
    const others = this.treesOf(tree.record).filter((other) => other !== tree);
    return (id, drive) => others.some((other) => mayHavePart(other, id, drive));
  }

  #treesOn(path: string): Tree[] {
    return [...this.state.trees.values()].filter(({ drive }) => drive === path);
  }
}
