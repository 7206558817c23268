/**
 * Readers on the same machine get their bytes without pacing. BBR sends by a timer for every few packets, also where there is no line to be kind to, and
 * the timer often interrupts the reader.
 *
 * A connection that has once had BBR stays paced, whatever it is given later (`sk_pacing_status`, which `bbr_init` of Linux sets). So
 * all connections begin with Reno, which they take from their listener (`tcp_ca_openreq_child`), and those of other machines get BBR when they are accepted.
 *
 * Leaves out: every other congestion control. The usual ones do not pace, and some must be there for the handshake (DCTCP).
 */

import type net from "node:net";
import { descriptorOf } from "./low-water.ts";
import { systemCalls } from "./system/system-calls.ts";
import { isFromLoopback } from "./tcp-connection.ts";
import { listenOn } from "./tcp-network.ts";

/** Every kernel has it, and every user may choose it (tcp(7)). */
const unpaced = "reno";

/** As `listenOn`, which is all that it does where the system calls are missing. */
export async function listenForReaders(server: net.Server, options: net.ListenOptions): Promise<void> {
  const calls = await systemCalls();
  await listenOn(server, options);
  const listener = descriptorOf(server);
  if (calls === undefined || listener === undefined) return;
  const ofSystem = calls.congestionControl(listener);
  if (ofSystem?.startsWith("bbr") !== true || !calls.mayChooseCongestionControl(ofSystem)) return;
  server.prependListener("connection", (socket: net.Socket) => {
    if (isFromLoopback(socket) || socket.remoteAddress === socket.localAddress) return;
    const descriptor = descriptorOf(socket);
    // Otherwise its route has chosen (`congctl`, ip-route(8)).
    if (descriptor !== undefined && calls.congestionControl(descriptor) === unpaced) {
      calls.setCongestionControl(descriptor, ofSystem);
    }
  });
  calls.setCongestionControl(listener, unpaced);
}
