/** Indexes a plain tar archive by reading only its headers. */

import { type ArchiveIndex, blobName, type IndexOrder, type StoredBlob, unpackedBytesMaxOf } from "../../base/blobs.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";

/** A header with its usual extensions. */
const windowBytes = 2 * KiB;
/** An archive of many small files is cheaper to read whole. Each request stands for this much of it. */
const bytesPerRequest = 256 * KiB;
const requestsMin = 4;
const requestsMax = 2000;

const readWhole = new Error("the archive must be read whole");

/** Undefined if a worker has to read the blob: ranges do not work or do not pay, or a header is damaged. */
export async function indexByRanges(
  blob: StoredBlob,
  order: IndexOrder,
  readRange: (position: number, length: number) => Promise<Uint8Array>,
): Promise<ArchiveIndex | undefined> {
  let requestsLeft = Math.min(requestsMax, requestsMin + Math.floor(blob.sizeBytes / bytesPerRequest));
  let window: Uint8Array = new Uint8Array();
  let start = 0;
  const read = async (position: number, length: number): Promise<Uint8Array> => {
    const end = Math.min(position + length, blob.sizeBytes);
    if (end <= position) return new Uint8Array();
    if (end > start + window.length) {
      if (requestsLeft-- === 0) throw readWhole;
      const wanted = Math.min(Math.max(length, windowBytes), blob.sizeBytes - position);
      // No checksum covers the names and sizes in extended headers, and the index is kept.
      window = await readRange(position, wanted);
      if (Buffer.compare(window, await readRange(position, wanted)) !== 0) throw readWhole;
      start = position;
    }
    return window.subarray(position - start, end - start);
  };
  const source = {
    bytesMax: unpackedBytesMaxOf(blob),
    read: (position: number, length: number) =>
      read(position, length).catch((error: unknown) =>
        Promise.reject(isHeadpondError(error, "unsupported") ? readWhole : error),
      ),
  };
  try {
    return await (await import("../../under-store/tar-index.ts")).indexTar(source, order);
  } catch (error) {
    if (error === readWhole || isHeadpondError(error, "corrupt")) return undefined;
    throw isHeadpondError(error, "unsupported")
      ? new HeadpondError("unsupported", `${blobName(blob)}: ${error.message}`)
      : error;
  }
}
