/**
 * Encodes a tensor as its difference from an earlier version. Elements are subtracted as integers, because close floats
 * are close integers, and the sign goes into the lowest bit (zigzag encoding). If most elements are unchanged, only the
 * others are stored, with the distances between them.
 */

import { joinBytes, scratchBuffer } from "../bytes.ts";
import { decodePlanes, encodePlanes } from "./planes.ts";
import { type Compression, malformed, type PayloadReader, uint32, writeStream } from "./streams.ts";

/** Bytes per element. */
export type Width = 1 | 2 | 4;

type Elements = Int8Array | Int16Array | Int32Array;

/** A gap of this size is followed by another part of the same gap. */
const gapContinues = 255;
const sampleElements = 512;
const differencesBuffer = scratchBuffer();
const gapsBuffer = scratchBuffer();
const nowBuffer = scratchBuffer();
const beforeBuffer = scratchBuffer();

/** `bytes` and `base` have the same length, a multiple of `width`. */
export function encodeDelta(bytes: Uint8Array, base: Uint8Array, width: Width, compression: Compression): Uint8Array {
  const now = elementsOf(bytes, width, nowBuffer);
  const before = elementsOf(base, width, beforeBuffer);
  const differenceBytes = differencesBuffer(bytes.length);
  const differences = viewOf(differenceBytes, width);
  const shift = 32 - 8 * width;
  const isSparse = isMostlyEqual(now, before);
  const gaps = gapsBuffer(now.length);
  let count = 0;
  let gapCount = 0;
  for (let i = 0, next = 0; i < now.length; i++) {
    if (isSparse) {
      i = nextChange(now, before, i);
      if (i === now.length) break;
      for (; i - next >= gapContinues; next += gapContinues) gaps[gapCount++] = gapContinues;
      gaps[gapCount++] = i - next;
      next = i + 1;
    }
    const difference = (((now[i] as number) - (before[i] as number)) << shift) >> shift;
    differences[count++] = (difference << 1) ^ (difference >> 31);
  }
  return joinBytes([
    uint32(count),
    // If every element has a difference, the gaps are all zero and are left out.
    ...writeStream(gaps.subarray(0, count === now.length ? 0 : gapCount), compression),
    ...encodePlanes(differenceBytes.subarray(0, count * width), compression),
  ]);
}

/** Turns the base's bytes in `target` into the new ones, or throws `corrupt`. `target` is aligned to `width`. */
export function applyDelta(payload: PayloadReader, target: Uint8Array, width: Width, compression: Compression): void {
  const elements = viewOf(target, width);
  const count = payload.uint(4);
  if (count > elements.length) throw malformed("it has more differences than elements");
  const isSparse = count < elements.length;
  const gaps = payload.stream(isSparse ? elements.length : 0, compression);
  const differenceBytes = differencesBuffer(count * width);
  decodePlanes(payload, differenceBytes, compression);
  const differences = viewOf(differenceBytes, width);
  const shift = 32 - 8 * width;
  let gapAt = 0;
  for (let n = 0, i = 0; n < count; n++, i++) {
    for (let gap = isSparse ? gapContinues : 0; gap === gapContinues; i += gap) {
      if (gapAt === gaps.length) throw malformed("it has too few gaps");
      gap = gaps[gapAt++] as number;
    }
    if (i >= elements.length) throw malformed("a gap leads past its end");
    const zigzag = differences[n] as number;
    elements[i] = (elements[i] as number) + (((zigzag << shift) >>> (shift + 1)) ^ -(zigzag & 1));
  }
  if (gapAt < gaps.length) throw malformed("it has too many gaps");
}

/** The first index from `from` on at which the elements differ, or their length. */
function nextChange(now: Elements, before: Elements, from: number): number {
  const { length } = now;
  let i = from;
  while (i < length && now[i] === before[i]) i++;
  return i;
}

function isMostlyEqual(now: Elements, before: Elements): boolean {
  const taken = Math.min(now.length, sampleElements);
  let equal = 0;
  for (let n = 0; n < taken; n++) {
    const i = Math.floor((n * now.length) / taken);
    if (now[i] === before[i]) equal++;
  }
  return 2 * equal > taken;
}

/** Copies bytes that are not aligned. */
function elementsOf(bytes: Uint8Array, width: Width, buffer: (length: number) => Uint8Array): Elements {
  if (bytes.byteOffset % width === 0) return viewOf(bytes, width);
  const copy = buffer(bytes.length);
  copy.set(bytes);
  return viewOf(copy, width);
}

function viewOf({ buffer, byteOffset, length }: Uint8Array, width: Width): Elements {
  if (width === 1) return new Int8Array(buffer, byteOffset, length);
  return width === 2 ? new Int16Array(buffer, byteOffset, length / 2) : new Int32Array(buffer, byteOffset, length / 4);
}
