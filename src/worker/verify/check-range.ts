/** Reads cached blocks on an I/O thread and compares them with their stored checksums. */

import { isHeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { type ScannedBlock, type ScanRequest, scanBlocks } from "../../io/hash/scan-blocks.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** Blocks per call to a thread. */
export const rangeBlocksMax = 16;

/**
 * Checks the present blocks from `first` to before `end`, and computes `hashes` of them too. After `failed`, a damaged
 * block has been dropped; otherwise the thread has died or the blocks have changed meanwhile.
 */
export async function checkRange(
  file: CachedFile,
  first: BlockIndex,
  end: number,
  thread: Pick<IoThreads, "run">,
  hashes: Pick<ScanRequest, "crc" | "sha256"> = {},
): Promise<readonly ScannedBlock[] | "failed" | "no-descriptor"> {
  const { blockSizeBytes: blockBytes, sizeBytes } = file.descriptor;
  const position = first * blockBytes;
  const lengthBytes = Math.min(end * blockBytes, sizeBytes) - position;
  let blocks: readonly ScannedBlock[] | undefined;
  const result = await file.checkBlocks(first, end - first, async (descriptor) => {
    const request = { descriptor, position, lengthBytes, blockBytes, ...hashes };
    blocks = await thread.run(scanBlocks, request).catch(() => undefined);
    return blocks?.map(({ checksum }) => checksum) ?? [];
  });
  if (result === "no-descriptor") return result;
  if (blocks === undefined) return "failed";
  if (result === "intact") return blocks;
  if (file.has(result)) await confirmDamage(file, result);
  return "failed";
}

/** Reads the block again on this thread, which drops and reports it, and accounts for a failing disk. */
async function confirmDamage(file: CachedFile, block: BlockIndex): Promise<void> {
  try {
    await file.readBlock(block, Buffer.allocUnsafeSlow(file.blockLength(block)));
  } catch (error) {
    if (!isHeadpondError(error, "corrupt")) throw error;
  }
}
