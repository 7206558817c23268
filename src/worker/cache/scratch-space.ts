/**
 * Cache space for unpacked blocks that are not verified yet, or whose file has no version id yet. They displace unused
 * files, and are themselves deleted when nothing else makes enough space, so they never make a load fail.
 *
 * A large file takes its space only once. If its bytes come first, they are written into one file, which its admission
 * renames into the cache. If its admission comes first, each block borrows the space that is reserved for it, and is deleted
 * when the cached file has it. Either way, the blocks are read from the cached file afterwards.
 */

import { blockCount } from "../../base/blocks.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Mutex } from "../../base/mutex.ts";
import { MiB } from "../../base/units.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { checksumOf, emptyIndexState, type IndexState } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";
import { ScratchFile } from "./scratch-file.ts";
import { type CacheSpace, isUsed } from "./space.ts";

/** Smaller files are stored together, and copied into the cache. */
export const largeFileBytes = MiB;

export type Content = Pick<FileDescriptor, "mountId" | "etag">;
export type ContentBlock = Content & { readonly block: BlockIndex };

export type Scratch = {
  readonly isDropped: boolean;
  /** It has entered a cached file. */
  readonly isCached: boolean;
  /** The caller verifies the bytes. Rejects if they are gone. */
  read(position: number, length: number): Promise<Uint8Array>;
  /** Never rejects. */
  drop(why?: "damaged"): Promise<void>;
};

type Dependencies = {
  readonly blockSizeBytes: number;
  /** The cache's admission lock. */
  readonly admission: Mutex;
  readonly space: Pick<CacheSpace, "makeScratchSpace" | "bytesLacking">;
  readonly add: (directory: CacheDirectory, state: IndexState) => CachedFile;
};

type Block = {
  readonly key: string | undefined;
  readonly index: BlockIndex;
  readonly length: number;
  readonly checksum: Uint8Array;
  /** Where its bytes are: in a scratch file, in a cached file, or on their way from one to the other. */
  stored?: { readonly file: ScratchFile; readonly position: number } | undefined;
  cached?: CachedFile | undefined;
  moving?: Promise<unknown> | undefined;
};

/** The blocks of one large file that are in scratch files. */
type Unpacked = {
  readonly blocks: Map<BlockIndex, Block>;
  /** Has its blocks at their positions. */
  file?: ScratchFile | undefined;
  /** Set while all of `file` is verified and durable. */
  offer?: { readonly sha256: string | undefined } | undefined;
};

export class ScratchSpace {
  readonly blockSizeBytes: number;
  readonly #deps: Dependencies;
  /** Those with space of their own, oldest first. */
  readonly #charged = new Set<Block>();
  /** These two by `keyOf`. */
  readonly #unpacked = new Map<string, Unpacked>();
  readonly #cached = new Map<string, CachedFile>();
  /** The inverse of `#cached`, because a file's descriptor can change. */
  readonly #keys = new Map<CachedFile, string>();
  /** Cached files that have given wrong bytes, and no longer stand in for blocks. */
  readonly #damaged = new WeakSet<CachedFile>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.blockSizeBytes = dependencies.blockSizeBytes;
  }

  /** `of` is given for a block of a large file. Undefined if there is no space, or the drive refuses it. */
  async store(bytes: Uint8Array, of?: ContentBlock): Promise<Scratch | undefined> {
    const key = of && keyOf(of);
    const block: Block = { key, index: of?.block ?? (0 as BlockIndex), length: bytes.length, checksum: xxh64(bytes) };
    block.cached = this.#holderOf(block);
    if (block.cached !== undefined) return this.#handleOf(block);
    const stored = await this.#deps.admission.run(() => this.#place(block));
    if (stored === undefined) return undefined;
    const { file, position } = stored;
    try {
      // A write after its removal would create the file again.
      if (block.stored === stored) await file.write(bytes, position);
    } catch (error) {
      file.directory.writeFailed(error);
      await this.#free(block);
      return undefined;
    }
    if (block.length < this.blockSizeBytes && position > 0) void file.sync();
    this.#settle(block);
    return this.#handleOf(block);
  }

  /** All stored blocks of the file are right, so that `adopt` may take them. */
  async offer(content: Content, sha256: string | undefined): Promise<void> {
    const unpacked = this.#unpacked.get(keyOf(content));
    if (unpacked?.file !== undefined && (await unpacked.file.sync())) unpacked.offer = { sha256 };
  }

  /** Moves an offered file into the cache, if all of it is in one directory. Needs the admission lock. */
  async adopt(descriptor: FileDescriptor): Promise<CachedFile | undefined> {
    const { sizeBytes, blockSizeBytes, digest } = descriptor;
    const { file, offer, blocks: all } = this.#unpacked.get(keyOf(descriptor)) ?? {};
    if (!offer || !file?.directory.isUsable || !this.#fits(descriptor)) return undefined;
    const { directory } = file;
    const count = blockCount(sizeBytes, blockSizeBytes);
    const blocks = [...(all?.values() ?? [])].filter(({ stored, index }) => stored?.file === file && index < count);
    if (file.blockCount !== count || blocks.reduce((sum, { length }) => sum + length, 0) !== sizeBytes)
      return undefined;
    const state = emptyIndexState(descriptor);
    state.digestVerified = digest?.algorithm === "sha256" && digest.value === offer.sha256;
    let isMoved = false;
    const moving = directory
      .removing(file.moveTo(directory.dataPath(descriptor.id)).then((is) => void (isMoved = is)))
      .then(() => {
        const cached = isMoved && directory.isUsable ? this.#deps.add(directory, state) : undefined;
        for (const block of blocks) Object.assign(block, { cached, moving: undefined });
        return cached;
      });
    for (const block of blocks) {
      state.durable.add(block.index);
      checksumOf(state, block.index).set(block.checksum);
      this.#unlist(block);
      block.moving = moving;
    }
    return moving;
  }

  noteListed(file: CachedFile): void {
    if (!this.#fits(file.descriptor)) return;
    const key = keyOf(file.descriptor);
    if (this.#cached.getOrInsertComputed(key, () => file) === file) this.#keys.set(file, key);
  }

  noteForgotten(file: CachedFile): void {
    this.#cached.delete(this.#keys.get(file) ?? "");
    for (const block of this.#blocksOf(file)?.values() ?? []) this.#settle(block);
    this.#keys.delete(file);
  }

  noteBlock(file: CachedFile, index: BlockIndex): void {
    const block = this.#blocksOf(file)?.get(index);
    if (block !== undefined) this.#settle(block);
  }

  /** A file without users gives up the space of its missing blocks. */
  noteUse(file: CachedFile): void {
    if (!isUsed(file)) for (const block of this.#blocksOf(file)?.values() ?? []) this.#settle(block);
  }

  /** Deletes blocks, the newest first, until the directory has enough space. */
  async reclaim(directory: CacheDirectory, isEnough: () => boolean): Promise<void> {
    if (isEnough()) return;
    for (const block of [...this.#charged].reverse())
      if (block.stored?.file.directory === directory && !isEnough()) await this.#free(block);
  }

  async #place(block: Block): Promise<Block["stored"]> {
    const { key, index, length } = block;
    const usual = this.#unpacked.get(key ?? "")?.file?.directory;
    const lender = this.#lenderOf(block);
    const directory = lender?.directory ?? (await this.#deps.space.makeScratchSpace(length, usual));
    if (directory === undefined) return undefined;
    block.stored = { file: new ScratchFile(directory), position: 0 };
    if (key !== undefined) {
      const unpacked = this.#unpacked.getOrInsertComputed(key, (): Unpacked => ({ blocks: new Map() }));
      // The reader of a layer that is being dropped may still have the same block.
      const isOnly = unpacked.blocks.getOrInsertComputed(index, () => block) === block;
      if (isOnly && !this.#cached.has(key)) {
        if (!unpacked.file?.blockCount) unpacked.file = block.stored.file;
        if (unpacked.file.directory === directory)
          block.stored = { file: unpacked.file, position: index * this.blockSizeBytes };
      }
      unpacked.offer = undefined;
    }
    block.stored.file.add(length);
    if (lender === undefined) this.#charge(block);
    return block.stored;
  }

  #settle(block: Block): void {
    if (block.stored === undefined) return;
    block.cached = this.#holderOf(block);
    if (block.cached !== undefined) void this.#free(block);
    else if (this.#lenderOf(block) === undefined) this.#charge(block);
  }

  #charge(block: Block): void {
    this.#charged.add(block);
    block.stored?.file.charge();
  }

  async #free(block: Block): Promise<void> {
    const { stored, length } = block;
    this.#unlist(block);
    await stored?.file.free(stored.position, length);
  }

  #unlist(block: Block): void {
    const { key = "", index } = block;
    const blocks = this.#unpacked.get(key)?.blocks;
    if (blocks?.get(index) === block) blocks.delete(index);
    if (blocks?.size === 0) this.#unpacked.delete(key);
    this.#charged.delete(block);
    block.stored = undefined;
  }

  /** The cached file that has these very bytes. */
  #holderOf({ key = "", index, checksum }: Block): CachedFile | undefined {
    const file = this.#cached.get(key);
    const hasBlock = file !== undefined && index < file.blockCount && file.has(index);
    return hasBlock && !this.#damaged.has(file) && Buffer.compare(file.checksum(index), checksum) === 0
      ? file
      : undefined;
  }

  /** The cached file that has reserved space for the block, and has yet to use it. */
  #lenderOf({ key = "", index }: Block): CachedFile | undefined {
    const file = this.#cached.get(key);
    if (file === undefined || !isUsed(file) || !file.directory.isUsable || index >= file.blockCount) return undefined;
    return !file.has(index) && this.#deps.space.bytesLacking(file, [index]) === 0 ? file : undefined;
  }

  #blocksOf(file: CachedFile): Unpacked["blocks"] | undefined {
    return this.#unpacked.get(this.#keys.get(file) ?? "")?.blocks;
  }

  #fits({ sizeBytes, blockSizeBytes }: FileDescriptor): boolean {
    return sizeBytes >= largeFileBytes && blockSizeBytes === this.blockSizeBytes;
  }

  #handleOf(block: Block): Scratch {
    return {
      get isDropped() {
        return block.stored === undefined && block.moving === undefined && block.cached?.has(block.index) !== true;
      },
      get isCached() {
        return block.cached !== undefined;
      },
      read: async (position, length) => {
        const bytes = new Uint8Array(length);
        const { stored } = block;
        const count = await stored?.file.read(bytes, stored.position + position).catch(() => 0);
        // Otherwise it has moved during the read.
        if (count === length && block.stored === stored) return bytes;
        await block.moving;
        if (block.cached?.has(block.index) !== true) throw new Error("the block is gone");
        await block.cached.withSource((source) => source.read(bytes, block.index * this.blockSizeBytes + position));
        return bytes;
      },
      drop: (why) => {
        if (why === "damaged" && block.cached !== undefined) this.#damaged.add(block.cached);
        block.cached = undefined;
        return this.#free(block);
      },
    };
  }
}

function keyOf({ mountId, etag }: Content): string {
  return `${mountId} ${etag}`;
}
