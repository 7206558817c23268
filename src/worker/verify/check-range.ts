/** Reads cached blocks on an I/O thread and compares them with their stored checksums. */

import { ignoring } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { type ScannedBlock, type ScanRequest, scanBlocks } from "../../io/hash/scan-blocks.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** Blocks per call to a thread. */
export const rangeBlocksMax = 16;

/**
 * Checks the present blocks from `first` to before `end`, and computes the hashes of `options` too. After `failed`, damaged
 * blocks have been dropped; otherwise the thread has died or the blocks have changed meanwhile.
 */
export async function checkRange(
  file: CachedFile,
  first: BlockIndex,
  end: number,
  thread: Pick<IoThreads, "run">,
  options: Pick<ScanRequest, "crc" | "sha256" | "bypassesCache"> = {},
): Promise<readonly ScannedBlock[] | "failed" | "no-descriptor"> {
  const { blockSizeBytes: blockBytes, sizeBytes } = file.descriptor;
  const position = first * blockBytes;
  const lengthBytes = Math.min(end * blockBytes, sizeBytes) - position;
  let blocks: readonly ScannedBlock[] | undefined;
  const result = await file.checkBlocks(first, end - first, async (descriptor) => {
    const request = { descriptor, position, lengthBytes, blockBytes, ...options };
    blocks = await thread.run(scanBlocks, request).catch(() => undefined);
    return blocks?.map(({ checksum }) => checksum) ?? [];
  });
  if (result === "no-descriptor") return result;
  if (blocks === undefined) return "failed";
  if (result === "intact") return blocks;
  for (let block = result; block < end; block++) {
    if (!file.has(block)) continue;
    const found = blocks[block - first]?.checksum;
    if (found === undefined || Buffer.compare(found, file.checksum(block)) !== 0) await confirmDamage(file, block);
  }
  return "failed";
}

/** Checks the verified blocks again whose last check was not after the monotonic time `sinceMs`. They stay servable. */
export async function checkAgain(
  file: CachedFile,
  sinceMs: number,
  thread: Pick<IoThreads, "run">,
  signal: AbortSignal,
): Promise<void> {
  const isDue = (block: number): boolean =>
    file.isVerified(block as BlockIndex) && !file.isVerified(block as BlockIndex, sinceMs);
  for (let first = 0 as BlockIndex; first < file.blockCount; first++) {
    if (!isDue(first)) continue;
    signal.throwIfAborted();
    let end = first + 1;
    while (end < Math.min(file.blockCount, first + rangeBlocksMax) && isDue(end)) end++;
    if (typeof (await checkRange(file, first, end, thread)) !== "string") first = (end - 1) as BlockIndex;
    else if (isDue(first)) await confirmDamage(file, first);
  }
}

/** Reads the block again on this thread, which drops and reports it, and accounts for a failing disk. */
async function confirmDamage(file: CachedFile, block: BlockIndex): Promise<void> {
  await file.readBlock(block, Buffer.allocUnsafeSlow(file.blockLength(block))).catch(ignoring("corrupt"));
}
