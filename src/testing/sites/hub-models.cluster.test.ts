/** Models that home reads from the Hub have the Hub's commit at a site too, which never contacts the Hub. */

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { isHubRefusal } from "../../base/models/hub-errors.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import type { Path } from "../../base/path.ts";
import { currentPath } from "../../client/models/name-paths.ts";
import type { CallHome } from "../../master/follow/home-follower.ts";
import { masterService } from "../../rpc/master-service.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { startFakeHub } from "../hub/fake-hub.ts";
import { type MemoryGateways, startMemoryGateways } from "../memory/gateways.ts";

const { methods } = masterService;
const limits = {
  jobs: { tickMs: 5 },
  publishing: { quietMs: 10, retryMs: 20 },
  follow: { tickMs: 20, pollMs: 500, reportMs: 200, retryMs: 50 },
  settleMaxMs: 500,
};
const invited = { name: "eu", paths: ["/models", "/hub", "/own"] as Path[] };

describe("Hub models at a site", () => {
  let hub: Awaited<ReturnType<typeof startFakeHub>>;
  let home: MemoryGateways;
  let site: MemoryGateways;
  const commit = (name: string, config: string): string =>
    hub.addCommit(name, {
      "config.json": JSON.stringify({ config }),
      "model.safetensors": Buffer.from(safetensors([1000])),
    });
  const mountAtHome = (name: string) =>
    home.client.mount(`/models/${name}`, `hf://${name}`, {
      readOnly: true,
      options: { endpoint: hub.endpoint, sync: "always" },
    });
  let plain: string;

  before(async () => {
    hub = await startFakeHub();
    const common = { limits, workers: [{}], mounts: [] };
    const siteLinks = { sites: () => [invited], siteOf: () => invited, home: () => undefined };
    home = await startMemoryGateways({
      ...common,
      mounts: ["/own"],
      siteLinks,
      hub: { ...hubSettingsDefault, endpoint: hub.endpoint },
    });
    plain = commit("acme/plain", "1");
    commit("acme/chat", "1");
    await Promise.all([mountAtHome("acme/plain"), mountAtHome("acme/chat")]);
    await home.client.mount("/hub", "hf://", { readOnly: true, options: { endpoint: hub.endpoint, sync: "always" } });
    const call: CallHome = (name, request, options) =>
      home.cluster.master.client.call(methods[name] as never, request as never, options) as never;
    const settings = { ...hubSettingsDefault, endpoint: `${hub.endpoint}/not-for-sites` };
    site = await startMemoryGateways({
      ...{ ...common, clusterId: "eu", hub: settings, hubOrigin: settings },
      siteLinks: { sites: () => [], siteOf: () => assert.fail("not a home"), home: () => call },
    });
    for (const path of invited.paths) {
      await site.client.mount(path, `headpond://${home.cluster.masters.join()}${path}`, {
        readOnly: true,
        options: { sync: "1h", site: "eu" },
      });
    }
  });
  after(async () => {
    await site.close();
    await home.close();
    await hub.close();
  });

  /** Checks the SDK, which volumes and commands use, the list of models, and the Hub mirror. */
  async function assertMeans(name: string, revision: string, expected: string, config: string): Promise<void> {
    const model = await site.client.resolveModel(`${name}@${revision}`);
    assert.equal(model.commit, expected);
    assert.equal((await (await site.client.load(model.path)).done()).state, "succeeded");
    const { models } = await site.cluster.master.client.call(methods.models, { path: model.path });
    assert.deepEqual(
      models.map(({ version }) => version),
      [expected],
    );
    const response = await fetch(`${site.hub}/${name.replace("hf://", "")}/resolve/${revision}/config.json`);
    assert.deepEqual([response.headers.get("x-repo-commit"), await response.json()], [expected, { config }]);
  }
  const aliasReaches = (path: string, expected: string) =>
    site.cluster.until(`${path} is ${expected}`, async () => {
      const { aliases } = await site.cluster.master.client.call(methods.aliases, { path });
      return aliases[0]?.target.commit === expected;
    });
  const govern = (name: string, path: string) =>
    home.cluster.master.client.call(methods.setPolicy, {
      name,
      match: [path],
      to: "all",
      keep: 2,
      alias: "prod",
      waitForSitesMs: 600_000,
    });

  it("gives a mounted repository its commit, although nothing at home has listed it", async () => {
    await site.cluster.until(
      "the site follows",
      () => site.cluster.master.namespace.find("/models/acme/plain" as Path)?.attributes["home.commits"] !== undefined,
    );
    await assertMeans("acme/plain", "main", plain, "1");
    await assertMeans("acme/plain", plain, plain, "1");
  });

  it("keeps the commits of a mounted repository through a rollout and a rollback", async () => {
    const path = "/models/acme/chat";
    const first = (await home.client.revision(path, "main")).commit;
    await govern("chat", path);
    await aliasReaches(path, first);
    await assertMeans("acme/chat", "prod", first, "1");
    const second = commit("acme/chat", "2");
    await aliasReaches(path, second);
    await assertMeans("acme/chat", second, second, "2");
    await home.cluster.master.client.call(methods.setAlias, { path: `${path}@prod`, target: path, commit: first });
    await aliasReaches(path, first);
    for (const revision of ["prod", first]) {
      assert.equal((await site.client.resolveModel(`acme/chat@${revision}`)).commit, first);
    }
  });

  it("resolves hf:// names through home's mount of the whole Hub", async () => {
    const [first, second] = [commit("acme/base", "1"), commit("acme/base", "2")];
    await assertMeans("hf://acme/base", "main", second, "2");
    await assertMeans("acme/base", first, first, "1");
    await assert.rejects(site.client.resolveModel("hf://acme/absent"), /the Hub has no repository acme\/absent/);
  });

  it("rolls out a repository that a policy at home names", async () => {
    const path = "/hub/models--acme--named";
    const first = commit("acme/named", "1");
    await govern("named", path);
    await aliasReaches(path, first);
    await assertMeans("hf://acme/named", "main", first, "1");
    const second = commit("acme/named", "2");
    await aliasReaches(path, second);
    await assertMeans("hf://acme/named", "main", second, "2");
    await assertMeans("hf://acme/named", "prod", second, "2");
  });

  it("finds a new repository after the site has listed the mount", async () => {
    for await (const _ of site.client.list("/hub", { recursive: true }));
    await assertMeans("hf://acme/late", "main", commit("acme/late", "1"), "1");
    assert.ok(hub.requestsOf({}).every((request) => !JSON.stringify(request).includes("not-for-sites")));
  });

  /** The steps by which the CSI driver admits a pod. */
  async function admit(name: string, hubToken?: string): Promise<void> {
    const model = await site.client.resolveModel(name, { ...(hubToken && { hubToken }) });
    const path = await currentPath(site.client, model, {});
    await site.client.authorize(path, { to: "bytes", ...(hubToken && { token: hubToken }) });
  }

  it("admits pods of cached models while home is down, except for a gated one", async () => {
    home.cluster.put("/own/acme/own/model.safetensors", safetensors([1000]));
    assert.equal((await (await site.client.load("/own/acme/own")).done()).state, "succeeded");
    commit("acme/gated", "1");
    hub.setTraits("acme/gated", { gated: "manual" });
    await assert.rejects(admit("hf://acme/gated"), isHubRefusal);
    await admit("hf://acme/gated", hub.tokens.good);
    await home.cluster.stopMaster();
    await site.cluster.master.restart({ samePort: true });
    await site.cluster.until("the worker is back", async () => (await site.client.workers()).workers.length > 0);
    await Promise.all([
      ...["/own/acme/own", "acme/plain", "acme/chat@prod", "hf://acme/named@prod"].map((name) => admit(name)),
      ...["acme/base", "acme/named@prod", `acme/plain@${plain}`].map((name) => admit(name)),
      // Home may have a private model of that name.
      assert.rejects(site.client.stat("/models/acme/unseen", { timeoutMs: 4000 }), ({ code }) => code !== "not-found"),
      assert.rejects(site.client.authorize("/hub/models--acme--gated", { to: "bytes", timeoutMs: 4000 })),
    ]);
    // A start goes on without that verdict, so it does not wait for it.
    const asStart = site.client.authorize("/hub/models--acme--gated", { to: "bytes", orMount: true, timeoutMs: 4000 });
    await assert.rejects(asStart, /the cluster that grants access/);
  });
});
