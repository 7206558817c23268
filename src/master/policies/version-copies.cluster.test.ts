/** The same bytes under other etags, in a store without checksums. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { versionBefore } from "../../base/models/version-identity.ts";
import { masterService } from "../../rpc/master-service.ts";
import { clusterWithClient, weights } from "../../testing/fixtures/published.ts";
import { read } from "../../testing/under-stores/registry-cluster.ts";

const { methods } = masterService;
const model = "/models/acme/chat";
const prod = `${model}@prod`;
/** No sample finds the difference. */
const tuned = (value: number): Buffer => Buffer.from(weights).fill(value, 7_000_000, 7_000_008);

async function begin(context: TestContext) {
  const limits = { publishing: { quietMs: 10, retryMs: 20 }, replication: { intervalMs: 20 } };
  const { cluster, client } = await clusterWithClient(context, { limits });
  const call = cluster.master.client.call.bind(cluster.master.client);
  await client.policies.set("chat", { match: [model], to: "all", alias: "prod", keep: 2 });
  const alias = async () => (await client.aliases.list())[0] ?? assert.fail("no alias");
  /** Returns the commit, once the policy has dealt with it. */
  const write = async (version: string, bytes: Buffer, stage = "ready"): Promise<string> => {
    const path = `${model}/${version}`;
    cluster.put(`${path}/config.json`, "{}", { etag: `"${randomUUID()}"` });
    cluster.put(`${path}/model.onnx`, bytes, { etag: `"${randomUUID()}"` });
    for await (const _ of cluster.master.client.openStream(methods.sync, { path: "/models", recursive: true }));
    const { commit } = await client.revision(path);
    await cluster.until(`${version} is ${stage}`, async () => {
      const { versions } = await call(methods.versions, {});
      if (!versions.some((each) => each.commit === commit && each.stage === stage)) return false;
      return stage !== "ready" || (await client.revision(model, "prod").catch(() => undefined))?.commit === commit;
    });
    return commit;
  };
  return {
    client,
    write,
    history: async () => (await alias()).history.map(({ to }) => to.path.slice(-2)).join(),
    rollBack: async () =>
      call(methods.setAlias, { path: prod, target: versionBefore(await alias())?.path ?? "", rollback: true }),
    serves: async (bytes: Buffer) => assert.ok(bytes.equals(await read(client, `${prod}/model.onnx`))),
  };
}

test("re-encryption keeps the commit of running pods valid, however often, and one other tensor does not", async (context) => {
  const { client, write, history, serves } = await begin(context);
  const first = await write("v1", weights);
  for (let turn = 0; turn < 5; turn++) {
    await write("v1", weights);
    assert.equal((await client.revision(model, "prod")).equivalents?.[0], first);
  }
  assert.equal(await history(), "v1");
  const { path } = await client.resolveModel(`acme/chat@${first}`);
  assert.ok(weights.equals(await read(client, `${path}/model.onnx`)));
  await write("v1", tuned(1));
  assert.deepEqual([await history(), (await client.revision(model, "prod")).equivalents], ["v1,v1", undefined]);
  await serves(tuned(1));
});

test("a rollback passes over the original of a copy, and further copies stay rejected", async (context) => {
  const { write, history, rollBack, serves } = await begin(context);
  await write("v1", weights);
  await write("v2", tuned(1));
  await write("v3", tuned(1));
  await rollBack();
  await write("v4", tuned(1), "rejected");
  await serves(weights);
  await write("v5", tuned(2));
  assert.equal(await history(), "v1,v2,v3,v1,v5");
});

test("a rehearsal with one model under several names still rolls back and forward", async (context) => {
  const { write, history, rollBack } = await begin(context);
  for (const version of ["v1", "v2", "v3"]) await write(version, weights);
  await rollBack();
  await write("v4", weights);
  assert.equal(await history(), "v1,v2,v3,v2,v4");
});
