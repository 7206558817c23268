/**
 * Self-describing file contents. Every 16 bytes are a record of the file's number, its version, the record's index and
 * a checksum, so any range of at least `rangeBytesMin` tells where it came from.
 */

export type Stamp = { readonly file: number; readonly version: number };

/** `start` is included and `end` is not. */
export type ByteRange = { readonly start: number; readonly end: number };

/** A summary of the bytes that a read returned, from which the oracle can judge it. */
export type Observation = {
  /** The stamp of the first intact record. Undefined if there is none. */
  readonly stamp: Stamp | undefined;
  readonly lengthBytes: number;
  /** The file offsets at which the bytes differ from that version. */
  readonly wrong: readonly ByteRange[];
  /** Where the first wrong bytes belong, if they are an intact record. */
  readonly foreign?: Stamp & { readonly offset: number };
};

export const recordBytes = 16;
/** Holds two whole records at any alignment, so that one flipped bit leaves the range recognizable. */
export const rangeBytesMin = 3 * recordBytes;

export function contentOf({ file, version }: Stamp, { start, end }: ByteRange): Buffer {
  const first = Math.floor(start / recordBytes);
  const words = new Uint32Array(4 * (Math.ceil(end / recordBytes) - first));
  for (let at = 0, index = first; at < words.length; at += 4, index++) {
    words[at] = file;
    words[at + 1] = version;
    words[at + 2] = index;
    words[at + 3] = checksum(file, version, index);
  }
  return Buffer.from(words.buffer, start - first * recordBytes, end - start);
}

/** Decodes the record that begins at `bytes[at]`. Undefined if it is not an intact one. */
export function recordAt(bytes: Buffer, at: number): (Stamp & { readonly offset: number }) | undefined {
  if (at < 0 || at + recordBytes > bytes.length) return undefined;
  const file = bytes.readUInt32LE(at);
  const version = bytes.readUInt32LE(at + 4);
  const index = bytes.readUInt32LE(at + 8);
  if (bytes.readUInt32LE(at + 12) !== checksum(file, version, index)) return undefined;
  return { file, version, offset: index * recordBytes };
}

/** Summarizes `bytes`, which a read returned for the file offset `position`. */
export function observe(bytes: Buffer, position: number): Observation {
  const lengthBytes = bytes.length;
  const nextRecord = (at: number): number => Math.ceil((position + at) / recordBytes) * recordBytes - position;
  let record;
  for (let at = nextRecord(0); record === undefined && at < lengthBytes; at += recordBytes)
    record = recordAt(bytes, at);
  const all = { start: position, end: position + lengthBytes };
  if (record === undefined) return { stamp: undefined, lengthBytes, wrong: lengthBytes === 0 ? [] : [all] };
  const stamp = { file: record.file, version: record.version };
  const expected = contentOf(stamp, all);
  if (bytes.equals(expected)) return { stamp, lengthBytes, wrong: [] };
  const wrong: { start: number; end: number }[] = [];
  for (let at = 0; at < lengthBytes; at++) {
    if (bytes[at] === expected[at]) continue;
    const last = wrong.at(-1);
    // Zeros and other records agree with the right ones in some bytes. They still count as one range.
    if (last !== undefined && position + at - last.end < recordBytes) last.end = position + at + 1;
    else wrong.push({ start: position + at, end: position + at + 1 });
  }
  const [{ start, end } = all] = wrong;
  const foreign = end - start > recordBytes ? recordAt(bytes, nextRecord(start - position)) : undefined;
  return { stamp, lengthBytes, wrong, ...(foreign === undefined ? {} : { foreign }) };
}

/** Not 0 for a record of zeros, so that a hole is never taken for content. */
function checksum(file: number, version: number, index: number): number {
  const mixed = Math.imul(file + 1, 0x9e3779b1) ^ Math.imul(version, 0x85ebca6b) ^ Math.imul(index, 0xc2b2ae35);
  return (mixed ^ (mixed >>> 15)) >>> 0;
}
