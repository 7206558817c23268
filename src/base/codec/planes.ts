/**
 * Compresses weights without knowing their type. The bytes are split into four planes by their position in a 32-bit
 * word, which separates the predictable exponents from the random mantissas. Rotating each 16-bit half left by one bit
 * first gives the exponent of BF16 and FP32 a byte of its own. A sample decides whether to rotate, and whether the
 * elements begin at an odd offset, as they do after an unpadded header.
 */

import { joinBytes } from "../bytes.ts";
import { type Compression, malformed, type PayloadReader, writeStream } from "./streams.ts";

/** By the number in the payload. `leadBytes` precede the first word. */
const layouts = [
  { isRotated: false, leadBytes: 0 },
  { isRotated: true, leadBytes: 0 },
  { isRotated: true, leadBytes: 1 },
] as const;
type Layout = (typeof layouts)[number];

const sampleWords = 1024;
/** A sample of random bytes measures about 7.8 bits per byte. Planes above this are not worth the coder's time. */
const compressibleBitsMax = 7.65;

export function encodePlanes(bytes: Uint8Array, compression: Compression): Uint8Array {
  const sampled = layouts.map((layout, index) => {
    const bits = sampleEntropy(wordsOf(bytes, layout), layout);
    return { layout, index, bits, total: bits.reduce((sum, each) => sum + each) };
  });
  const { layout, index, bits } = sampled.reduce((best, other) => (other.total < best.total ? other : best));
  const words = wordsOf(bytes, layout);
  const lead = bytes.subarray(0, layout.leadBytes);
  return joinBytes([
    Uint8Array.of(index),
    lead,
    ...split(words, layout).flatMap((plane, i) =>
      writeStream(plane, (bits[i] as number) < compressibleBitsMax ? compression : undefined),
    ),
    bytes.subarray(lead.length + words.byteLength),
  ]);
}

/** Fills `target`, or throws `corrupt`. */
export function decodePlanes(payload: PayloadReader, target: Uint8Array, compression: Compression): void {
  const layout = layouts[payload.uint(1)];
  if (layout === undefined) throw malformed("its layout is unknown");
  const lead = payload.bytes(Math.min(layout.leadBytes, target.length));
  const words = wordsOf(target, layout);
  const count = words.byteLength / 4;
  const plane = (): Uint8Array => {
    const bytes = payload.stream(count, compression);
    if (bytes.length !== count) throw malformed("a plane is too short");
    return bytes;
  };
  const [a, b, c, d] = [plane(), plane(), plane(), plane()];
  const { isRotated } = layout;
  for (let i = 0; i < count; i++) {
    const word = (a[i] as number) | ((b[i] as number) << 8) | ((c[i] as number) << 16) | ((d[i] as number) << 24);
    words.setInt32(4 * i, isRotated ? rotateRight(word) : word, true);
  }
  const end = lead.length + words.byteLength;
  target.set(lead);
  target.set(payload.bytes(target.length - end), end);
}

function wordsOf(bytes: Uint8Array, { leadBytes }: Layout): DataView {
  const start = Math.min(leadBytes, bytes.length);
  return new DataView(bytes.buffer, bytes.byteOffset + start, (bytes.length - start) & ~3);
}

function split(words: DataView, { isRotated }: Layout): Uint8Array[] {
  const count = words.byteLength / 4;
  const planes = new Uint8Array(4 * count);
  for (let i = 0; i < count; i++) {
    const read = words.getInt32(4 * i, true);
    const word = isRotated ? rotateLeft(read) : read;
    planes[i] = word;
    planes[count + i] = word >> 8;
    planes[2 * count + i] = word >> 16;
    planes[3 * count + i] = word >> 24;
  }
  return [0, 1, 2, 3].map((plane) => planes.subarray(plane * count, (plane + 1) * count));
}

/** Bits per byte of each plane, from words at even distances. */
function sampleEntropy(words: DataView, { isRotated }: Layout): number[] {
  const wordCount = words.byteLength / 4;
  const taken = Math.min(wordCount, sampleWords);
  const counts = new Uint16Array(4 * 256);
  for (let i = 0; i < taken; i++) {
    const read = words.getInt32(4 * Math.floor((i * wordCount) / taken), true);
    const word = isRotated ? rotateLeft(read) : read;
    for (let plane = 0; plane < 4; plane++) (counts[256 * plane + ((word >> (8 * plane)) & 255)] as number)++;
  }
  return [0, 1, 2, 3].map((plane) => {
    let bits = 0;
    for (let i = 256 * plane; i < 256 * (plane + 1); i++) {
      const share = (counts[i] as number) / taken;
      if (share > 0) bits -= share * Math.log2(share);
    }
    return bits;
  });
}

function rotateLeft(word: number): number {
  return ((word & 0x7fff7fff) << 1) | ((word >>> 15) & 0x00010001);
}

function rotateRight(word: number): number {
  return ((word >>> 1) & 0x7fff7fff) | ((word & 0x00010001) << 15);
}
