/**
 * Compresses weights without knowing their type. The bytes are split into four planes by their position in a 32-bit
 * word, which separates the predictable exponents from the random mantissas. Rotating each 16-bit half left by one bit
 * first gives the exponent of BF16 and FP32 a byte of its own. A sample decides whether to rotate, and whether the
 * elements begin at an odd offset, as they do after an unpadded header.
 */

import { scratchBuffer } from "../bytes.ts";
import { type Compression, malformed, type PayloadReader, writeStream } from "./streams.ts";

/** By the number in the payload. `leadBytes` precede the first word. */
const layouts = [
  { isRotated: false, leadBytes: 0 },
  { isRotated: true, leadBytes: 0 },
  { isRotated: true, leadBytes: 1 },
] as const;
type Layout = (typeof layouts)[number];
type Planes = readonly [Uint8Array, Uint8Array, Uint8Array, Uint8Array];

const sampleWords = 1024;
/** A sample of random bytes measures about 7.8 bits per byte. Planes above this are not worth the coder's time. */
const compressibleBitsMax = 7.65;
const log2 = Float64Array.from({ length: sampleWords + 1 }, (_, count) => Math.log2(Math.max(1, count)));
const planesBuffer = scratchBuffer();
const counts = new Uint16Array(4 * 256);

/** The parts of the payload, which are valid until the next call. */
export function encodePlanes(bytes: Uint8Array, compression: Compression): Uint8Array[] {
  const sampled = layouts.map((layout, index) => {
    const bits = sampleEntropy(wordsOf(bytes, layout), layout);
    return { layout, index, bits, total: bits.reduce((sum, each) => sum + each) };
  });
  const { layout, index, bits } = sampled.reduce((best, other) => (other.total < best.total ? other : best));
  const words = wordsOf(bytes, layout);
  const lead = bytes.subarray(0, layout.leadBytes);
  const count = words.byteLength / 4;
  const planes = planesBuffer(4 * count);
  split(words, planes, layout);
  return [
    Uint8Array.of(index),
    lead,
    ...bits.flatMap((entropy, i) =>
      writeStream(planes.subarray(i * count, (i + 1) * count), entropy < compressibleBitsMax ? compression : undefined),
    ),
    bytes.subarray(lead.length + words.byteLength),
  ];
}

/** Fills `target`, which is aligned to 4 bytes, or throws `corrupt`. */
export function decodePlanes(payload: PayloadReader, target: Uint8Array, compression: Compression): void {
  const layout = layouts[payload.uint(1)];
  if (layout === undefined) throw malformed("its layout is unknown");
  const lead = payload.bytes(Math.min(layout.leadBytes, target.length));
  const count = (target.length - lead.length) >> 2;
  const words = new Int32Array(target.buffer, target.byteOffset, count);
  const plane = (): Uint8Array => {
    const bytes = payload.stream(count, compression);
    if (bytes.length !== count) throw malformed("a plane is too short");
    return bytes;
  };
  interleave([plane(), plane(), plane(), plane()], words, layout);
  const end = lead.length + words.byteLength;
  if (lead.length > 0) target.copyWithin(lead.length, 0, words.byteLength).set(lead);
  target.set(payload.bytes(target.length - end), end);
}

function wordsOf(bytes: Uint8Array, { leadBytes }: Layout): DataView {
  const start = Math.min(leadBytes, bytes.length);
  return new DataView(bytes.buffer, bytes.byteOffset + start, (bytes.length - start) & ~3);
}

/** The hot loops have functions of their own, so that V8 does not deoptimize them along with other code. */
function split(words: DataView, planes: Uint8Array, { isRotated }: Layout): void {
  const count = planes.length >> 2;
  for (let i = 0; i < count; i++) {
    const read = words.getInt32(4 * i, true);
    const word = isRotated ? rotateLeft(read) : read;
    planes[i] = word;
    planes[count + i] = word >> 8;
    planes[2 * count + i] = word >> 16;
    planes[3 * count + i] = word >> 24;
  }
}

function interleave([a, b, c, d]: Planes, words: Int32Array, { isRotated }: Layout): void {
  for (let i = 0, count = a.length; i < count; i++) {
    const word = (a[i] as number) | ((b[i] as number) << 8) | ((c[i] as number) << 16) | ((d[i] as number) << 24);
    words[i] = isRotated ? rotateRight(word) : word;
  }
}

/** Bits per byte of each plane, from words at even distances. */
function sampleEntropy(words: DataView, { isRotated }: Layout): number[] {
  const wordCount = words.byteLength / 4;
  const taken = Math.min(wordCount, sampleWords);
  counts.fill(0);
  for (let i = 0; i < taken; i++) {
    const read = words.getInt32(4 * Math.floor((i * wordCount) / taken), true);
    const word = isRotated ? rotateLeft(read) : read;
    for (let plane = 0; plane < 4; plane++) (counts[256 * plane + ((word >> (8 * plane)) & 255)] as number)++;
  }
  return [0, 1, 2, 3].map((plane) => {
    let bits = 0;
    for (let i = 256 * plane; i < 256 * (plane + 1); i++) {
      const count = counts[i] as number;
      bits += count * ((log2[taken] as number) - (log2[count] as number));
    }
    return bits / Math.max(1, taken);
  });
}

function rotateLeft(word: number): number {
  return ((word & 0x7fff7fff) << 1) | ((word >>> 15) & 0x00010001);
}

function rotateRight(word: number): number {
  return ((word >>> 1) & 0x7fff7fff) | ((word & 0x00010001) << 15);
}
