/**
 * Sends part of a response body: file ranges, bytes in memory, and runs that are still arriving in a ring. Runs on an I/O
 * thread, or on the calling one. A plain socket gets files by sendfile(2), and memory without a copy in this process.
 *
 * Node can wait for space in a socket only by writing to it. So when a socket is full, the next few bytes go through
 * Node. The thread never blocks on the disk: pages that are not cached are read ahead in the thread pool.
 */

import fs from "node:fs";
import net from "node:net";
import { setImmediate as nextTurn } from "node:timers/promises";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { KiB, MiB } from "../../base/units.ts";
import { type FileRef, fileAt } from "../disk/node-disk.ts";
import type { Call, Operation } from "../io-threads.ts";
import { Progress, type ProgressOptions } from "../ring/progress.ts";
import { checksumBytes, Ring, type RingRef } from "../ring/ring.ts";
import { type BytesRef, bytesAt } from "../system/shared-buffers.ts";
import { errorNumbers, type SystemCalls, systemCalls } from "../system/system-calls.ts";
import { connectionOf } from "../tls/thread-socket.ts";

export type FileBody = {
  readonly kind: "file";
  readonly file: FileRef<"read">;
  readonly position: number;
  readonly lengthBytes: number;
  /** The range ends with a block. Each block's checksum is sent after its last byte. */
  readonly tails?: { readonly blockBytes: number; readonly checksums: Uint8Array } | undefined;
};

export type RingBody = {
  readonly kind: "ring";
  readonly ring: RingRef;
  /** The blocks [block, endBlock) of the ring, from `offset` in the first one. */
  readonly block: number;
  readonly offset: number;
  readonly endBlock: number;
  readonly hasTails: boolean;
  /** The ring's writer waits a while for this send before it reuses a slot. */
  readonly isAwaited: boolean;
  /** Where blocks that have left the ring are read, and the position of the run there. */
  readonly source: { readonly file: FileRef<"read">; readonly position: number } | undefined;
};

/** Its files must stay open and its bytes unchanged until the send ends. */
export type Body = FileBody | RingBody | { readonly kind: "bytes"; readonly bytes: BytesRef };

export type SendTarget =
  /** A plain socket without queued data or another writer. */
  | { readonly descriptor: number }
  /** A TLS connection of the thread that runs the send. */
  | { readonly connection: number }
  /** A stream of the calling thread, perhaps with its socket. `write` resolves when the bytes may be reused. */
  | { readonly write: (bytes: Uint8Array) => Promise<void>; readonly descriptor?: number };

export type SendOrder = ProgressOptions & {
  readonly to: SendTarget;
  readonly body: Body;
  /** Latin-1 text that goes before the body, and is not counted. */
  readonly prefix?: string;
  /** How long the reader may accept no bytes. */
  readonly stallTimeoutMs: number;
};

/** Bytes per system call on a plain socket, before other sockets get their turn. */
const directPieceBytes = 4 * MiB;
/** Bytes that are copied or encrypted at a time; they fit the CPU cache. Smaller while a thread has many sends. */
const copiedPieceBytes = 256 * KiB;
const crowdedPieceBytes = 64 * KiB;
const crowdedSends = 64;
/** Bytes that are written through Node in order to wait for space in a socket. */
const waitBytes = 4 * KiB;
/** A file that is not in the page cache is read in windows, this many ahead. */
const windowBytes = 4 * MiB;
const windowsAhead = 3;

let activeSends = 0;

/**
 * Returns the number of bytes sent, including checksums. It is short if a file is, or if a ring no longer has the bytes.
 * Updates are byte counts without checksums. Rejects with `cancelled` if the reader has left, `timeout` if it stalls.
 */
export const sendBody: Operation<SendOrder, number, number, unknown> = {
  name: "send-body",
  run: async (order, call) => {
    const send = new Send(order, call, await systemCalls());
    activeSends++;
    try {
      return await send.run(order.body);
    } finally {
      activeSends--;
      await send.close();
    }
  },
};

/** The body in a form that can be posted to another thread; undefined if its file or its ring is not accessible there. */
export function postable(body: Body): Body | undefined {
  if (body.kind === "bytes") return body;
  const ref = body.kind === "file" ? body.file : body.source?.file;
  const file = typeof ref === "object" ? ref.descriptor : ref;
  if (body.kind === "file") return file === undefined ? undefined : { ...body, file };
  if (body.ring.slots[0] instanceof Uint8Array) return undefined;
  if (body.source === undefined) return body;
  return file === undefined ? undefined : { ...body, source: { file, position: body.source.position } };
}

class Send {
  readonly #order: SendOrder;
  readonly #signal: AbortSignal;
  readonly #calls: SystemCalls | undefined;
  readonly #progress: Progress;
  /** The descriptor of a plain socket. */
  readonly #direct: number | undefined;
  /** Node's view of the socket. For a plain one it is created when the socket is first full. */
  #socket: net.Socket | undefined;
  #ring: Ring | undefined;
  #buffer: Buffer | undefined;
  /** Read-ahead in progress, in file order. */
  readonly #windows: { readonly from: number; readonly done: Promise<void> }[] = [];
  #readAheadTo = 0;
  #sentBytes = 0;
  #bytesSinceTurn = 0;

  constructor(order: SendOrder, call: Call<number, unknown>, calls: SystemCalls | undefined) {
    const { to } = order;
    this.#order = order;
    this.#signal = call.signal;
    this.#calls = calls;
    this.#progress = new Progress(call, order);
    this.#direct = "descriptor" in to ? to.descriptor : undefined;
    this.#socket = "connection" in to ? connectionOf(to.connection) : undefined;
    call.signal.addEventListener("abort", this.#onAbort, { once: true });
  }

  readonly #onAbort = (): void => {
    this.#socket?.destroy();
    this.#ring?.wake();
  };

  async run(body: Body): Promise<number> {
    const { prefix } = this.#order;
    if (prefix) await this.#write(Buffer.from(prefix, "latin1"));
    if (body.kind === "file") await this.#sendBlocks(body);
    else if (body.kind === "ring") await this.#follow(body);
    else await this.#sendBytes(bytesAt(body.bytes));
    return this.#sentBytes;
  }

  async close(): Promise<void> {
    this.#signal.removeEventListener("abort", this.#onAbort);
    this.#progress.end();
    if (this.#direct !== undefined) this.#socket?.destroy();
    await Promise.all(this.#windows.map(({ done }) => done));
  }

  async #sendBlocks({ file, position, lengthBytes, tails }: FileBody): Promise<void> {
    const end = position + lengthBytes;
    if (tails === undefined) return void (await this.#sendFile(file, position, end, end));
    const { blockBytes, checksums } = tails;
    for (let at = position, tailAt = 0; tailAt < checksums.length; tailAt += checksumBytes) {
      const blockEnd = Math.min(end, at - (at % blockBytes) + blockBytes);
      if (!(await this.#sendFile(file, at, blockEnd, end))) return;
      await this.#sendTail(checksums.subarray(tailAt, tailAt + checksumBytes));
      at = blockEnd;
    }
  }

  /** Sends [from, to) and may read ahead up to `end`. False if the file is too short or cannot be read. */
  async #sendFile(file: FileRef<"read">, from: number, to: number, end: number): Promise<boolean> {
    const calls = this.#calls;
    for (let at = from; at < to;) {
      const isDirect = this.#direct !== undefined && typeof file === "number";
      const count = Math.min(to - at, this.#pieceBytes(isDirect));
      const isCached = calls !== undefined && typeof file === "number";
      if (isCached && (at < this.#readAheadTo || !calls.isInMemory(file, at + count - 1))) {
        await this.#readAhead(calls, file, at, at + count, end);
      }
      let sent = isDirect ? present(calls, "system calls").sendFile(this.#direct, file, at, count) : 0;
      if (sent === -errorNumbers.EIO || sent === -errorNumbers.EINVAL) return false;
      sent = accepted(sent);
      if (sent < count) {
        const length = Math.min(count - sent, isDirect ? waitBytes : count);
        if ((this.#buffer?.length ?? 0) < length) this.#buffer = Buffer.allocUnsafe(length);
        const buffer = (this.#buffer as Buffer).subarray(0, length);
        const read = await readOrNothing(file, buffer, at + sent, isCached);
        if (read > 0) await this.#write(buffer.subarray(0, read));
        else if (sent === 0) return false;
        sent += read;
      }
      at += sent;
      await this.#count(sent);
    }
    return true;
  }

  /** Resolves when [from, to) is in the page cache, with the following windows being read. */
  async #readAhead(calls: SystemCalls, file: number, from: number, to: number, end: number): Promise<void> {
    const limit = Math.min(end, from + windowsAhead * windowBytes);
    for (let at = Math.max(from, this.#readAheadTo); at < limit; at = this.#readAheadTo) {
      this.#readAheadTo = Math.min(end, at - (at % windowBytes) + windowBytes);
      this.#windows.push({ from: at, done: calls.willNeed(file, at, this.#readAheadTo - at) });
    }
    while ((this.#windows[0]?.from ?? to) < to) await this.#windows.shift()?.done;
  }

  async #follow({ ring: ref, block: first, offset, endBlock, hasTails, isAwaited, source }: RingBody): Promise<void> {
    const ring = new Ring(ref);
    this.#ring = ring;
    const follower = isAwaited ? ring.follow(first) : undefined;
    const until = async (isReady: () => boolean): Promise<boolean> => {
      if (!isReady()) await ring.until(() => isReady() || ring.get("closed") === 1 || this.#signal.aborted);
      this.#signal.throwIfAborted();
      return isReady();
    };
    try {
      for (let block = first, at = offset; block < endBlock; block++, at = 0) {
        const length = ring.lengthOf(block);
        while (at < length) {
          if (!(await until(() => ring.receivedOf(block) > at))) return;
          const taken = ring.read(block, (bytes) => this.#take(bytes.subarray(at)));
          if (taken === undefined) break;
          at += taken.count;
          await taken.written;
          await this.#count(taken.count);
        }
        if (at < length) {
          if (source === undefined || ring.get("written") <= block) return;
          const position = source.position + block * ref.blockBytes;
          const end = source.position + Math.min(endBlock, ring.get("written")) * ref.blockBytes;
          if (!(await this.#sendFile(source.file, position + at, position + length, end))) {
            throw new HeadpondError("corrupt", "a block that was just written cannot be read");
          }
        }
        follower?.finish(block, at === length);
        if (!hasTails) continue;
        if (!(await until(() => ring.get("verified") > block))) return;
        await this.#sendTail(Uint8Array.from(ring.checksumOf(block)));
      }
    } finally {
      follower?.leave();
    }
  }

  /** Takes the start of `bytes` without retaining it. `written` must be awaited before more is sent. */
  #take(bytes: Uint8Array): { readonly count: number; readonly written: Promise<void> | undefined } {
    const piece = bytes.subarray(0, this.#pieceBytes(this.#direct !== undefined));
    // TLS encrypts the bytes during the call.
    if ("connection" in this.#order.to) return { count: piece.length, written: this.#write(piece) };
    const sent = this.#sendNow(piece);
    const rest = Buffer.from(piece.subarray(sent, this.#direct === undefined ? undefined : sent + waitBytes));
    return { count: sent + rest.length, written: rest.length === 0 ? undefined : this.#write(rest) };
  }

  async #sendBytes(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length;) {
      const piece = bytes.subarray(at, at + Math.min(MiB, this.#pieceBytes(this.#direct !== undefined)));
      const sent = this.#sendNow(piece);
      if (sent < piece.length) await this.#write(piece.subarray(sent));
      at += piece.length;
      await this.#count(piece.length);
    }
  }

  async #sendTail(checksum: Uint8Array): Promise<void> {
    const sent = this.#sendNow(checksum);
    if (sent < checksum.length) await this.#write(checksum.subarray(sent));
    this.#sentBytes += checksum.length;
  }

  /** The number of bytes that a plain socket accepts without waiting. */
  #sendNow(bytes: Uint8Array): number {
    return this.#direct === undefined ? 0 : accepted(present(this.#calls, "system calls").send(this.#direct, bytes));
  }

  /** Resolves when the kernel has the bytes. */
  #write(bytes: Uint8Array): Promise<void> {
    const { to, stallTimeoutMs } = this.#order;
    if ("write" in to) return to.write(bytes);
    return new Promise((resolve, reject) => {
      this.#signal.throwIfAborted();
      const socket = (this.#socket ??= this.#openSocket());
      const timer = setTimeout(() => {
        reject(new HeadpondError("timeout", `the reader took no bytes for ${stallTimeoutMs} ms`));
        socket.destroy();
      }, stallTimeoutMs);
      socket.write(bytes, (error) => {
        clearTimeout(timer);
        if (error || socket.destroyed) reject(readerLeft());
        else resolve();
      });
    });
  }

  #openSocket(): net.Socket {
    if (this.#direct === undefined) throw readerLeft();
    // Node closes the descriptor that it is given.
    const fd = present(this.#calls, "system calls").duplicate(this.#direct);
    if (fd < 0) throw new HeadpondError("overloaded", "too many open files: raise the limit (ulimit -n)");
    return new net.Socket({ fd, readable: false, writable: true }).on("error", () => {});
  }

  #pieceBytes(isDirect: boolean): number {
    const copied = activeSends > crowdedSends ? crowdedPieceBytes : copiedPieceBytes;
    return Math.min(isDirect ? directPieceBytes : copied, this.#progress.allowedBytes);
  }

  /** Returns a promise to await if the rate limit or other sockets come first. */
  #count(bytes: number): Promise<unknown> | undefined {
    this.#sentBytes += bytes;
    this.#bytesSinceTurn += bytes;
    this.#progress.add(bytes);
    this.#signal.throwIfAborted();
    const paced = this.#progress.backpressure();
    if (paced !== undefined || this.#bytesSinceTurn < directPieceBytes) return paced;
    this.#bytesSinceTurn = 0;
    return nextTurn();
  }
}

/** Converts the result of a non-blocking send to a byte count. */
function accepted(result: number): number {
  if (result >= 0 || result === -errorNumbers.EAGAIN || result === -errorNumbers.EINTR) return Math.max(0, result);
  throw readerLeft();
}

async function readOrNothing(
  file: FileRef<"read">,
  buffer: Buffer,
  position: number,
  isCached: boolean,
): Promise<number> {
  try {
    if (isCached) return fs.readSync(file as number, buffer, 0, buffer.length, position);
    return await fileAt(file).read(buffer, position);
  } catch {
    return 0;
  }
}

function readerLeft(): HeadpondError {
  return new HeadpondError("cancelled", "the reader left before the end");
}
