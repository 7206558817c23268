/** Encodes FUSE replies and notifications. Every message starts with space for its header, which `seal` fills. Pure. */

import { type Errno, errno, type Request, transferBytesMax } from "./protocol.ts";

export type NodeKind = "file" | "directory" | "symlink";

export type Attributes = {
  readonly kind: NodeKind;
  readonly ino: number;
  readonly sizeBytes: number;
  /** Permission bits. */
  readonly mode: number;
  readonly modifiedMs: number;
  readonly uid: number;
  readonly gid: number;
  /** The file has been unlinked. */
  readonly isRemoved?: boolean;
};

/** A name's node. The kernel may use name and attributes for `validMs` without asking again. */
export type NodeEntry = { readonly node: number; readonly attributes: Attributes; readonly validMs: number };

/** How the kernel reads an open file: through its page cache, or from a registered backing file. */
export type OpenMode = {
  readonly handle: number;
  readonly backingId: number | undefined;
  /** The kernel discards the pages that it has cached. */
  readonly dropsPages?: boolean;
  /** Set for a handle that can write. `direct` bypasses the page cache. */
  readonly writes?: "direct" | "cached";
};

/** The outcome of INIT, which holds for the life of a mount. */
export type Negotiated = {
  readonly minor: number;
  readonly passthrough: boolean;
  /** Since Linux 6.6, a handle that bypasses the page cache can be mapped, and keeps that cache coherent. */
  readonly directWrites?: true;
};

export const replyHeaderBytes = 16;
export const protocolMinorMin = 31;

const protocolMinor = 40;
const entryBytes = 128;
const typeBits: Readonly<Record<NodeKind, number>> = { file: 0o100000, directory: 0o040000, symlink: 0o120000 };
const initFlags = {
  asyncRead: 1n << 0n,
  readdirPlus: 1n << 13n,
  asyncDirectIo: 1n << 15n,
  parallelDirectoryOperations: 1n << 18n,
  maxPages: 1n << 22n,
  extended: 1n << 30n,
};
const writeFlags = { atomicTruncate: 1n << 3n, bigWrites: 1n << 5n, mapDirectHandles: 1n << 36n };
const passthroughFlag = 1n << 37n;
/** With `noFlush`, closing a file does not wait for the server. */
const openFlags = { directIo: 1, keepCache: 1 << 1, noFlush: 1 << 5, passthrough: 1 << 7 };

export function emptyReply(bodyBytes = 0): Buffer {
  return Buffer.allocUnsafe(replyHeaderBytes + bodyBytes).fill(0);
}

export function seal(reply: Buffer, unique: bigint, error?: Errno): Buffer {
  reply.writeUInt32LE(reply.length, 0);
  reply.writeInt32LE(error === undefined ? 0 : -errno[error], 4);
  reply.writeBigUInt64LE(unique, 8);
  return reply;
}

export function bytesReply(bytes: Uint8Array): Buffer {
  const reply = emptyReply(bytes.length);
  reply.set(bytes, replyHeaderBytes);
  return reply;
}

export function initReply(
  request: Request<"init">,
  mount: { readonly wantsPassthrough: boolean; readonly isWritable?: boolean; readonly pageBytes: number },
): Negotiated & { readonly reply: Buffer } {
  const { wantsPassthrough, isWritable = false, pageBytes } = mount;
  const wanted = Object.values({ ...initFlags, ...(isWritable && writeFlags) });
  const flags = request.flags & wanted.reduce((all, flag) => all | flag, wantsPassthrough ? passthroughFlag : 0n);
  const passthrough = (flags & passthroughFlag) !== 0n;
  const minor = Math.min(request.minor, protocolMinor);
  const reply = emptyReply(64);
  const body = reply.subarray(replyHeaderBytes);
  body.writeUInt32LE(7, 0);
  body.writeUInt32LE(minor, 4);
  // Read-ahead.
  body.writeUInt32LE(transferBytesMax, 8);
  body.writeUInt32LE(Number(flags & 0xffffffffn), 12);
  // No limit on background requests: reads that wait for one store would otherwise hold up all other files.
  body.writeUInt16LE(0xffff, 16);
  body.writeUInt16LE(0xffff, 18);
  // The largest write, which the buffer of every request must have space for.
  body.writeUInt32LE(isWritable ? transferBytesMax : 4096, 20);
  // Times have a granularity of milliseconds.
  body.writeUInt32LE(1_000_000, 24);
  body.writeUInt16LE(transferBytesMax / pageBytes, 28);
  body.writeUInt32LE(Number(flags >> 32n), 32);
  // With a stacking depth of 2, the mount could not be the lower directory of an overlay.
  if (passthrough) body.writeUInt32LE(1, 36);
  return { reply, minor, passthrough, ...((flags & writeFlags.mapDirectHandles) !== 0n && { directWrites: true }) };
}

export function entryReply(entry: NodeEntry): Buffer {
  const reply = emptyReply(entryBytes);
  putEntry(reply, replyHeaderBytes, entry);
  return reply;
}

export function attributesReply({ attributes, validMs }: Omit<NodeEntry, "node">): Buffer {
  const reply = emptyReply(104);
  putTime(reply, replyHeaderBytes, replyHeaderBytes + 8, validMs);
  putAttributes(reply, replyHeaderBytes + 16, attributes);
  return reply;
}

export function openReply({ handle, backingId, dropsPages, writes }: OpenMode): Buffer {
  const reply = emptyReply(16);
  put64(reply, replyHeaderBytes, handle);
  const cached = dropsPages === true ? 0 : openFlags.keepCache;
  const way = backingId === undefined ? cached : openFlags.passthrough;
  const use = writes === undefined ? openFlags.noFlush : writes === "direct" ? openFlags.directIo : 0;
  reply.writeUInt32LE(way | use, replyHeaderBytes + 8);
  reply.writeInt32LE(backingId ?? 0, replyHeaderBytes + 12);
  return reply;
}

export function createReply(entry: NodeEntry, mode: OpenMode): Buffer {
  return Buffer.concat([entryReply(entry), openReply(mode).subarray(replyHeaderBytes)]);
}

export function writeReply(writtenBytes: number): Buffer {
  const reply = emptyReply(8);
  reply.writeUInt32LE(writtenBytes, replyHeaderBytes);
  return reply;
}

export function openDirectoryReply(handle: number): Buffer {
  const reply = emptyReply(16);
  put64(reply, replyHeaderBytes, handle);
  return reply;
}

export function spaceReply(space: { readonly totalBytes: number; readonly freeBytes: number }): Buffer {
  const blockBytes = 4096;
  const total = Math.floor(space.totalBytes / blockBytes);
  const free = Math.floor(space.freeBytes / blockBytes);
  const reply = emptyReply(80);
  // Blocks, free blocks, available blocks; the namespace has no limit on inodes.
  for (const [i, count] of [total, free, free, 2 ** 40, 2 ** 40].entries())
    put64(reply, replyHeaderBytes + 8 * i, count);
  for (const [i, size] of [blockBytes, 255, blockBytes].entries())
    reply.writeUInt32LE(size, replyHeaderBytes + 40 + 4 * i);
  return reply;
}

/** Builds the reply to READDIRPLUS. */
export class DirectoryReply {
  readonly #reply: Buffer;
  #end = replyHeaderBytes;

  constructor(bodyBytesMax: number) {
    this.#reply = emptyReply(bodyBytesMax);
  }

  fits(name: string): boolean {
    return this.#end + recordBytes(Buffer.byteLength(name)) <= this.#reply.length;
  }

  /** `next` is the position after this entry. A `node` of 0 lists the name without a lookup. */
  add(name: string, next: number, entry: NodeEntry): void {
    const at = this.#end + entryBytes;
    putEntry(this.#reply, this.#end, entry);
    put64(this.#reply, at, entry.attributes.ino);
    put64(this.#reply, at + 8, next);
    const nameBytes = this.#reply.write(name, at + 24);
    this.#reply.writeUInt32LE(nameBytes, at + 16);
    this.#reply.writeUInt32LE(typeBits[entry.attributes.kind] >> 12, at + 20);
    this.#end += recordBytes(nameBytes);
  }

  finish(): Buffer {
    return this.#reply.subarray(0, this.#end);
  }
}

/** FUSE_NOTIFY_INVAL_ENTRY. Kernels since 6.2 only mark the name as expired; older ones drop it. */
export function expireEntryNotice(parent: number, name: string): Buffer {
  const nameBytes = Buffer.byteLength(name);
  const notice = emptyReply(16 + nameBytes + 1);
  notice.writeUInt32LE(notice.length, 0);
  notice.writeUInt32LE(3, 4);
  put64(notice, replyHeaderBytes, parent);
  notice.writeUInt32LE(nameBytes, replyHeaderBytes + 8);
  notice.writeUInt32LE(1, replyHeaderBytes + 12);
  notice.write(name, replyHeaderBytes + 16);
  return notice;
}

/** FUSE_NOTIFY_INVAL_INODE, which discards all cached pages of a file. */
export function invalidatePagesNotice(node: number): Buffer {
  const notice = emptyReply(24);
  notice.writeUInt32LE(notice.length, 0);
  notice.writeUInt32LE(2, 4);
  put64(notice, replyHeaderBytes, node);
  return notice;
}

export const storeHeaderBytes = replyHeaderBytes + 24;

/** Fills in the header of FUSE_NOTIFY_STORE, which puts the bytes after it into a file's page cache. */
export function sealStoreNotice(notice: Buffer, node: number, position: number): Buffer {
  notice.fill(0, 0, storeHeaderBytes);
  notice.writeUInt32LE(notice.length, 0);
  notice.writeUInt32LE(4, 4);
  put64(notice, replyHeaderBytes, node);
  put64(notice, replyHeaderBytes + 8, position);
  notice.writeUInt32LE(notice.length - storeHeaderBytes, replyHeaderBytes + 16);
  return notice;
}

function recordBytes(nameBytes: number): number {
  return entryBytes + 24 + ((nameBytes + 7) & ~7);
}

function putEntry(reply: Buffer, at: number, { node, attributes, validMs }: NodeEntry): void {
  put64(reply, at, node);
  putTime(reply, at + 16, at + 32, validMs);
  putTime(reply, at + 24, at + 36, validMs);
  putAttributes(reply, at + 40, attributes);
}

function putAttributes(reply: Buffer, at: number, attributes: Attributes): void {
  const { kind, sizeBytes } = attributes;
  put64(reply, at, attributes.ino);
  put64(reply, at + 8, sizeBytes);
  put64(reply, at + 16, Math.ceil(sizeBytes / 512));
  for (let i = 0; i < 3; i++) putTime(reply, at + 24 + 8 * i, at + 48 + 4 * i, attributes.modifiedMs);
  reply.writeUInt32LE(typeBits[kind] | (attributes.mode & 0o7777), at + 60);
  // One link, also for a directory: tools such as find then do not infer the number of its subdirectories.
  reply.writeUInt32LE(attributes.isRemoved === true ? 0 : 1, at + 64);
  reply.writeUInt32LE(attributes.uid, at + 68);
  reply.writeUInt32LE(attributes.gid, at + 72);
  // Programs size their buffers by this.
  reply.writeUInt32LE(kind === "file" ? 128 * 1024 : 4096, at + 80);
}

function putTime(reply: Buffer, secondsAt: number, nanosecondsAt: number, timeMs: number): void {
  const wholeMs = Math.max(0, Math.floor(timeMs));
  put64(reply, secondsAt, Math.floor(wholeMs / 1000));
  reply.writeUInt32LE((wholeMs % 1000) * 1e6, nanosecondsAt);
}

function put64(reply: Buffer, at: number, value: number): void {
  reply.writeUInt32LE(value % 2 ** 32, at);
  reply.writeUInt32LE(Math.floor(value / 2 ** 32), at + 4);
}
