/** Reads a range of a file in chunks, one ahead of the consumer, into buffers that the thread reuses. */

import { close, constants, open, read } from "node:fs";
import { promisify } from "node:util";
import { MiB } from "../../base/units.ts";
import { BufferPool, directAlignmentBytes } from "../system/aligned-buffer.ts";
import { systemCalls } from "../system/system-calls.ts";

export type ChunkedRead = {
  readonly descriptor: number;
  /** The start of a block. */
  readonly position: number;
  readonly lengthBytes: number;
  readonly blockBytes: number;
  /** Nothing else will read these bytes soon. Direct I/O then saves a copy and fresh pages, where it is possible. */
  readonly bypassesCache?: boolean;
};

/** A copy from the page cache of this size is still in the CPU cache when it is used. */
const copiedChunkBytes = MiB;
const directChunkBytes = 4 * MiB;
/** Maximum concurrent direct reads per thread. Further ones go through the page cache. */
const directReadsMax = 2;
/** Idle buffers for copies that a thread keeps. */
const spareBuffersMax = 2;

const spareBuffers: Buffer[] = [];
let directBuffers: BufferPool | undefined;

/** Yields chunks that never cross a block boundary, each valid until the next. Ends early if a read fails. */
export async function* readChunks(range: ChunkedRead): AsyncGenerator<Buffer> {
  const end = range.position + range.lengthBytes;
  const isDirect = range.bypassesCache === true && range.blockBytes % directAlignmentBytes === 0;
  // What a direct read cannot deliver, for whatever reason, is left to an ordinary one.
  const position = isDirect ? yield* readDirectly(range) : range.position;
  if (position === end) return;
  const buffer = spareBuffers.pop() ?? Buffer.allocUnsafeSlow(2 * copiedChunkBytes);
  try {
    yield* readInHalves({ ...range, position, lengthBytes: end - position }, buffer, 1);
  } finally {
    if (spareBuffers.length < spareBuffersMax) spareBuffers.push(buffer);
  }
}

/** Returns the position that it has reached. */
async function* readDirectly(range: ChunkedRead): AsyncGenerator<Buffer, number> {
  const pool = (directBuffers ??= new BufferPool({ bufferBytes: 2 * directChunkBytes, countMax: directReadsMax }));
  // The pool asks for huge pages only once these are loaded.
  await systemCalls();
  // Unlike the file's name, this path cannot lead to another file.
  const path = `/proc/self/fd/${range.descriptor}`;
  const descriptor = await promisify(open)(path, constants.O_RDONLY | constants.O_DIRECT).catch(() => undefined);
  if (descriptor === undefined) return range.position;
  let buffer: Buffer | undefined;
  try {
    buffer = pool.tryTake();
    if (buffer === undefined) return range.position;
    return yield* readInHalves({ ...range, descriptor }, buffer, directAlignmentBytes);
  } finally {
    if (buffer !== undefined) pool.give(buffer);
    await promisify(close)(descriptor);
  }
}

/** Fills one half of `buffer` while the other is used, with reads of whole `unitBytes`. Returns the position reached. */
async function* readInHalves(range: ChunkedRead, buffer: Buffer, unitBytes: number): AsyncGenerator<Buffer, number> {
  const { descriptor, position, lengthBytes, blockBytes } = range;
  const halfBytes = buffer.length / 2;
  const readAt = (at: number, half: Buffer): Promise<number> => {
    const count = Math.min(halfBytes, position + lengthBytes - at, blockBytes - (at % blockBytes));
    if (count === 0) return Promise.resolve(0);
    const length = Math.ceil(count / unitBytes) * unitBytes;
    return new Promise((done) => {
      read(descriptor, half, 0, length, at, (error, bytes) => done(error ? 0 : Math.min(bytes, count)));
    });
  };
  let current = buffer.subarray(0, halfBytes);
  let next = buffer.subarray(halfBytes);
  let at = position;
  let reading = readAt(at, current);
  try {
    for (let count = await reading; count > 0; count = await reading) {
      at += count;
      reading = readAt(at, next);
      yield current.subarray(0, count);
      [current, next] = [next, current];
    }
    return at;
  } finally {
    // The caller may close the descriptor and reuse the buffer afterwards.
    await reading;
  }
}
