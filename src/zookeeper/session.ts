/**
 * A ZooKeeper session, with the timing rules of the Java client. A server is abandoned after two thirds of the session
 * timeout without a response (sooner during the handshake), and pinged after half of that. A client that reaches no
 * server for four thirds of the timeout declares the session expired. A lost connection does not end the session.
 * Requests are sent and completed in order. If the connection breaks, those in flight fail, with an unknown outcome if
 * they were writes. Requests made without a connection wait for the next one.
 */

import { type Address, formatAddress } from "../base/address.ts";
import { backoffMs } from "../base/backoff.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import type { Random } from "../base/random.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Connection, Network } from "../io/network.ts";
import { timeoutSignal } from "../io/timeout-signal.ts";
import { ServerConnection, type ServerReply, type Welcome } from "./connection.ts";
import type { DigestMd5 } from "./digest-md5.ts";
import { type JuteReader, JuteWriter } from "./jute.ts";
import { connectionLoss, endError, operation, reservedXid, watchEventType, zookeeperError } from "./protocol.ts";
import { Watches } from "./watches.ts";

/** `connecting`: there is no connection now; the session may well be alive. The last three are final. */
export type SessionState = "connecting" | "connected" | "expired" | "closed" | "auth-failed";

export type SessionLimits = {
  /** Maximum pending requests. */
  readonly requestsMax: number;
  readonly backoffMinMs: number;
  readonly backoffMaxMs: number;
};

const sessionLimits: SessionLimits = { requestsMax: 20_000, backoffMinMs: 20, backoffMaxMs: 1000 };

export type SessionOptions = {
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly random: Random;
  readonly servers: readonly Address[];
  /** Requested timeout; the servers may negotiate another. */
  readonly sessionTimeoutMs: number;
  /** Presented at each new connection, e.g. `{ scheme: "digest", auth: "user:password" }`. */
  readonly auth?: readonly { readonly scheme: string; readonly auth: string }[];
  /** Authenticates before any other request. */
  readonly sasl?: DigestMd5;
  readonly limits?: Partial<SessionLimits>;
  readonly onState: (state: SessionState) => void;
};

export type Request<Reply> = {
  /** Operation and arguments, for messages: `create /a`. */
  readonly what: string;
  readonly code: number;
  readonly changes: boolean;
  readonly write: (writer: JuteWriter) => void;
  /** `error`: ZooKeeper's number, 0 if none; throws for those that it does not expect. */
  readonly read: (reader: JuteReader, error: number) => Reply;
};

type Pending = {
  readonly xid: number;
  readonly what: string;
  readonly changes: boolean;
  readonly frame: Buffer;
  readonly madeAtMs: number;
  readonly answer: (reader: JuteReader, error: number) => void;
  readonly reject: (error: HeadpondError) => void;
};

export class Session {
  readonly #options: SessionOptions;
  readonly #limits: SessionLimits;
  readonly #logger: Logger;
  readonly #closing = new AbortController();
  readonly #servers: readonly Address[];
  readonly watches = new Watches();
  #state: SessionState = "connecting";
  #sessionId = 0n;
  #password: Uint8Array = new Uint8Array(16);
  #negotiatedMs: number;
  #lastZxid = 0n;
  #xid = 0;
  #connection: ServerConnection | undefined;
  /** Requests made while disconnected, in order. */
  #waiting: Pending[] = [];
  /** Sent, in order. */
  #sent: Pending[] = [];
  #lastSentMs = 0;
  #lastReceivedMs = 0;
  #timer: Timer | undefined;
  readonly #loop: Promise<void>;

  constructor(options: SessionOptions) {
    if (options.servers.length === 0) throw new HeadpondError("invalid", "ZooKeeper: no server was given");
    this.#options = options;
    this.#limits = { ...sessionLimits, ...options.limits };
    this.#logger = options.logger.child({ part: "zookeeper" });
    this.#negotiatedMs = options.sessionTimeoutMs;
    this.#servers = options.random.shuffle([...options.servers]);
    this.#loop = this.#run();
  }

  get state(): SessionState {
    return this.#state;
  }

  /** 0 before the first connection. */
  get sessionId(): bigint {
    return this.#sessionId;
  }

  /** Rejects with what the reply reports; `unavailable` or `unknown-outcome` when the connection or the session is lost. */
  request<Reply>(request: Request<Reply>): Promise<Reply> {
    const { what, changes } = request;
    const refusal = this.#refusal(what);
    if (refusal !== undefined) return Promise.reject(refusal);
    return new Promise((resolve, reject) => {
      const xid = this.#nextXid();
      const writer = new JuteWriter().int(xid).int(request.code);
      request.write(writer);
      const pending: Pending = {
        xid,
        what,
        changes,
        frame: writer.frame(),
        madeAtMs: this.#options.clock.monotonicMs(),
        reject,
        answer: (reader, error) => {
          try {
            resolve(request.read(reader, error));
          } catch (thrown) {
            reject(thrown as Error);
          }
        },
      };
      if (this.#state === "connected") this.#send(pending);
      else this.#waiting.push(pending);
    });
  }

  /** Closes the session on the servers, if they are reachable, which deletes its ephemeral nodes at once. */
  async close(): Promise<void> {
    if (this.#state === "connected") {
      const write = (): void => {};
      const request = { what: "close", code: operation.closeSession, changes: true, write, read: (): void => {} };
      const wait = this.#options.clock.sleep(Math.min(1000, this.#negotiatedMs / 3), this.#closing.signal);
      await Promise.race([this.request(request), wait]).catch(() => {});
    }
    this.#finish("closed");
    await this.#loop;
  }

  #refusal(what: string): HeadpondError | undefined {
    switch (this.#state) {
      case "expired":
        return endError("expired", what, false);
      case "closed":
        return new HeadpondError("unavailable", `ZooKeeper: ${what}: the session is closed`, { retryable: false });
      case "auth-failed":
        return new HeadpondError("denied", `ZooKeeper: ${what}: the servers rejected the credentials`);
      case "connecting":
      case "connected": {
        if (this.#waiting.length + this.#sent.length < this.#limits.requestsMax) return undefined;
        return new HeadpondError("overloaded", `ZooKeeper: ${what}: ${this.#limits.requestsMax} requests wait already`);
      }
      default:
        return this.#state satisfies never;
    }
  }

  /** How long after the last connection the session may still be alive on the servers. */
  get #graceMs(): number {
    return (4 / 3) * this.#negotiatedMs;
  }

  /** Each server's share of the time in which a session can be taken up. */
  get #connectMs(): number {
    return Math.max(50, this.#negotiatedMs / this.#servers.length);
  }

  get #isOver(): boolean {
    return this.#state !== "connecting" && this.#state !== "connected";
  }

  // The reconnect loop.

  async #run(): Promise<void> {
    const { clock, random } = this.#options;
    const { signal } = this.#closing;
    let lostMs = clock.monotonicMs();
    let failures = 0;
    for (let attempts = 0; !this.#isOver; attempts++) {
      // Avoids the server that was just lost: it may hang, and the session cannot afford that twice.
      const server = this.#servers[attempts % this.#servers.length] as Address;
      const leftMs = this.#sessionId === 0n ? Number.POSITIVE_INFINITY : lostMs + this.#graceMs - clock.monotonicMs();
      const beganMs = clock.monotonicMs();
      const wasConnected = await this.#connectTo(server, leftMs);
      if (this.#isOver) return;
      const nowMs = clock.monotonicMs();
      if (wasConnected) lostMs = nowMs;
      // Back off from a server that resumes the session but refuses the next request.
      if (wasConnected && nowMs - beganMs >= this.#limits.backoffMaxMs) failures = 0;
      failures++;
      // A client that reaches no server cannot learn that its session expired, so it must assume so.
      if (this.#sessionId !== 0n && nowMs - lostMs >= this.#graceMs) {
        this.#logger.warn("no server was reached in time: the session is over", { sessionId: this.#sessionText });
        this.#finish("expired");
        return;
      }
      this.#giveUpWaiting(nowMs - this.#negotiatedMs);
      // Try the next server at once, and pause only after all have been tried.
      if (failures % this.#servers.length !== 0) continue;
      const { backoffMinMs, backoffMaxMs } = this.#limits;
      const rounds = failures / this.#servers.length - 1;
      const waitMs = backoffMs(rounds, backoffMinMs, Math.min(backoffMaxMs, this.#negotiatedMs / 6), random);
      await clock.sleep(waitMs, signal).catch(() => {});
    }
  }

  /** Resolves when the connection is over. Whether the session was confirmed on it. */
  async #connectTo(server: Address, leftMs: number): Promise<boolean> {
    const { network, clock } = this.#options;
    const connectMs = Math.min(leftMs, this.#connectMs);
    let connection: Connection;
    try {
      using deadline = timeoutSignal(clock, connectMs, { signal: this.#closing.signal });
      connection = await network.connect(server, deadline.signal);
    } catch (error) {
      this.#logger.debug("a server cannot be reached", { server: formatAddress(server), error });
      return false;
    }
    if (this.#isOver) {
      connection.destroy();
      return false;
    }
    return this.#runConnection(connection);
  }

  #runConnection(connection: Connection): Promise<boolean> {
    const { clock } = this.#options;
    return new Promise((resolve) => {
      let wasConnected = false;
      const startedMs = clock.monotonicMs();
      this.#lastReceivedMs = startedMs;
      this.#lastSentMs = startedMs;
      const handshake = {
        lastZxid: this.#lastZxid,
        sessionTimeoutMs: this.#options.sessionTimeoutMs,
        sessionId: this.#sessionId,
        password: this.#password,
      };
      const server = new ServerConnection(connection, handshake, {
        onWelcome: (welcome) => {
          this.#lastReceivedMs = clock.monotonicMs();
          this.#welcome(server, welcome);
          wasConnected = this.#state === "connected";
        },
        onReply: (reply, body) => this.#reply(reply, body),
        onClose: (error) => {
          this.#timer?.clear();
          if (this.#connection === server) this.#connection = undefined;
          this.#lost(error);
          resolve(wasConnected);
        },
      });
      this.#connection = server;
      this.#watchSilence(server);
    });
  }

  #welcome(server: ServerConnection, { sessionId, sessionTimeoutMs, password }: Welcome): void {
    if (sessionTimeoutMs <= 0) {
      this.#logger.warn("the session has expired", { sessionId: this.#sessionText });
      this.#finish("expired");
      return;
    }
    this.#sessionId = sessionId;
    this.#password = password;
    this.#negotiatedMs = sessionTimeoutMs;
    this.#logger.info("connected to ZooKeeper", {
      server: server.remote,
      sessionId: this.#sessionText,
      sessionTimeoutMs,
    });
    // Authentication and watches are sent before the queued requests.
    if (this.#options.sasl !== undefined) {
      this.#authenticate(this.#options.sasl, server);
      return;
    }
    this.#begin();
  }

  #begin(): void {
    for (const { scheme, auth } of this.#options.auth ?? []) {
      const writer = new JuteWriter().int(reservedXid.auth).int(operation.auth);
      this.#write(writer.int(0).text(scheme).text(auth).frame());
    }
    for (const frame of this.watches.frames(this.#lastZxid)) this.#write(frame);
    this.#setState("connected");
    this.#timer?.clear();
    if (this.#connection !== undefined) this.#watchSilence(this.#connection);
    const waiting = this.#waiting;
    this.#waiting = [];
    for (const pending of waiting) this.#send(pending);
  }

  #authenticate(sasl: DigestMd5, server: ServerConnection): void {
    const ask = (token: Uint8Array, next: (challenge: Buffer) => void): void => {
      const xid = this.#nextXid();
      const frame = new JuteWriter().int(xid).int(operation.sasl).buffer(token).frame();
      const fail = (error: HeadpondError): void => server.destroy(error);
      this.#send({
        xid,
        what: "sasl",
        changes: false,
        frame,
        madeAtMs: 0,
        reject: fail,
        answer: (reader, error) => {
          if (error !== 0) return this.#refused(zookeeperError(error, "sasl"));
          next(reader.buffer());
        },
      });
    };
    ask(new Uint8Array(0), (challenge) => {
      let exchange: ReturnType<DigestMd5["respond"]>;
      try {
        exchange = sasl.respond(challenge.toString("utf8"));
      } catch (error) {
        return this.#refused(toHeadpondError(error));
      }
      ask(Buffer.from(exchange.response, "utf8"), (proof) => {
        if (exchange.isProof(proof.toString("utf8"))) return this.#begin();
        this.#refused(new HeadpondError("denied", "ZooKeeper: the server could not prove that it knows the password"));
      });
    });
  }

  #refused(error: HeadpondError): void {
    this.#logger.error("the servers rejected the credentials", { error });
    this.#finish("auth-failed");
  }

  // Talking.

  #send(pending: Pending): void {
    this.#sent.push(pending);
    this.#write(pending.frame);
  }

  #write(frame: Buffer): void {
    this.#lastSentMs = this.#options.clock.monotonicMs();
    this.#connection?.send(frame);
  }

  #reply({ xid, zxid, error }: ServerReply, body: JuteReader): void {
    this.#lastReceivedMs = this.#options.clock.monotonicMs();
    switch (xid) {
      case reservedXid.watchEvent: {
        const type = watchEventType(body.int());
        body.int();
        if (type !== undefined) this.watches.fire({ type, path: body.text() });
        return;
      }
      case reservedXid.ping:
        return;
      case reservedXid.auth:
        if (error !== 0) this.#refused(zookeeperError(error, "authenticate"));
        return;
      case reservedXid.setWatches:
        if (error !== 0) this.#connection?.destroy(zookeeperError(error, "set watches"));
        return;
      default: {
        const pending = this.#sent[0];
        if (pending?.xid !== xid) {
          throw new HeadpondError(
            "corrupt",
            `ZooKeeper answered request ${xid} when ${pending?.xid ?? "none"} was expected`,
          );
        }
        this.#sent.shift();
        if (zxid > this.#lastZxid) this.#lastZxid = zxid;
        pending.answer(body, error);
      }
    }
  }

  /** Pings an idle connection, and abandons an unresponsive server. */
  #watchSilence(server: ServerConnection): void {
    const { clock } = this.#options;
    const isTakingUp = this.#state === "connecting" && this.#sessionId !== 0n;
    const readTimeoutMs = isTakingUp ? this.#connectMs : (2 / 3) * this.#negotiatedMs;
    const nowMs = clock.monotonicMs();
    const silentMs = nowMs - this.#lastReceivedMs;
    if (silentMs >= readTimeoutMs) {
      const message = `${server.remote} has not responded for ${Math.round(silentMs)} ms`;
      server.destroy(new HeadpondError("unavailable", `ZooKeeper: ${message}`));
      return;
    }
    const idleMs = nowMs - this.#lastSentMs;
    if (this.#state === "connected" && idleMs >= readTimeoutMs / 2) {
      this.#write(new JuteWriter().int(reservedXid.ping).int(operation.ping).frame());
    }
    const untilPingMs = readTimeoutMs / 2 - (nowMs - this.#lastSentMs);
    const nextMs = Math.min(readTimeoutMs - silentMs, this.#state === "connected" ? untilPingMs : readTimeoutMs);
    this.#timer = clock.timer(Math.max(1, nextMs), () => {
      if (this.#connection === server) this.#watchSilence(server);
    });
  }

  // Endings.

  /** No request waits longer than the session timeout. */
  #giveUpWaiting(madeBeforeMs: number): void {
    const old = this.#waiting.filter(({ madeAtMs }) => madeAtMs < madeBeforeMs);
    if (old.length === 0) return;
    this.#waiting = this.#waiting.filter(({ madeAtMs }) => madeAtMs >= madeBeforeMs);
    for (const { what, reject } of old) {
      reject(new HeadpondError("unavailable", `ZooKeeper: ${what}: no server of ${this.#serversText} answers`));
    }
  }

  #lost(error: Error | undefined): void {
    const sent = this.#sent;
    this.#sent = [];
    if (!this.#isOver) {
      if (this.#state === "connected") this.#logger.warn("the connection to ZooKeeper was lost", { error });
      this.#setState("connecting");
    }
    for (const { what, changes, reject } of sent) reject(connectionLoss(what, changes ? "unknown" : "none"));
  }

  #finish(state: "expired" | "closed" | "auth-failed"): void {
    if (this.#isOver) return;
    const connection = this.#connection;
    const sent = this.#sent;
    const waiting = this.#waiting;
    this.#sent = [];
    this.#waiting = [];
    this.#setState(state);
    this.#closing.abort(new Error(`the session is ${state}`));
    connection?.destroy(undefined);
    for (const { what, changes, reject } of sent) reject(endError(state, what, changes));
    for (const { what, reject } of waiting) reject(endError(state, what, false));
  }

  #setState(state: SessionState): void {
    if (this.#state === state) return;
    this.#state = state;
    this.#options.onState(state);
  }

  #nextXid(): number {
    this.#xid = this.#xid >= 0x7fff_ffff ? 1 : this.#xid + 1;
    return this.#xid;
  }

  get #serversText(): string {
    return this.#options.servers.map(formatAddress).join(", ");
  }

  get #sessionText(): string {
    return `0x${BigInt.asUintN(64, this.#sessionId).toString(16)}`;
  }
}
