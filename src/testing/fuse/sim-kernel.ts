/** The kernel's side of a FUSE connection, for simulations: encodes requests, queues them, and takes one reply each. */

import assert from "node:assert/strict";
import type { FuseDevice } from "../../io/fuse/device.ts";

export const opcodes = {
  lookup: 1,
  forget: 2,
  getattr: 3,
  setattr: 4,
  symlink: 6,
  mkdir: 9,
  unlink: 10,
  rmdir: 11,
  rename: 12,
  link: 13,
  open: 14,
  read: 15,
  write: 16,
  release: 18,
  fsync: 20,
  flush: 25,
  init: 26,
  opendir: 27,
  releasedir: 29,
  fsyncdir: 30,
  create: 35,
  interrupt: 36,
  batchForget: 42,
  fallocate: 43,
  readdirplus: 44,
  rename2: 45,
  syncfs: 50,
} as const;

/** A positive error number, or the reply's body. */
export type KernelReply = number | Buffer;

/** The points at which a server can die while it uses the device. */
export type DevicePoint = "after-read" | "before-write" | "after-write";

export function encodeRequest(opcode: number, unique: bigint, node: number, body: Uint8Array, pid = 1): Buffer {
  const header = Buffer.alloc(40);
  header.writeUInt32LE(header.length + body.length, 0);
  header.writeUInt32LE(opcode, 4);
  header.writeBigUInt64LE(unique, 8);
  header.writeBigUInt64LE(BigInt(node), 16);
  header.writeUInt32LE(pid, 32);
  return Buffer.concat([header, body]);
}

/** Most arguments are a sequence of 64-bit numbers. */
export function words(...values: readonly (number | bigint)[]): Buffer {
  return Buffer.from(BigUint64Array.from(values, BigInt).buffer);
}

/** Terminated names, one after the other. */
export function texts(...values: readonly string[]): Buffer {
  return Buffer.from(values.map((value) => `${value}\0`).join(""));
}

/** Two 32-bit numbers as one word. */
export function pair(low: number, high: number): bigint {
  return BigInt(low) | (BigInt(high) << 32n);
}

/** Without an owner, it is a write from the page cache. */
export function writeBody(handle: number, position: number, bytes: Uint8Array, owner?: bigint): Buffer {
  return Buffer.concat([
    words(handle, position, pair(bytes.length, owner === undefined ? 0 : 2), owner ?? 0, 0),
    bytes,
  ]);
}

export class SimKernel {
  readonly #queue: Buffer[] = [];
  /** Requests that were read, and await their reply. */
  readonly #waiting = new Map<bigint, (reply: KernelReply) => void>();
  readonly #replies = new Map<bigint, (reply: KernelReply) => void>();
  #watcher: (() => void) | undefined;
  #lastUnique = 0n;
  /** The thread that makes the next request. */
  pid = 1;

  get lastUnique(): bigint {
    return this.#lastUnique;
  }

  /** `onReply` runs while the server writes, as the kernel's own bookkeeping does. */
  call(opcode: number, node: number, body: Uint8Array, onReply?: (reply: KernelReply) => void): Promise<KernelReply> {
    this.send(opcode, node, body);
    return new Promise((resolve) => {
      this.#replies.set(this.#lastUnique, (reply) => {
        onReply?.(reply);
        resolve(reply);
      });
    });
  }

  /** For requests that take no reply. */
  send(opcode: number, node: number, body: Uint8Array): void {
    this.#lastUnique += 2n;
    this.#queue.push(encodeRequest(opcode, this.#lastUnique, node, body, this.pid));
  }

  /** Wakes the server if a request is queued. */
  poll(): void {
    if (this.#queue.length > 0) this.#watcher?.();
  }

  /** A server's descriptor. `survives` is asked at each point, and once it says no, the server reaches nothing. */
  device(survives: (point: DevicePoint) => boolean = () => true): FuseDevice & { kill(): void } {
    let isAlive = true;
    const passes = (point: DevicePoint): boolean => (isAlive &&= survives(point));
    const write = (message: Uint8Array): boolean => {
      if (!passes("before-write")) return false;
      const reply = Buffer.from(message);
      assert.equal(reply.readUInt32LE(0), reply.length);
      const error = -reply.readInt32LE(4);
      const unique = reply.readBigUInt64LE(8);
      const deliver = this.#waiting.get(unique);
      this.#waiting.delete(unique);
      deliver?.(error === 0 ? reply.subarray(16) : error);
      passes("after-write");
      return deliver !== undefined;
    };
    return {
      kill: () => void (isAlive = false),
      read: (buffer) => {
        const request = isAlive ? this.#queue.shift() : undefined;
        if (request === undefined) return 0;
        buffer.set(request);
        const unique = request.readBigUInt64LE(8);
        const deliver = this.#replies.get(unique);
        if (this.#replies.delete(unique) && deliver !== undefined) this.#waiting.set(unique, deliver);
        passes("after-read");
        return request.length;
      },
      write,
      writeAsync: async (message) => write(await Promise.resolve(message)),
      watch: (watcher) => {
        if (isAlive) this.#watcher = watcher;
        return { close: () => void (this.#watcher === watcher && (this.#watcher = undefined)) };
      },
    };
  }
}
