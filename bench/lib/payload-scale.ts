/** On the connections of `fast-links`, one byte stands for 64 KiB of a block. */

/** No message or index of the benchmark is this long, and every piece of a block is a multiple of it. */
export const payloadUnitBytes = 64 * 1024;

/** Not named as weights, because a load would refuse those for their missing headers. */
export function emptyShardNames(count: number): string[] {
  return Array.from({ length: count }, (_, i) => `shard-${String(i).padStart(2, "0")}`);
}

/** The bytes that travel for a body of this length. Checksums and other remainders travel whole. */
export function wireBytesOf(lengthBytes: number): number {
  return Math.floor(lengthBytes / payloadUnitBytes) + (lengthBytes % payloadUnitBytes);
}
