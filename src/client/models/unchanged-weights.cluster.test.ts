/** A version that changes only its configuration, in the cluster that publishes it and in those that read it. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { type TestContext, test } from "node:test";
import { present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import { manifestName } from "../../base/models/model-files.ts";
import { KiB } from "../../base/units.ts";
import { crc32 } from "../../io/hash/hash.ts";
import { clusterWithClient, localModel, modelFiles, weights } from "../../testing/fixtures/published.ts";
import type { MemoryClusterOptions } from "../../testing/memory/cluster.ts";

type Cluster = Awaited<ReturnType<typeof clusterWithClient>>;
const model = "/models/acme/chat";
const weightsOf = (version: string): string => `${model}/${version}/model.onnx`;
/** No sample finds the difference. */
const tuned = Buffer.from(weights).fill(7, 3_000_000, 3_000_008);

async function publishTwice(context: TestContext, prepare: (home: Cluster) => void = () => {}) {
  const home = await clusterWithClient(context);
  prepare(home);
  await home.client.publish(localModel(context).directory, "acme/chat");
  const second = await home.client.publish(localModel(context, { "config.json": '{"a":1}' }).directory, "acme/chat");
  return { home, second };
}

/** Another cluster that mounts the same bucket, and has v1 cached. */
async function reader(context: TestContext, home: Cluster, options: MemoryClusterOptions = {}): Promise<Cluster> {
  const other = await clusterWithClient(context, options);
  for (const name of [...Object.keys(modelFiles), manifestName]) {
    for (const key of [`acme/chat/v1/${name}`, `acme/chat/v2/${name}`]) {
      const etag = present((await home.client.stat(`/models/${key}`)).etag, key);
      other.cluster.put(`/models/${key}`, present(home.cluster.memory(model).peek(key), key), { etag });
    }
  }
  await assertServes(other, "v1");
  return other;
}

async function assertServes({ client }: Cluster, version: string, expected: Buffer = weights): Promise<void> {
  assert.equal((await (await client.load(`${model}/${version}`)).done()).state, "succeeded");
  await using file = await client.open(weightsOf(version));
  assert.ok(expected.equals(await file.read({ position: 0, length: file.sizeBytes })));
}

async function idOf({ client }: Cluster, version: string): Promise<string> {
  await using file = await client.open(weightsOf(version));
  return file.descriptor.id;
}

async function assertReuses(cluster: Cluster, version: string, id: string): Promise<void> {
  const before = cluster.store.originBytes();
  await assertServes(cluster, version);
  assert.equal(await idOf(cluster, version), id);
  assert.ok(cluster.store.originBytes() - before < 64 * KiB);
}

test("the store copies unchanged weights, and the cluster caches them once", async (context) => {
  const { home, second } = await publishTwice(context);
  assert.equal(second.copiedBytes, weights.length);
  assert.ok(home.store.originBytes() < weights.length * 0.02);
  await assertReuses(home, "v2", await idOf(home, "v1"));
  const { directory, save } = localModel(context);
  assert.equal((await home.client.publish(directory, "acme/chat", { copyUnchanged: false })).copiedBytes, 0);
  save("model.onnx", tuned);
  assert.partialDeepStrictEqual(await home.client.publish(directory, "acme/chat"), { version: "v4", copiedBytes: 0 });
  await assertServes(home, "v4", tuned);
});

test("weights that the store refuses to copy are uploaded, and still cached once", async (context) => {
  const { home, second } = await publishTwice(context, ({ store }) => {
    present(store.staging, "staging").stageCopy = () => Promise.reject(new HeadpondError("denied", "no copies"));
  });
  assert.equal(second.copiedBytes, 0);
  await assertReuses(home, "v2", await idOf(home, "v1"));
});

test("weights that the store copies wrongly are uploaded, and the publisher learns why", async (context) => {
  const { cluster, client } = await clusterWithClient(context);
  cluster.memory(model).copyOf = (bytes) => Buffer.from(bytes).reverse();
  const reasons: string[] = [];
  const options = { onRetry: ({ message }: Error) => void reasons.push(message) };
  const { directory } = localModel(context);
  for (const version of ["v1", "v2"])
    assert.equal((await client.publish(directory, `acme/chat@${version}`, options)).copiedBytes, 0);
  assert.ok(weights.equals(present(cluster.memory(model).peek("acme/chat/v2/model.onnx"), "the weights")));
  assert.match(reasons.join(), /are uploaded.*had other bytes than its source/);
});

test("another cluster and one that mounts it fetch the weights once, and keep them without the first version", async (context) => {
  const other = await reader(context, (await publishTwice(context)).home);
  const site = await clusterWithClient(context, { mounts: [], clusterId: "site" });
  await site.client.mount("/models", `headpond://${other.cluster.masters.join()}/models`);
  await assertServes(site, "v1");
  const before = other.store.originBytes();
  await assertReuses(site, "v2", await idOf(site, "v1"));
  assert.ok(other.store.originBytes() - before < 64 * KiB);
  const id = await idOf(other, "v1");
  await assertReuses(other, "v2", id);
  assert.equal(
    (await other.client.publish(localModel(context, { "config.json": "[]" }).directory, "acme/chat")).copiedBytes,
    weights.length,
  );
  await assertReuses(other, "v3", id);
  await other.client.remove(`${model}/v1`, { recursive: true });
  await assertReuses(other, "v2", id);
  await other.client.free(`${model}/v2`);
  await assertServes(other, "v2");
});

test("a policy rolls out unchanged weights without fetching them", async (context) => {
  const other = await reader(context, (await publishTwice(context)).home, { limits: { publishing: { quietMs: 10 } } });
  const before = other.store.originBytes();
  await other.client.policies.set("chat", { match: [model], to: "all", alias: "prod" });
  await other.cluster.until(
    "prod is v2",
    async () => (await other.client.aliases.list())[0]?.target.path === `${model}/v2`,
  );
  assert.ok(other.store.originBytes() - before < weights.length / 4);
  assert.equal(await idOf(other, "v2"), await idOf(other, "v1"));
});

test("an object that is encrypted again stays cached, if the store's checksum proves it equal", async (context) => {
  const digest = { algorithm: "crc32", value: crc32(weights).toString(16).padStart(8, "0") } as const;
  const { home } = await publishTwice(context, ({ cluster }) => {
    const memory = cluster.memory(model);
    const put = memory.put.bind(memory);
    memory.put = (key, bytes, given) => put(key, bytes, weights.equals(bytes) ? { digest, ...given } : given);
  });
  await assertServes(home, "v2");
  const id = await idOf(home, "v1");
  for (const version of ["v1", "v2"]) home.cluster.put(weightsOf(version), weights);
  for await (const _ of home.client.sync(model, { recursive: true }));
  for (const version of ["v2", "v1"]) await assertReuses(home, version, id);
});

test("a manifest alone gives a file none of another's bytes", async (context) => {
  const { home } = await publishTwice(context);
  const etag = present((await home.client.stat(weightsOf("v2"))).etag, "etag");
  const changes: Record<string, (cluster: Cluster) => unknown> = {
    "a fine-tuned copy has the old manifest": ({ cluster }) => cluster.put(weightsOf("v2"), tuned, { etag: '"tuned"' }),
    "the entry names an object with other bytes": ({ cluster }) =>
      cluster.put(weightsOf("v2"), randomBytes(weights.length), { etag }),
    "the store refuses to serve the object": ({ store }) =>
      store.inject({
        operation: "read",
        key: "acme/chat/v2/model.onnx",
        fault: { kind: "error", error: new HeadpondError("denied", "no key") },
      }),
    "a user may read only the new version": ({ client }) =>
      client.permissions.change({ grant: [{ to: "guest", right: "read", path: `${model}/v2` }] }),
  };
  for (const [what, change] of Object.entries(changes)) {
    const other = await reader(context, home);
    await change(other);
    for await (const _ of other.client.sync(model, { recursive: true }));
    assert.notEqual(await idOf(other, "v2"), await idOf(other, "v1"), what);
  }
});

test("a version that matches its manifest is rolled out without a quiet time", async (context) => {
  const { cluster, client } = await clusterWithClient(context, { limits: { publishing: { quietMs: 3_600_000 } } });
  await client.policies.set("chat", { match: [model], to: "all", alias: "prod" });
  await client.publish(localModel(context).directory, "acme/chat");
  await cluster.until("prod exists", async () => (await client.aliases.list()).length === 1);
});

test("a wrong copy that may not be deleted fails the publish, which says why", async (context) => {
  const { cluster, client, store } = await clusterWithClient(context);
  cluster.memory(model).copyOf = (bytes) => Buffer.from(bytes).reverse();
  store.inject({ operation: "remove", fault: { kind: "error", error: new HeadpondError("denied", "no deletes") } });
  const { directory } = localModel(context);
  await client.publish(directory, "acme/chat@v1");
  const reasons: string[] = [];
  const options = { onRetry: ({ message }: Error) => void reasons.push(message) };
  await assert.rejects(client.publish(directory, "acme/chat@v2", options), { code: "version-mismatch" });
  assert.match(reasons.join(), /wrong or unreadable copy.*--upload-all/);
  assert.match((await client.checkManifest(`${model}/v2`)) ?? "", /cut off/);
});

test("weights whose earlier object is garbled are uploaded", async (context) => {
  const { cluster, client } = await clusterWithClient(context);
  const stored = (version: string) => present(cluster.memory(model).peek(`acme/chat/${version}/model.onnx`), version);
  const { directory } = localModel(context);
  await client.publish(directory, "acme/chat@v1");
  // As an old cache may have it: the masters know it by the right SHA-256.
  stored("v1").reverse();
  await client.publish(directory, "acme/chat@v2");
  assert.ok(weights.equals(stored("v2")));
});
