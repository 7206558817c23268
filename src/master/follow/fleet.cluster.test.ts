/** Rollouts across real masters with fake workers: Raft failovers on both sides, and 15 sites of which one is silent. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { noEngines } from "../../base/models/engine-counts.ts";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { RaftMasters } from "../../testing/fixtures/raft-masters.ts";
import { safetensors } from "../../testing/fixtures/weight-files.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { MemoryUnderStore } from "../../testing/under-stores/memory.ts";
import { openUnderStore } from "../../under-store/open.ts";
import type { OpenUnderStore } from "../state/under-stores.ts";
import type { SiteLinks } from "./make-follow.ts";

type Cluster = Pick<TestMaster, "connect">;

import { knownWorkersLimits } from "../workers/known-workers.ts";
import { HomeModels } from "./home-models.ts";

const { methods } = masterService;
const clock = new PausingClock();
const chat = "/models/acme/chat";
const limits = {
  jobs: { tickMs: 50 },
  publishing: { quietMs: 10, retryMs: 50 },
  follow: { tickMs: 100, pollMs: 1000, reportMs: 1000, retryMs: 100 },
  settleMs: 10,
  settleMaxMs: 500,
};
const runtime = { clock, disk: new MemoryDisk(), logger: silentLogger, environment: {} };
const openHome: OpenUnderStore = (uri, options) => openUnderStore(uri, options, { ...runtime, metrics: new Metrics() });

function homeOf(names: readonly string[]): SiteLinks {
  const sites = names.map((name) => ({ name, paths: ["/models" as Path] }));
  const siteOf: SiteLinks["siteOf"] = ({ peer }) =>
    sites.find(({ name }) => name === peer.name) ?? assert.fail("no site");
  return { sites: () => sites, siteOf, home: () => undefined };
}

/** `leader` gives the port of home's leader, or undefined while the link is cut. */
function siteOf(t: TestContext, name: string, leader: () => number | undefined): SiteLinks {
  const parts = { network: new TcpNetwork(), service: masterService, clock, logger: silentLogger };
  const self = { software: "test", role: "client", name };
  const links = new Map<number, RpcClient>();
  t.after(() => Promise.all([...links.values()].map((link) => link.close())));
  const link = (): RpcClient => {
    const port = leader();
    if (port === undefined) throw new HeadpondError("unavailable", "the link is cut");
    return links.getOrInsertComputed(
      port,
      () => new RpcClient({ ...parts, self, address: { host: "127.0.0.1", port } }),
    );
  };
  return {
    ...homeOf([]),
    home: () => async (method, request, options) => {
      const reply = await link().call(methods[method] as never, request as never, options);
      link();
      return reply as never;
    },
  };
}

async function ask<T>(cluster: Cluster, request: (client: RpcClient) => Promise<T>): Promise<T> {
  const client = cluster.connect();
  try {
    return await request(client);
  } finally {
    await client.close();
  }
}

function put(store: MemoryUnderStore, version: string): void {
  store.put(`acme/chat/${version}/config.json`, Buffer.from("{}"));
  store.put(`acme/chat/${version}/model.safetensors`, safetensors([100]));
}

async function mount(cluster: Cluster, uri: string, sync: string): Promise<void> {
  const attempt = () =>
    ask(cluster, (client) => client.call(methods.mount, { path: "/models", uri, options: { sync } }));
  // A new Raft leader refuses changes until it has applied its log.
  await eventually("the mount", () => attempt().catch((error) => assert.equal(error.code, "not-leader", error)));
}

const govern = (home: Cluster, waitForSitesMs: number) =>
  ask(home, (client) =>
    client.call(methods.setPolicy, { name: "chat", match: [chat], to: "all", keep: 2, alias: "prod", waitForSitesMs }),
  );
const prodAt = async (cluster: Cluster) =>
  (await ask(cluster, (client) => client.call(methods.aliases, {}))).aliases[0];
const reasonAt = async (home: Cluster, version: string) =>
  (await ask(home, (client) => client.call(methods.versions, {}))).versions.find(({ path }) => path.endsWith(version))
    ?.reason ?? "";

async function reaches(version: string, clusters: readonly Cluster[]): Promise<void> {
  for (const each of clusters) {
    await eventually(`prod is ${version}`, async () => (await prodAt(each))?.target.path === `${chat}/${version}`);
  }
}

test("a rollout survives a Raft failover at home and at the site, and switches the alias once", async (t) => {
  // A new leader waits only for the workers that it knows of.
  for (const delay of ["steadyMs", "writeIntervalMs"] as const) t.mock.property(knownWorkersLimits, delay, 0);
  const store = new MemoryUnderStore({ clock });
  put(store, "v1");
  const home = await RaftMasters.start({
    clusterId: "home",
    limits,
    siteLinks: homeOf(["eu"]),
    openUnderStore: async () => store,
  });
  let isLinked = true;
  const siteLinks = siteOf(t, "eu", () => (isLinked ? home.leaderPort : undefined));
  const site = await RaftMasters.start({ clusterId: "eu", limits, siteLinks, openUnderStore: openHome });
  await mount(home, store.uri, "always");
  await mount(site, `headpond://${home.addresses.join()}/models`, "1h");
  const [began, mayFinish] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const atHome = await FakeWorker.attach(home, { id: "w1" });
  const atSite = await FakeWorker.attach(site, {
    id: "w1",
    onLoad: async ({ path }) => {
      if (!path.includes("/v2/")) return { ok: true };
      began.resolve();
      await mayFinish.promise;
      return { ok: true };
    },
  });
  t.after(async () => {
    await Promise.all([atHome.close(), atSite.close()]);
    await site.close();
    await home.close();
  });
  await govern(home, 600_000);
  await reaches("v1", [home, site]);

  put(store, "v2");
  await began.promise;
  for (const [cluster, worker] of [
    [home, atHome],
    [site, atSite],
  ] as const) {
    // Real workers report to standbys too. This one does not, so a new leader would tell home that the site has none.
    isLinked = false;
    await cluster.failOver();
    await worker.reattach();
    isLinked = true;
    await eventually("home waits for the load", async () =>
      /site eu: READY on 0 of 1/.test(await reasonAt(home, "v2")),
    );
    for (const each of [home, site]) assert.equal((await prodAt(each))?.target.path, `${chat}/v1`);
  }
  mayFinish.resolve();
  await reaches("v2", [home, site]);
  for (const each of [home, site]) assert.equal((await prodAt(each))?.history.length, 2);
});

test("a site gets a new version from a new leader at home that has yet to evaluate another model, and keeps that one", async (t) => {
  const home = await TestMaster.start({ clusterId: "home", limits, siteLinks: homeOf(["eu"]) });
  const other = "/models/acme/other";
  put(home.memory, "v1");
  home.memory.put("acme/other/v1/model.safetensors", safetensors([200]));
  await mount(home, home.memory.uri, "always");
  const siteLinks = siteOf(t, "eu", () => home.master.rpcAddress.port);
  const site = await TestMaster.start({ clusterId: "eu", limits, siteLinks, openUnderStore: openHome });
  await mount(site, `headpond://${home.master.addresses.rpc}/models`, "1h");
  const workers = [await FakeWorker.attach(home, { id: "w1" }), await FakeWorker.attach(site, { id: "w1" })] as const;
  t.after(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    await site.close();
    await home.close();
  });
  await govern(home, 600_000);
  await home.client.call(methods.setAlias, { path: `${other}@prod`, target: `${other}/v1` });
  const atSite = async () => (await site.client.call(methods.aliases, {})).aliases.map(({ target }) => target.path);
  await eventually("the site has both", async () => (await atSite()).length === 2);

  const within = Reflect.get(HomeModels.prototype, "within");
  t.mock.method(HomeModels.prototype, "within", function (this: HomeModels, ...args: Parameters<typeof within>) {
    return args[0] === other ? Promise.reject(new Error("a planted bug")) : within.apply(this, args);
  });
  await home.restart({ samePort: true });
  await workers[0].reattach();
  put(home.memory, "v2");
  await reaches("v2", [home, site]);
  assert.deepEqual(await atSite(), [`${chat}/v2`, `${other}/v1`]);
});

test("of 15 sites, a silent one holds the alias only for the policy's time, and catches up later", async (t) => {
  let skippedMs = 0;
  const homeClock = new PausingClock();
  homeClock.monotonicMs = () => clock.monotonicMs() + skippedMs;
  const names = Array.from({ length: 15 }, (_, i) => `site-${i}`);
  const home = await TestMaster.start({ clock: homeClock, clusterId: "home", limits, siteLinks: homeOf(names) });
  put(home.memory, "v1");
  await mount(home, home.memory.uri, "always");
  let cut: string | undefined;
  const sites: TestMaster[] = [];
  const workers = [await FakeWorker.attach(home, { id: "w1" })];
  t.after(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    await Promise.all(sites.map((site) => site.close()));
    await home.close();
  });
  for (const name of names) {
    const siteLinks = siteOf(t, name, () => (name === cut ? undefined : home.master.rpcAddress.port));
    const site = await TestMaster.start({ clusterId: name, limits, siteLinks, openUnderStore: openHome });
    sites.push(site);
    await mount(site, `headpond://${home.master.addresses.rpc}/models`, "1h");
    workers.push(await FakeWorker.attach(site, { id: "w1" }));
  }
  await govern(home, 600_000);
  await reaches("v1", [home, ...sites]);

  cut = "site-0";
  put(home.memory, "v2");
  await eventually("only site-0 is awaited", async () => /waits for site site-0: /.test(await reasonAt(home, "v2")));
  assert.equal((await prodAt(home))?.target.path, `${chat}/v1`);
  skippedMs = 600_000;
  await reaches("v2", [home, ...sites.slice(1)]);
  await eventually("only site-0 is silent", async () => {
    const { sites: reports } = await home.client.call(methods.siteReports, {});
    return (
      reports.flatMap(({ name, state }) => (state === "current" ? [] : `${name} ${state}`)).join() === "site-0 silent"
    );
  });
  await reaches("v1", sites.slice(0, 1));
  cut = undefined;
  await reaches("v2", sites);
});

test("home does not prune a version that a silent site's own alias needs, even if it is uncached and the leader is new", async (t) => {
  const home = await TestMaster.start({ clusterId: "home", limits, siteLinks: homeOf(["eu"]) });
  for (const version of ["v1", "v2", "v3"]) put(home.memory, version);
  await mount(home, home.memory.uri, "always");
  let isCut = true;
  const siteLinks = siteOf(t, "eu", () => (isCut ? undefined : home.master.rpcAddress.port));
  const site = await TestMaster.start({ clusterId: "eu", limits, siteLinks, openUnderStore: openHome });
  t.after(async () => {
    await site.close();
    await home.close();
  });
  await mount(site, `headpond://${home.master.addresses.rpc}/models`, "1h");
  await site.client.call(methods.setAlias, { path: "/local/chat@prod", target: `${chat}/v1` });
  const plan = () => home.client.call(methods.planPrune, { path: chat, keep: 1 });
  await assert.rejects(plan(), /site eu has not reported/);
  isCut = false;
  await eventually(
    "the site has reported its need",
    async () => (await plan().catch(() => undefined))?.versions[0]?.neededBy,
  );
  isCut = true;
  await eventually("the need is journaled", () => home.namespace.documents.setting("site-uses/eu")?.includes("/v1"));
  await home.restart();
  const { versions } = await home.client.call(methods.pruneVersions, { path: chat, versions: ["v1", "v2"] });
  assert.deepEqual(
    versions.map(({ neededBy }) => neededBy?.kind),
    ["site", undefined],
  );
});

test("a wave passes on the named team's pods, beside more failing ones than a site can list, and not without them", async (t) => {
  const home = await TestMaster.start({ clusterId: "home", limits, siteLinks: homeOf(["eu"]) });
  const siteLinks = siteOf(t, "eu", () => home.master.rpcAddress.port);
  const site = await TestMaster.start({ clusterId: "eu", limits, siteLinks, openUnderStore: openHome });
  put(home.memory, "v1");
  await mount(home, home.memory.uri, "100ms");
  await mount(site, `headpond://${home.master.addresses.rpc}/models`, "1h");
  const workers = await Promise.all([home, site].map((each) => FakeWorker.attach(each, { id: "w1" })));
  t.after(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    await site.close();
    await home.close();
  });
  const gates = { waves: [{ sites: ["eu"], pauseMs: 0 }], autoAbort: true, verdictTeams: ["ml"] };
  await home.client.call(methods.setPolicy, { name: "chat", match: [chat], to: "all", alias: "prod", ...gates });
  await reaches("v1", [home, site]);
  put(home.memory, "v2");
  await reaches("v2", [site]);
  const { commit } = await site.client.call(methods.revision, { path: chat, revision: "prod" });
  const row = { model: chat as Path, alias: "prod", commit, wantedPods: 1, otherPods: 0 };
  const failed = { ...row, state: "failed", readyPods: 0, engines: { ...noEngines, failed: 1 } } as const;
  const others = Array.from({ length: 8 }, (_, i) => ({ ...failed, workload: `Deployment/other/chat-${i}` }));
  await site.client.call(methods.reportWorkloads, { rows: others });
  await eventually("the wave waits for a workload that counts", async () => {
    const [rollout] = (await home.client.call(methods.rollouts, { path: `${chat}@prod` })).rollouts;
    return (
      rollout?.rows[1]?.workloads?.[0]?.isIgnored === true && /no team in --verdict-teams/.test(rollout.reason ?? "")
    );
  });
  const own = { ...row, workload: "Deployment/ml/chat", state: "available", readyPods: 1 } as const;
  await site.client.call(methods.reportWorkloads, {
    rows: [...others, { ...own, engines: { ...noEngines, ready: 1 } }],
  });
  await reaches("v2", [home]);
});
