/** A home and its sites in one process, joined by links that a test can cut. */

import assert from "node:assert/strict";
import { restoredClusterId } from "../../base/cluster-lineage.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { silentLogger } from "../../io/logger.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import type { Site } from "../../master/follow/desired-state.ts";
import type { CallHome } from "../../master/follow/home-follower.ts";
import { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { MemoryCluster, type MemoryClusterOptions } from "../memory/cluster.ts";

const { methods } = masterService;
const limits = {
  jobs: { tickMs: 5 },
  replication: { intervalMs: 10, healAfterMs: 20, retryAfterMs: 200 },
  publishing: { quietMs: 10, retryMs: 20 },
  follow: { tickMs: 20, pollMs: 500, reportMs: 200, retryMs: 50 },
  deletions: { everyMs: 20, graceMs: 100, askEveryMs: 50 },
  settleMaxMs: 500,
};

export class FollowingFleet {
  readonly home: MemoryCluster;
  readonly #cut: ReadonlySet<string>;
  readonly #sites: MemoryCluster[] = [];
  readonly #links: RpcClient[] = [];

  private constructor(home: MemoryCluster, cut: ReadonlySet<string>) {
    this.home = home;
    this.#cut = cut;
  }

  /** The test may change the first two arguments. `cut` has the sites whose link is down. */
  static async start(
    invited: readonly Site[],
    cut: ReadonlySet<string> = new Set(),
    stores: MemoryClusterOptions["stores"] = {},
  ): Promise<FollowingFleet> {
    const home = await MemoryCluster.start({
      stores,
      limits,
      siteLinks: {
        sites: () => invited,
        siteOf: ({ peer }) => invited.find(({ name }) => name === peer.name) ?? assert.fail("not a site"),
        home: () => undefined,
      },
    });
    home.put("/models/acme/README.md", "A mount needs its directory.");
    return new FollowingFleet(home, cut);
  }

  async startSite(name: string, path: string, workers = [{}]): Promise<MemoryCluster> {
    const { master, clock } = this.home.master;
    const self = { software: "test", role: "client", name };
    const parts = { network: new TcpNetwork(), service: masterService, self, clock, logger: silentLogger };
    const link = new RpcClient({ ...parts, address: master.rpcAddress });
    this.#links.push(link);
    const requireLink = (): void => {
      if (this.#cut.has(name)) throw new HeadpondError("unavailable", "the link is cut");
    };
    const call: CallHome = async (method, request, options) => {
      requireLink();
      const reply = await link.call(methods[method] as never, request as never, options);
      requireLink();
      return reply as never;
    };
    const siteLinks = { sites: () => [], siteOf: () => assert.fail("not a home"), home: () => call };
    const clusterId = restoredClusterId(name, name as ClusterId);
    const site = await MemoryCluster.start({ mounts: [], clusterId, workers, limits, siteLinks });
    this.#sites.push(site);
    const uri = `headpond://${this.home.masters.join()}${path}`;
    await site.master.client.call(methods.mount, { path, uri, readOnly: true, options: { sync: "1h" } });
    return site;
  }

  async close(): Promise<void> {
    await Promise.all(this.#sites.map((site) => site.close()));
    await Promise.all([this.home.close(), ...this.#links.map((link) => link.close())]);
  }
}
