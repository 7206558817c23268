/** One connection attempt to a peer: dial, handshake, and wait until the connection ends. */

import type { Address } from "../../base/address.ts";
import { defined } from "../../base/defined.ts";
import type { Clock } from "../../io/clock.ts";
import type { Connection, Network } from "../../io/network.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { PeerConnection } from "./connection.ts";
import { frameKind, handshakeFrameLimits, peerFrameLimits } from "./frame.ts";
import { type ChannelKind, helloDocument, readRefusal, readWelcome, refusalOfIdentity } from "./hello.ts";
import type { PeerIdentity } from "./peers.ts";

export type DialOptions = {
  readonly network: Network;
  readonly clock: Clock;
  readonly self: PeerIdentity;
  readonly to: string;
  readonly address: Address;
  readonly channel: ChannelKind;
  /** TCP connect timeout. */
  readonly connectTimeoutMs: number;
  /** Handshake timeout, which must allow for a busy peer process. */
  readonly helloTimeoutMs: number;
  readonly silentTicksMax: number;
  readonly refuses: (peer: PeerIdentity) => string | undefined;
  /** Called in the tick in which the response arrived, once both sides have accepted each other. Set handlers here. */
  readonly onOpen: (connection: PeerConnection, peer: PeerIdentity) => void;
};

export type DialEnd = {
  readonly wasOpen: boolean;
  readonly reason: string;
  /** Which side refused. Retrying alone will not help. */
  readonly refusal?: "theirs" | "ours";
};

/** Resolves when the connection is over, or could not be made. Never rejects. */
export async function dialPeer(options: DialOptions, signal: AbortSignal): Promise<DialEnd> {
  const { clock, connectTimeoutMs, address } = options;
  let connection: Connection;
  try {
    using deadline = timeoutSignal(clock, connectTimeoutMs, { signal });
    connection = await options.network.connect(address, deadline.signal);
  } catch (error) {
    return { wasOpen: false, reason: (error as Error).message };
  }
  return greet(options, connection, signal);
}

function greet(options: DialOptions, stream: Connection, signal: AbortSignal): Promise<DialEnd> {
  const { clock, self, to, channel, helloTimeoutMs, silentTicksMax } = options;
  return new Promise((resolve) => {
    const connection = new PeerConnection({
      connection: stream,
      isDialer: true,
      limits: handshakeFrameLimits,
      silentTicksMax,
    });
    let wasOpen = false;
    let refusal: DialEnd["refusal"];
    const timer = clock.timer(helloTimeoutMs, () => {
      // After a pause of this process, the timer fires before the data that arrived meanwhile is read.
      void clock.nextTurn().then(() => {
        if (!wasOpen) connection.destroy(`no answer to the hello within ${helloTimeoutMs} ms`);
      });
    });
    const onAbort = (): void => connection.destroy("closing");
    connection.onClose = (reason) => {
      timer.clear();
      signal.removeEventListener("abort", onAbort);
      resolve({ wasOpen, reason, ...defined({ refusal }) });
    };
    connection.onFrame = ({ kind, head }) => {
      if (kind === frameKind.refusal) {
        refusal = "theirs";
        connection.destroy(readRefusal(head));
        return;
      }
      if (kind !== frameKind.welcome) {
        connection.destroy(`frame of kind ${kind} instead of a welcome`);
        return;
      }
      const { peer } = readWelcome(head);
      const reason =
        refusalOfIdentity(self, peer) ??
        (peer.id === to ? options.refuses(peer) : `${peer.id} answers at the address of ${to}: check the addresses`);
      if (reason !== undefined) {
        refusal = "ours";
        connection.writeJson(frameKind.refusal, { reason });
        connection.end(reason);
        return;
      }
      timer.clear();
      wasOpen = true;
      connection.limits = peerFrameLimits;
      options.onOpen(connection, peer);
    };
    if (signal.aborted) {
      connection.destroy("closing");
      return;
    }
    signal.addEventListener("abort", onAbort, { once: true });
    connection.writeJson(frameKind.hello, helloDocument(self, channel, to));
    connection.flush();
  });
}
