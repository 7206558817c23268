/**
 * Parses the kernel's FUSE requests (`include/uapi/linux/fuse.h`, protocol 7.31 and later, little-endian). Pure.
 *
 * Node ids, handles, offsets and sizes are numbers: this server issues ids below 2^53, and no file is that large.
 */

import { MiB } from "../../base/units.ts";

export const errno = {
  EPERM: 1,
  ENOENT: 2,
  EINTR: 4,
  EIO: 5,
  EBADF: 9,
  EACCES: 13,
  EEXIST: 17,
  EXDEV: 18,
  ENOTDIR: 20,
  EISDIR: 21,
  EINVAL: 22,
  ENFILE: 23,
  ENOSPC: 28,
  EROFS: 30,
  ENAMETOOLONG: 36,
  ENOSYS: 38,
  ENOTEMPTY: 39,
  EILSEQ: 84,
  EOPNOTSUPP: 95,
  ESTALE: 116,
} as const;
export type Errno = keyof typeof errno;

/** Ends a request with this error number. */
export class FuseError extends Error {
  readonly errno: Errno;

  constructor(name: Errno, message: string = name) {
    super(message);
    this.errno = name;
  }
}

export const rootNodeId = 1;
export const requestHeaderBytes = 40;
/** The most data in one READ or WRITE. */
export const transferBytesMax = 1 * MiB;

export type RequestHeader = {
  /** Identifies the request within its connection. */
  readonly unique: bigint;
  readonly node: number;
  /** The calling thread, in the pid namespace of the process that mounted; 0 if it is not visible there, or unknown. */
  readonly pid: number;
};

type Range = { readonly handle: number; readonly position: number; readonly lengthBytes: number };

/** A new entry. `mode` has permission bits only, and the caller's umask is already applied. */
type Creation = { readonly name: string; readonly mode: number; readonly uid: number; readonly gid: number };

/** Identifies a table of file descriptors: the threads of a process share it, and a forked child has its own. */
type LockOwner = { readonly owner: bigint | undefined };

export type AttributeChanges = {
  readonly mode?: number;
  readonly uid?: number;
  readonly gid?: number;
  readonly modifiedMs?: number;
};

/** The arguments of each operation. `name` is an entry of the request's node. */
export type Arguments = {
  init: { readonly major: number; readonly minor: number; readonly flags: bigint };
  destroy: object;
  interrupt: { readonly target: bigint };
  /** FORGET and BATCH_FORGET. */
  forget: { readonly nodes: readonly { readonly node: number; readonly count: number }[] };
  lookup: { readonly name: string };
  getattr: object;
  readlink: object;
  statfs: object;
  open: { readonly isForWriting: boolean; readonly truncates: boolean; readonly appends: boolean };
  read: Range;
  flush: { readonly handle: number } & LockOwner;
  /** FSYNC, FSYNCDIR and SYNCFS. */
  fsync: { readonly scope: "file" | "directory" | "mount"; readonly handle?: number };
  release: { readonly handle: number };
  opendir: object;
  /** `position` counts entries. */
  readdirplus: Range;
  releasedir: { readonly handle: number };
  create: Creation & { readonly isExclusive: boolean; readonly truncates: boolean };
  mkdir: Creation;
  symlink: Creation & { readonly target: string };
  unlink: { readonly name: string };
  rmdir: { readonly name: string };
  /** RENAME and RENAME2. */
  rename: { readonly name: string; readonly toParent: number; readonly toName: string; readonly replaces: boolean };
  /** `handle` is set for ftruncate(2). Access times are ignored. */
  setattr: {
    readonly changes: AttributeChanges;
    readonly sizeBytes: number | undefined;
    readonly handle: number | undefined;
  } & LockOwner;
  /** `bytes` is a view of the request's buffer. Writes from the page cache have no owner. */
  write: {
    readonly handle: number;
    readonly position: number;
    readonly bytes: Uint8Array;
    /** O_SYNC or O_DSYNC, with no FSYNC to follow. The kernel sends one only after a write through its page cache. */
    readonly isSynchronous: boolean;
  } & LockOwner;
  fallocate: Range & { readonly keepsSize: boolean; readonly zeroes: boolean };
  /** An opcode that this server does not implement, or arguments that cannot be used. */
  refused: { readonly errno: Errno };
};

export type Operation = keyof Arguments;
export type Request<Name extends Operation = Operation> = {
  [Op in Name]: RequestHeader & { readonly op: Op } & Arguments[Op];
}[Name];

type Parsed = { [Op in Operation]: { readonly op: Op; readonly pid?: 0 } & Arguments[Op] }[Operation];

/** O_SYNC includes the bit of O_DSYNC. */
const openFlags = { accessMode: 0o3, exclusive: 0o200, truncate: 0o1000, append: 0o2000, dataSync: 0o10000 };
const setFlags = { mode: 1, uid: 2, gid: 4, size: 8, modified: 32, handle: 64, owner: 512 };
const allocateFlags = { keepSize: 1, punchHole: 2, zeroRange: 16 };
const writeFlags = { fromCache: 1, hasOwner: 2 };
const renameNoReplace = 1;
/** The last time that a `Date` can hold. */
const timeMsMax = 8.64e15;
const changingOperations: ReadonlySet<Operation> = new Set([
  ...(["create", "mkdir", "symlink", "unlink", "rmdir", "rename"] as const),
  ...(["setattr", "write", "fallocate", "flush", "fsync"] as const),
]);
const initExtended = 1n << 30n;
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** By opcode. Reading beyond the body throws a RangeError. */
const parsers: Readonly<Record<number, (body: Buffer, header: Buffer) => Parsed>> = {
  1: (body) => ({ op: "lookup", name: nameOf(body) }),
  2: (body, header) => ({ op: "forget", nodes: [{ node: u64(header, 16), count: u64(body, 0) }] }),
  3: () => ({ op: "getattr" }),
  4: parseSetAttributes,
  5: () => ({ op: "readlink" }),
  6: (body, header) => ({ op: "symlink", ...parseCreation(body, 0o777, header), target: secondTextOf(body) }),
  // MKNOD and LINK: the namespace has no special files and no hard links.
  8: () => ({ op: "refused", errno: "EPERM" }),
  9: (body, header) => ({ op: "mkdir", ...parseCreation(body.subarray(8), body.readUInt32LE(0), header) }),
  10: (body) => ({ op: "unlink", name: nameOf(body) }),
  11: (body) => ({ op: "rmdir", name: nameOf(body) }),
  12: (body) => parseRename(u64(body, 0), 0, body.subarray(8)),
  13: () => ({ op: "refused", errno: "EPERM" }),
  14: parseOpen,
  15: (body) => ({ op: "read", ...parseRange(body) }),
  16: parseWrite,
  17: () => ({ op: "statfs" }),
  18: (body) => ({ op: "release", handle: u64(body, 0) }),
  20: (body) => ({ op: "fsync", scope: "file", handle: u64(body, 0) }),
  25: (body) => ({ op: "flush", handle: u64(body, 0), owner: body.readBigUInt64LE(16) }),
  26: parseInit,
  27: () => ({ op: "opendir" }),
  29: (body) => ({ op: "releasedir", handle: u64(body, 0) }),
  30: () => ({ op: "fsync", scope: "directory" }),
  35: parseCreate,
  36: (body) => ({ op: "interrupt", target: body.readBigUInt64LE(0) }),
  38: () => ({ op: "destroy" }),
  42: parseBatchForget,
  43: parseAllocate,
  44: (body) => ({ op: "readdirplus", ...parseRange(body) }),
  45: (body) => parseRename(u64(body, 0), body.readUInt32LE(8), body.subarray(16)),
  50: () => ({ op: "fsync", scope: "mount" }),
};

/** Parses the request at the start of `buffer`. Undefined if it has no complete header. Never throws. */
export function parseRequest(buffer: Buffer): Request | undefined {
  if (buffer.length < requestHeaderBytes) return undefined;
  const length = buffer.readUInt32LE(0);
  let parsed: Parsed;
  try {
    if (length < requestHeaderBytes || length > buffer.length) throw new FuseError("EINVAL");
    const parse = parsers[buffer.readUInt32LE(4)];
    parsed = parse?.(buffer.subarray(requestHeaderBytes, length), buffer) ?? { op: "refused", errno: "ENOSYS" };
  } catch (error) {
    parsed = { op: "refused", errno: error instanceof FuseError ? error.errno : "EINVAL" };
  }
  return { unique: buffer.readBigUInt64LE(8), node: u64(buffer, 16), pid: buffer.readUInt32LE(32), ...parsed };
}

/** Whether the request may change a file or a directory, and so must not run again once it has been answered. */
export function isChange(request: Request): boolean {
  return request.op === "open" ? request.isForWriting : changingOperations.has(request.op);
}

function u64(body: Buffer, at: number): number {
  return body.readUInt32LE(at) + body.readUInt32LE(at + 4) * 2 ** 32;
}

/** Names in the namespace are UTF-8, so other bytes name nothing, and cannot be stored (`EILSEQ`). */
function nameOf(body: Buffer, ifNotUtf8: Errno = "ENOENT"): string {
  const end = body.indexOf(0);
  if (end < 0) throw new FuseError("EINVAL");
  try {
    return utf8.decode(body.subarray(0, end));
  } catch {
    throw new FuseError(ifNotUtf8);
  }
}

function parseRange(body: Buffer): Range {
  const lengthBytes = body.readUInt32LE(16);
  if (lengthBytes > transferBytesMax) throw new FuseError("EINVAL");
  return { handle: u64(body, 0), position: u64(body, 8), lengthBytes };
}

function secondTextOf(texts: Buffer): string {
  return nameOf(texts.subarray(texts.indexOf(0) + 1), "EILSEQ");
}

function parseOpen(body: Buffer): Parsed {
  const flags = body.readUInt32LE(0);
  const truncates = (flags & openFlags.truncate) !== 0;
  const appends = !truncates && (flags & openFlags.append) !== 0;
  return { op: "open", isForWriting: truncates || (flags & openFlags.accessMode) !== 0, truncates, appends };
}

function parseCreation(name: Buffer, mode: number, header: Buffer): Creation {
  const uid = header.readUInt32LE(24);
  const gid = header.readUInt32LE(28);
  return { name: nameOf(name, "EILSEQ"), mode: mode & 0o7777, uid, gid };
}

function parseCreate(body: Buffer, header: Buffer): Parsed {
  const flags = body.readUInt32LE(0);
  const isExclusive = (flags & openFlags.exclusive) !== 0;
  const truncates = (flags & openFlags.truncate) !== 0;
  return { op: "create", isExclusive, truncates, ...parseCreation(body.subarray(16), body.readUInt32LE(4), header) };
}

function parseRename(toParent: number, flags: number, names: Buffer): Parsed {
  // RENAME_EXCHANGE and RENAME_WHITEOUT.
  if ((flags & ~renameNoReplace) !== 0) throw new FuseError("EINVAL");
  return { op: "rename", name: nameOf(names), toParent, toName: secondTextOf(names), replaces: flags === 0 };
}

function parseSetAttributes(body: Buffer): Parsed {
  const has = (flag: number): boolean => (body.readUInt32LE(0) & flag) !== 0;
  const modifiedMs = Number(body.readBigInt64LE(40)) * 1000 + Math.floor(body.readUInt32LE(60) / 1e6);
  const changes = {
    ...(has(setFlags.mode) && { mode: body.readUInt32LE(68) & 0o7777 }),
    ...(has(setFlags.uid) && { uid: body.readUInt32LE(76) }),
    ...(has(setFlags.gid) && { gid: body.readUInt32LE(80) }),
    ...(has(setFlags.modified) && { modifiedMs: Math.min(Math.max(0, modifiedMs), timeMsMax) }),
  };
  return {
    op: "setattr",
    changes,
    sizeBytes: has(setFlags.size) ? u64(body, 16) : undefined,
    handle: has(setFlags.handle) ? u64(body, 8) : undefined,
    owner: has(setFlags.owner) ? body.readBigUInt64LE(24) : undefined,
  };
}

function parseWrite(body: Buffer): Parsed {
  const { handle, position, lengthBytes } = parseRange(body);
  if (body.length < 40 + lengthBytes) throw new FuseError("EINVAL");
  const owner = (body.readUInt32LE(20) & writeFlags.hasOwner) === 0 ? undefined : body.readBigUInt64LE(24);
  const isSynchronous = owner !== undefined && (body.readUInt32LE(32) & openFlags.dataSync) !== 0;
  const write = {
    op: "write",
    handle,
    position,
    bytes: body.subarray(40, 40 + lengthBytes),
    owner,
    isSynchronous,
  } as const;
  // Pages of a mapping are written back by any thread, which need not be the one that changed them.
  return (body.readUInt32LE(20) & writeFlags.fromCache) === 0 ? write : { ...write, pid: 0 };
}

function parseAllocate(body: Buffer): Parsed {
  const { keepSize, punchHole, zeroRange } = allocateFlags;
  const mode = body.readUInt32LE(24);
  if ((mode & ~(keepSize | punchHole | zeroRange)) !== 0) throw new FuseError("EOPNOTSUPP");
  const range = { handle: u64(body, 0), position: u64(body, 8), lengthBytes: u64(body, 16) };
  return { op: "fallocate", ...range, keepsSize: (mode & keepSize) !== 0, zeroes: (mode & ~keepSize) !== 0 };
}

function parseInit(body: Buffer): Parsed {
  const low = BigInt(body.readUInt32LE(12));
  const flags = (low & initExtended) === 0n ? low : low | (BigInt(body.readUInt32LE(16)) << 32n);
  return { op: "init", major: body.readUInt32LE(0), minor: body.readUInt32LE(4), flags };
}

function parseBatchForget(body: Buffer): Parsed {
  const length = body.readUInt32LE(0);
  if (8 + 16 * length > body.length) throw new FuseError("EINVAL");
  const nodes = Array.from({ length }, (_, i) => ({ node: u64(body, 8 + 16 * i), count: u64(body, 16 + 16 * i) }));
  return { op: "forget", nodes };
}
