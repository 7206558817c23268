/**
 * Predicts how far a model shrinks on an encoded link, from the formats of its weights. The ratios were measured on
 * trained weights; the prediction never decides whether a load is admitted.
 */

import type { FileDescriptor } from "../../base/file.ts";
import { parseModelJson } from "../../base/models/abridged-json.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import { KiB, MiB } from "../../base/units.ts";

/** Encoded size over plain size, by safetensors type. */
const dtypeRatios: ReadonlyMap<unknown, number> = new Map([
  ["BF16", 0.67],
  ["F16", 0.85],
  ["F32", 0.83],
  ["F8_E4M3", 0.83],
  ["F8_E5M2", 0.83],
]);
const quantizedRatio = 0.95;
/** For weights whose types are not read, such as PyTorch's archives. */
const floatsRatio = 0.85;
/** A full fine-tune's delta over its compressed size. Checkpoints of one training run are far smaller. */
export const deltaRatio = 0.78;

const firstReadBytes = 64 * KiB;
const headerBytesMax = MiB;

/**
 * The types in one safetensors file, as a ratio; 1 if it has no valid header. `read` is called only for ranges within
 * the file.
 */
export async function safetensorsRatio(
  sizeBytes: number,
  read: (position: number, length: number) => Promise<Uint8Array>,
): Promise<number> {
  if (sizeBytes <= 8) return 1;
  const first = await read(0, Math.min(sizeBytes, firstReadBytes));
  const end = 8 + Number(new DataView(first.buffer, first.byteOffset, 8).getBigUint64(0, true));
  if (end > sizeBytes) return 1;
  if (end > headerBytesMax) return floatsRatio;
  const header = parseModelJson((end <= first.length ? first : await read(0, end)).subarray(8, end));
  let avoidedBytes = 0;
  for (const tensor of Object.values(header ?? {})) {
    const { dtype, data_offsets: offsets } = (tensor ?? {}) as { dtype?: unknown; data_offsets?: unknown };
    const [from, to] = Array.isArray(offsets) ? (offsets as unknown[]) : [];
    if (typeof from !== "number" || typeof to !== "number" || !(from < to)) continue;
    avoidedBytes += Math.min(to - from, sizeBytes) * (1 - (dtypeRatios.get(dtype) ?? quantizedRatio));
  }
  return Math.max(Math.min(...dtypeRatios.values()), 1 - avoidedBytes / sizeBytes);
}

/** The ratio of all files together, if the safetensors files among them have `sampledRatio`, if that is known. */
export function modelRatio(
  files: readonly Pick<FileDescriptor, "path" | "sizeBytes">[],
  sampledRatio: number | undefined,
): number {
  let plainBytes = 0;
  let wireBytes = 0;
  for (const { path, sizeBytes } of files) {
    const other = path.endsWith(".gguf") ? quantizedRatio : isModelWeights(path) ? floatsRatio : 1;
    plainBytes += sizeBytes;
    wireBytes += sizeBytes * (isSafetensors(path) ? (sampledRatio ?? floatsRatio) : other);
  }
  return plainBytes === 0 ? 1 : wireBytes / plainBytes;
}

export function isSafetensors(path: string): boolean {
  return path.endsWith(".safetensors");
}
