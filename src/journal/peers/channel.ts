/**
 * Maintains one connection to a peer, redialing with backoff. Contact from the peer ends the backoff, so a restarted
 * master rejoins as soon as it dials. If the peer may have moved, attempts alternate with its reported address.
 */

import { type Address, formatAddress } from "../../base/address.ts";
import { backoffMs } from "../../base/backoff.ts";
import type { Random } from "../../base/random.ts";
import type { Logger } from "../../io/logger.ts";
import type { PeerConnection } from "./connection.ts";
import { type DialEnd, type DialOptions, dialPeer } from "./dial.ts";
import type { PeerIdentity } from "./peers.ts";

export type BackoffLimits = { readonly backoffMinMs: number; readonly backoffMaxMs: number };

/** A connection that lasted this long resets the backoff. */
const provenMs = 1_000;

type PeerChannelOptions = {
  readonly dial: Omit<DialOptions, "onOpen">;
  readonly backoff: BackoffLimits;
  readonly random: Random;
  readonly logger: Logger;
  readonly onOpen: (connection: PeerConnection, peer: PeerIdentity) => void;
  /** After every attempt and every connection that ended, but not by `close`. */
  readonly onEnd: (end: DialEnd) => void;
  /** An alternative address of the peer. */
  readonly elsewhere: () => Address | undefined;
};

export class PeerChannel {
  readonly #options: PeerChannelOptions;
  readonly #closing = new AbortController();
  readonly #loop: Promise<void>;
  #address: Address;
  #connection: PeerConnection | undefined;
  /** Ends the present pause. */
  #wake: (() => void) | undefined;

  constructor(options: PeerChannelOptions) {
    this.#options = options;
    this.#address = options.dial.address;
    this.#loop = this.#run();
  }

  /** `undefined` while disconnected. */
  get connection(): PeerConnection | undefined {
    return this.#connection?.isClosed === false ? this.#connection : undefined;
  }

  /** The address that is being dialled, or that is connected. */
  get address(): Address {
    return this.#address;
  }

  /** The peer has just sent a message: it is worth an attempt now. */
  redialNow(): void {
    this.#wake?.();
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("closing"));
    this.#wake?.();
    await this.#loop;
  }

  async #run(): Promise<void> {
    const { dial, onEnd } = this.#options;
    const { signal } = this.#closing;
    const { clock } = dial;
    let failures = 0;
    let lastReason: string | undefined;
    while (!signal.aborted) {
      const startedMs = clock.monotonicMs();
      // Asked before: a peer that was only not up yet has not moved.
      const elsewhere = this.#options.elsewhere();
      const address = this.#address;
      const end = await dialPeer({ ...dial, address, onOpen: (...open) => this.#opened(...open) }, signal);
      this.#connection = undefined;
      if (signal.aborted) return;
      // Logs a repeated failure only once.
      if (end.reason !== lastReason || end.wasOpen) this.#logEnd(end);
      lastReason = end.reason;
      onEnd(end);
      if (!end.wasOpen) this.#address = (address === dial.address ? elsewhere : undefined) ?? dial.address;
      failures = end.wasOpen && clock.monotonicMs() - startedMs >= provenMs ? 0 : failures + 1;
      await this.#pause(failures, end.refusal !== undefined);
    }
  }

  #opened(connection: PeerConnection, peer: PeerIdentity): void {
    this.#connection = connection;
    this.#options.onOpen(connection, peer);
  }

  #logEnd({ reason, wasOpen, refusal }: DialEnd): void {
    const { dial, logger } = this.#options;
    const { to, channel } = dial;
    const fields = { peer: to, address: formatAddress(this.#address), lane: channel, reason };
    if (refusal !== undefined) logger.warn("a master and a peer refuse each other", fields);
    else if (wasOpen) logger.warn("the connection to a peer broke", fields);
    else logger.info("a peer cannot be reached, and is tried again", fields);
  }

  /** The first retry after a break comes almost at once. A refusal is unlikely to end soon, so it waits longer. */
  #pause(failures: number, wasRefused: boolean): Promise<void> {
    const { backoff, random, dial } = this.#options;
    const { backoffMinMs, backoffMaxMs } = backoff;
    const pauseMs = backoffMs(failures, wasRefused ? backoffMaxMs : backoffMinMs, backoffMaxMs, random);
    return new Promise((resolve) => {
      const timer = dial.clock.timer(pauseMs, () => this.#wake?.());
      this.#wake = () => {
        this.#wake = undefined;
        timer.clear();
        resolve();
      };
    });
  }
}
