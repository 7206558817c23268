/** Reads the spooled parts of a multipart upload back, and verifies them. */

import type { Clock } from "../../../io/clock.ts";
import type { DiskFile } from "../../../io/disk/disk.ts";
import { BodyDigests } from "../../../io/hash/body-digests.ts";
import { batchLimits, batchPool, inBatches } from "../../../io/http/body-batches.ts";
import type { IoThreads } from "../../../io/io-threads.ts";
import { S3Error } from "../s3-error.ts";

type Part = { readonly number: number; readonly sizeBytes: number; readonly md5: string };

const chunkBytes = 1024 * 1024;

/** With `threads`, a chunk of a large part is valid only until the next is requested. Throws `InvalidPart`. */
export async function* readPart(
  file: DiskFile,
  part: Part,
  clock: Clock,
  threads?: IoThreads,
): AsyncGenerator<Uint8Array> {
  const { sizeBytes, md5 } = part;
  let position = 0;
  const read = async (into: Uint8Array): Promise<number> => {
    const count = await file.read(into, position);
    if (count === 0) throw damaged(part);
    position += count;
    return count;
  };
  async function* owned(): AsyncGenerator<Uint8Array> {
    while (position < sizeBytes) {
      const buffer = new Uint8Array(Math.min(chunkBytes, sizeBytes - position));
      yield buffer.subarray(0, await read(buffer));
    }
  }
  const pool =
    threads !== undefined && threads.count > 0 && sizeBytes >= batchLimits.bodyBytesMin
      ? batchPool(threads, clock)
      : undefined;
  const memory = pool?.tryTake();
  const digests = new BodyDigests(["md5"], threads);
  try {
    yield* digests.through(memory === undefined ? owned() : inBatches(sizeBytes, memory, read));
  } finally {
    if (memory !== undefined) pool?.give(memory);
  }
  if (digests.hex("md5") !== md5) throw damaged(part);
}

export function damaged({ number }: Part): S3Error {
  return new S3Error("InvalidPart", `Part ${number} was damaged: upload it again.`);
}
