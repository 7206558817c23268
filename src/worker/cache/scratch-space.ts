/**
 * Temporary files in cache space, for data that can be fetched again. They displace unused files, and are themselves
 * deleted when nothing else makes enough space, so they never make a load fail. They do not survive a restart.
 */

import type { Mutex } from "../../base/mutex.ts";
import { unlinkIfThere } from "../../io/disk/disk.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CacheSpace } from "./space.ts";
import { spoolSuffix } from "./spool.ts";

export type Scratch = {
  readonly isDropped: boolean;
  /** The caller verifies the bytes. Rejects if the file is gone. */
  read(position: number, length: number): Promise<Uint8Array>;
  /** Never rejects. */
  drop(): Promise<void>;
};

type Dependencies = {
  /** The cache's admission lock. */
  readonly admission: Mutex;
  readonly space: Pick<CacheSpace, "makeScratchSpace">;
};

export class ScratchSpace {
  readonly #deps: Dependencies;
  /** Oldest first. */
  readonly #files = new Map<Scratch, CacheDirectory>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Undefined if there is no space, or the drive refuses it. */
  async store(bytes: Uint8Array): Promise<Scratch | undefined> {
    const { admission, space } = this.#deps;
    const directory = await admission.run(async () => {
      const chosen = await space.makeScratchSpace(bytes.length);
      chosen?.reserve(bytes.length);
      return chosen;
    });
    if (directory === undefined) return undefined;
    const file: ScratchFile = new ScratchFile(directory, bytes.length, () => this.#files.delete(file));
    try {
      await file.write(bytes);
    } catch (error) {
      directory.writeFailed(error);
      await file.drop();
      return undefined;
    }
    this.#files.set(file, directory);
    return file;
  }

  /** Deletes files, the newest first, until the directory has enough space. */
  async reclaim(directory: CacheDirectory, isEnough: () => boolean): Promise<void> {
    if (isEnough()) return;
    for (const [file, home] of [...this.#files].reverse()) if (home === directory && !isEnough()) await file.drop();
  }
}

class ScratchFile implements Scratch {
  readonly #directory: CacheDirectory;
  readonly #path: string;
  readonly #sizeBytes: number;
  readonly #onDropped: () => void;
  #dropped: Promise<void> | undefined;

  constructor(directory: CacheDirectory, sizeBytes: number, onDropped: () => void) {
    this.#directory = directory;
    this.#path = `${directory.versionsPath}/scratch-${crypto.randomUUID()}${spoolSuffix}`;
    this.#sizeBytes = sizeBytes;
    this.#onDropped = onDropped;
    directory.hold(sizeBytes);
    directory.scratchBytes += sizeBytes;
  }

  get isDropped(): boolean {
    return this.#dropped !== undefined;
  }

  async write(bytes: Uint8Array): Promise<void> {
    const file = await this.#directory.disk.open(this.#path, "open-or-create");
    try {
      await file.write(bytes, 0);
    } finally {
      await file.close();
    }
  }

  async read(position: number, length: number): Promise<Uint8Array> {
    const bytes = new Uint8Array(length);
    const file = await this.#directory.disk.open(this.#path, "read");
    try {
      await file.read(bytes, position);
    } finally {
      await file.close();
    }
    return bytes;
  }

  drop(): Promise<void> {
    this.#dropped ??= this.#delete();
    return this.#dropped;
  }

  async #delete(): Promise<void> {
    const directory = this.#directory;
    await unlinkIfThere(directory.disk, this.#path).catch((error: unknown) => directory.fail(error));
    directory.noteDeleted(this.#sizeBytes);
    directory.scratchBytes -= this.#sizeBytes;
    directory.release(this.#sizeBytes);
    this.#onDropped();
  }
}
