/** A home and two sites in one process: rollouts, rollbacks and reports, with cut links and restarted masters. */

import assert from "node:assert/strict";
import { after, before, describe, it, type TestContext } from "node:test";
import type { Policy } from "../../base/models/policies.ts";
import type { RolloutAction } from "../../base/models/rollouts.ts";
import type { Path } from "../../base/path.ts";
import { connect } from "../../client/connect.ts";
import { waitForRollout } from "../../client/models/rollout.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { masterService } from "../../rpc/master-service.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import type { MemoryCluster } from "../memory/cluster.ts";
import { FollowingFleet } from "./following-fleet.ts";

const { methods } = masterService;
const chat = "/models/acme/chat" as Path;
const invited = [
  { name: "eu", paths: ["/models" as Path] },
  { name: "us", paths: ["/models/acme" as Path] },
];

describe("sites that follow a home", () => {
  let home: MemoryCluster;
  let eu: MemoryCluster;
  let us: MemoryCluster;
  let fleet: FollowingFleet;
  const cut = new Set<string>();
  const startSite = (name: string, path: string, workers = [{}]) => fleet.startSite(name, path, workers);
  before(async () => {
    fleet = await FollowingFleet.start(invited, cut);
    home = fleet.home;
    [eu, us] = await Promise.all([startSite("eu", "/models"), startSite("us", "/models/acme")]);
  });
  after(() => fleet.close());

  const put = (path: string): void => {
    home.put(`${path}/config.json`, JSON.stringify({ path }));
    home.put(`${path}/model.safetensors`, safetensors([1000 + path.length]));
  };
  const govern = (name: string, policy: Policy) => home.master.client.call(methods.setPolicy, { name, ...policy });
  const targetAt = async ({ master }: MemoryCluster, alias = `${chat}@prod`) =>
    (await master.client.call(methods.aliases, {})).aliases.find(({ path }) => path === alias)?.target.path;
  const reaches = async (version: string, ...clusters: MemoryCluster[]): Promise<void> => {
    for (const each of clusters) {
      await each.until(`prod is ${version}`, async () => (await targetAt(each)) === `${chat}/${version}`);
    }
  };
  const versionsAt = async ({ master }: MemoryCluster) => (await master.client.call(methods.versions, {})).versions;
  const rowAt = async (cluster: MemoryCluster, path: string) =>
    (await versionsAt(cluster)).find((row) => row.path === path);
  /** As `publish --wait` does. */
  const waitFor = async (model: string, version: string) => {
    const { clock } = home.master;
    await using client = connect({ masters: home.masters, clock });
    const published = { model: model as Path, path: `${model}/${version}` as Path };
    const options = { clock, signal: AbortSignal.timeout(60_000), onWaiting: () => {} };
    await commitAt(home, published.path, "main");
    const rollout = await waitForRollout(client, published, options);
    return rollout.state === "done" ? "done" : `${rollout.cause}: ${rollout.reason}`;
  };
  const commitAt = async ({ master }: MemoryCluster, path: string, revision: string) =>
    (await master.client.call(methods.revision, { path, revision })).commit;
  const policiesAt = async ({ master }: MemoryCluster) =>
    (await master.client.call(methods.policies, {})).policies.map(({ name }) => name);

  it("loads a version at every site before its alias moves, and gives it one commit", async () => {
    const waitForSitesMs = 600_000;
    await govern("chat", { match: [chat], to: "all", keep: 2, freeAfterMs: 0, alias: "prod", waitForSitesMs });
    put(`${chat}/v1`);
    await reaches("v1", home);
    for (const site of [eu, us]) assert.deepEqual((await rowAt(site, `${chat}/v1`))?.readyOn, ["w1"]);
    await reaches("v1", eu, us);
    const commits = await Promise.all([home, eu, us].map((each) => commitAt(each, chat, "prod")));
    assert.equal(new Set(commits).size, 1);
    assert.equal(await waitFor(chat, "v1"), "done");
    const { sites } = await home.master.client.call(methods.siteReports, { path: chat });
    assert.deepEqual(
      sites.map(({ name, health, versions }) => [name, health?.workers, versions.map(({ aliases }) => aliases)]),
      invited.map(({ name }) => [name, 1, [["prod"]]]),
    );
    const page = async (path: string) => (await fetch(`${home.master.http}${path}`)).text();
    assert.match(await page("/sites"), /acme\/chat\/v1.*us/s);
    assert.match(await page("/metrics"), /^headpond_master_site_workers\{site="us"\} 1$/m);
  });

  it("refuses to change home's policies and aliases at a site", async () => {
    const { client } = eu.master;
    const refusal = { code: "denied", message: /home/ };
    await assert.rejects(client.call(methods.removePolicy, { name: "home.chat" }), refusal);
    await assert.rejects(client.call(methods.setPolicy, { name: "home.chat", match: [chat] }), refusal);
    await assert.rejects(client.call(methods.setAlias, { path: `${chat}@prod`, target: `${chat}/v1` }), refusal);
    await assert.rejects(client.call(methods.removeAlias, { path: `${chat}@prod` }), refusal);
  });

  it("refuses a site's policy whose alias only home could move", async () => {
    const { client } = eu.master;
    const refusal = { code: "denied", message: /home sets the aliases/ };
    for (const match of [[chat], [`${chat}*`]]) {
      const policy = { name: "own", match, alias: "local" };
      await assert.rejects(client.call(methods.planPolicies, { policy }), refusal);
      await assert.rejects(client.call(methods.setPolicy, policy), refusal);
    }
    await client.call(methods.setPolicy, { name: "own", match: [chat] });
    await client.call(methods.setPolicy, { name: "own", match: ["/local/*"], alias: "local" });
    await client.call(methods.removePolicy, { name: "own" });
  });

  it("holds the alias everywhere while a site is cut off, also under a new leader, and says why", async () => {
    cut.add("us");
    put(`${chat}/v2`);
    const waitsForUs = async () => /waits for site us: /.test((await rowAt(home, `${chat}/v2`))?.reason ?? "");
    await home.until("only us is awaited", waitsForUs);
    await home.master.restart({ samePort: true });
    await home.until("the new leader awaits us", waitsForUs);
    const { waits } = await home.master.client.call(methods.why, { path: chat });
    assert.ok(waits.some(({ site }) => site === "us"));
    for (const each of [home, eu, us]) assert.equal(await targetAt(each), `${chat}/v1`);
    cut.clear();
    await reaches("v2", home, eu, us);
  });

  it("applies a rollback during a cut at the site when it returns, across a restart of its master", async () => {
    cut.add("eu");
    await home.master.client.call(methods.setAlias, { path: `${chat}@prod`, target: `${chat}/v1` });
    await reaches("v1", us);
    const link = async () => (await eu.master.client.call(methods.siteReports, {})).home;
    await eu.until(
      "eu notices the cut",
      async () => ((await link())?.silentMs ?? 0) > 1000 && (await link())?.error !== undefined,
    );
    await eu.master.restart({ samePort: true });
    assert.ok(((await link())?.silentMs ?? 0) > 1000, "the new leader knows since when");
    assert.equal(await targetAt(eu), `${chat}/v2`);
    await eu.until("eu reports the cut", async () => {
      return (await eu.master.client.call(methods.siteReports, {})).home?.error === "the link is cut";
    });
    cut.clear();
    await reaches("v1", eu);
  });

  it("frees at the sites what the policy no longer retains", async () => {
    put(`${chat}/v3`);
    await reaches("v3", home, eu, us);
    await us.until("v2 is freed", async () => (await rowAt(us, `${chat}/v2`))?.readyOn.length === 0);
    assert.deepEqual((await rowAt(us, `${chat}/v1`))?.readyOn, ["w1"]);
  });

  it("drives only the named sites, within their paths, and withdraws a removed policy", async () => {
    put("/models/other/a/v1");
    put("/models/acme/b/v1");
    await govern("other", { match: ["/models/other/a"], siteTo: "all", alias: "prod" });
    await govern("b", { match: ["/models/acme/b"], to: "all", sites: ["us"] });
    await eu.until("eu has a", async () => (await rowAt(eu, "/models/other/a/v1"))?.readyOn.length === 1);
    await us.until("us has b", async () => (await rowAt(us, "/models/acme/b/v1"))?.readyOn.length === 1);
    assert.deepEqual(await policiesAt(eu), ["home.chat", "home.other"]);
    assert.deepEqual(await policiesAt(us), ["home.b", "home.chat"]);
    assert.equal(await targetAt(us, "/models/other/a@prod"), undefined);
    await home.master.client.call(methods.removePolicy, { name: "other" });
    await home.master.client.call(methods.removeAlias, { path: "/models/other/a@prod" });
    await eu.until("the policy is gone", async () => (await policiesAt(eu)).length === 1);
    await eu.until("the alias is gone", async () => (await targetAt(eu, "/models/other/a@prod")) === undefined);
  });

  it("gives main and an alias of a model without a policy the meaning that they have at home", async () => {
    const lora = "/models/acme/lora";
    put(`${lora}/v1`);
    const commit = await commitAt(home, `${lora}/v1`, "main");
    await home.master.client.call(methods.setAttributes, { path: lora, set: { "revision.main": "v1" } });
    await us.until("main is v1", async () => (await commitAt(us, lora, "main").catch(() => "")) === commit);
    await home.master.client.call(methods.setAlias, { path: `${lora}@beta`, target: `${lora}/v1` });
    await us.until("beta is v1", async () => (await commitAt(us, lora, "beta").catch(() => "")) === commit);
  });

  it("follows a model that is overwritten in place, and its rollback", async () => {
    const flat = "/models/acme/flat";
    put(flat);
    await govern("flat", { match: [flat], to: "all", keep: 2, alias: "prod", waitForSitesMs: 600_000 });
    const follows = (commit: string) =>
      us.until("prod follows", async () => (await commitAt(us, flat, "prod").catch(() => "")) === commit);
    const first = await commitAt(home, flat, "main");
    await follows(first);
    home.put(`${flat}/config.json`, "{}");
    home.put(`${flat}/model.safetensors`, safetensors([2000]));
    await follows(await commitAt(home, flat, "main"));
    await home.master.client.call(methods.setAlias, { path: `${flat}@prod`, target: flat, commit: first });
    await follows(first);
  });

  const staged = "/models/acme/staged";
  const name = `${staged}@prod`;
  const served = async () =>
    (await Promise.all([home, eu, us].map((each) => targetAt(each, name)))).map((path) => path?.slice(-2)).join();
  const settles = (state: string, versions: string) =>
    home.until(`${state} at ${versions}`, async () => {
      const [status] = (await home.master.client.call(methods.rollouts, { path: name })).rollouts;
      const shown = status?.rows.map(({ serving }) => serving?.path.slice(-2)).join();
      return status?.state === state && shown === versions && (await served()) === versions;
    });
  const steer = (action: RolloutAction, guard = {}, at = home) =>
    at.master.client.call(methods.changeRollout, { path: name, action, ...guard });
  const waved = { match: [staged], to: "all", keep: 2, alias: "prod", waves: [{ sites: ["eu"] }] };

  it("rolls out in waves: later sites load early, and switch after the promotion of that very version", async () => {
    await govern("staged", waved);
    put(`${staged}/v1`);
    await settles("complete", "v1,v1,v1");
    put(`${staged}/v2`);
    await settles("awaiting-promotion", "v1,v2,v1");
    await home.master.client.call(methods.setAttributes, { path: staged, set: { "revision.main": "v2" } });
    await us.until("us has v2", async () => (await rowAt(us, `${staged}/v2`))?.readyOn.length === 1);
    for (const site of [eu, us]) {
      await site.until(
        "main keeps to the wave",
        async () => (await commitAt(site, staged, "main")) === (await commitAt(site, staged, "prod")),
      );
    }
    assert.match(await (await fetch(`${home.master.http}/rollouts`)).text(), /awaiting-promotion.*Promote/s);
    await assert.rejects(steer("promote", { version: "v1" }), { code: "version-mismatch" });
    await steer("pause");
    await steer("promote", { version: "v2", wave: 1 });
    await settles("paused", "v1,v2,v1");
    await steer("resume");
    await settles("complete", "v2,v2,v2");
    const events = home.master.master.notices.newest.flatMap((each) =>
      each.kind === "rollout" && each.path === `${staged}/v2` ? each.event : [],
    );
    assert.deepEqual(
      events.filter((event) => event !== "waiting"),
      ["started", "paused", "promoted", "resumed", "switched"],
    );
    assert.ok(events.includes("waiting"));
  });

  it("stops a rollout that a site has rolled back while it was cut off, and takes the canary back on abort", async () => {
    put(`${staged}/v3`);
    await settles("awaiting-promotion", "v2,v3,v2");
    cut.add("eu");
    await eu.master.client.call(methods.setAlias, { path: name, target: `${staged}/v2`, rollback: true, check: true });
    cut.clear();
    await settles("failed", "v2,v2,v2");
    assert.equal((await home.master.client.call(methods.siteReports, {})).sites[0]?.state, "behind");
    await steer("resume", {}, eu);
    await settles("awaiting-promotion", "v2,v3,v2");
    await steer("abort");
    await settles("complete", "v2,v2,v2");
  });

  it("leaves a site that the policy does not drive on its version, until it does", async () => {
    const { waves: _, ...policy } = waved;
    await govern("staged", { ...policy, sites: ["eu"] });
    put(`${staged}/v4`);
    await settles("complete", "v4,v4,v2");
    const { steps } = await home.master.client.call(methods.planPolicies, { policy: { name: "staged", ...policy } });
    assert.deepEqual(
      steps.flatMap(({ model, site }) => (model === staged ? (site ?? []) : [])),
      ["us"],
    );
    await govern("staged", policy);
    await settles("complete", "v4,v4,v4");
  });

  it("keeps the files of a served version that home has deleted", async () => {
    await steer("pause", {}, us);
    const commit = await commitAt(us, staged, "prod");
    put(`${staged}/v5`);
    await settles("paused", "v5,v5,v4");
    await home.master.client.call(methods.remove, { path: `${staged}/v4`, recursive: true });
    for await (const _ of us.master.client.openStream(methods.sync, { path: staged, recursive: true }));
    assert.equal(await commitAt(us, staged, "prod"), commit);
    await steer("resume", {}, us);
    await settles("complete", "v5,v5,v5");
  });

  it("holds the names of a restored site until home moves them again", async () => {
    cut.add("eu");
    put(`${staged}/v6`);
    await home.until("eu misses v6", async () => (await served()) === "v6,v5,v6");
    // A backup lacks the record of the cluster that is restored from it.
    await eu.master.master.close();
    await eu.master.journal.propose(
      encodeCommand({ kind: "set-setting", key: "restore/hold", value: null, timeMs: 0 }),
    );
    await eu.master.restart({ samePort: true });
    cut.clear();
    await settles("paused", "v6,v5,v6");
    put(`${staged}/v7`);
    await settles("complete", "v7,v7,v7");
  });

  /** A model of its own, whose `prod` has served each of the first versions everywhere. */
  const begin = async (t: TestContext, id: string, versions: number) => {
    const model = `/models/acme/${id}`;
    const path = `${model}@prod`;
    const policy = { match: [model], to: "all", keep: 2, alias: "prod" };
    const status = async () => (await home.master.client.call(methods.rollouts, { path })).rollouts[0];
    const shows = (state: string, expected: string) =>
      home.until(`${id} is ${state} at ${expected}`, async () => {
        const now = await status();
        return now?.state === state && now.rows.map(({ serving }) => serving?.path.slice(-2)).join() === expected;
      });
    const publish = async (version: string): Promise<void> => {
      put(`${model}/${version}`);
      await shows("complete", [version, version, version].join());
    };
    await govern(id, policy);
    t.after(async () => {
      await home.master.client.call(methods.removePolicy, { name: id });
      await home.master.client.call(methods.removeAlias, { path });
    });
    for (let i = 1; i <= versions; i++) await publish(`v${i}`);
    return {
      model,
      path,
      shows,
      /** Publishes a version while the name is paused. */
      held: async (version: string) => {
        put(`${model}/${version}`);
        await home.until(`${version} is held`, async () => {
          const now = await status();
          return now?.state === "paused" && now.next?.path === `${model}/${version}`;
        });
      },
      status,
      addWave: (...later: string[]) =>
        govern(id, { ...policy, waves: ["eu", ...later].map((site) => ({ sites: [site] })) }),
      set: (alias: string, version: string, rollback = false, at = home) =>
        at.master.client.call(methods.setAlias, { path: `${model}@${alias}`, target: `${model}/${version}`, rollback }),
    };
  };

  it("keeps a site's rollback when another name is resumed there", async (t) => {
    const { model, path, set, shows } = await begin(t, "two-names", 2);
    await set("stable", "v1");
    await eu.until("eu has stable", async () => (await targetAt(eu, `${model}@stable`)) !== undefined);
    await set("prod", "v1", true, eu);
    for (const action of ["pause", "resume"] as const) await steer(action, { path: `${model}@stable` }, eu);
    assert.equal((await eu.master.client.call(methods.rollouts, { path })).rollouts[0]?.rejected.length, 1);
    await steer("resume", { path }, eu);
    await shows("complete", "v2,v2,v2");
  });

  it("takes a paused site back in a rollback, and no further forward", async (t) => {
    const { model, path, set, shows } = await begin(t, "paused-site", 2);
    await steer("pause", { path }, us);
    await set("prod", "v1", true);
    await shows("complete", "v1,v1,v1");
    put(`${model}/v3`);
    await shows("paused", "v3,v3,v1");
  });

  it("aborts a version that was published during a pause", async (t) => {
    const { path, held, shows } = await begin(t, "paused", 1);
    await steer("pause", { path });
    await held("v2");
    await steer("abort", { path, version: "acme/paused/v2" });
    await steer("resume", { path });
    await shows("complete", "v1,v1,v1");
  });

  it("ends the wait for a version that is queued behind a paused rollout", async (t) => {
    const { model, path, shows, addWave } = await begin(t, "queued", 1);
    await addWave();
    put(`${model}/v2`);
    await shows("awaiting-promotion", "v1,v2,v1");
    await steer("pause", { path });
    put(`${model}/v3`);
    assert.match(await waitFor(model, "v3"), /^held: .*rollout of v2: .* has paused it/);
    await steer("abort", { path });
  });

  it("does not let a skipped version past the waves when its successor is deleted", async (t) => {
    const { model, path, shows, held, addWave } = await begin(t, "skipped", 1);
    await steer("pause", { path });
    for (const version of ["v2", "v3"]) await held(version);
    await steer("resume", { path });
    await shows("complete", "v3,v3,v3");
    await addWave();
    await home.master.client.call(methods.remove, { path: `${model}/v3`, recursive: true });
    await shows("awaiting-promotion", "v1,v2,v1");
    await steer("abort", { path });
  });

  it("starts again at the first wave when the version is overwritten", async (t) => {
    const { model, path, shows, status, addWave } = await begin(t, "overwritten", 1);
    await addWave("us");
    put(`${model}/v2`);
    await shows("awaiting-promotion", "v1,v2,v1");
    const approved = (await status())?.next?.commit;
    await steer("promote", { path, version: approved });
    await shows("awaiting-promotion", "v1,v2,v2");
    home.put(`${model}/v2/model.safetensors`, safetensors([3000]));
    const commit = await commitAt(home, `${model}/v2`, "main");
    await shows("awaiting-promotion", "v1,v2,v1");
    assert.equal(await commitAt(eu, model, "prod"), commit);
    await assert.rejects(steer("promote", { path, version: approved }), { code: "version-mismatch" });
    const events = home.master.master.notices.newest.flatMap((each) =>
      each.kind === "rollout" && each.commit === commit ? each.event : [],
    );
    assert.deepEqual([...new Set(events)], ["started", "waiting"]);
    await steer("promote", { path, version: commit, full: true });
    await shows("complete", "v2,v2,v2");
  });

  it("refuses to remove an alias that its policy would recreate past a pause or a wave", async (t) => {
    const { path, shows, held, addWave } = await begin(t, "removed", 1);
    const isRefused = (message: RegExp) =>
      assert.rejects(home.master.client.call(methods.removeAlias, { path }), { code: "invalid", message });
    await steer("pause", { path });
    await held("v2");
    await isRefused(/policy removed .* pause/);
    await addWave();
    await steer("resume", { path });
    await shows("awaiting-promotion", "v1,v2,v1");
    await isRefused(/policy removed .* waves/);
  });

  it("does not report a rejected version as rolled out, although an alias still serves it", async (t) => {
    const { model, set } = await begin(t, "rejected", 2);
    await set("beta", "v2");
    await set("beta", "v1", true);
    assert.match(await waitFor(model, "v2"), /^held: .* rejected this version/);
  });

  it("says in a plan what the alias would wait for", async (t) => {
    const { model, shows, addWave } = await begin(t, "planned", 1);
    const waits = async (request = {}) =>
      (await home.master.client.call(methods.planPolicies, request)).steps
        .flatMap((step) => (step.model === model && step.kind === "wait" ? step.reason : []))
        .join();
    await addWave();
    put(`${model}/v2`);
    await shows("awaiting-promotion", "v1,v2,v1");
    assert.match(await waits(), /wave 1 \(eu\) serves it/);
    const edit = { policy: { name: "planned", match: [model], to: "all", alias: "prod" } };
    assert.match(await waits(edit), /wave 1 \(eu\) serves it/);
    assert.deepEqual((await home.master.client.call(methods.planPolicies, edit)).changes, [
      "this removes from the policy: --keep 2, the wave eu (approval)",
      "the running rollout of v2 as acme/planned@prod keeps the waves that it started with: eu (approval)",
    ]);
  });

  it("does not wait for a site whose workers do not match, which loads first only if it has cached the name", async (t) => {
    const model = "/models/acme/unmatched";
    const { path, shows } = await begin(t, "unmatched", 0);
    await govern("unmatched", {
      match: [model],
      to: "all",
      siteTo: "region=none",
      alias: "prod",
      waitForSitesMs: 600_000,
    });
    const serves = (site: MemoryCluster, version: string) =>
      site.until(`prod is ${version}`, async () => (await targetAt(site, path)) === `${model}/${version}`);
    const copies = async (site: MemoryCluster, version: string) =>
      (await rowAt(site, `${model}/${version}`))?.readyOn.length;
    put(`${model}/v1`);
    await serves(eu, "v1");
    await eu.master.client.call(methods.load, { path: `${model}/v1`, to: "all" });
    await eu.until("eu has v1", async () => (await copies(eu, "v1")) === 1);
    put(`${model}/v2`);
    await serves(eu, "v2");
    assert.equal(await copies(eu, "v2"), 1);
    await shows("complete", "v2,v2,v2");
    assert.equal(await copies(us, "v2"), 0);
  });

  it("does not call a rollback complete under a new leader that has not heard from a site", async (t) => {
    const { set, shows } = await begin(t, "unheard", 2);
    t.after(() => cut.clear());
    cut.add("us");
    await set("prod", "v1", true);
    await home.master.restart({ samePort: true });
    await shows("progressing", "v1,v1,");
    cut.clear();
    await shows("complete", "v1,v1,v1");
  });

  it("does not wait for a site without workers, whose name moves once a worker has the version", async () => {
    invited.push({ name: "idle", paths: [staged as Path] });
    const idle = await startSite("idle", staged, []);
    await idle.until("it has the name", async () => (await targetAt(idle, name)) === `${staged}/v7`);
    await govern("staged", { match: [staged], to: "all", alias: "prod", waitForSitesMs: 600_000 });
    put(`${staged}/v8`);
    await idle.until("it has the order", async () => {
      const [status] = (await idle.master.client.call(methods.rollouts, { path: name })).rollouts;
      return status?.rows[0]?.state === "skipped";
    });
    assert.deepEqual([await targetAt(home, name), await targetAt(idle, name)], [`${staged}/v8`, `${staged}/v7`]);
    await idle.addWorker();
    await idle.until("it serves v8", async () => (await targetAt(idle, name)) === `${staged}/v8`);
  });

  it("resolves aliases after a restart while home is down", async () => {
    const commit = await commitAt(home, chat, "prod");
    await home.stopMaster();
    await us.master.restart({ samePort: true });
    await us.until("the cache is known", async () => (await rowAt(us, `${chat}/v3`))?.readyOn.length === 1);
    assert.equal(await commitAt(us, chat, "prod"), commit);
  });
});

describe("a site's policy with an alias below home's paths", () => {
  const policy = { name: "own", to: "all", alias: "local" };
  const refusal = { code: "denied", message: /home sets the aliases/ };
  const start = async (t: TestContext, cut = new Set<string>()) => {
    const fleet = await FollowingFleet.start([{ name: "eu", paths: ["/models" as Path] }], cut);
    t.after(() => fleet.close());
    const site = await fleet.startSite("eu", "/models");
    const { client } = site.master;
    const plan = (pattern: string) => client.call(methods.planPolicies, { policy: { ...policy, match: [pattern] } });
    const isRefused = (pattern: string) =>
      plan(pattern).then(
        () => false,
        (error: Error) => refusal.message.test(error.message),
      );
    return {
      home: fleet.home,
      site,
      joined: () => site.until("home's paths are reserved", () => isRefused("/models/acme/other")),
      /** Sets the policy, and waits until it has moved the alias. */
      moves: async (pattern: string, model: string, version: string): Promise<void> => {
        await plan(pattern);
        await client.call(methods.setPolicy, { ...policy, match: [pattern] });
        await site.until(`local is ${version}`, async () => {
          const { aliases } = await client.call(methods.aliases, {});
          return aliases.find(({ path }) => path === `${model}@local`)?.target.path === `${model}/${version}`;
        });
      },
    };
  };

  it("moves an alias from before the cluster joined, and no other", async (t) => {
    const cut = new Set(["eu"]);
    const { home, site, joined, moves } = await start(t, cut);
    const { client } = site.master;
    for (const [i, version] of ["v1", "v2"].entries()) {
      home.put(`${chat}/${version}/config.json`, "{}");
      home.put(`${chat}/${version}/model.safetensors`, safetensors([1000 + i]));
    }
    await client.call(methods.setAlias, { path: `${chat}@local`, target: `${chat}/v1` });
    cut.clear();
    await joined();
    await assert.rejects(client.call(methods.setPolicy, { ...policy, match: [chat], alias: "prod" }), refusal);
    await moves(chat, chat, "v2");
  });

  it("moves an alias in the site's own mount below the pattern", async (t) => {
    const { site, joined, moves } = await start(t);
    const model = "/models/own/chat";
    await joined();
    await assert.rejects(site.master.client.call(methods.setPolicy, { ...policy, match: ["/models/*/chat"] }), refusal);
    await using client = connect({ masters: site.masters, clock: site.master.clock });
    await client.mount("/models/own", "workers://", { options: { copies: "1" } });
    await client.write(`${model}/v1/config.json`, Buffer.from("{}"));
    await client.write(`${model}/v1/model.safetensors`, safetensors([1000]));
    await moves("/models/*/chat", model, "v1");
  });
});
