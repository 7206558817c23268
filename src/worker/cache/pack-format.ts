/**
 * Format of a pack file: groups of small files, each written at once and flushed before the next
 * (docs/formats/block-cache.md). All groups but the last are therefore durable; files of the last one are verified by
 * checksum before they are trusted. Pure.
 */

import { Compile } from "typebox/schema";
import { FileDescriptor } from "../../base/file.ts";
import { crc32 } from "../../io/hash/hash.ts";
import { checksumBytes } from "./block-index.ts";

const packMagic = "HPBLKPK1";
/** Each file starts on a page boundary, so that its space can be freed separately. */
export const packPageBytes = 4096;
export const groupHeaderBytes = 20;
/** A longer table is treated as corrupt. */
const tableBytesMax = 64 * 1024 * 1024;

/** The mutable flags of a packed file: one byte per file, overwritten in place. */
export type PackMarks = {
  /** The bytes are untrusted or gone. */
  readonly dropped: boolean;
  readonly digestVerified: boolean;
  readonly pinned: boolean;
  readonly stale: boolean;
};

export type NewPackedFile = {
  readonly descriptor: FileDescriptor;
  readonly checksum: Uint8Array;
  readonly bytes: Uint8Array;
  readonly marks: PackMarks;
};

/** Positions are relative to the pack. */
export type PackedFile = Pick<NewPackedFile, "descriptor" | "checksum" | "marks"> & {
  readonly marksAt: number;
  readonly bytesAt: number;
};

export type PackGroup = {
  readonly clusterId: string | undefined;
  readonly files: readonly PackedFile[];
  /** Offset of the next group. */
  readonly end: number;
  /** CRC-32 that the next group continues from. */
  readonly chain: number;
};

export const firstChain = crc32(packMagic);

type Table = { readonly clusterId?: string; readonly files: readonly (readonly [FileDescriptor, string])[] };
const checkDescriptor = Compile(FileDescriptor);

/** `at`: the group's offset in the pack. */
export function encodeGroup(
  files: readonly NewPackedFile[],
  { at, chain, clusterId }: { readonly at: number; readonly chain: number; readonly clusterId: string | undefined },
): { readonly bytes: Buffer; readonly group: PackGroup } {
  const content: Table = {
    ...(clusterId === undefined ? {} : { clusterId }),
    files: files.map(({ descriptor, checksum }) => [descriptor, Buffer.from(checksum).toString("hex")]),
  };
  const table = Buffer.from(JSON.stringify(content));
  const lengthBytes = files.reduce(
    (sum, { bytes }) => sum + wholePages(bytes.length),
    wholePages(groupHeaderBytes + files.length + table.length),
  );
  const group = Buffer.alloc(lengthBytes);
  group.write(packMagic, 0, "latin1");
  group.writeUInt32LE(table.length, 8);
  group.writeUInt32LE(files.length, 12);
  group.set(table, groupHeaderBytes + files.length);
  const crc = crc32(table, crc32(group.subarray(8, 16), chain));
  group.writeUInt32LE(crc, 16);
  for (const [i, { marks }] of files.entries()) group[groupHeaderBytes + i] = marksByte(marks);
  const packed = placed(files, at, table.length);
  for (const [i, { bytes }] of files.entries()) group.set(bytes, (packed[i] as PackedFile).bytesAt - at);
  return { bytes: group, group: { clusterId, files: packed, end: at + lengthBytes, chain: crc } };
}

/** Whether the header is of another pack format version. */
export function isOtherPackFormat(header: Buffer): boolean {
  const magic = header.toString("latin1", 0, packMagic.length);
  return magic !== packMagic && /^HPBLKPK[0-9A-Z]$/.test(magic);
}

/** Length of header, marks and table; undefined if no group starts here. */
export function headBytes(header: Buffer): number | undefined {
  if (header.length < groupHeaderBytes || header.toString("latin1", 0, 8) !== packMagic) return undefined;
  const tableBytes = header.readUInt32LE(8);
  const count = header.readUInt32LE(12);
  return tableBytes > tableBytesMax || count > tableBytes ? undefined : groupHeaderBytes + count + tableBytes;
}

/** `head` has `headBytes` bytes. Undefined if it is not a valid successor of the previous group. */
export function decodeGroup(head: Buffer, at: number, chain: number): PackGroup | undefined {
  const count = head.readUInt32LE(12);
  const table = head.subarray(groupHeaderBytes + count);
  const crc = crc32(table, crc32(head.subarray(8, 16), chain));
  if (crc !== head.readUInt32LE(16)) return undefined;
  const { clusterId, files } = JSON.parse(table.toString("utf8")) as Table;
  if (files.length !== count || !files.every(([descriptor]) => checkDescriptor.Check(descriptor))) return undefined;
  const found = files.map(([descriptor, checksum], i) => ({
    descriptor,
    checksum: Buffer.from(checksum, "hex").subarray(0, checksumBytes),
    marks: marksOf(head[groupHeaderBytes + i] as number),
  }));
  const packed = placed(found, at, table.length);
  const last = packed.at(-1);
  const end = last === undefined ? at + wholePages(head.length) : last.bytesAt + wholePages(last.descriptor.sizeBytes);
  return { clusterId, files: packed, end, chain: crc };
}

export function wholePages(bytes: number): number {
  return Math.ceil(bytes / packPageBytes) * packPageBytes;
}

/** The upper nibble is the inverse of the lower one, so that a damaged byte is detected. */
export function marksByte({ dropped, digestVerified, pinned, stale }: PackMarks): number {
  const bits = Number(dropped) + 2 * Number(digestVerified) + 4 * Number(pinned) + 8 * Number(stale);
  return bits + (15 - bits) * 16;
}

function marksOf(byte: number): PackMarks {
  const bits = byte % 16;
  const isWhole = byte >> 4 === 15 - bits;
  return {
    dropped: !isWhole || (bits & 1) !== 0,
    digestVerified: (bits & 2) !== 0,
    pinned: (bits & 4) !== 0,
    stale: (bits & 8) !== 0,
  };
}

function placed(
  files: readonly Pick<NewPackedFile, "descriptor" | "checksum" | "marks">[],
  at: number,
  tableBytes: number,
): PackedFile[] {
  let bytesAt = at + wholePages(groupHeaderBytes + files.length + tableBytes);
  return files.map(({ descriptor, checksum, marks }, i) => {
    const file = { descriptor, checksum, marks, marksAt: at + groupHeaderBytes + i, bytesAt };
    bytesAt += wholePages(descriptor.sizeBytes);
    return file;
  });
}
