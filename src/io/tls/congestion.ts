/**
 * Switches an accepted connection to BBR. CUBIC, the usual default, treats every lost packet as congestion, which limits
 * a connection with a round trip of 150 ms and 0.1 % loss to about 0.5 MB/s. Only the sender's algorithm matters.
 */

import type { Socket } from "node:net";
import type { Operation } from "../io-threads.ts";
import { parentSocket, plainDescriptor } from "../system/node-internals.ts";
import { systemCalls } from "../system/system-calls.ts";
import { connectionOf, ThreadSocket } from "./thread-socket.ts";

/** `unknown`: the connection has closed, or its descriptor is not accessible. */
export type BbrOutcome = "on" | "refused" | "unknown";

const outcomes = new WeakMap<Socket, Promise<BbrOutcome>>();

/** Asks the kernel once per connection. Never rejects. */
export function requestBbr(socket: Socket): Promise<BbrOutcome> {
  return outcomes.getOrInsertComputed(socket, () =>
    socket instanceof ThreadSocket
      ? socket.thread.run(useBbr, socket.id).catch(() => "unknown" as const)
      : setBbr(socket),
  );
}

export const useBbr: Operation<number, BbrOutcome> = { name: "use-bbr", run: (id) => setBbr(connectionOf(id)) };

async function setBbr(socket: Socket | undefined): Promise<BbrOutcome> {
  const calls = await systemCalls();
  const descriptor = socket?.destroyed === false ? plainDescriptor(parentSocket(socket) ?? socket) : undefined;
  if (calls === undefined || descriptor === undefined) return "unknown";
  return calls.setCongestionControl(descriptor, "bbr") === 0 ? "on" : "refused";
}
