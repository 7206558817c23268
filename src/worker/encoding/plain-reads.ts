/** Reads verified bytes for the encoder. A read reserves only its own block, and passes through memory if that has no space. */

import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Priority } from "../../base/urgency.ts";
import type { BufferRead } from "../../io/ring/encode-block.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";

export type FetchOptions = { readonly priority: Priority; readonly signal: AbortSignal };

export type PlainSource = {
  readonly cache: Pick<BlockCache, "get" | "reads" | "clusterId">;
  readonly fetcher: {
    isReady(file: CachedFile, block: BlockIndex): boolean;
    current(file: CachedFile, block: BlockIndex): Fill | undefined;
    start(file: CachedFile, block: BlockIndex, options: FetchOptions): Fill;
    readPiece(
      file: CachedFile,
      block: BlockIndex,
      offset: number,
      into: Uint8Array,
      options: FetchOptions,
    ): Promise<void>;
  };
};

export type PlainRange = Omit<BufferRead, "descriptor"> & { readonly file: FileDescriptor };

/** Lends the files of the ranges, for reads on another thread. Undefined unless all are verified and in data files. */
export async function withReads<T>(
  cache: PlainSource["cache"],
  ranges: readonly PlainRange[],
  use: (reads: readonly BufferRead[]) => Promise<T>,
): Promise<T | undefined> {
  const reads: BufferRead[] = [];
  const lendNext = async (): Promise<T | undefined> => {
    const range = ranges[reads.length];
    if (range === undefined) return use(reads);
    const { file, position, offset, length } = range;
    const cached = cache.get(file.id);
    if (cached === undefined || !blocksOf(file, position, length).every((block) => cached.has(block))) return undefined;
    cached.acquire();
    try {
      return await cached.withDescriptor({ position, lengthBytes: length }, (descriptor) => {
        reads.push({ descriptor, position, offset, length });
        return lendNext();
      });
    } finally {
      cached.release();
    }
  };
  return lendNext();
}

/** Caches a block, so that no buffer waits for it, and returns its checksum. Does nothing if the cache has no space. */
export async function cacheBlock(
  { cache, fetcher }: PlainSource,
  descriptor: FileDescriptor,
  block: BlockIndex,
  options: FetchOptions,
): Promise<Uint8Array | undefined> {
  const read = await cache.reads.beginBlock(descriptor, block);
  const { file } = read;
  try {
    if (file.isPassThrough) return undefined;
    const fill = fetcher.isReady(file, block) ? fetcher.current(file, block) : fetcher.start(file, block, options);
    if (fill !== undefined) await untilAborted(fill.verified, options.signal);
    return Uint8Array.from(fill?.checksum ?? file.checksum(block));
  } finally {
    read.end();
  }
}

/** Fills `target` with the bytes at `position`, and returns it. It holds one block at a time. */
export async function readRange(
  { cache, fetcher }: PlainSource,
  descriptor: FileDescriptor,
  position: number,
  target: Uint8Array,
  options: FetchOptions,
): Promise<Uint8Array> {
  const { blockSizeBytes } = descriptor;
  for (const block of blocksOf(descriptor, position, target.length)) {
    const start = block * blockSizeBytes - position;
    const part = target.subarray(Math.max(0, start), start + blockSizeBytes);
    const read = await cache.reads.beginBlock(descriptor, block);
    try {
      await read.reach(block, options.signal);
      await fetcher.readPiece(read.file, block, Math.max(0, -start), part, options);
    } finally {
      read.end();
    }
  }
  return target;
}

export function blocksOf({ blockSizeBytes }: FileDescriptor, position: number, length: number): BlockIndex[] {
  const first = Math.floor(position / blockSizeBytes);
  const end = Math.ceil((position + length) / blockSizeBytes);
  return Array.from({ length: end - first }, (_, i) => (first + i) as BlockIndex);
}
