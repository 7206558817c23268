/** Verifies cached blocks against their checksums; damaged ones are dropped and fetched again. */

import { isHeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { loadPriority } from "../../base/urgency.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers } from "../fill/buffers.ts";

export type ScrubResult = { readonly blocks: number; readonly bytes: number; readonly damaged: number };

export async function scrub(
  files: Iterable<CachedFile>,
  { buffers, fetcher }: { readonly buffers: FillBuffers; readonly fetcher: Fetcher },
  signal: AbortSignal,
): Promise<ScrubResult> {
  let blocks = 0;
  let bytes = 0;
  let damaged = 0;
  for (const file of files) {
    file.acquire("maintenance");
    try {
      for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
        if (!file.has(block)) continue;
        if (!(await isRight(file, block, buffers, signal))) damaged++;
        blocks++;
        bytes += file.blockLength(block);
        if (file.has(block)) continue;
        // If this fails, the next reader tries again. The damage is reported either way.
        await fetcher.start(file, block, { priority: loadPriority(0) }).stored.catch(() => {});
      }
    } finally {
      file.release("maintenance");
    }
  }
  return { blocks, bytes, damaged };
}

/** Reads a block back. False: it did not match its checksum, and is dropped. */
export async function isRight(
  file: CachedFile,
  block: BlockIndex,
  buffers: Pick<FillBuffers, "take" | "give">,
  signal: AbortSignal,
): Promise<boolean> {
  const buffer = await buffers.take(signal);
  try {
    await file.readBlock(block, buffer);
    return true;
  } catch (error) {
    if (!isHeadpondError(error, "corrupt")) throw error;
    return false;
  } finally {
    buffers.give(buffer);
  }
}
