/**
 * A directory that is held by its descriptor, for reading a tree that someone else changes. Each name is looked up in
 * that very directory, as with `openat`, and is never followed if it is a link. So no rename or swap leads out of the
 * tree. No open waits, neither for the writer of a FIFO nor for the holder of a file lease.
 */

import { constants, type Stats } from "node:fs";
import { type FileHandle, lstat, open, opendir, readlink } from "node:fs/promises";

const readFlags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK | constants.O_NOCTTY;

export class OpenDirectory {
  readonly #handle: FileHandle;

  private constructor(handle: FileHandle) {
    this.#handle = handle;
  }

  /** The directories above `path` must be trusted. */
  static async open(path: string): Promise<OpenDirectory> {
    return new OpenDirectory(await open(path, readFlags | constants.O_DIRECTORY));
  }

  /** Reads the names piece by piece, so that the caller can stop at a limit. */
  async *names(): AsyncGenerator<string, void, undefined> {
    for await (const { name } of await opendir(this.#at("."), { bufferSize: 256 })) yield name;
  }

  lstat(name: string): Promise<Stats> {
    return lstat(this.#at(name));
  }

  readLink(name: string): Promise<string> {
    return readlink(this.#at(name));
  }

  directory(name: string): Promise<OpenDirectory> {
    return OpenDirectory.open(this.#at(name));
  }

  /** The caller checks with `stat` that it is a regular file. */
  file(name: string): Promise<FileHandle> {
    return open(this.#at(name), readFlags);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#handle.close();
  }

  #at(name: string): string {
    return `/proc/self/fd/${this.#handle.fd}/${name}`;
  }
}
