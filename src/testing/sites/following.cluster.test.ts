/** A site that has joined over TLS, with access control on at both sides: it follows, leaves and joins again. */

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import type { Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { storeOptions } from "../../master/state/mount-options.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { openUnderStore } from "../../under-store/open.ts";
import { eventually, FakeWorker, TestMaster } from "../fixtures/master.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import { PausingClock } from "../memory/pausing-clock.ts";
import { startRelayingWorker } from "../memory/relaying-worker.ts";
import { MemoryUnderStore } from "../under-stores/memory.ts";

const { methods } = masterService;
const clock = new PausingClock();
let skippedMs = 0;
const siteClock = new PausingClock();
siteClock.wallMs = () => clock.wallMs() + skippedMs;
const runtime = { clock, disk: new MemoryDisk(), logger: silentLogger, metrics: new Metrics(), environment: {} };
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
  /** The site's loads wait for it. */
  let mayLoad = Promise.resolve();
  const ownStore = new MemoryUnderStore({ clock });
  const opened: { close(): Promise<void> }[] = [];
  const keep = <T extends (typeof opened)[number]>(part: T): T => (opened.unshift(part), part);

  const put = (key: string, store = home.memory): void => {
    store.put(`${key}/config.json`, Buffer.from("{}"));
    store.put(`${key}/model.safetensors`, safetensors([100]));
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
      use: "master",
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
    site = keep(
      await TestMaster.start({
        limits,
        clock: siteClock,
        openUnderStore: async (uri, options) =>
          uri === ownStore.uri ? ownStore : openUnderStore(uri, options, runtime),
        sites: { invitation: async () => invitation, limits: { roundMs: 50 } },
      }),
    );
    await protect(site);
    atSite = keep(site.connect("hp_root_root"));
    const onLoad = () => mayLoad.then(() => ({ ok: true }));
    worker = keep(await FakeWorker.attach(site, { id: "w1", onLoad }));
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

  it("moves an alias only when it has the version, although home does not wait for it", async () => {
    const loads = Promise.withResolvers<void>();
    await eventually(
      "v3 is cached",
      () => [...worker.held.values()].filter(({ file }) => file.path.includes("/v3/")).length === 2,
    );
    mayLoad = loads.promise;
    await atHome.call(methods.setPolicy, { name: "all", match: ["/models/*/*"], to: "all", keep: 2, alias: "prod" });
    put("acme/chat/v4");
    await reaches(atHome, "v4");
    await eventually("the site has tried to load v4", async () => {
      const { jobs } = await atSite.call(methods.jobs, {});
      return jobs.some(({ path }) => path === `${chat}/v4`);
    });
    const [alias] = (await atSite.call(methods.aliases, {})).aliases;
    loads.resolve();
    assert.equal(alias?.target.path, `${chat}/v3`);
    await reaches(atSite, "v4");
  });

  it("keeps its own aliases, and applies nothing of home's to its own mount at an invited path", async () => {
    const root = "/models/acme";
    await atSite.call(methods.leaveHome, {});
    await atHome.call(methods.revokeSite, { name: "eu", remove: true });
    await atSite.call(methods.unmount, { path: root });
    for (const key of ["chat/v4", "chat/v7"]) put(key, ownStore);
    await atSite.call(methods.mount, { path: root, uri: ownStore.uri });
    const setOwn = (name: string) => atSite.call(methods.setAlias, { path: `${chat}@${name}`, target: `${chat}/v7` });
    for (const name of ["mine", "prod"]) await setOwn(name);
    await atSite.call(methods.joinHome, { invitation: await invite() });
    await eventually("the site has home's state", async () => {
      const { sites } = await atHome.call(methods.siteReports, {});
      return sites[0]?.state === "current" && site.namespace.documents.setting(`home/model ${chat}`) !== undefined;
    });
    await setOwn("new");
    const own = ["mine", "new", "prod"].map((name) => `${chat}@${name} ${chat}/v7`).join();
    assert.deepEqual([await aliasesAt(atSite), await policiesAtSite()], [own, []]);

    await atSite.call(methods.unmount, { path: root });
    await eventually("the conflict is reported", async () => {
      const { home: link } = await atSite.call(methods.siteReports, {});
      return /its own alias .*@prod.*alias rm/.test(link?.problems.join() ?? "");
    });
    assert.deepEqual([await aliasesAt(atSite), await policiesAtSite()], [own, ["home.all"]]);
    await atSite.call(methods.removeAlias, { path: prod });
    await reaches(atSite, "v4");
    assert.match(await aliasesAt(atSite), /@mine .*@new /);
  });

  it("makes home notice a file that has changed in its store, with read permission only", async () => {
    const { uri } = home.memory;
    await atHome.call(methods.mount, { path: "/models", uri, options: { sync: "1h" }, update: true });
    const mount = site.namespace.mountWithSecrets(site.namespace.mounts()[0]?.id ?? 0) ?? assert.fail("no mount");
    const store = keep(await openUnderStore(mount.uri, storeOptions(mount.options), runtime));
    const path = "/models/acme/notes.txt" as Path;
    home.memory.put("acme/notes.txt", Buffer.from("old"));
    const { etag } = (await atHome.call(methods.location, { path })).file;
    home.memory.put("acme/notes.txt", Buffer.from("newer"));
    await assert.rejects(store.read("notes.txt", { position: 0, length: 3, etag, onChunk: () => {} }), {
      code: "version-mismatch",
      message: /^(?!.*could not be synced)/,
    });
    assert.equal(home.namespace.find(path)?.sizeBytes, 5);
  });

  it("loads a cached model after it is revoked, and says why it cannot get another", async () => {
    const load = async (path: string) => atSite.call(methods.load, { path, to: "all" });
    await load(`${chat}/v4`);
    await atHome.call(methods.revokeSite, { name: "eu" });
    await load(`${chat}/v4`);
    await assert.rejects(load("/models/acme/other/v1"), {
      code: "under-store",
      message: /home refuses the site eu.*sites invite eu/,
    });
  });
});
