/** Passes every asynchronous call of a `Disk`, its files and `Links` through a watcher, which times it. */

import type { Disk, DiskFile } from "./disk.ts";
import type { Links } from "./links.ts";

/** A `sync` ends only when the device has answered. */
export type CallKind = "sync" | "other";

export type WatchCall = <T>(kind: CallKind, call: () => Promise<T>) => Promise<T>;

/** Has only the optional methods that a cache directory uses. */
export function watchedDisk(disk: Disk, watch: WatchCall): Disk {
  return {
    open: async (...given) => new WatchedFile(await watch("other", () => disk.open(...given)), watch),
    stat: (path) => watch("other", () => disk.stat(path)),
    realPath: (path) => watch("other", () => disk.realPath(path)),
    list: (path) => watch("other", () => disk.list(path)),
    makeDirectory: (path) => watch("other", () => disk.makeDirectory(path)),
    rename: (from, to) => watch("other", () => disk.rename(from, to)),
    link: (from, to) => watch("other", () => disk.link(from, to)),
    unlink: (path) => watch("other", () => disk.unlink(path)),
    removeDirectory: (path) => watch("other", () => disk.removeDirectory(path)),
    removeTree: (path) => watch("other", () => disk.removeTree(path)),
    syncDirectory: (path) => watch("sync", () => disk.syncDirectory(path)),
    space: (path) => watch("other", () => disk.space(path)),
    lock: (path) => watch("other", () => disk.lock(path)),
    watch: (path, onName) => disk.watch?.(path, onName) ?? (() => {}),
  };
}

export function watchedLinks(links: Links, watch: WatchCall): Links {
  return {
    link: (from, to) => watch("other", () => links.link(from, to)),
    point: (path, target, spare) => watch("other", () => links.point(path, target, spare)),
    target: (path) => watch("other", () => links.target(path)),
    lstat: (path) => watch("other", () => links.lstat(path)),
    isOpen: (path) => watch("other", () => links.isOpen(path)),
    setModified: (path, modifiedMs) => watch("other", () => links.setModified(path, modifiedMs)),
  };
}

class WatchedFile implements DiskFile {
  readonly path: string;
  readonly writeOut?: NonNullable<DiskFile["writeOut"]>;
  readonly setModified?: NonNullable<DiskFile["setModified"]>;
  readonly statSync?: NonNullable<DiskFile["statSync"]>;
  readonly punch?: NonNullable<DiskFile["punch"]>;
  readonly #file: DiskFile;
  readonly #watch: WatchCall;

  constructor(file: DiskFile, watch: WatchCall) {
    this.path = file.path;
    this.#file = file;
    this.#watch = watch;
    if (file.writeOut) this.writeOut = (...range) => watch("sync", async () => file.writeOut?.(...range));
    if (file.setModified) this.setModified = (atMs) => watch("other", async () => file.setModified?.(atMs));
    if (file.statSync) this.statSync = file.statSync.bind(file);
    if (file.punch) this.punch = (...range) => watch("other", async () => (await file.punch?.(...range)) === true);
  }

  /** Undefined for a simulated file, which an optional getter cannot express. */
  get descriptor(): number {
    return this.#file.descriptor as number;
  }

  read(buffer: Uint8Array, position: number): Promise<number> {
    return this.#watch("other", () => this.#file.read(buffer, position));
  }

  write(buffer: Uint8Array, position: number): Promise<void> {
    return this.#watch("other", () => this.#file.write(buffer, position));
  }

  writeSync(buffer: Uint8Array, position: number): void {
    this.#file.writeSync(buffer, position);
  }

  readSync(buffer: Uint8Array, position: number): number {
    return this.#file.readSync(buffer, position);
  }

  datasync(): Promise<void> {
    return this.#watch("sync", () => this.#file.datasync());
  }

  truncate(sizeBytes: number): Promise<void> {
    return this.#watch("other", () => this.#file.truncate(sizeBytes));
  }

  stat(): ReturnType<DiskFile["stat"]> {
    return this.#watch("other", () => this.#file.stat());
  }

  close(): Promise<void> {
    return this.#watch("other", () => this.#file.close());
  }
}
