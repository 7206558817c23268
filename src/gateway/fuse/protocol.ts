/**
 * Parses the kernel's FUSE requests (`include/uapi/linux/fuse.h`, protocol 7.31 and later, little-endian). Pure.
 *
 * Node ids, handles, offsets and sizes are numbers: this server issues ids below 2^53, and no file is that large.
 */

import { MiB } from "../../base/units.ts";

export const errno = {
  ENOENT: 2,
  EINTR: 4,
  EIO: 5,
  EBADF: 9,
  EACCES: 13,
  ENOTDIR: 20,
  EISDIR: 21,
  EINVAL: 22,
  ENFILE: 23,
  EROFS: 30,
  ENAMETOOLONG: 36,
  ENOSYS: 38,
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
/** The most data in one READ. */
export const transferBytesMax = 1 * MiB;

export type RequestHeader = {
  /** Identifies the request within its connection. */
  readonly unique: bigint;
  readonly node: number;
  /** The calling thread, in the pid namespace of the process that mounted; 0 if it is not visible there. */
  readonly pid: number;
};

type Range = { readonly handle: number; readonly position: number; readonly lengthBytes: number };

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
  open: { readonly isForWriting: boolean };
  read: Range;
  flush: object;
  release: { readonly handle: number };
  opendir: object;
  /** `position` counts entries. */
  readdirplus: Range;
  releasedir: { readonly handle: number };
  /** An opcode that this server does not implement, or arguments that cannot be used. */
  refused: { readonly errno: Errno };
};

export type Operation = keyof Arguments;
export type Request<Name extends Operation = Operation> = {
  [Op in Name]: RequestHeader & { readonly op: Op } & Arguments[Op];
}[Name];

type Parsed = { [Op in Operation]: { readonly op: Op } & Arguments[Op] }[Operation];

/** O_WRONLY | O_RDWR | O_TRUNC. */
const writingFlags = 0o1003;
/** SETATTR, SYMLINK, MKNOD, MKDIR, UNLINK, RMDIR, RENAME, LINK, WRITE, SETXATTR, REMOVEXATTR, CREATE, FALLOCATE, RENAME2. */
const changingOpcodes: ReadonlySet<number> = new Set([4, 6, 8, 9, 10, 11, 12, 13, 16, 21, 24, 35, 43, 45]);
const initExtended = 1n << 30n;
const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** By opcode. Reading beyond the body throws a RangeError. */
const parsers: Readonly<Record<number, (body: Buffer, node: number) => Parsed>> = {
  1: (body) => ({ op: "lookup", name: nameOf(body) }),
  2: (body, node) => ({ op: "forget", nodes: [{ node, count: u64(body, 0) }] }),
  3: () => ({ op: "getattr" }),
  5: () => ({ op: "readlink" }),
  14: (body) => ({ op: "open", isForWriting: (body.readUInt32LE(0) & writingFlags) !== 0 }),
  15: (body) => ({ op: "read", ...parseRange(body) }),
  17: () => ({ op: "statfs" }),
  18: (body) => ({ op: "release", handle: u64(body, 0) }),
  25: () => ({ op: "flush" }),
  26: parseInit,
  27: () => ({ op: "opendir" }),
  29: (body) => ({ op: "releasedir", handle: u64(body, 0) }),
  36: (body) => ({ op: "interrupt", target: body.readBigUInt64LE(0) }),
  38: () => ({ op: "destroy" }),
  42: parseBatchForget,
  44: (body) => ({ op: "readdirplus", ...parseRange(body) }),
};

/** Parses the request at the start of `buffer`. Undefined if it has no complete header. Never throws. */
export function parseRequest(buffer: Buffer): Request | undefined {
  if (buffer.length < requestHeaderBytes) return undefined;
  const length = buffer.readUInt32LE(0);
  const node = u64(buffer, 16);
  let parsed: Parsed;
  try {
    if (length < requestHeaderBytes || length > buffer.length) throw new FuseError("EINVAL");
    const opcode = buffer.readUInt32LE(4);
    parsed = parsers[opcode]?.(buffer.subarray(requestHeaderBytes, length), node) ?? {
      op: "refused",
      errno: changingOpcodes.has(opcode) ? "EROFS" : "ENOSYS",
    };
  } catch (error) {
    parsed = { op: "refused", errno: error instanceof FuseError ? error.errno : "EINVAL" };
  }
  return { unique: buffer.readBigUInt64LE(8), node, pid: buffer.readUInt32LE(32), ...parsed };
}

function u64(body: Buffer, at: number): number {
  return body.readUInt32LE(at) + body.readUInt32LE(at + 4) * 2 ** 32;
}

/** Names in the namespace are UTF-8, so other bytes name nothing. */
function nameOf(body: Buffer): string {
  const end = body.indexOf(0);
  if (end < 0) throw new FuseError("EINVAL");
  try {
    return utf8.decode(body.subarray(0, end));
  } catch {
    throw new FuseError("ENOENT");
  }
}

function parseRange(body: Buffer): Range {
  const lengthBytes = body.readUInt32LE(16);
  if (lengthBytes > transferBytesMax) throw new FuseError("EINVAL");
  return { handle: u64(body, 0), position: u64(body, 8), lengthBytes };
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
