/** A site that has joined over TLS, with access control on at both sides: it follows, leaves and joins again. */

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { openUnderStore } from "../../under-store/open.ts";
import { eventually, FakeWorker, TestMaster } from "../fixtures/master.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import { startRelayingWorker } from "../memory/relaying-worker.ts";

const { methods } = masterService;
const clock = new NodeClock();
let skippedMs = 0;
const siteClock = new NodeClock();
siteClock.wallMs = () => clock.wallMs() + skippedMs;
const chat = "/models/acme/chat";
const prod = `${chat}@prod`;
const limits = {
  jobs: { tickMs: 10 },
  replication: { intervalMs: 10 },
  publishing: { quietMs: 10, retryMs: 20 },
  follow: { tickMs: 20, pollMs: 500, reportMs: 200, retryMs: 50 },
  settleMaxMs: 500,
};

/** Turns access control on. A token is `hp_NAME_NAME`. */
async function protect({ client }: TestMaster): Promise<void> {
  await client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "reader"].map((name) => ({ id: name, name, hash: digestHex("sha256", name) })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "reader", right: "read", path: "/" },
    ],
  });
}

describe("a site with access control on", () => {
  let home: TestMaster;
  let site: TestMaster;
  let atHome: RpcClient;
  let atSite: RpcClient;
  let address: string;
  let worker: FakeWorker;
  const opened: { close(): Promise<void> }[] = [];
  const keep = <T extends (typeof opened)[number]>(part: T): T => (opened.unshift(part), part);

  const put = (key: string): void => {
    home.memory.put(`${key}/config.json`, Buffer.from("{}"));
    home.memory.put(`${key}/model.safetensors`, safetensors([100]));
  };
  const invite = async (): Promise<string> => {
    const request = { name: "eu", paths: ["/models/acme"], address };
    return (await atHome.call(methods.inviteSite, request)).invitation;
  };
  const aliasesAt = async (client: RpcClient) =>
    (await client.call(methods.aliases, {})).aliases.map(({ path, target }) => `${path} ${target.path}`).join();
  const reaches = (client: RpcClient, version: string) =>
    eventually(`prod is ${version}`, async () => (await aliasesAt(client)).includes(`${prod} ${chat}/${version}`));
  const policiesAtSite = async () => (await atSite.call(methods.policies, {})).policies.map(({ name }) => name);

  before(async () => {
    const authority = await makeAuthority("home", clock.wallMs(), 100);
    const issued = await issue(authority, {
      names: ["m1", "127.0.0.1"],
      use: "part",
      nowMs: clock.wallMs(),
      days: 100,
    });
    const tls = new MutualTls({ ca: authority.certificate, ...issued, clock });
    home = keep(await TestMaster.start({ clusterId: "home", limits, tls }));
    for (const key of ["acme/chat/v1", "secret/plan/v1"]) put(key);
    await home.client.call(methods.mount, { path: "/models", uri: home.memory.uri, options: { sync: "always" } });
    await protect(home);
    atHome = keep(home.connect("hp_root_root"));
    address = `127.0.0.1:${keep(await startRelayingWorker(home, tls)).dataAddress.port}`;
    await eventually("home has a worker", async () => (await atHome.call(methods.workers, {})).workers.length > 0);
    const invitation = await invite();
    const runtime = { clock, disk: new MemoryDisk(), logger: silentLogger, metrics: new Metrics(), environment: {} };
    site = keep(
      await TestMaster.start({
        limits,
        clock: siteClock,
        openUnderStore: (uri, options) => openUnderStore(uri, options, runtime),
        sites: { invitation: async () => invitation, limits: { roundMs: 50 } },
      }),
    );
    await protect(site);
    atSite = keep(site.connect("hp_root_root"));
    worker = keep(await FakeWorker.attach(site, { id: "w1", takesChanges: true }));
  });
  after(async () => {
    for (const part of opened) await part.close();
  });

  it("follows a policy within its paths, and only a site may follow or report", async () => {
    const policy = {
      match: ["/models/*/*"],
      to: "all",
      keep: 2,
      freeAfterMs: 0,
      alias: "prod",
      waitForSitesMs: 600_000,
    };
    await atHome.call(methods.setPolicy, { name: "all", ...policy });
    await reaches(atSite, "v1");
    put("acme/chat/v2");
    await reaches(atSite, "v2");
    await eventually("home has both aliases", async () => (await aliasesAt(atHome)).includes("secret"));
    assert.doesNotMatch(JSON.stringify(site.namespace.documents.settings("home/", 100)), /secret|root/);
    const follow = { tags: Array.from({ length: 256 }, () => ""), waitMs: 0 };
    const report = { health: { workers: 0, pendingModels: 0, findings: [], waits: [] }, versionsTag: "" };
    for (const client of [atHome, keep(home.connect("hp_reader_reader"))]) {
      await assert.rejects(client.call(methods.followHome, follow), { code: "denied" });
      await assert.rejects(client.call(methods.reportSite, report), { code: "denied" });
    }
  });

  it("leaves, and keeps its cache and its aliases, which it may then change", async () => {
    await assert.rejects(keep(site.connect("hp_reader_reader")).call(methods.leaveHome, {}), { code: "denied" });
    const cached = [...worker.held.keys()];
    assert.equal(cached.length, 4);
    assert.deepEqual(await atSite.call(methods.leaveHome, {}), { wasSite: true });
    assert.deepEqual(await policiesAtSite(), []);
    await atHome.call(methods.revokeSite, { name: "eu", remove: true });
    put("acme/chat/v3");
    await reaches(atHome, "v3");

    await site.restart();
    atSite = keep(site.connect("hp_root_root"));
    await worker.reattach();
    // Every listing is now too old, and home refuses a new one.
    skippedMs = 3_600_000;
    assert.equal((await atSite.call(methods.revision, { path: chat, revision: "prod" })).path, `${chat}/v2`);
    await atSite.call(methods.authorize, { path: prod, to: "bytes" });
    await atSite.call(methods.setAlias, { path: prod, target: `${chat}/v1` });
    assert.deepEqual(await atSite.call(methods.sites, {}), { sites: [] });
    assert.deepEqual(await atSite.call(methods.leaveHome, {}), { wasSite: false });
    assert.deepEqual([...worker.held.keys()], cached);
  });

  it("follows again after a new invitation", async () => {
    await atSite.call(methods.joinHome, { invitation: await invite() });
    await reaches(atSite, "v3");
    assert.deepEqual(await policiesAtSite(), ["home.all"]);
  });
});
