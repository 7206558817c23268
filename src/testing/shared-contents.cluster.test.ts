/** Files with equal bytes share one cached content. That saves transfers, and must change nothing else. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { manifestName } from "../base/models/model-files.ts";
import { BlockChecksums } from "../io/hash/block-checksums.ts";
import { digestHex } from "../io/hash/hash.ts";
import { encodeManifest, manifestBlockBytes } from "../io/hash/version-manifest.ts";
import { Metrics } from "../io/metrics.ts";
import { RpcMaster } from "../worker/masters/rpc-master.ts";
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

/** Directories with the same weights. Those named like versions have a manifest. */
async function sharing(context: TestContext, versions = [first, second], workerCount = 1) {
  const metrics = new Metrics();
  const workers = Array.from({ length: workerCount }, (_, at) => (at === 0 ? { metrics } : {}));
  const { cluster, client, store } = await clusterWithClient(context, { workers });
  for (const version of versions) {
    cluster.put(fileOf(version), weights, { sha256: true });
    cluster.put(`/models/${version}/config.json`, JSON.stringify({ version }));
    if (/v\d+$/.test(version)) cluster.put(`/models/${version}/${manifestName}`, encodeManifest([entry]));
  }
  const ids = new Set<string>();
  for (const version of versions) {
    await Array.fromAsync(client.sync(`/models/${version}`));
    await using file = await client.open(fileOf(version));
    ids.add(file.descriptor.id);
  }
  assert.equal(ids.size, 1);
  return {
    cluster,
    client,
    store,
    load: async (version: string) => (await client.load(`/models/${version}`, { to: "all" })).done(),
    hasHashed: async () => /digest_checks_total\{method="computed"\} [1-9]/.test(await metrics.text()),
  };
}

for (const isOlder of [false, true]) {
  const worker = isOlder ? "a worker that names no paths" : "a worker";
  const start = (context: TestContext, versions?: string[]) => {
    const ask = Reflect.get(RpcMaster.prototype, "manifestEntries");
    if (isOlder)
      context.mock.method(
        RpcMaster.prototype,
        "manifestEntries",
        function (this: RpcMaster, { paths: _, ...request }: Parameters<typeof ask>[0]) {
          return ask.call(this, request);
        },
      );
    return sharing(context, versions);
  };

  test(`${worker} loads v2 without a hash pass while the manifest of v1 is archived`, async (context) => {
    const { cluster, client, store, load, hasHashed } = await start(context);
    store.inject({ operation: "read", key: `${first}/${manifestName}`, fault: down });
    cluster.put(`/models/${first}/${manifestName}`, encodeManifest([entry]), { etag: "unread" });
    await Array.fromAsync(client.sync(`/models/${first}`));
    assert.equal((await load(second)).state, "succeeded");
    assert.equal(await hasHashed(), false);
  });

  test(`${worker} hashes a published file whose digest a file without a manifest has too`, async (context) => {
    const { load, hasHashed } = await start(context, [first, "public/base"]);
    assert.equal((await load(first)).state, "succeeded");
    assert.equal(await hasHashed(), true);
  });
}
