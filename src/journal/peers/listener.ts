/**
 * Accepts and validates connections from other masters. Keeps one connection per peer and kind: a new one replaces the
 * previous one.
 */

import type { Address } from "../../base/address.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Connection, Listener, Network } from "../../io/network.ts";
import { PeerConnection } from "./connection.ts";
import { frameKind, handshakeFrameLimits, peerFrameLimits } from "./frame.ts";
import { type ChannelKind, channelKinds, type Hello, readHello, refusalOfHello, welcomeDocument } from "./hello.ts";
import type { PeerIdentity } from "./peers.ts";

export type ListenerLimits = {
  /** Maximum connections that have not completed the handshake. More are closed at once. */
  readonly unidentifiedMax: number;
  /** Maximum connections in total. */
  readonly connectionsMax: number;
  /** Timeout for the hello, and for a refused peer to disconnect. */
  readonly helloTimeoutMs: number;
};

type PeerListenerOptions = {
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly self: PeerIdentity;
  readonly limits: ListenerLimits;
  readonly silentTicksMax: Readonly<Record<ChannelKind, number>>;
  readonly refuses: (peer: PeerIdentity) => string | undefined;
  /** Called in the tick in which the hello arrived. Set frame handlers here. */
  readonly onOpen: (connection: PeerConnection, hello: Hello) => void;
  readonly onClosed: (id: string, channel: ChannelKind) => void;
};

export class PeerListener {
  readonly #options: PeerListenerOptions;
  readonly #unidentified = new Map<PeerConnection, Timer>();
  /** Inbound connections, by `channel id`. */
  readonly #guests = new Map<string, PeerConnection>();
  #listener: Listener | undefined;
  #isClosing = false;

  constructor(options: PeerListenerOptions) {
    this.#options = options;
  }

  async listen(address: Address): Promise<Address> {
    this.#listener = await this.#options.network.listen(address, (stream) => this.#accept(stream));
    return this.#listener.address;
  }

  /** The connection that the peer `id` has dialled for `channel`. */
  inbound(id: string, channel: ChannelKind): PeerConnection | undefined {
    return this.#guests.get(`${channel} ${id}`);
  }

  /** Peers that have an inbound control connection. */
  inboundIds(): string[] {
    return [...this.#guests.keys()].filter((key) => key.startsWith("control ")).map((key) => key.slice(8));
  }

  tick(): void {
    for (const connection of this.#guests.values()) connection.tick();
  }

  /** Closes the peer's inbound connections. */
  disconnect(id: string, reason: string): void {
    for (const channel of channelKinds) this.inbound(id, channel)?.destroy(reason);
  }

  async close(): Promise<void> {
    this.#isClosing = true;
    await this.#listener?.close();
    for (const connection of [...this.#unidentified.keys(), ...this.#guests.values()]) connection.destroy("closing");
  }

  #accept(stream: Connection): void {
    const { limits, silentTicksMax, clock, logger } = this.#options;
    const { unidentifiedMax, connectionsMax, helloTimeoutMs } = limits;
    const count = this.#unidentified.size + this.#guests.size;
    if (this.#isClosing || this.#unidentified.size >= unidentifiedMax || count >= connectionsMax) {
      stream.destroy();
      return;
    }
    const connection = new PeerConnection({
      connection: stream,
      isDialer: false,
      limits: handshakeFrameLimits,
      silentTicksMax: silentTicksMax.control,
    });
    const timer = clock.timer(helloTimeoutMs, () => {
      // After a pause of this process, the timer fires before the data that arrived meanwhile is read.
      void clock.nextTurn().then(() => {
        if (this.#unidentified.has(connection)) connection.destroy(`no hello within ${helloTimeoutMs} ms`);
      });
    });
    this.#unidentified.set(connection, timer);
    connection.onClose = (reason) => {
      if (!this.#forget(connection) || this.#isClosing) return;
      logger.info("a connection closed before the handshake", { remote: connection.remote, reason });
    };
    connection.onFrame = ({ kind, head }) => {
      if (kind === frameKind.hello) this.#greet(connection, readHello(head));
      else connection.destroy(`frame of kind ${kind} instead of a hello`);
    };
  }

  #greet(connection: PeerConnection, hello: Hello): void {
    const { self, refuses, logger, silentTicksMax, onClosed, onOpen } = this.#options;
    const { peer, channel } = hello;
    const reason = refusalOfHello(self, hello) ?? refuses(peer);
    if (reason !== undefined) {
      logger.warn("a master is refused", { peer: peer.id, remote: connection.remote, reason });
      connection.onClose = () => void this.#forget(connection);
      connection.writeJson(frameKind.refusal, { reason });
      connection.end(reason);
      return;
    }
    this.#forget(connection);
    const key = `${channel} ${peer.id}`;
    this.#guests.get(key)?.destroy("it has dialled again");
    this.#guests.set(key, connection);
    connection.limits = peerFrameLimits;
    connection.silentTicksMax = silentTicksMax[channel];
    connection.onFrame = () => {};
    connection.onClose = () => {
      if (this.#guests.get(key) !== connection) return;
      this.#guests.delete(key);
      if (!this.#isClosing) onClosed(peer.id, channel);
    };
    connection.writeJson(frameKind.welcome, welcomeDocument(self));
    connection.flush();
    onOpen(connection, hello);
  }

  #forget(connection: PeerConnection): boolean {
    this.#unidentified.get(connection)?.clear();
    return this.#unidentified.delete(connection);
  }
}
