/**
 * Relays calls of the master's service from the data port to the leader. Each caller gets its own connections, which
 * carry its token and address, so the master authorizes, limits and audits the caller and never this worker. Deadlines
 * and cancellation are passed on. A call with an unknown outcome is not repeated here: the caller decides that.
 */

import type { Address } from "../../base/address.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { type LocalRule, refusalOf } from "../../io/local-rule.ts";
import type { Logger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { ClusterClient } from "../../rpc/cluster-client.ts";
import type { PeerInfo } from "../../rpc/hello.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { AnyMethod, Method, StreamMethod } from "../../rpc/method.ts";
import { relayedMethods, tokenlessMethods } from "../../rpc/relay.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { AccessState } from "./access-state.ts";

/** Distinct pairs of token and host with connections to the masters. */
const callersMax = 256;
/** Maximum concurrent calls of all callers, and likewise streams. */
const callsMax = 4096;

export const relayLimits = {
  callsMax,
  requestBytesMax: 1024 * 1024,
  /** A caller's connections to the masters are closed after this long without a call. */
  idleMs: 60_000,
  /** How long a call waits for a leader before the caller is told to retry. */
  leaderMs: 3000,
  /** Deadline of a call that has none. */
  callMsMax: 10 * 60_000,
};

export type RelayTarget = { readonly network: Network; readonly masters: readonly Address[] };

export type MasterRelayDependencies = RelayTarget & {
  readonly access: Pick<AccessState, "isOn" | "isAssumed">;
  readonly local: LocalRule;
  /** This worker's identity, without its token. */
  readonly self: Pick<PeerInfo, "software" | "name">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly onCall: (method: string, outcome: string) => void;
};

type Caller = {
  readonly key: string;
  readonly masters: ClusterClient;
  callCount: number;
  /** A master has confirmed that the token is valid, and not that of a node. */
  isVerified: boolean;
  idleTimer: Timer | undefined;
};

export class MasterRelay {
  readonly handlers: Handlers<MasterMethods>;
  readonly #deps: MasterRelayDependencies;
  readonly #callers = new Map<string, Caller>();

  constructor(dependencies: MasterRelayDependencies) {
    this.#deps = dependencies;
    const handlerOf = (method: AnyMethod) => (request: unknown, context: RequestContext) =>
      method.kind === "unary" ? this.#call(method, request, context) : this.#stream(method, request, context);
    const entries = Object.entries(masterService.methods).map(([name, method]) => [name, handlerOf(method)]);
    this.handlers = Object.fromEntries(entries) as Handlers<MasterMethods>;
  }

  async close(): Promise<void> {
    await Promise.all([...this.#callers.values()].map((caller) => this.#drop(caller)));
  }

  async #call(method: Method<unknown, unknown>, request: unknown, context: RequestContext): Promise<unknown> {
    let caller: Caller | undefined;
    try {
      caller = this.#enter(method, context);
      await this.#verify(caller, method, context);
      const timeoutMs = Math.min(context.remainingMs(), relayLimits.callMsMax);
      const reply = await caller.masters.call(method, request, { signal: context.signal, timeoutMs, isLong: true });
      await this.#confirmAccessOn(caller, context);
      this.#deps.onCall(method.name, "ok");
      return reply;
    } catch (error) {
      throw this.#failure(method, error);
    } finally {
      if (caller !== undefined) this.#leave(caller);
    }
  }

  async *#stream(method: StreamMethod<unknown, unknown>, request: unknown, context: RequestContext) {
    let caller: Caller | undefined;
    try {
      caller = this.#enter(method, context);
      await this.#verify(caller, method, context);
      for await (const item of caller.masters.openStream(method, request, { signal: context.signal })) {
        await this.#confirmAccessOn(caller, context);
        yield item;
      }
      this.#deps.onCall(method.name, "ok");
    } catch (error) {
      throw this.#failure(method, error);
    } finally {
      if (caller !== undefined) this.#leave(caller);
    }
  }

  /** Applies the checks that need no master, and counts the call for its caller. */
  #enter(method: AnyMethod, context: RequestContext): Caller {
    const { peer, remote } = context;
    const { access } = this.#deps;
    const isTokenless = isAmong(tokenlessMethods, method);
    if (!isTokenless && !isAmong(relayedMethods, method)) {
      const remedy = "use the address of a master";
      throw new HeadpondError("denied", `this is a worker, which relays reads but not ${method.name}: ${remedy}`);
    }
    if (access.isAssumed) throw new HeadpondError("unavailable", "this worker has not reached a master yet");
    const refusal = access.isOn ? undefined : this.#refusalWhileOff(context);
    if (refusal !== undefined) throw refusal;
    if (access.isOn && !isTokenless && peer.token === undefined) {
      throw new HeadpondError("unauthenticated", "this cluster requires a token: set the mount's option token");
    }
    const caller = this.#callerOf(peer.token, remote.replace(/:\d+$/, ""));
    caller.callCount++;
    caller.idleTimer?.clear();
    return caller;
  }

  #callerOf(token: string | undefined, host: string): Caller {
    const key = JSON.stringify([host, token]);
    const known = this.#callers.get(key);
    if (known !== undefined) return known;
    if (this.#callers.size >= callersMax) {
      const idle = [...this.#callers.values()].find(({ callCount }) => callCount === 0);
      if (idle === undefined) {
        const message = `this worker already relays for ${callersMax} callers`;
        throw new HeadpondError("overloaded", message, { details: { retryAfterMs: 1000 } });
      }
      void this.#drop(idle);
    }
    const { network, masters: addresses, self, clock, logger } = this.#deps;
    const masters = new ClusterClient({
      network,
      addresses,
      service: masterService,
      mastersMethod: masterService.methods.masters,
      self: { ...self, role: "client", relayedFor: host, ...defined({ token }) },
      limits: { timeoutMs: relayLimits.leaderMs },
      clock,
      logger,
    });
    const caller = { key, masters, callCount: 0, isVerified: false, idleTimer: undefined };
    this.#callers.set(key, caller);
    return caller;
  }

  /** A node's token would see the credentials of every mount, and it is never meant to leave the cluster. */
  async #verify(caller: Caller, method: AnyMethod, { signal, peer }: RequestContext): Promise<void> {
    if (caller.isVerified || !this.#deps.access.isOn || peer.token === undefined) return;
    const identity = await caller.masters.call(masterService.methods.identify, {}, { signal, readOnly: true });
    if (!identity.isOn) throw new HeadpondError("unavailable", "access control was just turned off");
    if (identity.caller.isPart) {
      throw new HeadpondError("denied", `${method.name} is not relayed for a node's token: use a token with grants`);
    }
    caller.isVerified = true;
  }

  /** With access control off, masters answer any call of this worker, which learns that only with its next heartbeat. */
  async #confirmAccessOn(caller: Caller, context: RequestContext): Promise<void> {
    const refusal = this.#refusalWhileOff(context);
    if (refusal === undefined) return;
    const { signal } = context;
    const { isOn } = await caller.masters.call(masterService.methods.identify, {}, { signal, readOnly: true });
    if (!isOn) throw refusal;
  }

  #refusalWhileOff(context: RequestContext): HeadpondError | undefined {
    const { network, local } = this.#deps;
    if (network.tls?.mode === "require" && context.certificate === undefined) return certificateRequired();
    return local.admits(context, context.peer.token) ? undefined : refusalOf(context);
  }

  #leave(caller: Caller): void {
    if (--caller.callCount > 0 || this.#callers.get(caller.key) !== caller) return;
    // Unknown callers must not hold connections to the masters.
    if (this.#deps.access.isOn && !caller.isVerified) void this.#drop(caller);
    else caller.idleTimer = this.#deps.clock.timer(relayLimits.idleMs, () => void this.#drop(caller));
  }

  #drop(caller: Caller): Promise<void> {
    caller.idleTimer?.clear();
    this.#callers.delete(caller.key);
    return caller.masters.close();
  }

  /** The caller cannot follow a redirect, so it is told to retry here. */
  #failure(method: AnyMethod, thrown: unknown): HeadpondError {
    const error = toHeadpondError(thrown);
    this.#deps.onCall(method.name, error.code);
    if (error.code !== "not-leader") return error;
    return new HeadpondError("unavailable", "the masters have no leader", { cause: error, outcome: error.outcome });
  }
}

function certificateRequired(): HeadpondError {
  return new HeadpondError("unauthenticated", "access control is off, so a client certificate is required");
}

function isAmong(names: readonly (keyof MasterMethods)[], method: AnyMethod): boolean {
  return names.some((name) => masterService.methods[name] === method);
}
