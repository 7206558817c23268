/** Files with equal bytes share one cached content. That saves transfers, and must change nothing else. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { manifestName } from "../base/models/model-files.ts";
import { BlockChecksums } from "../io/hash/block-checksums.ts";
import { digestHex } from "../io/hash/hash.ts";
import { encodeManifest, manifestBlockBytes } from "../io/hash/version-manifest.ts";
import { Metrics } from "../io/metrics.ts";
import { fetcherLimits } from "../worker/fetch/fetcher.ts";
import { workerLimits } from "../worker/limits.ts";
import { clusterWithClient, weights } from "./fixtures/published.ts";

const [first, second] = ["acme/chat/v1", "acme/chat/v2"];
const down = {
  kind: "error",
  error: new HeadpondError("under-store", "it is archived", { retryable: false }),
} as const;
const fileOf = (version: string): string => `/models/${version}/model.onnx`;
const blocks = new BlockChecksums(manifestBlockBytes);
blocks.add(weights);
const entry = {
  name: "model.onnx",
  sizeBytes: weights.length,
  sha256: digestHex("sha256", weights),
  checksums: blocks.bytes(),
};

const limits = { fetcher: { ...fetcherLimits, sharedStallMs: 100 }, claims: { ...workerLimits.claims, blocksMin: 2 } };

/** Directories with the same weights. Those named like versions have a manifest. */
async function sharing(context: TestContext, versions = [first, second], workerCount = 1) {
  const metrics = new Metrics();
  const workers = Array.from({ length: workerCount }, (_, at) => ({ limits, ...(at === 0 && { metrics }) }));
  const { cluster, client, store } = await clusterWithClient(context, { workers });
  for (const version of versions) {
    cluster.put(fileOf(version), weights, { sha256: true });
    cluster.put(`/models/${version}/config.json`, JSON.stringify({ version }));
    if (/v\d+$/.test(version)) cluster.put(`/models/${version}/${manifestName}`, encodeManifest([entry]));
  }
  const ids = new Set<string>();
  for (const version of versions) {
    for await (const _ of client.sync(`/models/${version}`));
    await using file = await client.open(fileOf(version));
    ids.add(file.descriptor.id);
  }
  assert.equal(ids.size, 1);
  return {
    cluster,
    client,
    store,
    load: async (version: string) => (await client.load(`/models/${version}`, { to: "all" })).done(),
    read: async (version: string, length = weights.length, position = 0): Promise<void> => {
      await using file = await client.open(fileOf(version));
      assert.ok(weights.subarray(position, position + length).equals(await file.read({ position, length })));
    },
    hasHashed: async () => /digest_checks_total\{method="computed"\} [1-9]/.test(await metrics.text()),
  };
}

test("a worker loads v2 without a hash pass while the manifest of v1 is archived", async (context) => {
  const { cluster, client, store, load, hasHashed } = await sharing(context);
  store.inject({ operation: "read", key: `${first}/${manifestName}`, fault: down });
  cluster.put(`/models/${first}/${manifestName}`, encodeManifest([entry]), { etag: "unread" });
  for await (const _ of client.sync(`/models/${first}`));
  assert.equal((await load(second)).state, "succeeded");
  assert.equal(await hasHashed(), false);
});

test("a worker hashes a published file whose digest a file without a manifest has too", async (context) => {
  const { load, hasHashed } = await sharing(context, [first, "public/base"]);
  assert.equal((await load(first)).state, "succeeded");
  assert.equal(await hasHashed(), true);
});

for (const workerCount of [1, 3]) {
  for (const use of workerCount === 1 ? ["load", "small read"] : ["read"]) {
    test(`after a part of v1, a ${use} of v2 asks only for v2's objects (${workerCount} workers)`, async (context) => {
      const { store, load, read } = await sharing(context, undefined, workerCount);
      await read(first, 10);
      store.inject({ operation: "read", key: `${first}/model.onnx`, fault: down });
      if (use === "load") assert.equal((await load(second)).state, "succeeded");
      else await (use === "read" ? read(second) : read(second, 10, manifestBlockBytes));
      assert.ok(store.originBytes(`${second}/model.onnx`) <= weights.length - manifestBlockBytes);
    });
  }

  const faults = { hangs: { kind: "hang" }, "is archived": down, "is damaged": { kind: "flip", atByte: 5 } } as const;
  for (const [name, fault] of Object.entries(faults)) {
    const [broken, intact] = workerCount === 1 ? ["a/plain", "b/plain"] : [first, second];
    test(`${intact} loads beside ${broken}, whose object ${name} (${workerCount} workers)`, async (context) => {
      const { client, store, load, read } = await sharing(context, [broken, intact], workerCount);
      store.inject({ operation: "read", key: `${broken}/model.onnx`, fault });
      await client.load(`/models/${broken}`, { to: "all" });
      assert.partialDeepStrictEqual(await load(intact), { state: "succeeded" });
      await read(intact);
    });
  }

  test(`loads that fail together each name their own store (${workerCount} workers)`, async (context) => {
    const { store, load } = await sharing(context, undefined, workerCount);
    for (const version of [first, second]) {
      const error = new HeadpondError("under-store", `${version} is archived`, { retryable: false });
      store.inject({ operation: "read", key: `${version}/model.onnx`, fault: { kind: "error", error } });
    }
    const jobs = await Promise.all([load(first), load(second)]);
    const named = jobs.map((job) => [...new Set(JSON.stringify(job).match(/acme\/chat\/v\d/g))]);
    assert.deepEqual(named, [[first], [second]]);
  });
}

test("a content that was refused at one path loads at another", async (context) => {
  const { store, load, read } = await sharing(context, ["a/plain", "b/plain"]);
  store.inject({ operation: "read", key: "a/plain/model.onnx", fault: { kind: "flip", atByte: 5 } });
  assert.equal((await load("a/plain")).state, "partial");
  await read("b/plain");
});

test("the last of many names is read from its own object, and from another once that is gone", async (context) => {
  const versions = Array.from({ length: 11 }, (_, at) => `acme/chat/v${at + 1}`);
  const { store, read } = await sharing(context, versions);
  await read("acme/chat/v11", 10);
  assert.equal(store.originBytes("acme/chat/v11/model.onnx"), manifestBlockBytes);
  const error = new HeadpondError("not-found", "it is gone");
  store.inject({ operation: "read", key: "acme/chat/v11/model.onnx", fault: { kind: "error", error } });
  await read("acme/chat/v11");
});
