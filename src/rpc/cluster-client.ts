/**
 * RPC client of a group of masters. It finds and follows the leader, and retries until the call's deadline. One address
 * is enough, because the masters report their members (master-clients.ts).
 *
 * A request with an unknown outcome is retried only with `retryUnknown`: for reads, and for changes whose session and
 * sequence make them take effect once. Other calls end as `unknown-outcome`. Streams are opened at the leader; once
 * items have arrived, reopening is up to the caller.
 */

import { type Address, formatAddress, parseAddress } from "../base/address.ts";
import { backoffMs } from "../base/backoff.ts";
import { type ErrorCode, HeadpondError, toHeadpondError } from "../base/errors.ts";
import type { MasterList, ReadFrom } from "../base/masters.ts";
import { Random } from "../base/random.ts";
import { isSilentStore, silentStoreAttemptMinMs } from "../base/silent-store.ts";
import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Network } from "../io/network.ts";
import { Attempts } from "./attempts.ts";
import type { CallOptions, ClientLimits, TokenSource } from "./client.ts";
import type { PeerInfo } from "./hello.ts";
import { MasterClients, type MasterClientsLimits } from "./master-clients.ts";
import type { Method, Service, StreamMethod } from "./method.ts";

export type ClusterClientLimits = ClientLimits &
  MasterClientsLimits & {
    /** Timeout of one attempt at one master. After it, the attempt's outcome is unknown. */
    readonly attemptTimeoutMs: number;
    /** Backoff between attempts, doubling from min to max with jitter. Learning of a new leader ends the wait. */
    readonly retryMinMs: number;
    readonly retryMaxMs: number;
    /** How long the first call waits for configured addresses that are silent and that no other master lists. */
    readonly discoveryMs: number;
  };

const defaultClusterLimits = {
  attemptTimeoutMs: 10_000,
  retryMinMs: 10,
  retryMaxMs: 500,
  discoveryMs: 500,
  mastersMax: 16,
  watchDelayMs: 100,
  restMs: 1_000,
  connectTimeoutMs: 1_000,
  busyPingIntervalMs: 100,
  quietMs: 300,
};

const noOptions: ClusterCallOptions = Object.freeze({});

/** Redirects followed without delay. A longer chain means that the masters disagree and need time. */
const promptRedirectsMax = 3;
/** Minimum time for an attempt. A shorter one would time out and turn a clear refusal into an unknown outcome. */
const attemptMinMs = 10;
/** How long a read from any master waits for the member list before it uses a configured address. */
const membersWaitMs = 200;

export type ClusterCallOptions = Omit<CallOptions, "repeatable"> & {
  /** Whether to retry when the outcome is unknown. Default: false. */
  readonly retryUnknown?: boolean;
  /** The request changes nothing: it is retried as with `retryUnknown`, and its outcome is never unknown. */
  readonly readOnly?: boolean;
  /** For reads. Default: the leader. With `any`, reads that need the leader are still redirected to it. */
  readonly from?: ReadFrom;
  /**
   * For slow operations: one attempt may use the call's whole timeout. A hung master is still detected, and the search
   * for a leader has its usual limit.
   */
  readonly isLong?: boolean;
};

export type ClusterStreamOptions = Omit<CallOptions, "repeatable"> & {
  readonly from?: ReadFrom;
  /** The items only report progress, so the stream may begin again at a new leader. */
  readonly mayRestart?: boolean;
};

export type ClusterClientOptions = {
  readonly network: Network;
  /** At least one master. */
  readonly addresses: readonly Address[];
  readonly service: Service;
  readonly self: PeerInfo;
  /** Replaces the token in `self`. Called before each connection, and when a master rejects the last token. */
  readonly token?: TokenSource | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly random?: Random;
  readonly limits?: Partial<ClusterClientLimits>;
  /** False: use only the first address, and return `not-leader` to the caller. */
  readonly follow?: boolean;
  /** The address may be that of a worker which relays the calls. */
  readonly acceptsWorker?: boolean;
  /** Called when a configured master belongs to another cluster than the one that this client is bound to. */
  readonly onClusterReplaced?: ((error: HeadpondError) => void) | undefined;
  /** Called before each wait between attempts. The call is retried for at most `remainingMs`. */
  readonly onWait?: ((reason: HeadpondError, remainingMs: number) => void) | undefined;
  /** The method that streams the master list. Without it, only configured addresses and redirects are known. */
  readonly mastersMethod?: StreamMethod<object, MasterList>;
};

export class ClusterClient {
  readonly #clock: Clock;
  readonly #random: Random;
  readonly #limits: Partial<ClusterClientLimits> & typeof defaultClusterLimits;
  readonly #timeoutMs: number;
  readonly #follow: boolean;
  readonly #onWait: ClusterClientOptions["onWait"];
  readonly #masters: MasterClients;
  readonly #renewsToken: boolean;

  constructor(options: ClusterClientOptions) {
    const [first, ...others] = options.addresses.map(formatAddress);
    if (first === undefined) throw new HeadpondError("invalid", "no address of a master was given");
    const { network, service, self, clock, logger } = options;
    this.#clock = clock;
    this.#random = options.random ?? new Random(clock.wallMs());
    this.#limits = { ...defaultClusterLimits, ...options.limits };
    this.#timeoutMs = this.#limits.timeoutMs ?? 30_000;
    this.#follow = options.follow ?? true;
    this.#onWait = options.onWait;
    this.#renewsToken = options.token !== undefined;
    this.#masters = new MasterClients({
      network,
      seeds: this.#follow ? [first, ...others] : [first],
      service,
      self,
      token: options.token,
      clock,
      logger,
      random: this.#random,
      limits: this.#limits,
      clientLimits: { backoffMaxMs: this.#limits.retryMaxMs, ...this.#limits },
      mastersMethod: this.#follow ? options.mastersMethod : undefined,
      acceptsWorker: options.acceptsWorker,
      onClusterReplaced: options.onClusterReplaced,
    });
  }

  /** The master that is tried first: the presumed leader. */
  get target(): Address {
    return parseAddress(this.#masters.target);
  }

  /** The cluster of the first master that answered. It never changes. */
  get clusterId(): string | undefined {
    return this.#masters.cluster.id;
  }

  /** The target's identity, once it has answered a hello. */
  get server(): PeerInfo | undefined {
    return this.#masters.isClosed ? undefined : this.#masters.client(this.#masters.target).server;
  }

  call<Request, Reply>(
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ClusterCallOptions = noOptions,
  ): Promise<Reply> {
    const startMs = this.#clock.monotonicMs();
    if (this.#masters.cluster.isSettled) return this.#call(startMs, method, request, options);
    const timeoutMs = options.timeoutMs ?? this.#timeoutMs;
    return this.#masters
      .meet(Math.min(this.#limits.discoveryMs, timeoutMs / 2), options.signal)
      .then(() => this.#call(startMs, method, request, options));
  }

  #call<Request, Reply>(
    startMs: number,
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ClusterCallOptions,
  ): Promise<Reply> {
    const timeoutMs = options.timeoutMs ?? this.#timeoutMs;
    this.#masters.listenSoon();
    if (options.from !== undefined && options.from !== "leader" && this.#follow) {
      return this.#callFrom(options.from, startMs, timeoutMs, method, request, options);
    }
    // Nearly all calls succeed at once, so retry state is allocated only after a failure.
    const { target } = this.#masters;
    const attemptMs = this.#attemptMs(timeoutMs, options);
    return this.#attempt(target, method, request, options, attemptMs).catch((error: unknown) => {
      const retryForMs = options.isLong === true ? Math.min(timeoutMs, this.#timeoutMs) : timeoutMs;
      const attempts = new Attempts(this.#clock, startMs, retryForMs, options);
      return this.#callAgain(attempts, target, error, method, request, options);
    });
  }

  async #callAgain<Request, Reply>(
    attempts: Attempts,
    asked: string,
    failure: unknown,
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ClusterCallOptions,
  ): Promise<Reply> {
    let target = asked;
    let error = failure;
    for (;;) {
      await this.#recover(attempts, target, method.name, toHeadpondError(error), options.signal);
      target = this.#masters.target;
      try {
        const attemptMs = this.#attemptMs(attempts.remainingMs(), options);
        return await this.#attempt(target, method, request, options, attemptMs);
      } catch (again) {
        error = again;
      }
    }
  }

  /** A read that need not go to the leader. */
  async #callFrom<Request, Reply>(
    from: Exclude<ReadFrom, "leader">,
    startMs: number,
    timeoutMs: number,
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ClusterCallOptions,
  ): Promise<Reply> {
    const read = { ...options, readOnly: true };
    const attempts = new Attempts(this.#clock, startMs, timeoutMs, read);
    for (;;) {
      const address = await this.#choose(from, attempts, method.name, options.signal);
      try {
        const attemptMs = this.#attemptMs(attempts.remainingMs(), options);
        return await this.#attempt(address, method, request, read, attemptMs);
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        if (error.code === "not-leader" && from === "any") {
          return this.#callAgain(attempts, address, error, method, request, read);
        }
        await this.#recoverElsewhere(attempts, address, method.name, error, options.signal);
      }
    }
  }

  #attemptMs(remainingMs: number, { isLong, timeoutMs }: ClusterCallOptions): number {
    if (isLong === true) return timeoutMs ?? this.#timeoutMs;
    return Math.min(remainingMs, this.#limits.attemptTimeoutMs);
  }

  #attempt<Request, Reply>(
    address: string,
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ClusterCallOptions,
    timeoutMs: number,
  ): Promise<Reply> {
    if (this.#masters.isClosed) return Promise.reject(clientClosed());
    const { signal, retryUnknown, readOnly } = options;
    const repeatable = retryUnknown === true || readOnly === true;
    return this.#masters.client(address).call(method, request, { signal, timeoutMs, repeatable });
  }

  /** `timeoutMs` limits the search for a master. It also limits the stream itself, but only if it is given. */
  async *openStream<Request, Item>(
    method: StreamMethod<Request, Item>,
    request: NoInfer<Request>,
    options: ClusterStreamOptions = {},
  ): AsyncGenerator<Item, void, undefined> {
    const { signal } = options;
    const newAttempts = () =>
      new Attempts(this.#clock, this.#clock.monotonicMs(), options.timeoutMs ?? this.#timeoutMs, { readOnly: true });
    let attempts = newAttempts();
    let from: ReadFrom = this.#follow ? (options.from ?? "leader") : "leader";
    if (!this.#masters.cluster.isSettled) await this.#masters.meet(this.#limits.discoveryMs, signal);
    for (;;) {
      this.#masters.listenSoon();
      const address =
        from === "leader" ? this.#masters.target : await this.#choose(from, attempts, method.name, signal);
      let begun = false;
      try {
        if (this.#masters.isClosed) throw clientClosed();
        const timeoutMs = options.timeoutMs === undefined ? Number.POSITIVE_INFINITY : attempts.remainingMs();
        for await (const item of this.#masters.client(address).openStream(method, request, { signal, timeoutMs })) {
          begun = true;
          yield item;
        }
        return;
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        if (begun) {
          const isDeposed = error.code === "not-leader" || (error.retryable && this.#masters.target !== address);
          if (!isDeposed || options.mayRestart !== true) throw thrown;
          if (options.timeoutMs === undefined) attempts = newAttempts();
        }
        if (error.code === "not-leader" && from === "any") from = "leader";
        if (from === "leader") await this.#recover(attempts, address, method.name, error, signal);
        else await this.#recoverElsewhere(attempts, address, method.name, error, signal);
      }
    }
  }

  async close(): Promise<void> {
    await this.#masters.close();
  }

  /** Returns when the call should be retried at the target. Otherwise throws the caller's error. */
  async #recover(
    attempts: Attempts,
    asked: string,
    methodName: string,
    error: HeadpondError,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    if (this.#masters.isClosed || isAborted(signal)) throw attempts.final(error, methodName);
    if (await this.#renewToken(attempts, asked, error, methodName)) return;
    attempts.note(error);
    let waitMs = 0;
    const { code } = error;
    switch (code) {
      case "not-leader":
        if (!this.#follow) throw attempts.final(error, methodName);
        this.#masters.listen();
        this.#masters.redirect(asked, error);
        waitMs = this.#moveOn(attempts, asked);
        break;
      case "overloaded":
        waitMs = Math.max(Number(error.details?.["retryAfterMs"] ?? 0), this.#backoff(attempts));
        break;
      case "unauthenticated":
        // Only TLS handshake failures are retryable. A master's own refusal is final.
        if (!error.retryable || attempts.allRefused(this.#masters.known.addresses.length)) {
          throw attempts.final(withoutRetry(error), methodName);
        }
        waitMs = this.#moveOn(attempts, asked);
        break;
      case "unavailable":
      case "timeout":
      case "unknown-outcome":
        // A conflicting change blocked it, and the state returns the same result for every retry.
        if (error.details?.["intentId"] !== undefined) throw error;
        if (!error.retryable) throw attempts.final(error, methodName);
        if (error.outcome === "unknown" && !attempts.retryUnknown) throw attempts.final(error, methodName);
        if (isSilentStore(error)) {
          if (attempts.remainingMs() < silentStoreAttemptMinMs) throw attempts.final(error, methodName);
          waitMs = Math.max(1, this.#backoff(attempts));
          break;
        }
        this.#masters.listen();
        waitMs = this.#moveOn(attempts, asked);
        break;
      default:
        // An error from the state also covers earlier attempts. An error raised before the state was consulted does
        // not.
        throw error.retryable || isBeforeState(code) ? attempts.final(error, methodName) : error;
    }
    if (!this.#hasTimeToRetry(attempts, waitMs)) throw attempts.final(error, methodName);
    if (waitMs > 0) this.#onWait?.(error, attempts.remainingMs());
    if (waitMs > 0 && (await this.#masters.untilLeader(waitMs, signal))) attempts.restart();
    if (isAborted(signal)) throw cancelled(attempts, methodName, signal);
  }

  /** Renews a rejected token, once per call. Returns whether to retry. */
  async #renewToken(attempts: Attempts, asked: string, error: HeadpondError, methodName: string): Promise<boolean> {
    const { code, retryable } = error;
    if (code !== "unauthenticated" || retryable || !this.#renewsToken || attempts.hasRenewedToken) return false;
    attempts.hasRenewedToken = true;
    try {
      await this.#masters.client(asked).renewToken();
    } catch (thrown) {
      throw attempts.final(toHeadpondError(thrown), methodName);
    }
    return true;
  }

  /** Moves to the next master, unless another call already has. Returns how long to wait first. */
  #moveOn(attempts: Attempts, asked: string): number {
    if (this.#masters.target !== asked) return attempts.redirects++ < promptRedirectsMax ? 0 : this.#backoff(attempts);
    this.#masters.moveOn(asked);
    return attempts.triedAll(this.#masters.known.addresses.length) ? this.#backoff(attempts) : 0;
  }

  /** Like `#recover`, for reads that do not need the leader. */
  async #recoverElsewhere(
    attempts: Attempts,
    asked: string,
    methodName: string,
    error: HeadpondError,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    if (this.#masters.isClosed || isAborted(signal)) throw attempts.final(error, methodName);
    if (await this.#renewToken(attempts, asked, error, methodName)) return;
    attempts.note(error);
    if (!error.retryable || error.code === "not-leader") throw attempts.final(error, methodName);
    if (attempts.allRefused(this.#masters.known.addresses.length)) {
      throw attempts.final(withoutRetry(error), methodName);
    }
    this.#masters.rest(asked);
    this.#masters.listen();
    const retryAfterMs = error.code === "overloaded" ? Number(error.details?.["retryAfterMs"] ?? 0) : 0;
    const isRound = attempts.triedAll(this.#masters.known.addresses.length);
    const waitMs = Math.max(retryAfterMs, isRound ? this.#backoff(attempts) : 0);
    if (!this.#hasTimeToRetry(attempts, waitMs)) throw attempts.final(error, methodName);
    if (waitMs > 0) this.#onWait?.(error, attempts.remainingMs());
    if (waitMs > 0 && (await this.#masters.untilLeader(waitMs, signal))) attempts.restart();
    if (isAborted(signal)) throw cancelled(attempts, methodName, signal);
  }

  /** Chooses the master for a read: round robin over healthy ones, or the named one once its address is known. */
  async #choose(
    from: Exclude<ReadFrom, "leader">,
    attempts: Attempts,
    methodName: string,
    signal: AbortSignal | undefined,
  ): Promise<string> {
    const { known } = this.#masters;
    const isAny = from === "any";
    const waitMs = isAny ? Math.min(membersWaitMs, attempts.remainingMs()) : attempts.remainingMs();
    await this.#masters.untilMembersKnown(waitMs, signal, isAny ? undefined : from.master);
    if (isAborted(signal)) throw cancelled(attempts, methodName, signal);
    if (isAny) return this.#masters.next();
    const address = known.members.get(from.master);
    if (address !== undefined) return address;
    const ids = [...known.members.keys()].join(", ");
    // Not `not-found`, which the caller would take to mean that its path does not exist.
    throw known.isComplete
      ? new HeadpondError("unavailable", `${from.master} is not a master of this cluster: the masters are ${ids}`)
      : new HeadpondError(
          "unavailable",
          `no master reported the address of ${from.master}: check the addresses of the masters`,
        );
  }

  /** Whether enough time remains for an attempt after the wait. */
  #hasTimeToRetry(attempts: Attempts, waitMs: number): boolean {
    return attempts.remainingMs() > waitMs + attemptMinMs;
  }

  #backoff(attempts: Attempts): number {
    const { retryMinMs, retryMaxMs } = this.#limits;
    return backoffMs(attempts.backoffs++, retryMinMs, retryMaxMs, this.#random);
  }
}

function cancelled(attempts: Attempts, methodName: string, signal: AbortSignal | undefined): HeadpondError {
  const error = new HeadpondError("cancelled", `${methodName}: cancelled`, { cause: signal?.reason });
  return attempts.final(error, methodName);
}

function withoutRetry({ code, message, outcome, details }: HeadpondError): HeadpondError {
  return new HeadpondError(code, message, { outcome, details });
}

function clientClosed(): HeadpondError {
  return new HeadpondError("unavailable", "the client is closed", { retryable: false });
}

function isAborted(signal: AbortSignal | undefined): boolean {
  return signal?.aborted === true;
}

/** Errors that a master may return without consulting its state: another release, other permissions, a bug. */
const codesBeforeState: ReadonlySet<ErrorCode> = new Set([
  "internal",
  "corrupt",
  "cancelled",
  "unsupported",
  "denied",
  "unauthenticated",
]);

function isBeforeState(code: ErrorCode): boolean {
  return codesBeforeState.has(code);
}
