/**
 * Copies and hashes the bytes of uploads on I/O threads. Bytes that are few, or not in shared memory, are handled on the
 * calling thread.
 */

import { joinBytes } from "../../base/bytes.ts";
import { KiB } from "../../base/units.ts";
import type { IoThreads, Operation } from "../io-threads.ts";
import { type BytesRef, bytesAt, copy, isShared, refOf } from "../system/shared-buffers.ts";
import { Crc32c } from "./crc32c.ts";
import { Digest, xxh64 } from "./hash.ts";
import { bulkCrc32 } from "./native-crc.ts";

export type PartChecksum = "sha256" | "md5" | "crc32" | "crc32c";
/** The sender compares the CRC with its own, which costs it far less than a second SHA-256. */
export type BodySums = { readonly sha256: string; readonly crc32: number };

/** Copying less takes no longer than the messages to another thread and back. */
const handOverBytesMin = 512 * KiB;

export const copyBytes: Operation<readonly [from: BytesRef, to: BytesRef], void> = {
  name: "copy-bytes",
  run: ([from, to]) => copy(bytesAt(from), bytesAt(to)),
};

export const checksumPart: Operation<readonly [PartChecksum, BytesRef], string> = {
  name: "checksum-part",
  run: ([algorithm, ref]) => checksumOf(algorithm, bytesAt(ref)),
};

export const checksumBlocks: Operation<readonly [BytesRef, blockBytes: number], Uint8Array> = {
  name: "checksum-blocks",
  run: ([ref, blockBytes]) => blockChecksumsOf(bytesAt(ref), blockBytes),
};

/** The xxh64 of each block. Never rejects. */
export async function blockChecksumsOnThread(
  threads: IoThreads,
  bytes: Uint8Array,
  blockBytes: number,
): Promise<Uint8Array> {
  const inline = (): Uint8Array => blockChecksumsOf(bytes, blockBytes);
  return isShared(bytes) ? threads.run(checksumBlocks, [refOf(bytes), blockBytes]).catch(inline) : inline();
}

/** Copies `from` to the start of `to`. Returns no promise if it is done already, and never rejects. */
export function copyOnThread(threads: IoThreads | undefined, from: Uint8Array, to: Uint8Array): Promise<void> | void {
  if (threads === undefined || from.length < handOverBytesMin || !isShared(from) || !isShared(to))
    return copy(from, to);
  return threads.run(copyBytes, [refOf(from), refOf(to)]).catch(() => copy(from, to));
}

/** In hexadecimal. */
export async function checksumOnThread(
  threads: IoThreads | undefined,
  algorithm: PartChecksum,
  bytes: Uint8Array,
): Promise<string> {
  if (threads === undefined || !isShared(bytes)) return checksumOf(algorithm, bytes);
  return threads.run(checksumPart, [algorithm, refOf(bytes)]);
}

function blockChecksumsOf(bytes: Uint8Array, blockBytes: number): Uint8Array {
  const length = Math.ceil(bytes.length / blockBytes);
  return joinBytes(Array.from({ length }, (_, i) => xxh64(bytes.subarray(i * blockBytes, (i + 1) * blockBytes))));
}

function checksumOf(algorithm: PartChecksum, bytes: Uint8Array): string {
  if (algorithm === "crc32") return bulkCrc32(bytes).toString(16).padStart(8, "0");
  const digest = algorithm === "crc32c" ? new Crc32c() : new Digest(algorithm);
  digest.update(bytes);
  return digest.hex();
}
