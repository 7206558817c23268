/**
 * Checks a model file against its own header, reading as little of it as possible. Content in a format that is not
 * recognized passes, because it may be encrypted or newer than this code.
 *
 * Formats: https://github.com/huggingface/safetensors#format, https://github.com/ggml-org/ggml/blob/master/docs/gguf.md,
 * and section 4.3.16 of the ZIP specification (APPNOTE.TXT) for `torch.save` and NumPy archives.
 */

import { KiB, MiB } from "../units.ts";
import { type ParseAbridged, parseAbridged, parseModelJson } from "./abridged-json.ts";

export type FileBytes = {
  readonly sizeBytes: number;
  /** Called only for ranges within the file. */
  readonly read: (position: number, length: number) => Promise<Uint8Array>;
};

/** Larger headers are not parsed. */
export const headerBytesMax = 32 * MiB;
const firstReadBytes = 16 * KiB;
/** Of a larger JSON file, only the end is checked. */
const jsonBytesMax = 256 * KiB;
/** The format's own limit. */
const safetensorsHeaderMax = 100_000_000;
/** The end record of a ZIP file has 22 bytes and a comment of up to 65,535. */
const zipEndBytes = 22 + 65_535;

/** Completes "FILE ..." with the file's defect. Undefined if none is found. */
export async function defectOf(name: string, file: FileBytes, parse = parseAbridged): Promise<string | undefined> {
  if (file.sizeBytes === 0) return "is empty";
  const head = new Head(file);
  const first = await head.upTo(firstReadBytes);
  const start = latin1(first.subarray(0, 64));
  if (/^version https:\/\/(?:git-lfs|hawser)\.github\.com\/spec\//.test(start)) {
    return "is a Git LFS pointer, not the file itself: run git lfs pull";
  }
  if (/^\s*<(?:!doctype html|html|\?xml)/i.test(start))
    return "is an HTML or XML page, probably from a failed download";
  const ending = name.slice(name.lastIndexOf(".") + 1).toLowerCase();
  // A raw tensor in a .bin file may begin with zeros.
  const hasSignature = /^(?:safetensors|gguf|pt|pth|npz|onnx|json)$/.test(ending) || /model[^/]*\.bin$/.test(name);
  if (hasSignature && start.startsWith("\0".repeat(16))) return unwritten;
  if (ending === "safetensors") return safetensorsDefect(head, parse);
  if (ending === "gguf") return ggufDefect(head);
  if (ending === "json") return jsonDefect(head);
  return start.startsWith("PK\x03\x04") ? zipDefect(head) : undefined;
}

/** The beginning of a file. No byte of it is read twice. */
class Head {
  readonly file: FileBytes;
  bytes: Uint8Array = new Uint8Array(0);

  constructor(file: FileBytes) {
    this.file = file;
  }

  async upTo(end: number): Promise<Uint8Array> {
    const { length } = this.bytes;
    const wanted = Math.min(end, this.file.sizeBytes);
    if (wanted <= length) return this.bytes;
    const bytes = new Uint8Array(wanted);
    bytes.set(this.bytes);
    bytes.set(await this.file.read(length, wanted - length), length);
    this.bytes = bytes;
    return bytes;
  }

  async tail(length: number): Promise<Uint8Array> {
    const { sizeBytes } = this.file;
    const position = Math.max(0, sizeBytes - length);
    if (position <= this.bytes.length) return (await this.upTo(sizeBytes)).subarray(position);
    return this.file.read(position, sizeBytes - position);
  }
}

export const unwritten = "begins with zeros: it is allocated but not written";
const endsInHeader = "is truncated: it ends within its header";

function truncated(sizeBytes: number, neededBytes: number): string {
  return `is truncated: it has ${count(sizeBytes)} of the ${count(neededBytes)} bytes that its header declares`;
}

/** A little-endian 64-bit length, that many bytes of JSON, then the tensors without gaps. */
async function safetensorsDefect(head: Head, parse: ParseAbridged): Promise<string | undefined> {
  const { sizeBytes } = head.file;
  if (sizeBytes <= 8) return endsInHeader;
  const length = Number(viewOf(head.bytes).getBigUint64(0, true));
  if (length > safetensorsHeaderMax || head.bytes[8] !== "{".charCodeAt(0)) return undefined;
  const dataStart = 8 + length;
  if (dataStart > sizeBytes) return endsInHeader;
  if (length > headerBytesMax) return undefined;
  const dataBytes = await parse("header", (await head.upTo(dataStart)).subarray(8, dataStart));
  if (typeof dataBytes !== "number") return "has a damaged safetensors header";
  const neededBytes = dataStart + dataBytes;
  if (sizeBytes < neededBytes) return truncated(sizeBytes, neededBytes);
  // The safetensors library refuses trailing bytes, too.
  if (sizeBytes === neededBytes) return undefined;
  return `has ${count(sizeBytes)} bytes, but its header declares only ${count(neededBytes)}`;
}

/** Bytes of the fixed-size metadata types, by type id. 8 is a string and 9 an array. */
const ggufValueBytes = [1, 1, 2, 2, 4, 4, 4, 1, undefined, undefined, 8, 8, 8];
/** Elements and bytes per block, by tensor type id, as in `GGML_QUANT_SIZES` of llama.cpp's `gguf` package 0.19. */
// biome-ignore format: a table
const ggmlBlocks: Readonly<Record<number, readonly [elements: number, bytes: number]>> = {
  0: [1, 4], 1: [1, 2], 2: [32, 18], 3: [32, 20], 6: [32, 22], 7: [32, 24], 8: [32, 34], 10: [256, 84],
  11: [256, 110], 12: [256, 144], 13: [256, 176], 14: [256, 210], 15: [256, 292], 16: [256, 66], 17: [256, 74],
  18: [256, 98], 19: [256, 50], 20: [32, 18], 21: [256, 110], 22: [256, 82], 23: [256, 136], 24: [1, 1], 25: [1, 2],
  26: [1, 4], 27: [1, 8], 28: [1, 8], 29: [256, 56], 30: [1, 2], 34: [256, 54], 35: [256, 66], 39: [32, 17],
  40: [64, 36], 41: [128, 18],
};
const ggufNestingMax = 8;
const ggufDimensionsMax = 8;

/** The header has no length field, so it is parsed again with more bytes until it ends. */
async function ggufDefect(head: Head): Promise<string | undefined> {
  const { sizeBytes } = head.file;
  if (!"GGUF".startsWith(latin1(head.bytes.subarray(0, 4)))) return undefined;
  if (sizeBytes < 24) return endsInHeader;
  // Version 1 has other field sizes, and a big-endian file shows a huge version.
  if (![2, 3].includes(viewOf(head.bytes).getUint32(4, true))) return undefined;
  for (;;) {
    const cursor = new Cursor(head.bytes);
    try {
      const neededBytes = ggufBytes(cursor);
      if (neededBytes === undefined) return "has a damaged GGUF header";
      return sizeBytes < neededBytes ? truncated(sizeBytes, neededBytes) : undefined;
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
    }
    if (cursor.position > sizeBytes) return endsInHeader;
    if (cursor.position > headerBytesMax) return undefined;
    await head.upTo(Math.min(headerBytesMax, Math.max(cursor.position, 2 * head.bytes.length)));
  }
}

/** The smallest size of a file with this header; undefined if the header is invalid. */
function ggufBytes(cursor: Cursor): number | undefined {
  cursor.skip(8);
  const tensors = cursor.u64();
  const values = cursor.u64();
  let alignment = 32;
  for (let i = 0; i < values; i++) {
    const keyBytes = cursor.u64();
    const keyStart = cursor.skip(keyBytes);
    const type = cursor.u32();
    const key = keyBytes < 64 ? latin1(cursor.bytes.subarray(keyStart, keyStart + keyBytes)) : "";
    if (key === "general.alignment" && type === 4) alignment = cursor.u32();
    else if (!skipValues(cursor, type, 1, 0)) return undefined;
  }
  let dataBytes = 0;
  for (let i = 0; i < tensors; i++) {
    cursor.skip(cursor.u64());
    const dimensions = cursor.u32();
    if (dimensions > ggufDimensionsMax) return undefined;
    let elements = 1;
    for (let d = 0; d < dimensions; d++) elements *= cursor.u64();
    // A tensor of an unknown type has at least one byte.
    const [blockElements, blockBytes] = ggmlBlocks[cursor.u32()] ?? [Math.max(1, elements), 1];
    dataBytes = Math.max(dataBytes, cursor.u64() + Math.ceil(elements / blockElements) * blockBytes);
  }
  if (alignment === 0) return undefined;
  return dataBytes === 0 ? cursor.position : Math.ceil(cursor.position / alignment) * alignment + dataBytes;
}

/** Returns false for an invalid type. */
function skipValues(cursor: Cursor, type: number, length: number, depth: number): boolean {
  const bytes = ggufValueBytes[type];
  if (bytes !== undefined) {
    cursor.skip(bytes * length);
    return true;
  }
  if ((type !== 8 && type !== 9) || depth > ggufNestingMax) return false;
  for (let i = 0; i < length; i++) {
    if (type === 8) cursor.skip(cursor.u64());
    else if (!skipValues(cursor, cursor.u32(), cursor.u64(), depth + 1)) return false;
  }
  return true;
}

/** Reads little-endian values. Past the end it throws `RangeError`, and `position` is the length that it needed. */
class Cursor {
  readonly bytes: Uint8Array;
  readonly #view: DataView;
  position = 0;

  constructor(bytes: Uint8Array) {
    this.bytes = bytes;
    this.#view = viewOf(bytes);
  }

  /** Returns the position before the skip. */
  skip(length: number): number {
    const before = this.position;
    this.position += length;
    if (this.position > this.bytes.length) throw new RangeError("the header continues");
    return before;
  }

  u32(): number {
    return this.#view.getUint32(this.skip(4), true);
  }

  u64(): number {
    return this.u32() + this.u32() * 2 ** 32;
  }
}

/** A ZIP file is written front to back, and ends with a record that locates its directory. */
async function zipDefect(head: Head): Promise<string | undefined> {
  for (const length of [22, zipEndBytes]) {
    const tail = await head.tail(length);
    const view = viewOf(tail);
    for (let at = tail.length - 22; at >= 0; at--) {
      if (view.getUint32(at, true) === 0x06054b50 && at + 22 + view.getUint16(at + 20, true) <= tail.length) return;
    }
  }
  return "is truncated: its ZIP archive has no end record";
}

async function jsonDefect(head: Head): Promise<string | undefined> {
  if (!/^\s*[{[]/.test(new TextDecoder().decode(head.bytes.subarray(0, 64)))) return undefined;
  const isComplete =
    head.file.sizeBytes <= jsonBytesMax
      ? parseModelJson(await head.upTo(jsonBytesMax)) !== undefined
      : /[}\]]\s*$/.test(latin1(await head.tail(64)));
  return isComplete ? undefined : "is truncated, or is not valid JSON";
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}

function latin1(bytes: Uint8Array): string {
  return String.fromCharCode(...bytes);
}

function count(bytes: number): string {
  return bytes.toLocaleString("en-US");
}
