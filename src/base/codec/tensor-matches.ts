/**
 * Finds the tensors that a safetensors file shares with its base files, by name, type and shape. Offsets play no part,
 * so the files may differ in their headers and shard boundaries. A header that cannot be used has no tensors.
 *
 * Format: https://github.com/huggingface/safetensors#format.
 */

import { MiB } from "../units.ts";
import type { Width } from "./delta.ts";
import type { Match } from "./frames.ts";

/** `key` is equal for tensors of the same name, type and shape. */
export type Tensor = {
  readonly key: string;
  readonly position: number;
  readonly length: number;
  readonly width: Width;
};

/** The header's length, and its first byte. */
export const headerPrefixBytes = 9;
/** Enough for some 30,000 tensors in one file. */
const headerBytesMax = 4 * MiB;
/** A frame of its own would cost a shorter match more than it saves. */
const matchBytesMin = 256;

/** Where the header ends, from the first `headerPrefixBytes` of a file; undefined for another format. */
export function headerEndOf(prefix: Uint8Array, sizeBytes: number): number | undefined {
  if (prefix.length < headerPrefixBytes || prefix[8] !== "{".charCodeAt(0)) return undefined;
  const length = Number(new DataView(prefix.buffer, prefix.byteOffset).getBigUint64(0, true));
  return length <= headerBytesMax && 8 + length <= sizeBytes ? 8 + length : undefined;
}

/** From a file's bytes up to the end of its header. The result is ascending, disjoint and within the file. */
export function tensorsOf(header: Uint8Array, sizeBytes: number): readonly Tensor[] {
  let entries: [string, unknown][];
  try {
    entries = Object.entries(JSON.parse(new TextDecoder().decode(header.subarray(8))) as object);
  } catch {
    return [];
  }
  const tensors: Tensor[] = [];
  for (const [name, entry] of entries) {
    const { dtype, shape, data_offsets: offsets } = (entry ?? {}) as Readonly<Record<string, unknown>>;
    if (typeof dtype !== "string" || !isCounts(shape) || !isCounts(offsets)) continue;
    const [start = 0, end = 0] = offsets;
    const width = widthOf(dtype);
    if (start >= end || header.length + end > sizeBytes || (end - start) % width !== 0) continue;
    const key = `${dtype} ${shape.join()} ${end - start} ${name}`;
    tensors.push({ key, position: header.length + start, length: end - start, width });
  }
  tensors.sort((a, b) => a.position - b.position);
  const overlaps = tensors.some((tensor, i) => endOf(tensor) > (tensors[i + 1]?.position ?? sizeBytes));
  return overlaps ? [] : tensors;
}

/** Ascending. The first base that has a tensor supplies it, and neighbours in both files become one match. */
export function matchTensors(tensors: readonly Tensor[], bases: readonly (readonly Tensor[])[]): readonly Match[] {
  const earlier = new Map<string, { readonly base: number; readonly basePosition: number }>();
  for (const [base, its] of bases.entries()) {
    for (const { key, position } of its) if (!earlier.has(key)) earlier.set(key, { base, basePosition: position });
  }
  const matches: Match[] = [];
  for (const { key, position, length, width } of tensors) {
    const found = earlier.get(key);
    if (found === undefined) continue;
    const last = matches.at(-1);
    const continues =
      last?.base === found.base &&
      last.width === width &&
      endOf(last) === position &&
      last.basePosition + last.length === found.basePosition;
    if (continues) matches[matches.length - 1] = { ...last, length: last.length + length };
    else matches.push({ base: found.base, basePosition: found.basePosition, width, position, length });
  }
  return matches;
}

/** The whole elements of `matches` between `start` and `end`, with positions from `origin` on. */
export function matchesWithin(matches: readonly Match[], start: number, end: number, origin = 0): Match[] {
  const within: Match[] = [];
  for (const { base, basePosition, width, position, length } of matches) {
    if (position >= end) break;
    const from = width * Math.ceil(Math.max(0, start - position) / width);
    const to = width * Math.floor(Math.min(length, end - position) / width);
    if (to - from < matchBytesMin) continue;
    within.push({
      base,
      basePosition: basePosition + from,
      width,
      position: position + from - origin,
      length: to - from,
    });
  }
  return within;
}

/** Elements of 8 bytes are treated as two halves. */
function widthOf(dtype: string): Width {
  if (/^(?:BF|F|I|U)16$/.test(dtype)) return 2;
  return /^[FIUC](?:32|64)$/.test(dtype) ? 4 : 1;
}

function isCounts(value: unknown): value is readonly number[] {
  return Array.isArray(value) && value.every((each: number) => Number.isSafeInteger(each) && each >= 0);
}

function endOf({ position, length }: Pick<Tensor, "position" | "length">): number {
  return position + length;
}
