/**
 * Runs an under store refresh on the leader, from any master. A sender knows only one address and may not retry, so a
 * standby forwards the request over RPC and returns the leader's response.
 */

import { parseAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { RpcClient } from "../../rpc/client.ts";
import type { PeerInfo } from "../../rpc/hello.ts";
import type { RefreshTarget } from "../../rpc/hook-schemas.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { StoreRefresh } from "./store-refresh.ts";

export type LeaderRefreshDependencies = {
  readonly leadership: Pick<Leadership, "leads" | "journal" | "requireLeader">;
  readonly storeRefresh: StoreRefresh;
  readonly network: Network;
  /** This master's identity in the RPC handshake. */
  readonly self: PeerInfo;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class LeaderRefresh {
  readonly #deps: LeaderRefreshDependencies;
  #leader: { readonly address: string; readonly client: RpcClient } | undefined;

  constructor(dependencies: LeaderRefreshDependencies) {
    this.#deps = dependencies;
  }

  /** Resolves after the refresh. Rejects with `not-leader`, `overloaded` or `unavailable` if it cannot run now. */
  async refresh(hook: string, targets: readonly RefreshTarget[], timeoutMs: number): Promise<void> {
    const { leadership } = this.#deps;
    if (leadership.leads) return this.#deps.storeRefresh.refresh(targets, hook);
    const { leaderAddress } = leadership.journal;
    if (leaderAddress === undefined || leadership.journal.role === "leader") return leadership.requireLeader();
    const request = { hook, looks: [...targets] };
    await this.#client(leaderAddress).call(masterService.methods.lookAtStores, request, { timeoutMs });
  }

  async close(): Promise<void> {
    await this.#leader?.client.close();
    this.#leader = undefined;
  }

  #client(address: string): RpcClient {
    if (this.#leader?.address === address) return this.#leader.client;
    this.#leader?.client.close().catch(() => {});
    const { network, self, clock, logger } = this.#deps;
    const client = new RpcClient({
      network,
      address: parseAddress(address),
      service: masterService,
      self,
      clock,
      logger,
    });
    this.#leader = { address, client };
    return client;
  }
}

/** The error that makes a sender retry. Most retry only after a 503. */
export function notNow(reason: HeadpondError): HeadpondError {
  return new HeadpondError("unavailable", `cannot refresh now, retry later: ${reason.message}`, {
    cause: reason,
    details: { retryAfterMs: 5000 },
  });
}
