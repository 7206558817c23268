/**
 * Space management of the block cache: keeps the files' reservations, chooses the directory for a new file, evicts to
 * make space, and shrinks the cache when its capacity drops. eviction.ts selects the victims. Methods that evict must
 * run under the cache's admission lock.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { repositoryOf } from "../../base/models/model-roots.ts";
import { type Path, parentPath } from "../../base/path.ts";
import { problemDetails, tooLarge } from "../../base/status/problem-codes.ts";
import { formatBytes, KiB, MiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { type Eviction, EvictionOrder, type EvictionState } from "./eviction.ts";
import { type Hold, Holds } from "./holds.ts";
import { isLeftover } from "./leftovers.ts";
import { wholePages } from "./pack-format.ts";
import { Reservation } from "./reservation.ts";

/** Folders whose cache directory is remembered. */
const homesMax = 100_000;

/** `unevictableBytes` reuses its result for this multiple of the time that it took to compute. */
const rememberedPerCost = 100;

/** An incomplete file that was read this recently is not evicted for an incidental read: the two would take turns. */
const recentMs = 10_000;

/** Evicted for indexes and pack tables per admission, beyond the admitted bytes: more than one small file adds. */
const metadataStepBytes = 8 * KiB;

/** Packed files are evicted in batches, which share one flush: this share of the capacity, within these bounds. */
const packedBatch = { share: 1 / 1000, bytesMin: 32 * KiB, bytesMax: MiB };

/** What may be evicted for new data: anything unused, only files that are no part of a model, or nothing. */
export type Evicts = "models" | "files" | "nothing";

/** Hard links through which other programs open cached files (`files/model-files.ts`). */
export interface CacheExports {
  /** Whether, as far as is known, evicting the version would free no space or would disturb a program that uses it. */
  isHeld(id: FileVersionId): boolean;
  /** Whether an export links to this very copy of a version. */
  isLinked(file: CachedFile): boolean;
  /** The directory has gone out of service, and its files are about to leave the cache. */
  noteFailed(directory: CacheDirectory): void;
  /** A failed directory is in service again, with its files. Nothing is evicted until this resolves. */
  noteReturned(directory: CacheDirectory): Promise<void>;
  /**
   * Removes all links to files that are about to be evicted (urgent) or that the masters no longer need.
   * Returns the versions that are in use; their links stay.
   */
  release(files: readonly CachedFile[], why: "evict" | "free"): Promise<ReadonlySet<FileVersionId>>;
}

type Chosen = Eviction<Hold<CachedFile>>;

type Dependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly hubRoot: Path | undefined;
  readonly directories: readonly CacheDirectory[];
  readonly exports: () => CacheExports | undefined;
  readonly takesNewFiles: (directory: CacheDirectory) => boolean;
  readonly onShared: (file: CachedFile) => void;
  /** Deletes scratch files until there is enough space. */
  readonly reclaim: (directory: CacheDirectory, isEnough: () => boolean) => Promise<void>;
  /** Removes the files from the cache and from disk. `hasModel`: a model may have been READY with them. */
  readonly evict: (victims: readonly CachedFile[], hasModel: boolean) => Promise<void>;
};

export class CacheSpace {
  readonly holds: Holds<CachedFile>;
  /** Grows with every change that may concern the eviction order. */
  changeCount = 0;
  readonly #deps: Dependencies;
  /** The directory that received the last file of each repository or folder: hard links cannot cross file systems. */
  readonly #homes = new BoundedMap<Path, CacheDirectory>({ entriesMax: homesMax });
  readonly #reservations = new Map<CachedFile, Reservation>();
  readonly #order: EvictionOrder<Hold<CachedFile>>;
  /** Files whose last user has left. Their unwritten blocks are given back in the next turn of the event loop. */
  readonly #released = new Set<CachedFile>();
  /** Of evicted or freed files that are still being deleted. The removal of their export sends a heartbeat just then. */
  readonly #leaving = new Map<CachedFile, Reservation | undefined>();
  #releaseTimer: Timer | undefined;
  #unevictable = { bytes: 0, untilMs: 0 };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#order = new EvictionOrder((hold) => this.#stateOf(hold), dependencies.hubRoot);
    this.holds = new Holds({
      nowMs: () => dependencies.clock.monotonicMs(),
      onShared: dependencies.onShared,
      onChange: (hold) => {
        this.changeCount++;
        this.#order.noteChange(hold);
      },
    });
  }

  /** Reserves the blocks that the file has, or all of a pinned one. */
  add(file: CachedFile): void {
    const reservation = new Reservation(file);
    if (file.isPinned) reservation.extend();
    this.#reservations.set(file, reservation);
    this.holds.add(file, file.descriptor.path);
    if (this.#deps.directories.length > 1) this.#homes.set(this.#folderOf(file.descriptor.path), file.directory);
  }

  /** The file has left the cache. The caller releases its reservation when its bytes are deleted. */
  remove(file: CachedFile): Reservation | undefined {
    const reservation = this.#reservations.get(file);
    this.#reservations.delete(file);
    this.holds.remove(file);
    return reservation;
  }

  /** The further space that these blocks need; by default, all blocks. */
  bytesLacking(file: CachedFile, blocks?: Iterable<BlockIndex>): number {
    return this.#reservations.get(file)?.bytesLacking(blocks) ?? 0;
  }

  /** Call after the space was made. */
  extend(
    file: CachedFile,
    request: { readonly blocks?: Iterable<BlockIndex> | undefined; readonly evicts: Evicts },
  ): void {
    const reservation = this.#reservations.get(file);
    if (reservation === undefined) return;
    if (request.evicts === "models") reservation.isIncidental = false;
    else if (file.heldBytes === 0 && !reservation.hasSurplus) reservation.isIncidental = true;
    reservation.extend(request.blocks);
    this.#released.delete(file);
    this.holds.noteChange(file);
  }

  /** Call when a file's blocks, pin or users have changed. */
  noteChange(file: CachedFile, written?: BlockIndex): void {
    const reservation = this.#reservations.get(file);
    if (reservation === undefined) return;
    if (written !== undefined) reservation.noteWritten(written);
    this.holds.noteChange(file);
  }

  /** Call when a file was acquired, protected or pinned, or the reverse. */
  noteUse(file: CachedFile): void {
    this.noteChange(file);
    if (isUsed(file) || this.#reservations.get(file)?.hasSurplus !== true) return;
    this.#released.add(file);
    this.#releaseTimer ??= this.#deps.clock.timer(0, () => this.#releaseSurplus());
  }

  /** Call when exports may have been leased, opened or closed. */
  noteExports(files: Iterable<CachedFile> = this.#reservations.keys()): void {
    const exports = this.#deps.exports();
    for (const file of files) {
      const isHeld = exports?.isHeld(file.id) === true;
      const hold = this.holds.latest(file);
      if (isHeld || (hold !== undefined && this.#order.isInUse(hold) && !isUsed(file))) this.noteChange(file);
    }
  }

  lastUses(): Map<string, number> {
    return this.#order.lastUses();
  }

  /** Whether a model may be READY with the file. */
  isOfModel(file: CachedFile): boolean {
    const latest = this.holds.latest(file);
    if (latest !== undefined && this.#order.isOfModel(latest)) return true;
    return this.holds.count(file) > 1 && this.holds.of(file).some((hold) => this.#order.isOfModel(hold));
  }

  close(): void {
    this.#releaseTimer?.clear();
  }

  /** Reserved space that eviction cannot free now, without the `except`ed files in use. May be slightly stale. */
  unevictableBytes(except: (file: CachedFile) => boolean): number {
    const { clock, directories } = this.#deps;
    const inUse = this.#order.inUse();
    const nowMs = clock.monotonicMs();
    if (nowMs < this.#unevictable.untilMs) return this.#unevictable.bytes;
    let bytes = 0;
    for (const each of directories)
      if (each.state !== "failed") bytes += this.unevictableBytesIn(each) - this.#leavingBytes(each);
    for (const hold of inUse) {
      const { file } = hold;
      if (this.holds.latest(file) === hold && except(file)) bytes -= this.#reservations.get(file)?.bytes ?? 0;
    }
    bytes = Math.max(0, bytes);
    const doneMs = clock.monotonicMs();
    this.#unevictable = { bytes, untilMs: doneMs + (doneMs - nowMs) * rememberedPerCost };
    return bytes;
  }

  /** Call before these files leave the cache. Until disposal, their space is not reported as unevictable. */
  deleting(files: readonly CachedFile[]): Disposable {
    const held = files.filter((file) => this.#reservations.has(file));
    for (const file of held) this.#leaving.set(file, this.#reservations.get(file));
    return {
      [Symbol.dispose]: () => {
        for (const file of held) this.#leaving.delete(file);
      },
    };
  }

  unevictableBytesIn(directory: CacheDirectory): number {
    return directory.reservedBytes - directory.scratchBytes - this.#order.evictableBytes(directory);
  }

  /** Whether eviction could make space for all of a cached file, or for a new one of this size. */
  couldFit(file: CachedFile | number): boolean {
    const fitsAgain = (bytes: number): boolean => this.#healthy().some((each) => this.#canHold(each, bytes));
    if (typeof file === "number") return fitsAgain(file);
    const lacking = this.bytesLacking(file);
    // Its own blocks do not count as evictable while it is protected.
    file.protect();
    const fitsHere = lacking === 0 || this.#canHold(file.directory, lacking);
    file.unprotect();
    return fitsHere || (this.canMove(file) && fitsAgain(file.descriptor.sizeBytes));
  }

  /** Whether making space for `bytes` may evict a model; by default, in the directory that a new file would go to. */
  wouldEvictModel(bytes: number, directory?: CacheDirectory): boolean {
    if (bytes === 0) return false;
    const directories = directory === undefined ? this.#healthy() : [directory];
    if (directories.some((each) => each.shortageFor(bytes) === 0)) return false;
    return directories.some((each) =>
      this.#choose(each, each.shortageFor(bytes), "models")?.victims.some(({ file }) => this.isOfModel(file)),
    );
  }

  /** Whether an incomplete file may be dropped, to start again in another directory. */
  canMove(file: CachedFile): boolean {
    return !this.#isKept(file) && this.#healthy().some((directory) => directory !== file.directory);
  }

  /**
   * Chooses one directory for the uncached files of each model, if one can take them all: the model's usual one while it
   * has free space, or else the emptiest. Nothing depends on that, but a drive's failure then stops fewer models, and a
   * container can mount such a model's directory alone.
   */
  homesOf(uncached: readonly FileDescriptor[]): ReadonlyMap<FileVersionId, CacheDirectory> {
    const homes = new Map<FileVersionId, CacheDirectory>();
    const healthy = this.#healthy();
    if (healthy.length < 2 || this.#deps.exports() === undefined) return homes;
    // Admissions wait for the deletions under way, so their space counts as free.
    const promised = new Map(healthy.map((each) => [each, -this.#leavingBytes(each)]));
    for (const [folder, model] of Map.groupBy(uncached, ({ path }) => this.#folderOf(path))) {
      const sizeBytes = model.reduce((sum, each) => sum + wholePages(each.sizeBytes), 0);
      const total = (directory: CacheDirectory): number => sizeBytes + (promised.get(directory) ?? 0);
      const spare = (directory: CacheDirectory): number => directory.freeBytes - total(directory);
      const able = healthy.filter((each) => this.#canHold(each, total(each))).sort((a, b) => spare(b) - spare(a));
      const best = able.find((each) => each === this.#homes.get(folder) && spare(each) >= 0) ?? able[0];
      if (best === undefined) continue;
      promised.set(best, total(best));
      for (const { id } of model) homes.set(id, best);
    }
    return homes;
  }

  /**
   * Returns a directory with `needed` bytes free, evicting if necessary. It prefers one that is large enough for
   * `wholeBytes`, the size that the file may grow to. Throws `no-space`.
   */
  async makeSpace(
    path: string,
    needed: number,
    evicts: Evicts = "models",
    wholeBytes = needed,
    chosen?: CacheDirectory,
  ): Promise<CacheDirectory> {
    if (chosen !== undefined && this.#healthy().includes(chosen) && (await this.evictFor(chosen, () => needed, evicts)))
      return chosen;
    const large = this.#healthy().filter(({ capacityBytes }) => capacityBytes >= wholeBytes);
    const healthy = large.length > 0 ? large : this.#healthy();
    const folder = this.#folderOf(path);
    const home = this.#deps.exports() && this.#homes.get(folder);
    if (home !== undefined && healthy.length > 1 && healthy.includes(home)) {
      await this.#deps.clock.nextTurn();
      // A model larger than its directory spills into the next one: its files must not evict each other.
      const isSameModel = (hold: Hold<CachedFile>): boolean => this.#folderOf(hold.path) === folder;
      const isTooLarge =
        this.#choose(home, home.shortageFor(wholeBytes), "models")?.victims.some(isSameModel) !== false;
      if (!isTooLarge && (await this.evictFor(home, () => needed, evicts))) return home;
    }
    const emptiest = healthy.toSorted((a, b) => b.freeBytes - a.freeBytes)[0];
    const hasSpace = emptiest !== undefined && emptiest.freeBytes >= needed;
    const ordered = healthy.toSorted(
      (a, b) => Number(this.#canHold(b, wholeBytes)) - Number(this.#canHold(a, wholeBytes)),
    );
    for (const directory of hasSpace ? [emptiest] : ordered) {
      if (await this.evictFor(directory, () => needed, evicts)) return directory;
    }
    throw this.noSpace(path, needed, this.#healthy());
  }

  /** Like `makeSpace`, but scratch files do not displace each other. Undefined if there is no space. */
  async makeScratchSpace(bytes: number, preferred?: CacheDirectory): Promise<CacheDirectory | undefined> {
    const ordered = this.#healthy().toSorted(
      (a, b) => Number(b === preferred) - Number(a === preferred) || b.freeBytes - a.freeBytes,
    );
    for (const directory of ordered) {
      if (directory.shortageFor(bytes) > this.#order.evictableBytes(directory)) continue;
      if (await this.evictFor(directory, () => bytes)) return directory;
    }
    return undefined;
  }

  /** The error for `needed` bytes that do not fit into any of these directories. */
  noSpace(path: string, needed: number, directories: readonly CacheDirectory[]): HeadpondError {
    const largestBytes = Math.max(0, ...this.#deps.directories.map(({ capacityBytes }) => capacityBytes));
    if (directories.length > 0 && needed > largestBytes) {
      const sizes = `${formatBytes(needed)}, and the largest cache directory has ${formatBytes(largestBytes)}`;
      return new HeadpondError("no-space", `${path} needs ${sizes}: ${tooLarge.file}`, {
        details: problemDetails("file-too-large"),
      });
    }
    const why =
      directories.length === 0
        ? this.#deps.directories.flatMap(({ problem }) => problem ?? []).join("; ") ||
          "nothing is cached until a master of the cache's cluster has answered"
        : `the cache has ${directories.map((d) => `${formatBytes(d.freeBytes)} free in ${d.path}`).join(", ")} and nothing more may be evicted`;
    return new HeadpondError("no-space", `${path} needs ${formatBytes(needed)}: ${why}`);
  }

  /** The unit that should share one directory: a repository, or else a folder. */
  #folderOf(path: string): Path {
    const folder = parentPath(path as Path) ?? (path as Path);
    return repositoryOf(folder, this.#deps.hubRoot) ?? folder;
  }

  /** Makes space for `bytesNeeded` more bytes in the directory. False if not enough is evictable. */
  async evictFor(directory: CacheDirectory, bytesNeeded: () => number, evicts: Evicts = "models"): Promise<boolean> {
    if (directory.shortageFor(bytesNeeded() + directory.metadataBytes) === 0) return true;
    // Let callers that just opened a file acquire it first; until then it looks unused.
    await this.#deps.clock.nextTurn();
    if (!(await this.#evict(directory, () => directory.shortageFor(bytesNeeded()), evicts))) return false;
    // Metadata displaces other files bit by bit, but never a model, and never makes a load fail.
    const excessBytes = directory.shortageFor(bytesNeeded() + directory.metadataBytes);
    const leftBytes = directory.reservedBytes - Math.min(excessBytes, bytesNeeded() + metadataStepBytes);
    await this.#evict(directory, () => directory.reservedBytes - leftBytes, evicts === "models" ? "files" : evicts);
    return true;
  }

  /** Evicts the excess, as far as possible, after other programs filled the disk or the capacity was lowered. */
  async shrinkToFit(): Promise<void> {
    for (const directory of this.#deps.directories) {
      if (!directory.isUsable || directory.excessBytes === 0) continue;
      const bytes = Math.min(directory.excessBytes, this.#order.evictableBytes(directory) + directory.scratchBytes);
      if (bytes <= 0) continue;
      this.#deps.logger.warn("the cache exceeds its capacity: evicting files", {
        directory: directory.path,
        capacity: formatBytes(directory.capacityBytes),
        excess: formatBytes(directory.excessBytes),
      });
      const leftBytes = directory.reservedBytes - bytes;
      await this.#evict(directory, () => directory.reservedBytes - leftBytes, "models");
    }
  }

  /** Evicts until nothing is short. False if not enough is evictable. */
  async #evict(directory: CacheDirectory, shortage: () => number, evicts: Evicts): Promise<boolean> {
    for (let futileRounds = 0; ;) {
      if (evicts === "models" && directory.scratchBytes > 0)
        await directory.removing(
          this.#deps.reclaim(directory, () => shortage() <= this.#order.evictableBytes(directory)),
        );
      const needed = directory.isUsable ? this.#choose(directory, shortage(), evicts) : undefined;
      if (needed === undefined) return false;
      if (needed.victims.length === 0) return true;
      const chosen = this.#batchOf(needed, directory, shortage()) ?? needed;
      const victims = chosen.victims.map(({ file }) => file);
      const hasModel = victims.some((file) => this.isOfModel(file));
      const exports = this.#deps.exports();
      const kept = exports && (await exports.release(victims, "evict"));
      // A reader may have opened one meanwhile.
      const evicted = victims.filter(
        (file) => !this.#isInUse(file) && kept?.has(file.id) !== true && exports?.isLinked(file) !== true,
      );
      // A version that has turned out to be in use keeps its holds.
      for (const hold of evicted.length === victims.length ? chosen.dropped : [])
        if (hold.users === 0) this.holds.drop(hold);
      using _ = this.deleting(evicted);
      await this.#deps.evict(evicted, hasModel);
      if (evicted.length === victims.length) return directory.isUsable;
      for (const file of victims) this.holds.noteChange(file);
      this.noteExports();
      // The next round would choose the same files.
      if (evicted.length === 0 && !victims.some((file) => this.#isInUse(file)) && ++futileRounds > 2) return false;
    }
  }

  /** More victims than `needed`, if all of them are packed files of no model. */
  #batchOf(needed: Chosen, directory: CacheDirectory, bytes: number): Chosen | undefined {
    const extraBytes = Math.min(directory.capacityBytes * packedBatch.share, packedBatch.bytesMax);
    const isLoose = ({ file }: Hold<CachedFile>): boolean => !file.hasDataFile && !this.isOfModel(file);
    if (extraBytes < packedBatch.bytesMin || !needed.victims.every(isLoose)) return undefined;
    const batch = this.#choose(directory, bytes + extraBytes, "files");
    return batch?.victims.every(isLoose) === true ? batch : undefined;
  }

  #choose(directory: CacheDirectory, bytes: number, evicts: Evicts): Chosen | undefined {
    if (evicts === "nothing") return bytes > 0 ? undefined : { victims: [], dropped: [] };
    const recentFromMs = this.#deps.clock.monotonicMs() - recentMs;
    return this.#order.choose(
      directory,
      bytes,
      evicts === "models" ? { models: true } : { models: false, recentFromMs },
    );
  }

  #leavingBytes(directory: CacheDirectory): number {
    let bytes = 0;
    for (const [file, reservation] of this.#leaving)
      if (file.directory === directory && reservation?.isReleased === false) bytes += reservation.bytes;
    return bytes;
  }

  #canHold(directory: CacheDirectory, bytes: number): boolean {
    return directory.shortageFor(wholePages(bytes)) <= this.#order.evictableBytes(directory) + directory.scratchBytes;
  }

  #healthy(): readonly CacheDirectory[] {
    const healthy = this.#deps.directories.filter(
      (each) => each.state === "healthy" && each.isUsable && this.#deps.takesNewFiles(each),
    );
    const responsive = healthy.filter(({ watchdog }) => !watchdog.isStalled);
    return responsive.length > 0 ? responsive : healthy;
  }

  #releaseSurplus(): void {
    this.#releaseTimer = undefined;
    for (const file of this.#released) {
      if (isUsed(file)) continue;
      this.#reservations.get(file)?.releaseSurplus();
      this.holds.noteChange(file);
    }
    this.#released.clear();
  }

  #isKept(file: CachedFile): boolean {
    return isUsed(file) || this.#deps.exports()?.isHeld(file.id) === true;
  }

  #isInUse(file: CachedFile): boolean {
    return this.holds.isInUse(file) || this.#isKept(file);
  }

  #stateOf(hold: Hold<CachedFile>): EvictionState | undefined {
    const { holds } = this;
    const { file, path } = hold;
    const reservation = this.#reservations.get(file);
    if (reservation === undefined || !holds.has(hold)) return undefined;
    const { id, descriptor, directory } = file;
    // Only the latest hold follows the file's state, so that a read costs the same however many versions share it.
    const isLatest = holds.latest(file) === hold;
    const isInUse = isLatest ? this.#isInUse(file) : hold.users > 0 || file.isPinned;
    // A pin, a load and an export name their files, so they keep no others in the same directory.
    const isRead = isLatest && file.isOpen && !file.isPinned && this.#deps.exports()?.isHeld(id) !== true;
    return {
      id,
      path,
      directory,
      content: file,
      bytes: isLatest ? reservation.bytes : 0,
      holdCount: isLatest ? holds.count(file) : 0,
      lastAccessMs: isInUse && !isRead ? -Infinity : holds.usedMs(hold),
      usedMs: holds.usedMs(hold),
      isComplete: !isLatest || file.isComplete,
      isInUse,
      // The reader of a shared file may be that of any version.
      keepsVersion: isRead && holds.count(file) === 1,
      isReplaced: holds.isReplaced(hold),
      isAlone: isLatest && (file.isSpare || isLeftover(descriptor)),
      isFragment: isLatest && reservation.isIncidental && !file.isFull,
    };
  }
}

export function isUsed(file: CachedFile): boolean {
  return file.isPinned || file.isOpen || file.isProtected;
}
