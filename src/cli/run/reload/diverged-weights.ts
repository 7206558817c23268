/**
 * Recognizes the weights of diverged training from samples, before an engine runs them. One request on such weights
 * leaves NaN in the engine, which a reload of good weights does not remove, so finding them by a score costs a restart.
 */

import { open } from "node:fs/promises";
import { filesBelow } from "../../../io/disk/local-tree.ts";
import { readHeader } from "./read-structure.ts";

const tensorsPerFile = 8;
const sampleBytes = 4096;
/** The size of each type, and infinity in its upper 16 bits. Anything above that is NaN. */
const floats: Readonly<Record<string, readonly [number, number]>> = {
  BF16: [2, 0x7f80],
  F16: [2, 0x7c00],
  F32: [4, 0x7f80],
};

/** Whether most sampled tensors are NaN. A sound checkpoint may have that in a tensor that is never used. */
export async function hasDiverged(directory: string): Promise<boolean> {
  let votes = 0;
  for (const [name, path] of await filesBelow(directory)) {
    if (!/^[^/]+\.safetensors$/.test(name)) continue;
    const { header = {}, dataStart } = await readHeader(path);
    const tensors = Object.values(header).filter((tensor) => Object.hasOwn(floats, tensor?.dtype ?? ""));
    await using file = await open(path);
    for (let at = 0; at < tensors.length; at += Math.ceil(tensors.length / tensorsPerFile)) {
      const { dtype = "", data_offsets: [from, to] = [0, 0] } = tensors[at] ?? {};
      const [size, infinity] = floats[dtype] ?? [2, 0];
      const { buffer, bytesRead } = await file.read(Buffer.alloc(sampleBytes), { position: dataStart + from });
      const ends = Array.from({ length: Math.min(bytesRead, to - from) / size }, (_, i) => (i + 1) * size);
      const count = ends.filter((end) => (buffer.readUInt16LE(end - 2) & 0x7fff) > infinity).length;
      votes += 2 * count > ends.length ? 1 : -1;
    }
  }
  return votes > 0;
}
