/**
 * Records which model versions hold each cached file. Versions share contents, so a file has one hold for each path at
 * which it was loaded, leased or read, and the holds below a model's directory are that version (eviction.ts). Eviction,
 * `free` and policies drop holds, and a file leaves the cache with its last one. Losing a hold costs at most a fetch.
 *
 * One list of files for each commit would be simpler, but a gateway's reader names only a path, and a load's order no
 * commit. No I/O; saved-holds.ts carries the holds over a restart.
 */

import { assert } from "../../base/assert.ts";
import type { Path } from "../../base/path.ts";

export type HeldContent = { lastAccessMs: number; readonly isPinned: boolean; readonly heldBytes: number };

export type Hold<File> = {
  readonly file: File;
  readonly path: Path;
  /** Monotonic. For a file's latest hold, its `lastAccessMs` counts instead. */
  usedMs: number;
  /** Running loads and leases. */
  users: number;
  /** It was the file's last hold, and only keeps its place in the eviction order while a pin or a reader has the file. */
  isDropped: boolean;
};

/** A file of a version, at its path there. */
export type Named<File> = readonly [file: File, path: Path];

type FileHolds<File> = {
  /** The hold that was used last. Reads that name no path, such as those of peers, count for it. */
  latest: Hold<File>;
  /** Absent for most files. Never has the path of `latest`, and is empty while that is dropped. */
  earlier: Map<Path, Hold<File>> | undefined;
  /** Of all its holds, so at least those of `latest`. */
  users: number;
  wasPinned: boolean;
  /** Further versions may need it, so `free` leaves it: it was found without a record, or has had too many holds. */
  isUncertain: boolean;
};

type Dependencies<File> = {
  readonly nowMs: () => number;
  /** The hold was added or removed, or something about it or its file has changed. */
  readonly onChange: (hold: Hold<File>) => void;
  /** A further version holds the file. */
  readonly onShared: (file: File) => void;
};

/** Unused holds of one file. The version that loses its hold is evicted before all of these anyway. */
export const holdsPerFileMax = 256;

export class Holds<File extends HeldContent> {
  readonly #deps: Dependencies<File>;
  readonly #files = new Map<File, FileHolds<File>>();
  /** A model that is overwritten in place has several contents at one path. This is the one that was used last. */
  readonly #current = new Map<Path, Hold<File>>();

  constructor(dependencies: Dependencies<File>) {
    this.#deps = dependencies;
  }

  /** The file has entered the cache for this path. */
  add(file: File, path: Path): void {
    const latest = newHold(file, path, file.lastAccessMs);
    this.#files.set(file, { latest, earlier: undefined, users: 0, wasPinned: file.isPinned, isUncertain: false });
    this.#makeCurrent(latest);
  }

  /** The file has left the cache. */
  remove(file: File): void {
    for (const hold of this.of(file)) this.#forget(hold);
    this.#files.delete(file);
  }

  setUncertain(file: File, isUncertain: boolean): void {
    const holds = this.#files.get(file);
    if (holds !== undefined) holds.isUncertain = isUncertain;
  }

  isUncertain(file: File): boolean {
    return this.#files.get(file)?.isUncertain === true;
  }

  /** Call when the file's state has changed. Of that, only its pin concerns its earlier holds. */
  noteChange(file: File): void {
    const holds = this.#files.get(file);
    if (holds === undefined) return;
    this.#deps.onChange(holds.latest);
    if (holds.wasPinned !== file.isPinned) holds.earlier?.forEach(this.#deps.onChange);
    holds.wasPinned = file.isPinned;
  }

  /** The version at this path uses the file, and holds it from now on. */
  use(file: File, path: Path, atMs = this.#deps.nowMs()): Hold<File> | undefined {
    const holds = this.#files.get(file);
    if (holds === undefined) return undefined;
    const hold = this.#find(file, path) ?? this.#share(holds, path, atMs);
    hold.isDropped = false;
    this.touch(file, path, atMs);
    return hold;
  }

  /** Like `use`, but only for a version that holds the file already. */
  touch(file: File, path: Path, atMs = this.#deps.nowMs()): void {
    const [holds, hold] = [this.#files.get(file), this.#find(file, path)];
    if (holds === undefined || hold === undefined) return;
    const { latest, earlier } = holds;
    if (earlier?.delete(path) === true) {
      latest.usedMs = file.lastAccessMs;
      earlier.set(latest.path, latest);
      holds.latest = hold;
      this.#deps.onChange(latest);
    }
    file.lastAccessMs = atMs;
    this.#makeCurrent(hold);
  }

  /** Like `use`, until the result is called. Eviction leaves such a hold. With `idleMs`, a new one counts as used then. */
  useUntilReleased(file: File, path: Path, idleMs?: number): () => void {
    const known = file.heldBytes > 0 ? this.#find(file, path) : undefined;
    const atMs = idleMs !== undefined && known !== undefined ? this.usedMs(known) : idleMs;
    const [holds, hold] = [this.#files.get(file), this.use(file, path, atMs)];
    if (holds === undefined || hold === undefined) return () => {};
    hold.users++;
    holds.users++;
    return () => {
      assert(hold.users > 0, `${path} was released more often than used`);
      hold.users--;
      holds.users--;
      this.touch(file, path, atMs);
      this.noteChange(file);
    };
  }

  /** These are all files of a version. If it holds one of them, it holds the others too, as of its last use. */
  complete(version: readonly Named<File>[]): void {
    let usedMs = Number.NEGATIVE_INFINITY;
    for (const [file, path] of version) {
      const hold = this.#find(file, path);
      if (hold?.isDropped === false) usedMs = Math.max(usedMs, this.usedMs(hold));
    }
    for (const [file, path] of Number.isFinite(usedMs) ? version : []) {
      const holds = this.#files.get(file);
      if (holds !== undefined && this.#find(file, path) === undefined && this.count(file) < holdsPerFileMax)
        this.#share(holds, path, usedMs);
    }
  }

  /** The version no longer holds the file. */
  drop(hold: Hold<File>): void {
    const holds = this.#files.get(hold.file);
    if (holds === undefined || !this.has(hold)) return;
    const next = hold === holds.latest ? this.of(hold.file)[1] : holds.latest;
    if (next === undefined) hold.isDropped = true;
    else if (next === holds.latest) holds.earlier?.delete(hold.path);
    else {
      holds.earlier?.delete(next.path);
      holds.latest = next;
      hold.file.lastAccessMs = next.usedMs;
    }
    if (next !== undefined) this.#forget(hold);
    assertInvariants(holds);
    this.#deps.onChange(holds.latest);
  }

  /** The latest first. Includes a dropped one. */
  of(file: File): Hold<File>[] {
    const { latest, earlier } = this.#files.get(file) ?? {};
    return latest === undefined ? [] : [latest, ...[...(earlier?.values() ?? [])].sort((a, b) => b.usedMs - a.usedMs)];
  }

  latest(file: File): Hold<File> | undefined {
    return this.#files.get(file)?.latest;
  }

  /** The content that was used at this path last. */
  at(path: Path): File | undefined {
    return this.#current.get(path)?.file;
  }

  count(file: File): number {
    return 1 + (this.#files.get(file)?.earlier?.size ?? 0);
  }

  has(hold: Hold<File>): boolean {
    return this.#find(hold.file, hold.path) === hold;
  }

  /** Whether a load or a lease uses the file. */
  isInUse(file: File): boolean {
    return (this.#files.get(file)?.users ?? 0) > 0;
  }

  /** Whether another content was used at its path since. */
  isReplaced(hold: Hold<File>): boolean {
    return (this.#current.get(hold.path) ?? hold) !== hold;
  }

  oldestMs(): number {
    let oldestMs = this.#deps.nowMs();
    for (const { lastAccessMs } of this.#files.keys()) oldestMs = Math.min(oldestMs, lastAccessMs);
    return oldestMs;
  }

  usedMs(hold: Hold<File>): number {
    return this.latest(hold.file) === hold ? hold.file.lastAccessMs : hold.usedMs;
  }

  #find(file: File, path: Path): Hold<File> | undefined {
    const holds = this.#files.get(file);
    return holds?.latest.path === path ? holds.latest : holds?.earlier?.get(path);
  }

  #share(holds: FileHolds<File>, path: Path, usedMs: number): Hold<File> {
    const { latest } = holds;
    const hold = newHold(latest.file, path, usedMs);
    const earlier = (holds.earlier ??= new Map<Path, Hold<File>>());
    const isFull = this.count(hold.file) >= holdsPerFileMax;
    const leaving = isFull
      ? [...earlier.values()].find(({ users }) => users === 0)
      : latest.isDropped
        ? latest
        : undefined;
    holds.isUncertain ||= isFull;
    earlier.set(path, hold);
    if (leaving !== undefined) this.drop(leaving);
    assertInvariants(holds);
    if (!this.#current.has(path)) this.#current.set(path, hold);
    for (const changed of [hold, latest]) this.#deps.onChange(changed);
    this.#deps.onShared(hold.file);
    return hold;
  }

  #makeCurrent(hold: Hold<File>): void {
    const before = this.#current.get(hold.path);
    if (before !== hold) this.#current.set(hold.path, hold);
    if (before !== hold && before !== undefined) this.#deps.onChange(before);
    this.#deps.onChange(hold);
  }

  #forget(hold: Hold<File>): void {
    if (!this.isReplaced(hold)) this.#current.delete(hold.path);
    this.#deps.onChange(hold);
  }
}

function assertInvariants({ latest, earlier, users }: FileHolds<unknown>): void {
  assert(earlier?.has(latest.path) !== true, "a path holds a file once");
  assert(!latest.isDropped || !earlier?.size, "only a file's last hold stays when it is dropped");
  assert(users >= latest.users, "a file counts the users of its holds");
}

function newHold<File>(file: File, path: Path, usedMs: number): Hold<File> {
  return { file, path, usedMs, users: 0, isDropped: false };
}
