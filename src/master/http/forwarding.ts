/**
 * Lets a standby answer every HTTP request, so that one address, such as a forwarded port, is enough. Leader-only
 * requests are forwarded with the caller's own token, so the leader authorizes and audits it. A caller that is known
 * only by its certificate cannot be represented, and gets `not-leader` while access control is on.
 */

import { parseAddress } from "../../base/address.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { RpcClient } from "../../rpc/client.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { Method, StreamMethod } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { wrapHandlers } from "../auth/rules/rules.ts";

export type ForwardingParts = {
  readonly id: string;
  readonly version: string;
  /** Undefined while this master leads, or knows of no leader. */
  readonly leaderAddress: () => string | undefined;
  readonly isAccessOn: () => boolean;
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
};

type Connection = { readonly client: RpcClient; users: number; idle?: Timer };

/** Connections to the leader, one per token. With more, callers get `not-leader`. */
const connectionsMax = 256;
const idleMs = 30_000;
const forwardedTimeoutMs = 120_000;
/** For what this master can answer itself if the leader does not. */
const preferredTimeoutMs = 2000;
/**
 * Stands for a caller without a token. Without any, the leader would use this master's certificate, and give the caller
 * full access if it has just turned access control on.
 */
const noToken = "anonymous-caller-of-a-standby";

export class Forwarding {
  readonly #parts: ForwardingParts;
  readonly #connections = new Map<string, Connection>();

  constructor(parts: ForwardingParts) {
    this.#parts = parts;
  }

  /** The leader is asked first for the methods in `preferred`, and for the others if this master refuses them. */
  wrap(handlers: Handlers<MasterMethods>, preferred: readonly (keyof MasterMethods)[] = []): Handlers<MasterMethods> {
    return wrapHandlers(handlers, ({ name, isStream, handler }) => {
      const method = masterService.methods[name];
      if (isStream) return (request, context) => this.#stream(method as never, request, context, handler as never);
      const unary = method as Method<unknown, unknown>;
      return async (request, context) => {
        const { signal } = context;
        // This master goes first in any case, because only it can apply the limits of the caller's certificate.
        let local: unknown;
        try {
          local = await handler(request, context);
        } catch (error) {
          using leader = isHeadpondError(error, "not-leader") ? this.#connect(context) : undefined;
          if (leader === undefined) throw error;
          return await leader.client.call(unary, request, { signal, timeoutMs: forwardedTimeoutMs });
        }
        using leader = preferred.includes(name) ? this.#connect(context) : undefined;
        if (leader === undefined) return local;
        return await leader.client.call(unary, request, { signal, timeoutMs: preferredTimeoutMs }).catch(() => local);
      };
    });
  }

  async close(): Promise<void> {
    const connections = [...this.#connections.values()];
    this.#connections.clear();
    for (const { idle } of connections) idle?.clear();
    await Promise.all(connections.map(({ client }) => client.close()));
  }

  async *#stream(
    method: StreamMethod<unknown, unknown>,
    request: unknown,
    context: RequestContext,
    handler: (request: unknown, context: RequestContext) => AsyncIterable<unknown>,
  ): AsyncGenerator<unknown> {
    let hasBegun = false;
    try {
      for await (const item of handler(request, context)) {
        hasBegun = true;
        yield item;
      }
    } catch (error) {
      using leader = !hasBegun && isHeadpondError(error, "not-leader") ? this.#connect(context) : undefined;
      if (leader === undefined) throw error;
      yield* leader.client.openStream(method, request, { signal: context.signal });
    }
  }

  /** Undefined if the request cannot be forwarded. */
  #connect({ peer }: RequestContext): (Disposable & { readonly client: RpcClient }) | undefined {
    const { id, version, leaderAddress, isAccessOn, network, clock, logger } = this.#parts;
    const address = leaderAddress();
    const token = peer.token ?? (isAccessOn() ? undefined : noToken);
    if (address === undefined || token === undefined) return undefined;
    const { hubToken = "" } = peer;
    const key = `${address} ${token} ${hubToken}`;
    if (!this.#connections.has(key)) {
      if (this.#connections.size >= connectionsMax) return undefined;
      const self = { software: version, role: "client", name: `HTTP client of ${id}`, token, hubToken } as const;
      const client = new RpcClient({
        network,
        address: parseAddress(address),
        service: masterService,
        self,
        clock,
        logger,
      });
      this.#connections.set(key, { client, users: 0 });
    }
    const connection = this.#connections.get(key) as Connection;
    connection.users++;
    connection.idle?.clear();
    const release = (): void => {
      if (--connection.users > 0 || this.#connections.get(key) !== connection) return;
      connection.idle = clock.timer(idleMs, () => {
        this.#connections.delete(key);
        void connection.client.close();
      });
    };
    return { client: connection.client, [Symbol.dispose]: release };
  }
}
