/**
 * I/O thread operations that read blocks of a file through the page cache and hash them. Only checksums return to the
 * caller. A SHA-256 spans many calls, which must run on one thread, in order.
 */

import { read } from "node:fs";
import { MiB } from "../../base/units.ts";
import type { Operation } from "../io-threads.ts";
import type { CrcAlgorithm } from "./crc-combine.ts";
import { Digest, Xxh64 } from "./hash.ts";
import { streamingDigest } from "./streaming-digest.ts";

/** One chunk is hashed while the next is read. */
const chunkBytes = MiB;
/** Idle read buffers that a thread keeps. */
const spareBuffersMax = 4;

export type ScanRequest = {
  readonly descriptor: number;
  /** The start of a block. */
  readonly position: number;
  readonly lengthBytes: number;
  readonly blockBytes: number;
  /** Also computes this CRC of each block. */
  readonly crc?: CrcAlgorithm;
  /** Also feeds the SHA-256 of this name. Position 0 starts it, and `endSha256` must end it. */
  readonly sha256?: string;
};

export type ScannedBlock = { readonly checksum: Uint8Array; readonly crc: string | undefined };

const openDigests = new Map<string, Digest>();
const spareBuffers: Buffer[] = [];

/** Returns the blocks up to the first that cannot be read. */
export const scanBlocks: Operation<ScanRequest, ScannedBlock[]> = {
  name: "scan-blocks",
  async run(request, { signal }) {
    const { position, lengthBytes, blockBytes, crc: algorithm, sha256: name } = request;
    if (name !== undefined && position === 0) openDigests.set(name, new Digest("sha256"));
    const sha256 = name === undefined ? undefined : openDigests.get(name);
    const blocks: ScannedBlock[] = [];
    const begin = () => ({ xxh64: new Xxh64(), crc: algorithm && streamingDigest(algorithm) });
    let block = begin();
    let at = position;
    for await (const chunk of chunksOf(request)) {
      signal.throwIfAborted();
      block.xxh64.update(chunk);
      block.crc?.update(chunk);
      sha256?.update(chunk);
      at += chunk.length;
      if (at % blockBytes !== 0 && at < position + lengthBytes) continue;
      blocks.push({ checksum: block.xxh64.bytes(), crc: block.crc?.hex() });
      block = begin();
    }
    return blocks;
  },
};

/** Reads blocks into the page cache without hashing them. Returns the bytes read. */
export const cacheBlocks: Operation<ScanRequest, number> = {
  name: "cache-blocks",
  async run(request, { signal }) {
    let bytes = 0;
    for await (const chunk of chunksOf(request)) {
      signal.throwIfAborted();
      bytes += chunk.length;
    }
    return bytes;
  },
};

/** Returns the SHA-256 of this name in hexadecimal, if this thread has it, and forgets it. */
export const endSha256: Operation<string, string | undefined> = {
  name: "end-sha256",
  run(name) {
    const digest = openDigests.get(name);
    openDigests.delete(name);
    return digest?.hex();
  },
};

/** Yields chunks that never cross a block boundary, each valid until the next. Ends early if a read fails. */
async function* chunksOf({ descriptor, position, lengthBytes, blockBytes }: ScanRequest): AsyncGenerator<Buffer> {
  const end = position + lengthBytes;
  const take = (): Buffer => spareBuffers.pop() ?? Buffer.allocUnsafeSlow(chunkBytes);
  const readAt = (at: number, buffer: Buffer): Promise<number> => {
    const count = Math.min(chunkBytes, end - at, blockBytes - (at % blockBytes));
    if (count === 0) return Promise.resolve(0);
    return new Promise((done) => read(descriptor, buffer, 0, count, at, (error, bytes) => done(error ? 0 : bytes)));
  };
  let [current, next] = [take(), take()];
  let reading = readAt(position, current);
  try {
    for (let at = position, count = await reading; count > 0; count = await reading) {
      at += count;
      reading = readAt(at, next);
      yield current.subarray(0, count);
      [current, next] = [next, current];
    }
  } finally {
    // The caller may close the descriptor once the operation has settled.
    await reading;
    if (spareBuffers.length < spareBuffersMax) spareBuffers.push(current, next);
  }
}
