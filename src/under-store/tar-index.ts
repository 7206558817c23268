/**
 * Lists the entries of a tar archive. The `tar` package decodes the headers. This file steps from one to the next,
 * so that a source with ranges can skip the contents.
 */

import { Header, Pax } from "tar";
import { type ArchiveEntry, type ArchiveIndex, archiveLimits, type IndexOrder } from "../base/blobs.ts";
import { HeadpondError, messageOf } from "../base/errors.ts";
import { quote } from "../base/quote.ts";
import { formatBytes, MiB } from "../base/units.ts";
import { isOrdered, orderedEntries } from "./archive-parts.ts";

/** Positions only increase. */
export type ArchiveSource = {
  /** Fewer bytes only at the end of the archive. */
  read(position: number, length: number): Promise<Uint8Array>;
  /** Absent if the contents are skipped. */
  sha256?(position: number, length: number): Promise<string>;
  /** Called for every entry, when its header has been read. */
  onMember?(offset: number, sizeBytes: number, path: string): void;
  /** No entry may end after this. */
  readonly bytesMax: number;
};

const blockBytes = 512;
const extensionBytesMax = MiB;
/** Of one entry: a long name, a long link, and a local and a global PAX header. */
const extensionsMax = 4;
/** In GNU's own format, these bytes say that the map of a sparse file continues in a further block. */
const sparseMapFlag = { inHeader: 482, inMap: 504 };

const kinds: Readonly<Record<string, ArchiveEntry["kind"]>> = {
  File: "file",
  OldFile: "file",
  ContiguousFile: "file",
  Directory: "directory",
  SymbolicLink: "symlink",
  Link: "hardlink",
  CharacterDevice: "other",
  BlockDevice: "other",
  FIFO: "other",
};

type Member = {
  readonly type: string;
  readonly name: string;
  readonly target: string;
  readonly offset: number;
  readonly sizeBytes: number;
};

/**
 * In the archive's order. Lists all of it, or only the ordered parts if it has too many entries or an unusable one
 * elsewhere. Throws `unsupported` beyond a limit, and `corrupt` for a damaged archive.
 */
export async function indexTar(source: ArchiveSource, order: IndexOrder): Promise<ArchiveIndex> {
  const { modelEntriesMax, pathBytesMax } = archiveLimits;
  let entries: ArchiveEntry[] = [];
  let isWhole = true;
  for await (const { type, name, target, offset, sizeBytes } of tarMembers(source)) {
    const path = archivePath(name);
    if (path === undefined) throw unsupported(`the name ${quote(name)} leaves the archive: pack it without ".."`);
    if (path === "") continue;
    const kind = kinds[type];
    const isLong = Math.max(Buffer.byteLength(path), Buffer.byteLength(target)) > pathBytesMax;
    if (isWhole && (kind === undefined || isLong || entries.length === modelEntriesMax)) {
      isWhole = false;
      entries = orderedEntries(entries, order);
    }
    if (!isWhole && !isOrdered(path, order)) continue;
    if (isLong) throw unsupported(`${quote(name)} has a path of more than ${pathBytesMax} bytes: shorten it`);
    if (entries.length === modelEntriesMax)
      throw unsupported(
        `it has more than ${modelEntriesMax} entries in /${order.directory}: name the model's directory in option directory`,
      );
    if (kind === undefined) throw unsupported(`${quote(name)} has the type ${type}: pack it as a regular file`);
    if (kind === "file") {
      const sha256 = await source.sha256?.(offset, sizeBytes);
      entries.push({ kind, path, offset, sizeBytes, ...(sha256 && { sha256 }) });
    } else entries.push(kind === "symlink" || kind === "hardlink" ? { kind, path, target } : { kind, path });
  }
  return { entries, isWhole };
}

/** Throws like `indexTar`. */
export async function* tarMembers(source: ArchiveSource): AsyncGenerator<Member, void> {
  const { entriesMax } = archiveLimits;
  for (let position = 0, count = 1; ; count++) {
    const member = await readMember(source, position);
    if (member === undefined) return;
    const { name, offset, sizeBytes } = member;
    if (count > entriesMax)
      throw unsupported(`it has more than ${entriesMax} entries: build the image from a smaller base`);
    if (offset + sizeBytes > source.bytesMax)
      throw unsupported(
        `${quote(name)} ends after ${formatBytes(source.bytesMax)}, the most that a layer of its size may unpack to`,
      );
    position = offset + padded(sizeBytes);
    source.onMember?.(offset, sizeBytes, archivePath(name) ?? "");
    yield member;
  }
}

/** Without empty and `.` names. Undefined if it has `..`. */
export function archivePath(name: string): string | undefined {
  const names = name.split("/").filter((each) => each !== "" && each !== ".");
  return names.includes("..") ? undefined : names.join("/");
}

/** Reads a header and the extensions before it. Undefined at the end of the archive. */
async function readMember(source: ArchiveSource, start: number): Promise<Member | undefined> {
  const extended: { name?: string; target?: string; sizeBytes?: number; type?: string } = {};
  for (let position = start, count = 0; count <= extensionsMax; count++) {
    const block = await source.read(position, blockBytes);
    const header = decode(block, position);
    if (header === undefined) {
      if (Object.keys(extended).length > 0) break;
      return undefined;
    }
    const { type, size = 0 } = header;
    let offset = position + blockBytes;
    for (let hasMore = type === "SparseFile" && block[sparseMapFlag.inHeader]; hasMore; offset += blockBytes)
      hasMore = (await source.read(offset, blockBytes))[sparseMapFlag.inMap];
    if (!/ExtendedHeader$|^NextFileHasLong/.test(type)) {
      const member = {
        type,
        name: header.path ?? "",
        target: header.linkpath ?? "",
        offset,
        sizeBytes: size,
        ...extended,
      };
      if (!Number.isSafeInteger(member.sizeBytes) || member.sizeBytes < 0) break;
      // Only files have contents, whatever size the others state.
      return (kinds[type] ?? "file") === "file" ? member : { ...member, sizeBytes: 0 };
    }
    if (!(size >= 0 && size <= extensionBytesMax)) break;
    const body = await source.read(offset, size);
    const text = Buffer.from(body).toString();
    position = offset + padded(size);
    if (type === "NextFileHasLongPath") extended.name = text.replace(/\0.*/s, "");
    else if (type === "NextFileHasLongLinkpath") extended.target = text.replace(/\0.*/s, "");
    else if (type !== "GlobalExtendedHeader") {
      // The library refuses some sparse files, which would make one anywhere in a layer cost the whole layer.
      const records = Buffer.from(body)
        .toString("latin1")
        .replace(/(?<=^\d+ GNU\.sparse)\./gm, "_");
      const { path, linkpath, size: stated } = parsed(offset, () => Pax.parseBytes(Buffer.from(records, "latin1")));
      if (path !== undefined) extended.name = path;
      if (linkpath !== undefined) extended.target = linkpath;
      if (stated !== undefined) extended.sizeBytes = stated;
      if (/^\d+ GNU\.sparse\./m.test(text)) extended.type = "SparseFile";
      // The header of a sparse file has a made-up name, which may lie in another directory.
      const [, sparseName] = /^\d+ GNU\.sparse\.name=(.*)$/m.exec(text) ?? [];
      if (sparseName !== undefined) extended.name = sparseName;
    }
  }
  throw damaged(start, "its size or its extended header is invalid");
}

function decode(block: Uint8Array, position: number): Header | undefined {
  // Some writers leave out the closing blocks of zeros.
  if (block.every((byte) => byte === 0)) return undefined;
  const header = parsed(position, () => new Header(Buffer.from(block)));
  if (!header.cksumValid) throw damaged(position, "its checksum is wrong");
  return header;
}

function parsed<T>(position: number, parse: () => T): T {
  try {
    return parse();
  } catch (error) {
    throw damaged(position, messageOf(error));
  }
}

function padded(bytes: number): number {
  return Math.ceil(bytes / blockBytes) * blockBytes;
}

function damaged(position: number, why: string): HeadpondError {
  return new HeadpondError("corrupt", `it has no valid tar header at byte ${position}: ${why}`);
}

function unsupported(message: string): HeadpondError {
  return new HeadpondError("unsupported", message);
}
