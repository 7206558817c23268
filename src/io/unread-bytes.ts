/** Measures the bytes that a socket has received and this process has not read yet. */

import type net from "node:net";
import { socketDescriptor } from "./system/node-internals.ts";
import type { Arrivals, SystemCalls } from "./system/system-calls.ts";

/** A peer that has been idle this long has nothing in flight. */
const quietMsMax = 1000;

/**
 * Estimates the bytes wasted by aborting a download: those unread in the kernel and those still in flight. Call it
 * before destroying the socket. The result is at most `leftBytes`, and equals it if the system gives no data.
 * Bytes in flight are estimated as the most that arrived in one round trip.
 */
export function unreadBytes(socket: net.Socket, calls: SystemCalls | undefined, leftBytes: number): number {
  if (socket.destroyed || leftBytes === 0) return 0;
  const arrivals = arrivalsOf(socket, calls);
  if (arrivals === undefined) return leftBytes;
  const inFlightBytes = arrivals.quietMs > quietMsMax ? 0 : arrivals.roundTripBytes;
  return Math.min(leftBytes, arrivals.unreadBytes + inFlightBytes);
}

/** Undefined if the system gives no data. */
export function arrivalsOf(socket: net.Socket, calls: SystemCalls | undefined): Arrivals | undefined {
  const descriptor = socketDescriptor(socket);
  return descriptor === undefined ? undefined : calls?.arrivals(descriptor);
}
