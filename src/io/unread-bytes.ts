/**
 * What is lost when a connection is broken off while its peer sends: bytes that the kernel has taken and nobody has read, and those that are on their way
 * and come until the peer hears of the end. Whoever pays for bytes counts these, too.
 */

import type net from "node:net";
import type { SystemCalls } from "./system/system-calls.ts";

/** A peer that has sent nothing for so long has nothing on its way. */
const quietMsMax = 1000;

/**
 * Asked before the socket is destroyed. `leftBytes`: no more than these come. Where the system does not tell, it is all of them: rather too many than too few.
 * What is on its way is taken to be as much as has come within one round trip at most.
 */
export function unreadBytes(socket: net.Socket, calls: SystemCalls | undefined, leftBytes: number): number {
  if (socket.destroyed || leftBytes === 0) return 0;
  // Node keeps it in a property without a promise; one that is encrypted has the number of the socket below.
  const inside = socket as net.Socket & { _handle?: { readonly fd?: unknown } | null };
  const descriptor = inside._handle?.fd;
  if (typeof descriptor !== "number" || descriptor <= 2) return leftBytes;
  const arrivals = calls?.arrivals(descriptor);
  if (arrivals === undefined) return leftBytes;
  const comingBytes = arrivals.quietMs > quietMsMax ? 0 : arrivals.roundTripBytes;
  return Math.min(leftBytes, arrivals.unreadBytes + comingBytes);
}
