/** Files that cannot be compressed. */

import { randomFillSync } from "node:crypto";
import { mkdir, open } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../../src/base/units.ts";

export function writeRandomFile(directory: string, name: string, bytes: number): Promise<void> {
  return write(directory, name, Buffer.alloc(0), bytes);
}

/** Writes a safetensors file with `count` random tensors: header length, header, data. */
export async function writeRandomTensors(
  directory: string,
  name: string,
  count: number,
  tensorBytes: number,
): Promise<void> {
  const tensors = Array.from({ length: count }, (_, n) => [
    `layer.${n}`,
    { dtype: "U8", shape: [tensorBytes], data_offsets: [n * tensorBytes, (n + 1) * tensorBytes] },
  ]);
  const header = Buffer.from(JSON.stringify(Object.fromEntries(tensors)));
  const length = Buffer.alloc(8);
  length.writeBigUInt64LE(BigInt(header.length));
  await write(directory, name, Buffer.concat([length, header]), count * tensorBytes);
}

async function write(directory: string, name: string, head: Uint8Array, bytes: number): Promise<void> {
  await mkdir(directory, { recursive: true });
  const file = await open(join(directory, name), "w");
  const buffer = Buffer.alloc(4 * MiB);
  await file.write(head);
  for (let written = 0; written < bytes; written += buffer.length) {
    randomFillSync(buffer);
    await file.write(buffer, 0, Math.min(buffer.length, bytes - written));
  }
  await file.close();
}
