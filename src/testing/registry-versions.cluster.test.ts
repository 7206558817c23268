/** A store that keeps earlier commits: rollbacks, new tags, and tags as versions. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../base/path.ts";
import { Random } from "../base/random.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { type Site } from "../master/follow/desired-state.ts";
import { safetensors } from "./fixtures/weight-files.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { testSeed } from "./seed.ts";
import { FollowingFleet } from "./sites/following-fleet.ts";
import { pushImage } from "./under-stores/archives.ts";
import { digestOf, FakeRegistry } from "./under-stores/fake-registry.ts";
import { load, name, path, read, start, untilServed } from "./under-stores/registry-cluster.ts";

const weights = (version: number) => safetensors([1000], version);
const files = (version: number) => ({ "config.json": "{}", "model.safetensors": weights(version) });
const vocabulary = "words ".repeat(200_000);
const policy = { match: [path], to: "all", alias: "prod", keep: 2 };
const served = `${path}@prod/model.safetensors`;

async function rollBack(client: HeadpondClient): Promise<void> {
  const [alias] = await client.aliases.list();
  await client.aliases.set(`${path}@prod`, path, { commit: alias?.history.at(-1)?.from?.commit ?? "", rollback: true });
}

for (const origin of ["a registry", "the Hub"]) {
  test(`an earlier commit that no worker has is loaded from ${origin}, by its alias and by its id`, async (context) => {
    const { registry, client, mount } = await start(context);
    const hub = await startFakeHub();
    context.after(() => hub.close());
    const push = (version: number) =>
      origin === "the Hub" ? hub.addCommit("acme/chat", files(version)) : registry.push(name, files(version));
    push(1);
    await (origin === "the Hub"
      ? client.mount(path, "hf://acme/chat", { options: { endpoint: hub.endpoint, sync: "always" } })
      : mount());
    const { commit } = await client.revision(path, "main");
    await client.aliases.set(`${path}@prod`, path);
    push(2);
    assert.notEqual((await client.revision(path, "main")).commit, commit);
    await load(client, `${path}@prod`);
    assert.equal((await client.stat(served)).cachedBytes, weights(1).length);
    assert.equal((await client.stat(`${path}/model.safetensors`)).cachedBytes, 0);
    const resolved = await client.resolveModel(`acme/chat@${commit}`);
    await load(client, resolved.path);
    assert.ok((await read(client, `${resolved.path}/model.safetensors`)).equals(weights(1)));
  });
}

test("after a rollback, a policy loads the earlier commit onto a new worker and at a new site", async (context) => {
  const registry = await FakeRegistry.start();
  const invited: Site[] = [];
  const fleet = await FollowingFleet.start(invited);
  context.after(() => fleet.close().finally(() => registry.close()));
  const { home } = fleet;
  await using client = connect({ masters: home.masters });
  registry.push(name, files(1));
  await client.mount(path, `oci://${registry.host()}/${name}`, { options: { plainHttp: "true", sync: "always" } });
  await client.policies.set("chat", policy);
  await untilServed(home, client, served, weights(1));
  registry.push(name, files(2));
  await untilServed(home, client, served, weights(2));
  await rollBack(client);
  await untilServed(home, client, served, weights(1));
  invited.push({ name: "far", paths: ["/models/acme" as Path] });
  await home.addWorker();
  for (const cluster of [home, await fleet.startSite("far", "/models/acme")]) {
    await using local = connect({ masters: cluster.masters });
    await cluster.until("every worker has prod", async () => {
      const [model] = await local.models({ path: `${path}@prod` }).catch(() => []);
      return model?.places.filter(({ state }) => state === "READY").length === cluster.workers.length;
    });
    assert.ok((await read(local, served)).equals(weights(1)));
  }
});

test("a new tag in a mount's URI is rolled out, and keeps the cache and the rollback", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  for (const version of [1, 2]) registry.push(`acme/chat:v${version}`, { ...files(version), "words.txt": vocabulary });
  await mount({ sync: "never" }, "v1");
  await load(client, path);
  await client.policies.set("chat", policy);
  await untilServed(cluster, client, served, weights(1));
  await assert.rejects(mount({ sync: "never" }, "v9"), /no manifest v9/);
  await assert.rejects(mount({}, "*"), { code: "already-exists" });
  await mount({ sync: "never" }, "v2");
  await untilServed(cluster, client, served, weights(2));
  assert.deepEqual(
    registry.gets("storage", digestOf(vocabulary)).map(({ headers }) => headers.range),
    [`bytes=0-${vocabulary.length - 1}`],
  );
  await rollBack(client);
  await untilServed(cluster, client, served, weights(1));
});

test("a policy rolls out the newest tag, reads no old image, and passes over an unusable one", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  const push = (tag: string, version: number) =>
    pushImage(registry, `acme/chat:${tag}`, [
      { "models/config.json": "{}", "models/model.safetensors": weights(version) },
    ]);
  for (const [version, tag] of ["latest", "sha256-0a.sig", "v8", "v9"].entries()) push(tag, version);
  const imageBytes = push("v10", 10);
  await mount({}, "*");
  const names: string[] = [];
  for await (const entry of client.list(path)) names.push(entry.path.slice(path.length + 1));
  assert.deepEqual(names, ["v10", "v8", "v9"]);
  await client.policies.set("chat", { ...policy, match: [`${path}/*`], keep: 1 });
  await untilServed(cluster, client, served, weights(10));
  await load(client, (await client.resolveModel("acme/chat@prod")).path);
  assert.equal(registry.blobBytes, imageBytes);
  pushImage(registry, "acme/chat:v12", [{ "etc/hosts": "" }]);
  push("v11", 11);
  await untilServed(cluster, client, served, weights(11));
  await assert.rejects(load(client, `${path}/v12`), /no files in \/models/);
  assert.ok(
    (await read(client, `${(await client.resolveModel("acme/chat@v8")).path}/model.safetensors`)).equals(weights(2)),
  );
});

test("the bare name means the newest tag, and no name downloads the other images", async (context) => {
  const { registry, client, mount } = await start(context);
  const push = (tag: string) => pushImage(registry, `acme/chat:${tag}`, [{ "models/model.bin": tag }]);
  for (const tag of ["v8", "v9"]) push(tag);
  let bytes = push("v10");
  await mount({}, "*");
  assert.equal((await client.resolveModel("acme/chat")).path, `${path}/v10`);
  bytes += push("v11");
  assert.equal((await client.resolveModel("acme/chat")).path, `${path}/v11`);
  for (const revision of ["prod", "v12", "a".repeat(40)])
    await assert.rejects(client.revision(path, revision), { code: "not-found" });
  push("2026-12-22");
  await assert.rejects(load(client, "acme/chat"), /has all tags of a repository: name one/);
  assert.equal(registry.blobBytes, bytes);
});

test("further tags of an image neither hold up its rollout nor survive its rollback", async (context) => {
  const random = new Random(testSeed());
  const { registry, cluster, client, mount } = await start(context);
  const push = (tag: string, version: number) => registry.push(`acme/chat:${tag}`, files(version));
  push("1.1.0", 1);
  await mount({}, "*");
  await client.policies.set("chat", policy);
  await untilServed(cluster, client, served, weights(1));
  const settled = async () => (await client.rollouts.list({ path: `${path}@prod` }))[0];
  for (const version of [2, 3]) {
    const groups = [[`1.${version}.0`, `1.${version}`], [`1.${version}.0-rc1`], [`1.${version}.1`]];
    for (const tags of random.shuffle(groups)) {
      for (const tag of tags) push(tag, version);
      await untilServed(cluster, client, served, weights(version));
    }
    await cluster.until(
      "prod has the newest tag",
      async () => (await settled())?.serving?.path === `${path}/1.${version}.1`,
    );
    assert.deepEqual((await client.policies.list())[0]?.problems, []);
  }
  await client.aliases.set(`${path}@prod`, (await settled())?.previous?.path ?? "", { rollback: true });
  push("1.4.0", 3);
  assert.ok(
    (await read(client, `${(await client.resolveModel("acme/chat")).path}/model.safetensors`)).equals(weights(2)),
  );
  await cluster.until("the new tag is rejected", async () =>
    /rejected/.test(String((await client.policies.list())[0]?.problems)),
  );
  assert.ok((await read(client, served)).equals(weights(2)));
});

for (const tags of [
  ["1.2.1", "1.2"],
  ["1.2", "1.2.1"],
]) {
  test(`a rollback finds the earlier image after a new one was tagged ${tags.join(" and ")}`, async (context) => {
    const { registry, cluster, client, mount } = await start(context);
    registry.push("acme/chat:1.2", files(1));
    await mount({}, "*");
    await client.policies.set("chat", policy);
    await untilServed(cluster, client, served, weights(1));
    registry.push("acme/chat:1.2.0", files(1));
    for (const tag of tags) {
      registry.push(`acme/chat:${tag}`, files(2));
      await untilServed(cluster, client, served, weights(2));
    }
    await cluster.until("the rollback leads to 1.2.0", async () => {
      const [status] = await client.rollouts.list({ path: `${path}@prod` });
      return status?.serving?.path === `${path}/1.2.1` && status.previous?.path === `${path}/1.2.0`;
    });
    await client.aliases.set(`${path}@prod`, `${path}/1.2.0`, { rollback: true });
    assert.ok((await read(client, served)).equals(weights(1)));
  });
}

test("the bare name passes over a tag until its registry allows it, and says why", async (context) => {
  const { registry, client, mount } = await start(context);
  for (const version of [1, 2]) registry.push(`acme/chat:v${version}`, files(version));
  const refuse = (tags: RegExp): void => {
    const errors = [{ code: "PROJECTPOLICYVIOLATION", message: "the image has no signature" }];
    registry.intercept = ({ url }, response) =>
      tags.test(String(url)) && !!response.writeHead(412).end(JSON.stringify({ errors }));
  };
  refuse(/manifests\/v/);
  await mount({}, "*");
  await assert.rejects(client.resolveModel("acme/chat"), /no signature/);
  refuse(/manifests\/v2/);
  assert.match((await client.resolveModel("acme/chat")).warning ?? "", /means v1, because v2 .*no signature/);
  registry.intercept = () => false;
  assert.equal((await client.resolveModel("acme/chat")).path, `${path}/v2`);
});

test("a repeated request to mount an image gets the first one's answer", async (context) => {
  const { registry, client } = await start(context);
  pushImage(registry, name, [{ "models/config.json": "{}" }]);
  const request = { update: true, requestId: "once", options: { plainHttp: "true" } };
  const mount = () => client.mount(path, `oci://${registry.host()}/${name}`, request);
  assert.equal((await mount()).id, (await mount()).id);
});

test("a site makes home download no tag that its policy does not keep", async (context) => {
  const registry = await FakeRegistry.start();
  const fleet = await FollowingFleet.start([{ name: "far", paths: ["/models/acme" as Path] }]);
  context.after(() => fleet.close().finally(() => registry.close()));
  const sizes = [1, 2, 3].map((version) =>
    pushImage(registry, `acme/chat:v${version}`, [
      { "models/config.json": "{}", "models/model.safetensors": weights(version) },
    ]),
  );
  await using client = connect({ masters: fleet.home.masters });
  await client.mount(path, `oci://${registry.host()}/acme/chat:*`, { options: { plainHttp: "true" } });
  await client.policies.set("chat", { ...policy, match: [`${path}/*`], keep: 1 });
  const far = await fleet.startSite("far", "/models/acme");
  await using local = connect({ masters: far.masters });
  await untilServed(far, local, served, weights(3));
  assert.equal(registry.blobBytes, sizes.at(-1));
});
