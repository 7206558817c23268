/**
 * Encodes and decodes the manifest of a published version (docs/formats/manifest.md). Its index comes first, so a reader
 * needs no block checksums to list the files, and can read those of one file by their range.
 */

import { blockCount } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatBytes, KiB, MiB } from "../../base/units.ts";
import { crc32 } from "./hash.ts";

const manifestBytesMax = 128 * MiB;
const indexBytesMax = 32 * MiB;
const lineBytesMax = 32 * KiB;
export const manifestBlockBytes = 4 * MiB;
/** A smaller file is cheaper to transfer than to reuse, so it has no `ObjectIdentity`. */
export const reusedBytesMin = 256 * KiB;

type NamedSize = { readonly name: string; readonly sizeBytes: number };
/** The stored object that had the file's bytes when it was published. `storeDigest` is `ALGORITHM:HEX`. */
export type ObjectIdentity = { readonly etag?: string; readonly storeDigest?: string };
/** `checksums` has the xxh64 of each block, 8 bytes each. */
export type ManifestFile = NamedSize & ObjectIdentity & { readonly sha256: string; readonly checksums: Uint8Array };
type IndexLine = NamedSize & ObjectIdentity & { readonly sha256: string; readonly blocksCrc32: number };
/** `position` and `length` locate the file's block checksums in the manifest. */
export type ManifestEntry = IndexLine & { readonly position: number; readonly length: number };
export type ManifestHeader = { readonly indexStart: number; readonly indexEnd: number; readonly indexCrc32: number };

const format = "headpond-manifest";
const formatVersion = 1;
const newline = 0x0a;
/** Two quotes and a newline. */
const framingBytes = 3;

/** Equal files give equal bytes, in any order. */
export function encodeManifest(files: readonly ManifestFile[]): Uint8Array {
  // `requireManifestFits` cannot know the identities, and a manifest is valid without them.
  const whole = encode(files);
  return whole.length <= indexBytesMax ? whole : encode(files.map(({ etag: _, storeDigest: __, ...file }) => file));
}

function encode(files: readonly ManifestFile[]): Uint8Array {
  const sorted = files.toSorted((a, b) => (a.name < b.name ? -1 : 1));
  const index = Buffer.from(sorted.map((file) => indexLine({ ...file, blocksCrc32: crc32(file.checksums) })).join(""));
  const header = JSON.stringify({ format, version: formatVersion, indexBytes: index.length, indexCrc32: crc32(index) });
  const blocks = sorted.map(({ checksums }) => Buffer.from(`"${Buffer.from(checksums).toString("hex")}"\n`));
  return Buffer.concat([Buffer.from(`${header}\n`), index, ...blocks]);
}

/** Throws `invalid` if the manifest of such files could exceed a limit. */
export function requireManifestFits(files: readonly NamedSize[]): void {
  const longest = { sha256: "0".repeat(64), blocksCrc32: 2 ** 32 - 1 };
  const indexBytes = files.reduce((sum, file) => sum + Buffer.byteLength(indexLine({ ...file, ...longest })), 0);
  const bytes = files.reduce((sum, file) => sum + digitsOf(file) + framingBytes, lineBytesMax + indexBytes);
  if (indexBytes <= indexBytesMax && bytes <= manifestBytesMax) return;
  throw new HeadpondError(
    "invalid",
    `the manifest of these files would have ${formatBytes(bytes)} with an index of ${formatBytes(indexBytes)}, but the limits are ${formatBytes(manifestBytesMax)} and ${formatBytes(indexBytesMax)}: leave files out with --exclude`,
  );
}

/** `start` has at least the first line. Undefined for a later version of the format. Throws `corrupt`. */
export function parseManifestHeader(start: Uint8Array, manifestBytes: number): ManifestHeader | undefined {
  const { fields, end } = parseLine(start, 0);
  const { version, indexBytes, indexCrc32 } = fields;
  if (fields["format"] !== format || !isCount(version) || version === 0) throw damaged("it is not a manifest");
  if (version > formatVersion) return undefined;
  if (!isCount(indexBytes) || !isCount(indexCrc32)) throw damaged("its header lacks a field");
  if (manifestBytes > manifestBytesMax || indexBytes > indexBytesMax) throw damaged("it exceeds the size limit");
  if (end + indexBytes > manifestBytes) throw damaged("it is truncated");
  return { indexStart: end, indexEnd: end + indexBytes, indexCrc32 };
}

/** Each step parses one line. The entries are valid only if the iteration ends without `corrupt`. */
export function* manifestEntries(
  start: Uint8Array,
  header: ManifestHeader,
  manifestBytes: number,
): Generator<ManifestEntry> {
  let position = header.indexEnd;
  let crc = 0;
  for (let at = header.indexStart; at < header.indexEnd;) {
    const { fields, end } = parseLine(start, at);
    if (!isIndexLine(fields)) throw damaged(`its entry at byte ${at} is not valid`);
    const { name, sizeBytes, sha256, blocksCrc32 } = fields;
    const length = digitsOf(fields);
    yield { name, sizeBytes, sha256, blocksCrc32, position: position + 1, length, ...identityIn(fields) };
    crc = crc32(start.subarray(at, end), crc);
    position += length + framingBytes;
    at = end;
  }
  if (crc !== header.indexCrc32) throw damaged("its index does not match its checksum");
  if (position !== manifestBytes) throw damaged(`it has ${manifestBytes} bytes, not ${position}`);
}

/** `digits` is the entry's range of the manifest. Throws `corrupt`. */
export function parseBlockChecksums(digits: Uint8Array, entry: ManifestEntry): Uint8Array {
  const checksums = Buffer.from(Buffer.from(digits).toString("latin1"), "hex");
  if (checksums.length * 2 === entry.length && crc32(checksums) === entry.blocksCrc32) return checksums;
  throw damaged(`the line of ${entry.name} does not match its checksum`);
}

function indexLine({ name, sizeBytes, sha256, blocksCrc32, etag, storeDigest }: IndexLine): string {
  return `${JSON.stringify({ name, sizeBytes, sha256, blocksCrc32, etag, storeDigest })}\n`;
}

function identityIn({ etag, storeDigest }: Record<string, unknown>): ObjectIdentity {
  return { ...(typeof etag === "string" && { etag }), ...(typeof storeDigest === "string" && { storeDigest }) };
}

function isIndexLine(fields: Record<string, unknown>): fields is IndexLine {
  const { name, sizeBytes, sha256, blocksCrc32 } = fields;
  const isRelative = typeof name === "string" && !/(?:^|\/)\.{0,2}(?:\/|$)/.test(name);
  return (
    isRelative &&
    isCount(sizeBytes) &&
    isCount(blocksCrc32) &&
    typeof sha256 === "string" &&
    /^[0-9a-f]{64}$/.test(sha256)
  );
}

function parseLine(bytes: Uint8Array, at: number): { readonly fields: Record<string, unknown>; readonly end: number } {
  const end = at + bytes.subarray(at, at + lineBytesMax).indexOf(newline) + 1;
  try {
    return { fields: JSON.parse(Buffer.from(bytes.subarray(at, end)).toString()) ?? {}, end };
  } catch {
    throw damaged(`its line at byte ${at} is not JSON`);
  }
}

function digitsOf({ sizeBytes }: NamedSize): number {
  return blockCount(sizeBytes, manifestBlockBytes) * 16;
}

function isCount(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}

function damaged(why: string): HeadpondError {
  return new HeadpondError("corrupt", why, { details: { problem: "damaged-manifest" } });
}
