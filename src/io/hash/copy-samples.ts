/** The samples by which a publisher's file, an object and its copy are compared. Clients and masters must take the same. */

import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { KiB } from "../../base/units.ts";
import { digestHex } from "./hash.ts";

export type Sampled = { readonly sizeBytes: number; read(position: number, length: number): Promise<Uint8Array> };

/** `copy PARTS SAMPLES CHECKSUM RECEIPT` describes the source, which may be gone when another leader publishes the copy. */
export const copyReceipt = /^copy (\d{1,5}) (\w+) (\S+) (.*)$/s;
const sampleBytesMin = 512;
const sampleBytesMax = 16 * KiB;
const samplesAtOnce = 16;

/** Covers the size, both ends, and a range in each of `partCount` equal parts, of which the last may be shorter. */
export async function sampleParts(object: Sampled, partCount: number): Promise<string> {
  const { sizeBytes } = object;
  const steps = Math.max(2, partCount);
  const length = Math.min(sizeBytes, sampleBytesMax, Math.max(sampleBytesMin, Math.floor(sizeBytes / steps / KiB)));
  const positions = Array.from({ length: steps + 1 }, (_, step) => Math.floor(((sizeBytes - length) * step) / steps));
  const digests: string[] = [];
  await forEachConcurrently(length === 0 ? [] : new Set(positions), samplesAtOnce, async (position) => {
    const bytes = await object.read(position, length);
    digests.push(`${position} ${digestHex("sha256", bytes)}`);
  });
  return digestHex("sha256", `${sizeBytes} ${digests.sort().join()}`);
}
