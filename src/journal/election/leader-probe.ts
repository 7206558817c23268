/**
 * Liveness probe from the next candidate to the leader's RPC port. A refused connection or missed pings suggest that
 * the leader is down long before its session expires. This only lets the candidate try: the store decides.
 *
 * A probe that has never had a response suspects nothing. A firewall between the masters would otherwise make each
 * depose the one before it, without end.
 */

import { type Address, formatAddress } from "../../base/address.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Connection, Network } from "../../io/network.ts";
import { frameKinds } from "../../rpc/frame.ts";
import { type PeerInfo, preface, protocolVersions, writeHello } from "../../rpc/hello.ts";
import { masterService } from "../../rpc/master-service.ts";
import { Outbox } from "../../rpc/outbox.ts";

export type LeaderProbeLimits = {
  readonly pingEveryMs: number;
  /** The leader is suspected after this long without a response, connected or not. */
  readonly silenceMs: number;
};

export type LeaderProbeOptions = {
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly address: Address;
  readonly self: PeerInfo;
  readonly limits: LeaderProbeLimits;
  /** True: the leader is suspected. False: it responded again. */
  readonly onHint: (isGone: boolean) => void;
};

/** Maximum frame size. Frame contents are ignored. */
const frameBytesMax = 64 * 1024;

export class LeaderProbe {
  readonly #options: LeaderProbeOptions;
  readonly #closing = new AbortController();
  #connection: { readonly outbox: Outbox; readonly end: () => void; hasReceived: boolean } | undefined;
  #attempt: AbortController | undefined;
  #timer: Timer | undefined;
  #hasResponded = false;
  /** Counted in ticks, so that a pause of this process does not count as silence of the leader. */
  #silentMs = 0;
  #hasEverResponded = false;
  #isGone = false;

  constructor(options: LeaderProbeOptions) {
    this.#options = options;
    this.#connect();
    this.#tick();
  }

  get isGone(): boolean {
    return this.#isGone;
  }

  close(): void {
    this.#closing.abort(new Error("the probe was closed"));
    this.#timer?.clear();
    this.#attempt?.abort(new Error("the probe was closed"));
    this.#connection?.end();
  }

  #tick(): void {
    const { clock, limits } = this.#options;
    this.#timer = clock.timer(limits.pingEveryMs, () => {
      this.#silentMs = this.#hasResponded ? 0 : this.#silentMs + limits.pingEveryMs;
      this.#hasResponded = false;
      if (this.#silentMs >= limits.silenceMs) {
        this.#report(true, `no ping response for ${this.#silentMs} ms`);
        // Abandons the hung attempt; the next one may reach a restarted leader.
        this.#attempt?.abort(new Error("no connection in time"));
        if (this.#silentMs >= 2 * limits.silenceMs) this.#connection?.end();
      }
      if (this.#connection !== undefined) this.#connection.outbox.emptyFrame(frameKinds.ping, 0);
      else if (this.#attempt === undefined) this.#connect();
      this.#tick();
    });
  }

  #connect(): void {
    const { network, address } = this.#options;
    const attempt = new AbortController();
    this.#attempt = attempt;
    void network.connect(address, attempt.signal).then(
      (connection) => {
        this.#attempt = undefined;
        if (this.#closing.signal.aborted) connection.destroy();
        else this.#exchange(connection);
      },
      (error: unknown) => {
        this.#attempt = undefined;
        const code = (error as NodeJS.ErrnoException | undefined)?.code;
        if (code === "ECONNREFUSED" || code === "ECONNRESET") this.#report(true, "nobody listens");
      },
    );
  }

  #exchange(connection: Connection): void {
    const outbox = new Outbox(connection);
    const current = { outbox, end: () => connection.destroy(), hasReceived: false };
    this.#connection = current;
    connection.onData = () => {
      current.hasReceived = true;
      this.#hasResponded = true;
      this.#hasEverResponded = true;
      this.#report(false, "");
    };
    connection.onClose = () => {
      outbox.close();
      if (this.#connection !== current) return;
      this.#connection = undefined;
      // A working connection broke. An immediate retry shows whether the leader is still there.
      if (current.hasReceived && !this.#closing.signal.aborted) this.#connect();
    };
    outbox.ensure(preface.length);
    outbox.position += preface.copy(outbox.buffer, outbox.position);
    outbox.beginFrame(frameKinds.hello, 0);
    writeHello(outbox, {
      protocolMin: protocolVersions.min,
      protocolMax: protocolVersions.max,
      service: masterService.name,
      serviceVersion: masterService.version,
      frameBytesMax,
      peer: this.#options.self,
    });
    outbox.endFrame();
  }

  #report(isGone: boolean, why: string): void {
    if (this.#isGone === isGone || !this.#hasEverResponded || this.#closing.signal.aborted) return;
    this.#isGone = isGone;
    const { address, logger, onHint } = this.#options;
    const leader = formatAddress(address);
    if (isGone) logger.warn("the leader does not answer", { leader, why });
    else logger.info("the leader answers again", { leader });
    onHint(isGone);
  }
}
