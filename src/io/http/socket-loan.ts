/**
 * Lends the input of an accepted connection to I/O threads, which read it into shared memory. A read is never aborted,
 * because the bytes that it had taken would be lost to the connection's framing. It ends when it is full or slow.
 */

import { readSync } from "node:fs";
import net from "node:net";
import { present } from "../../base/assert.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { IoThreads, Operation } from "../io-threads.ts";
import { nodeFeatures, plainDescriptor, suspendReads } from "../system/node-internals.ts";
import { type BytesRef, bytesAt, copy, refOf } from "../system/shared-buffers.ts";
import { systemCalls } from "../system/system-calls.ts";
import { connectionOf, holdConnection, ThreadSocket } from "../tls/thread-socket.ts";

export type SocketLoan = {
  /** Returns the number of bytes, which may be 0. After a rejection the connection is unusable. */
  read(into: Uint8Array): Promise<number>;
  /** Call once, when no read is running. */
  end(): void;
};

type ReadOrder = {
  readonly from: { readonly descriptor: number } | { readonly connection: number };
  readonly into: BytesRef;
};

/**
 * A read ends after a period with fewer bytes than this, because replicas and deadlines follow a slow body as it
 * arrives. Others fill their batch, since only whole blocks are written without a copy.
 */
const periodBytesMin = 2 * MiB;
const periodMs = 200;

/** Undefined if it cannot be lent. Otherwise the socket has emitted all that it had received, and emits no more. */
export async function lendSocket(socket: net.Socket, threads: IoThreads): Promise<SocketLoan | undefined> {
  const stream: unknown = socket;
  const loan = await (stream instanceof ThreadSocket ? lendConnection(stream) : lendDescriptor(socket, threads));
  if (loan !== undefined) while (socket.read() !== null);
  return loan;
}

async function lendConnection({ thread, id }: ThreadSocket): Promise<SocketLoan> {
  // A thread that has ended fails the first read too.
  const hold = (isHeld: boolean): Promise<void> => thread.run(holdConnection, { id, isHeld }).catch(() => {});
  await hold(true);
  return {
    read: (into) => thread.run(readSocket, { from: { connection: id }, into: refOf(into) }),
    end: () => void hold(false),
  };
}

async function lendDescriptor(socket: net.Socket, threads: IoThreads): Promise<SocketLoan | undefined> {
  const calls = await systemCalls();
  const { suspendedReads, readBuffers } = nodeFeatures();
  const original = suspendedReads && readBuffers ? plainDescriptor(socket) : undefined;
  if (calls === undefined || original === undefined) return undefined;
  // The socket may be closed meanwhile, and its descriptor reused.
  const descriptor = calls.duplicate(original);
  if (descriptor < 0) return undefined;
  const resume = suspendReads(socket);
  return {
    read: (into) => threads.run(readSocket, { from: { descriptor }, into: refOf(into) }),
    end: () => {
      calls.close(descriptor);
      resume();
    },
  };
}

export const readSocket: Operation<ReadOrder, number> = {
  name: "read-socket",
  run: ({ from, into }) =>
    "connection" in from
      ? readConnection(from.connection, bytesAt(into))
      : readDescriptor(from.descriptor, bytesAt(into)),
};

/** Node cannot poll a descriptor, so a socket that reads one byte shows when there are more. */
async function readDescriptor(descriptor: number, into: Uint8Array): Promise<number> {
  const full = Promise.withResolvers<void>();
  const first = new Uint8Array(1);
  let filled = 0;
  const callback = (): boolean => {
    into.set(first, filled++);
    try {
      filled += readSync(descriptor, into, filled, into.length - filled, null);
    } catch (error) {
      if (errnoOf(error) !== "EAGAIN") full.reject(error);
    }
    if (filled === into.length) full.resolve();
    return filled < into.length;
  };
  const fd = present(await systemCalls(), "system calls").duplicate(descriptor);
  // The process may be out of descriptors only for a moment.
  if (fd < 0) return new Promise((resolve) => setTimeout(resolve, periodMs, 0));
  const socket = new net.Socket({ fd, allowHalfOpen: true, onread: { buffer: first, callback } });
  const timer = whenSlow(() => filled, full.resolve);
  socket.on("error", full.reject).on("end", () => full.reject(closed));
  try {
    await full.promise;
    return filled;
  } finally {
    clearInterval(timer);
    socket.destroy();
  }
}

function readConnection(id: number, into: Uint8Array): Promise<number> {
  const socket = connectionOf(id);
  if (socket === undefined || socket.destroyed) return Promise.reject(closed);
  return new Promise((resolve) => {
    let filled = 0;
    const finish = (): void => {
      clearInterval(timer);
      socket.off("data", onData).pause();
      resolve(filled);
    };
    const onData = (chunk: Buffer): void => {
      const count = Math.min(chunk.length, into.length - filled);
      copy(chunk.subarray(0, count), into.subarray(filled));
      filled += count;
      if (filled === into.length) finish();
      if (count < chunk.length) socket.unshift(chunk.subarray(count));
    };
    const timer = whenSlow(() => filled, finish);
    socket.on("data", onData).resume();
  });
}

function whenSlow(receivedBytes: () => number, onSlow: () => void): NodeJS.Timeout {
  let before = 0;
  return setInterval(() => {
    if (receivedBytes() - before < periodBytesMin) onSlow();
    before = receivedBytes();
  }, periodMs);
}

const closed = new HeadpondError("cancelled", "the connection is closed");
