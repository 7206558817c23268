/**
 * Complete files of a former cluster that the current masters have not named yet. A leftover is an ordinary cached file
 * under an id that no master gives out, so recovery, accounting and eviction treat it like any other. It is not
 * reported, and only a FUSE mount of the former cluster reads it. When the masters describe a file with its content, it
 * takes that id instead of being fetched.
 */

import { type FileDescriptor, isSameObject } from "../../base/file.ts";
import { type BlockIndex, fileVersionId, type InodeId } from "../../base/ids.ts";
import { repositoryOf } from "../../base/models/model-roots.ts";
import type { Path } from "../../base/path.ts";
import { replaceFile } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { checksumOf, emptyIndexState, type IndexState } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";

/** Masters store inode ids in 48 bits. */
const firstInodeId = 2 ** 52;

export function isLeftover({ inodeId }: Pick<FileDescriptor, "inodeId">): boolean {
  return inodeId >= firstInodeId;
}

type Dependencies = {
  readonly hubRoot: Path | undefined;
  readonly hasAccessControl: () => boolean;
  readonly add: (directory: CacheDirectory, state: IndexState) => CachedFile;
  /** Removes the file from the cache and from disk. */
  readonly drop: (file: CachedFile) => Promise<void>;
};

/** `keep` and `adopt` need the cache's admission lock. */
export class Leftovers {
  readonly #deps: Dependencies;
  readonly #byNameAndSize = new Map<string, Set<CachedFile>>();
  /** Also has those that are being made. */
  readonly #ids = new Set<string>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get count(): number {
    return this.#ids.size;
  }

  add(file: CachedFile): void {
    this.#ids.add(file.id);
    this.#byNameAndSize.getOrInsertComputed(keyOf(file.descriptor), () => new Set()).add(file);
  }

  delete(file: CachedFile): void {
    this.#ids.delete(file.id);
    const similar = this.#byNameAndSize.get(keyOf(file.descriptor));
    if (similar?.delete(file) === true && similar.size === 0) this.#byNameAndSize.delete(keyOf(file.descriptor));
  }

  /** Turns a complete file into a leftover. `asidePath`: where it was set aside, if it was. Throws disk errors. */
  async keep(file: CachedFile, asidePath: string | undefined): Promise<void> {
    const { path, etag, sizeBytes } = file.descriptor;
    const hash = digestHex("sha256", `${path}\0${etag}\0${sizeBytes}`);
    const inodeId = (firstInodeId + Number.parseInt(hash.slice(0, 13), 16)) as InodeId;
    const descriptor = { ...file.descriptor, id: fileVersionId(inodeId, 1), inodeId, contentVersion: 1, pinned: false };
    if (this.#ids.has(descriptor.id)) return;
    this.#ids.add(descriptor.id);
    await this.#move(file, descriptor, asidePath).catch((error: unknown) => {
      this.#ids.delete(descriptor.id);
      throw error;
    });
  }

  find(wanted: FileDescriptor): CachedFile | undefined {
    const similar = [...(this.#byNameAndSize.get(keyOf(wanted)) ?? [])];
    return similar.find((file) => file.isComplete && this.#hasContent(file, wanted));
  }

  /** The leftover with this content, under its new id. Undefined if there is none, or if its disk fails. */
  async adopt(wanted: FileDescriptor): Promise<CachedFile | undefined> {
    const leftover = this.find(wanted);
    if (leftover === undefined) return undefined;
    const file = await this.#move(leftover, wanted).catch(() => this.#deps.drop(leftover).then(() => undefined));
    if (file !== undefined) await removeAsideLink(file).catch(() => {});
    return file;
  }

  /**
   * A store could claim the digest of a file that its users may not read, and the former grants are unknown. So with
   * access control, a digest alone counts only at the same path, and otherwise within a repository.
   */
  #hasContent({ descriptor: held, digestVerified }: CachedFile, wanted: FileDescriptor): boolean {
    const one = held.digest;
    const other = wanted.digest;
    const isComparable = one !== undefined && one.algorithm === other?.algorithm;
    if (held.blockSizeBytes !== wanted.blockSizeBytes || (isComparable && one.value !== other.value)) return false;
    if (isSameObject(held, wanted)) return true;
    const { hubRoot, hasAccessControl } = this.#deps;
    const scopeOf = ({ path }: FileDescriptor) => (hasAccessControl() ? path : (repositoryOf(path, hubRoot) ?? path));
    return isComparable && one.algorithm === "sha256" && digestVerified && scopeOf(held) === scopeOf(wanted);
  }

  /** The index comes last, so a crash loses the file but never gives it a wrong id. Its blocks are verified again. */
  async #move(file: CachedFile, descriptor: FileDescriptor, source?: string): Promise<CachedFile> {
    const { directory } = file;
    const target = directory.dataPath(descriptor.id);
    const state = emptyIndexState(descriptor);
    state.digestVerified = file.digestVerified && file.descriptor.digest?.value === descriptor.digest?.value;
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
      state.durable.add(block);
      checksumOf(state, block).set(file.checksum(block));
    }
    await file.close();
    if (source !== undefined) await directory.disk.link(source, target);
    else if (file.hasDataFile) await directory.disk.rename(file.dataPath, target);
    else await replaceFile(directory.disk, target, await bytesOf(file));
    await this.#deps.drop(file);
    const moved = this.#deps.add(directory, state);
    await moved.completeWhole();
    return moved;
  }
}

/** Reads a file that has no data file. */
export async function bytesOf(file: CachedFile): Promise<Uint8Array> {
  const buffer = new Uint8Array(file.descriptor.sizeBytes);
  return buffer.length === 0 ? buffer : file.readBlock(0 as BlockIndex, buffer);
}

/** The masters know this very file at its path again, so it no longer needs an operator. */
async function removeAsideLink(file: CachedFile): Promise<void> {
  const { disk, setAsidePath } = file.directory;
  let path = `${setAsidePath}${file.descriptor.path}`;
  if ((await disk.stat(path)).inode !== (await disk.stat(file.dataPath)).inode) return;
  await file.relink(() => disk.unlink(path));
  // Ends with an error at the first directory that has other files.
  while (path !== setAsidePath) {
    path = path.slice(0, path.lastIndexOf("/"));
    await disk.removeDirectory(path);
  }
  await file.directory.checkSetAside();
}

function keyOf({ path, sizeBytes }: FileDescriptor): string {
  return `${sizeBytes}${path.slice(path.lastIndexOf("/"))}`;
}
