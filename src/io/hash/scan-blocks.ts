/**
 * I/O thread operations that read blocks of a file and hash them. Only checksums return to the
 * caller. A SHA-256 spans many calls, which must run on one thread, in order.
 */

import type { Operation } from "../io-threads.ts";
import { systemCalls } from "../system/system-calls.ts";
import type { CrcAlgorithm } from "./crc-combine.ts";
import { Digest, Xxh64, xxh64 } from "./hash.ts";
import { type ChunkedRead, readChunks } from "./read-chunks.ts";
import { streamingDigest } from "./streaming-digest.ts";

export type ScanRequest = ChunkedRead & {
  /** Also computes this CRC of each block. */
  readonly crc?: CrcAlgorithm;
  /** Also feeds the SHA-256 of this name. Position 0 starts it, and `endSha256` must end it. */
  readonly sha256?: string;
};

export type ScannedBlock = { readonly checksum: Uint8Array; readonly crc: string | undefined };

const openDigests = new Map<string, Digest>();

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
    for await (const chunk of readChunks(request)) {
      signal.throwIfAborted();
      // A whole block may be hashed in place.
      const isWhole = chunk.length === blockBytes;
      if (!isWhole) block.xxh64.update(chunk);
      block.crc?.update(chunk);
      sha256?.update(chunk);
      at += chunk.length;
      if (at % blockBytes !== 0 && at < position + lengthBytes) continue;
      blocks.push({ checksum: isWhole ? xxh64(chunk) : block.xxh64.bytes(), crc: block.crc?.hex() });
      block = begin();
    }
    return blocks;
  },
};

/** Reads blocks into the page cache without hashing them, and where possible without a copy. Returns the bytes read. */
export const cacheBlocks: Operation<ChunkedRead, number> = {
  name: "cache-blocks",
  async run(request, { signal }) {
    const calls = await systemCalls();
    if (calls !== undefined) {
      await calls.willNeed(request.descriptor, request.position, request.lengthBytes);
      return request.lengthBytes;
    }
    let bytes = 0;
    for await (const chunk of readChunks(request)) {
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
