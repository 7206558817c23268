/** A cluster in memory over a fake Hub: callers' tokens, outages, deletions, settings and policies. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { type TestContext, test } from "node:test";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { MiB } from "../../base/units.ts";
import { addHook, incomingHook, postToHook } from "../../testing/fixtures/hooks.ts";
import { startFakeHub } from "../../testing/hub/fake-hub.ts";
import { startMemoryGateways } from "../../testing/memory/gateways.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";

const weights = randomBytes(5 * MiB);
const repository = "/hub/models--acme--m";

type Setup = { readonly clusterToken?: "good" | "other"; readonly featureLevel?: number };

async function drain(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items);
}

async function start(context: TestContext, { clusterToken, ...level }: Setup = {}) {
  const hub = await startFakeHub();
  const commit = hub.addCommit("acme/m", { "config.json": "{}", "model.gguf": weights });
  const disk = new MemoryDisk();
  const file = await disk.open("/token", "create");
  await file.write(Buffer.from(hub.tokens[clusterToken ?? "good"]), 0);
  await file.close();
  const settings = { ...hubSettingsDefault, endpoint: hub.endpoint, ...(clusterToken && { tokenFile: "/token" }) };
  const limits = {
    housekeeping: { intervalMs: 20 },
    hubMonitor: { sweepMs: 20, checkMs: 20 },
    publishing: { quietMs: 10 },
  };
  const world = await startMemoryGateways({
    ...level,
    disk,
    hub: settings,
    hubOrigin: settings,
    limits,
    workers: [{}],
  });
  context.after(async () => {
    await world.close();
    await hub.close();
  });
  const { client, cluster } = world;
  const get = async (path: string, token?: string) => {
    const response = await fetch(world.hub + path, {
      headers: token === undefined ? {} : { authorization: `Bearer ${token}` },
    });
    return { status: response.status, body: Buffer.from(await response.arrayBuffer()) };
  };
  const load = async (name: string, options: { pin?: boolean; hubToken?: string } = {}) => {
    const { path } = await client.resolveModel(name, options);
    assert.equal((await (await client.load(path, options)).done()).state, "succeeded");
    return path;
  };
  const restart = async () => {
    await cluster.master.restart({ samePort: true });
    await cluster.until("the worker is back", async () => (await client.workers()).workers.length > 0);
  };
  const mayRead = (path: string) =>
    client.authorize(path, { to: "bytes" }).then(
      () => true,
      () => false,
    );
  return { hub, commit, client, cluster, get, load, restart, mayRead };
}

for (const trait of [{ gated: "manual" }, { private: true }] as const) {
  for (const setup of [{}, { clusterToken: "other" }] as const) {
    const title = `${Object.keys(trait)} model, cluster token ${"clusterToken" in setup ? "without access" : "absent"}`;
    test(`${title}: the mirror fetches it with the caller's token, and still checks every caller`, async (context) => {
      const { hub, get } = await start(context, setup);
      hub.setTraits("acme/m", trait);
      const path = "/acme/m/resolve/main";
      assert.ok((await get(`${path}/model.gguf`, hub.tokens.good)).body.equals(weights));
      assert.equal(String((await get(`${path}/config.json`, hub.tokens.good)).body), "{}");
      for (const token of [undefined, hub.tokens.other, hub.tokens.invalid]) {
        assert.ok([401, 403, 404].includes((await get(`${path}/config.json`, token)).status));
      }
      for (const { headers } of hub.requestsOf({ server: "cdn" })) assert.equal(headers.authorization, undefined);
    });

    test(`${title}: a load needs the caller's token, even when the model is cached`, async (context) => {
      const { hub, client, load } = await start(context, setup);
      hub.setTraits("acme/m", trait);
      await assert.rejects(client.resolveModel("acme/m"), /HF_TOKEN/);
      await load("acme/m", { hubToken: hub.tokens.good });
      await assert.rejects(client.resolveModel("acme/m"), /HF_TOKEN/);
      await assert.rejects(client.resolveModel("acme/m", { hubToken: hub.tokens.other }));
    });
  }
}

test("a caller's token is used for no other repository, and not at all if the cluster's suffices", async (context) => {
  const { hub, load } = await start(context, { clusterToken: "good" });
  hub.setTraits("acme/m", { gated: "auto" });
  hub.addCommit("acme/theirs", { "model.gguf": "theirs" });
  hub.setTraits("acme/theirs", { gated: "auto" });
  hub.setReaders("acme/theirs", [hub.tokens.other]);
  for (const name of ["acme/theirs", "acme/m"]) await load(name, { hubToken: hub.tokens.other });
  const sent = hub.requests.filter(({ headers }) => headers.authorization === `Bearer ${hub.tokens.other}`);
  assert.ok(sent.length > 0);
  for (const { path } of sent) assert.match(path, /acme\/theirs/);
});

test("a download with a caller's token survives expired URLs, a revoked token and a new leader", async (context) => {
  const { hub, get, restart } = await start(context);
  hub.addCommit("acme/m", { "a.json": "a", "b.json": "b" });
  hub.setTraits("acme/m", { gated: "auto" });
  hub.setReaders("acme/m", [hub.tokens.good, hub.tokens.other]);
  const file = (name: string, token: string) => get(`/acme/m/resolve/main/${name}`, token);
  assert.equal((await file("config.json", hub.tokens.other)).status, 200);
  assert.equal((await file("config.json", hub.tokens.good)).status, 200);
  hub.setReaders("acme/m", [hub.tokens.good]);
  assert.equal(String((await file("a.json", hub.tokens.good)).body), "a");
  const release = hub.hold({ server: "cdn" });
  const arrived = hub.arrival({ server: "cdn" });
  const large = file("model.gguf", hub.tokens.good);
  await arrived;
  hub.expireSignedUrls();
  release();
  assert.ok((await large).body.equals(weights));
  await restart();
  let answer = await file("b.json", hub.tokens.good);
  // Hub clients retry a 429.
  for (let tries = 0; answer.status === 429 && tries < 5; tries++) answer = await file("b.json", hub.tokens.good);
  assert.equal(String(answer.body), "b");
});

test("after a restart during an outage, public models stay readable and gated ones do not become so", async (context) => {
  const { hub, client, load, restart, mayRead } = await start(context);
  hub.addCommit("acme/gated", { "model.gguf": "gated" });
  hub.setTraits("acme/gated", { gated: "auto" });
  const [open, gated] = [await load("acme/m"), await load("acme/gated", { hubToken: hub.tokens.good })];
  // A silent Hub is the harder case: nothing fails quickly.
  hub.inject({ kind: "silence" }, {}, Number.POSITIVE_INFINITY);
  await restart();
  const refused = assert.rejects(
    client.authorize(gated, { to: "bytes" }),
    /is gated or private, and the Hub.* does not respond/,
  );
  assert.equal(await mayRead(open), true);
  await refused;
  assert.equal((await client.resolveModel("acme/m")).path, open);
});

for (const setup of [{}, { clusterToken: "good" }] as const) {
  test(`pinned commits outlive their repository, and the operator is warned (${JSON.stringify(setup)})`, async (context) => {
    const { hub, commit, client, cluster, get, load, restart, mayRead } = await start(context, setup);
    const other = hub.addCommit("acme/m", { "config.json": "[]" }, { branch: "next" });
    const [pinned, unpinned] = [await load("acme/m", { pin: true }), await load("acme/m@next")];
    hub.deleteRepository("acme/m");
    await restart();
    await cluster.until(
      "it is noticed without a reader",
      async () => (await client.cluster()).hubWarnings !== undefined,
    );
    assert.match(String((await client.cluster()).hubWarnings), /acme\/m was deleted from the Hub/);
    assert.match(
      await (await fetch(`${cluster.master.http}/metrics`)).text(),
      /^headpond_master_hub_repositories_missing 1$/m,
    );
    const failures = cluster.master.master.notices.newest.filter((notice) => notice.kind === "failed");
    assert.deepEqual(
      failures.map(({ path }) => path),
      [repository],
    );
    // A sync must not remove what the Hub no longer lists.
    await drain(client.sync(repository, { recursive: true })).catch(() => {});
    await drain(client.sync(`${repository}/refs/main`));
    for (const revision of ["main", commit])
      assert.ok((await get(`/acme/m/resolve/${revision}/model.gguf`)).body.equals(weights));
    assert.equal(await load("acme/m"), pinned);
    assert.equal(await mayRead(unpinned), false);
    assert.equal((await get(`/acme/m/resolve/${other}/config.json`)).status, 404);
    await client.pin(pinned, false);
    await cluster.until("the warning ends", async () => (await client.cluster()).hubWarnings === undefined);
    assert.equal(await mayRead(pinned), false);
  });
}

test("a pinned model that becomes gated, or is shown to be private, is no longer public", async (context) => {
  const { hub, client, load, restart, mayRead } = await start(context);
  hub.addCommit("acme/secret", { "model.gguf": "secret" });
  const [gated, secret] = [await load("acme/m", { pin: true }), await load("acme/secret", { pin: true })];
  hub.setTraits("acme/m", { gated: "auto" });
  hub.setTraits("acme/secret", { private: true });
  await restart();
  await client.authorize(secret, { to: "bytes", token: hub.tokens.good });
  assert.deepEqual([await mayRead(gated), await mayRead(secret)], [false, false]);
});

test("the masters' settings replace those of the client that mounted the Hub, and pins stay", async (context) => {
  const { hub, client, cluster } = await start(context, { clusterToken: "good" });
  const { id } = await client.mount("/hub", "hf://", {
    readOnly: true,
    options: { sync: "1m", endpoint: hub.endpoint },
  });
  await client.pin("/hub");
  const mount = async () => (await client.mounts()).find(({ path }) => path === "/hub");
  await cluster.until("the token file is used", async () => (await mount())?.options["token"] === "file:/token");
  assert.deepEqual([(await mount())?.id, (await client.stat("/hub")).pinned], [id, true]);
  const theirs = { readOnly: true, replaces: true, options: { sync: "1m", endpoint: hub.endpoint } };
  await assert.rejects(client.mount("/hub", "hf://", theirs), { code: "already-exists" });
});

test("/refs has the Hub's tags and branches beside aliases, and aliases resolve as revisions", async (context) => {
  const { hub, commit, client, get } = await start(context);
  const next = hub.addCommit("acme/m", { "config.json": "[]" }, { branch: "next" });
  hub.addTag("acme/m", "v1.0", commit);
  const { path } = await client.resolveModel("acme/m@next");
  for (const alias of [`${repository}@prod`, "/models/ours/chat@prod"]) await client.aliases.set(alias, path);
  type Refs = Record<string, { ref: string; targetCommit: string }[]>;
  const { branches = [], tags = [] } = JSON.parse(String((await get("/api/models/acme/m/refs")).body)) as Refs;
  assert.deepEqual(Object.fromEntries([...branches, ...tags].map(({ ref, targetCommit }) => [ref, targetCommit])), {
    "refs/heads/main": commit,
    "refs/heads/next": next,
    "refs/heads/prod": next,
    "refs/tags/v1.0": commit,
  });
  for (const model of ["acme/m", "ours/chat"]) {
    for (const revision of ["prod", next])
      assert.equal(String((await get(`/${model}/resolve/${revision}/config.json`)).body), "[]");
  }
});

test("a policy for a Hub repository follows main, also backwards, and ignores pull requests", async (context) => {
  const { hub, client, cluster, load } = await start(context);
  const first = hub.addCommit("acme/p", { "config.json": "{}", "model.onnx": "1" });
  const { repository: series = "" } = await client.resolveModel("acme/p");
  await client.policies.set("p", { match: [series], to: "all", alias: "prod" });
  const leadsTo = (commit: string) =>
    cluster.until(`prod is ${commit}`, async () => (await client.aliases.list())[0]?.target.commit === commit);
  await leadsTo(first);
  const proposed = hub.addCommit("acme/p", { "model.onnx": "2" }, { branch: "refs/pr/1" });
  await load("acme/p@refs/pr/1");
  const versions = await client.policies.versions({ path: series });
  assert.match(versions.find(({ commit }) => commit === proposed)?.reason ?? "", /follows main/);
  for (const commit of [hub.addCommit("acme/p", { "model.onnx": "3" }), first]) {
    hub.setBranch("acme/p", "main", commit);
    await drain(client.sync(series, { recursive: true }));
    await drain(client.sync(`${series}/refs/main`));
    await leadsTo(commit);
  }
  assert.ok((await client.aliases.list())[0]?.history.every(({ to }) => to.commit !== proposed));
});

test("a webhook finds a repository under its former name and in another case", async (context) => {
  const { hub, client, cluster } = await start(context);
  hub.rename("acme/m", "Corp/New");
  hub.addAlias("corp/new", "Corp/New");
  for (const name of ["acme/m", "corp/new"]) await client.resolveModel(name);
  await client.mount("/one", "hf://acme/m", { options: { endpoint: hub.endpoint } });
  await addHook(cluster.master, "hub", incomingHook("hub", "/"));
  const commit = hub.addCommit("Corp/New", { "config.json": "new" });
  const event = { event: { action: "update", scope: "repo.content" }, repo: { type: "model", name: "Corp/New" } };
  await cluster.until("the mount of the former name has moved", async () => {
    assert.ok((await postToHook(cluster.master, "hub", event)).ok);
    return (await client.mounts()).some(({ root }) => root === `snapshots/${commit}`);
  });
  await cluster.until("the pulled repositories have moved", async () => {
    const refs = [repository, "/hub/models--corp--new"].map((path) =>
      client.stat(`${path}/refs/main`, { consistency: "local" }),
    );
    return (await Promise.all(refs)).every(({ etag }) => etag === commit);
  });
});

test("a commit that another owner has had published is not rolled out by a policy that follows main", async (context) => {
  const { hub, client, cluster } = await start(context);
  const old = hub.addCommit("acme/n", { "config.json": "{}", "model.safetensors": "old".padEnd(100) });
  hub.addTag("acme/n", "old", old);
  const main = hub.addCommit("acme/n", { "config.json": "{}", "model-00001-of-00002.safetensors": "half".padEnd(100) });
  const { path } = await client.resolveModel("acme/n@old");
  await client.resolveModel("acme/n");
  await client.policies.set("tag", { match: [path], to: "all", owner: "a" });
  await client.policies.set("main", { match: ["/hub/models--acme--n"], to: "all", alias: "prod" });
  const states = async (policy: string) =>
    (await client.policies.versions()).flatMap((each) => (each.policy === policy ? [[each.commit, each.state]] : []));
  await cluster.until("the tag is ready", async () => (await states("tag"))[0]?.[1] === "ready");
  assert.deepEqual(Object.fromEntries(await states("main")), { [old]: "waiting", [main]: "waiting" });
  assert.deepEqual(await client.aliases.list(), []);
});
