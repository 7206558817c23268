/**
 * Measures cache directories the way a load uses them: concurrent direct writes of whole blocks into a sparse file, a
 * sync, and then direct reads. It takes at most half of a directory's unused capacity, so it never causes an eviction.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { Random } from "../../base/random.ts";
import { formatBytes, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import type { DiskProbeReply, Throughput } from "../../rpc/bench-schemas.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import { withScratchFile } from "./scratch-file.ts";

const blockBytes = 4 * MiB;
/** Requests in flight for each directory. */
const queueDepth = 8;

type Bounds = { readonly clock: Clock; readonly durationMs: number; readonly signal: AbortSignal };
type Result = DiskProbeReply["directories"][number];

/** Measures all directories at once, because they may share a disk. Writes and reads each take up to `durationMs`. */
export async function probeDisks(
  directories: readonly CacheDirectory[],
  bytesMax: number,
  bounds: Bounds,
): Promise<DiskProbeReply> {
  // Random bytes, because some file systems compress. Reads may overwrite them: they return the same.
  const buffer = alignedBuffer(blockBytes);
  buffer.set(new Random(1).bytes(blockBytes));
  const results = await Promise.all(directories.map((directory) => probeDisk(directory, bytesMax, buffer, bounds)));
  bounds.signal.throwIfAborted();
  return { directories: results };
}

async function probeDisk(directory: CacheDirectory, bytesMax: number, buffer: Buffer, bounds: Bounds): Promise<Result> {
  const { path, state, freeBytes } = directory;
  if (state !== "healthy") return { path, problem: directory.problem ?? state };
  const sizeBytes = Math.floor(Math.min(bytesMax, freeBytes / 2) / blockBytes) * blockBytes;
  if (sizeBytes === 0) return { path, problem: `only ${formatBytes(freeBytes)} of the cache are unused` };
  let heldBytes = 0;
  directory.reserve(sizeBytes);
  try {
    return await withScratchFile(directory, sizeBytes, { direct: true }, async (file) => {
      const store = (position: number): Promise<void> => {
        heldBytes += blockBytes;
        directory.hold(blockBytes);
        return file.write(buffer, position);
      };
      const write = await timed(sizeBytes, bounds, store, () => file.datasync());
      return { path, write, read: await timed(write.bytes, bounds, (position) => file.read(buffer, position)) };
    });
  } catch (error) {
    return { path, problem: toHeadpondError(error).message };
  } finally {
    directory.noteDeleted(heldBytes);
    directory.release(sizeBytes);
  }
}

/** Calls `transfer` for consecutive blocks until the bytes or the time are used up, and at least once. */
async function timed(
  sizeBytes: number,
  { clock, durationMs, signal }: Bounds,
  transfer: (position: number) => Promise<unknown>,
  finish?: () => Promise<void>,
): Promise<Throughput> {
  const beganMs = clock.monotonicMs();
  let bytes = 0;
  const hasTime = (): boolean => bytes === 0 || clock.monotonicMs() - beganMs < durationMs;
  function* positions(): Generator<number> {
    while (bytes < sizeBytes && hasTime() && !signal.aborted) yield (bytes += blockBytes) - blockBytes;
  }
  await forEachConcurrently(positions(), queueDepth, transfer);
  await finish?.();
  return { bytes, seconds: (clock.monotonicMs() - beganMs) / 1000 };
}
