/** A published version whose manifest a sync has removed gives no engine the shards of two checkpoints. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { frozenMarker, manifestName } from "../../base/models/model-files.ts";
import { revisionsKeptMax } from "../../namespace/command.ts";
import { clusterWithClient, manifestOf, versionKey, versionPath } from "../../testing/fixtures/published.ts";
import { type Files, model, one, tensor, two } from "../../testing/integrity/version-table.ts";
import { read } from "../../testing/under-stores/registry-cluster.ts";

const mixed = /do not belong together.*_SUCCESS\.frozen/;
const truncated = /model-00002/;
const half = { [manifestName]: undefined, [one]: tensor(3) };
const chatter = Array.from({ length: revisionsKeptMax + 1 }, (_, at) => [{ "README.md": `${at}` }, mixed] as const);

/** Each step is a change in the store, and the refusal of the next start, if any. */
const histories: Record<string, readonly (readonly [Files, RegExp?])[]> = {
  "a sync that finishes, and a second one": [
    [half, mixed],
    [{ [two]: tensor(4) }],
    [{ [two]: tensor(5) }, mixed],
    [{ [one]: tensor(6) }],
  ],
  "a sync that outlasts the retained commits": [[half, mixed], ...chatter],
  "a sync that is undone": [[half, mixed], [{ [one]: model[one] }]],
  "a shard that is only written again": [[{ ...half, [one]: model[one] }]],
  "a deleted shard": [[{ ...half, [one]: undefined }, /1 of the 2 files/], [{ [one]: model[one] }]],
  "a last shard that is still growing": [
    [half, mixed],
    [{ [two]: tensor(4).subarray(0, -1) }, truncated],
    [{ [two]: tensor(4) }],
  ],
  "frozen shards, which each need a later marker": [
    [{ [frozenMarker]: "1" }],
    [half, mixed],
    [{ [frozenMarker]: "2" }],
    [{ [one]: tensor(5) }, mixed],
    [{ [frozenMarker]: "3" }],
    [{ [frozenMarker]: undefined }],
  ],
  "frozen shards beside the manifest": [
    [{ [one]: tensor(3, 100) }, mixed],
    [{ [frozenMarker]: "1" }],
    [{ [frozenMarker]: undefined }],
  ],
};

async function published(context: TestContext, hasPolicy: boolean) {
  const limits = { publishing: { quietMs: 10, retryMs: 20 }, replication: { intervalMs: 20 } };
  const { cluster, client, admit } = await clusterWithClient(context, { limits });
  const stored: Record<string, Files[string]> = {};
  let modifiedMs = 0;
  const write = async (files: Files): Promise<void> => {
    modifiedMs += 1000;
    for (const [name, bytes] of Object.entries(files)) {
      if (bytes === undefined) await cluster.memory("/models").remove(`${versionKey}/${name}`);
      else cluster.put(`${versionPath}/${name}`, bytes, { etag: `"${randomUUID()}"`, modifiedMs });
    }
    Object.assign(stored, files);
    for await (const _ of client.sync("/models", { recursive: true }));
  };
  const start = async (): Promise<void> => {
    const { path } = await client.resolveModel("acme/chat@v1");
    assert.equal((await (await client.load(path)).done()).state, "succeeded");
  };
  const shardsOf = (name: string) =>
    Promise.all([one, two].map((shard) => read(client, `/models/acme/chat@${name}/${shard}`).catch(() => undefined)));
  const serves = async (files: Files) =>
    (await shardsOf("prod")).every(
      (bytes, at) => bytes && Buffer.from(files[at === 0 ? one : two] ?? "").equals(bytes),
    );
  await write({ ...model, ...(hasPolicy ? {} : manifestOf({ [one]: tensor(1), [two]: tensor(2) })) });
  if (hasPolicy) await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
  return { cluster, client, admit, write, start, stored, serves };
}

for (const [history, steps] of Object.entries(histories)) {
  for (const hasPolicy of [false, true]) {
    test(`${hasPolicy ? "under a policy" : "after a manifest"}: ${history}`, async (context) => {
      const { cluster, client, admit, write, start, stored, serves } = await published(context, hasPolicy);
      let whole: Files = {};
      for (const [files, refusal] of [[{}], ...steps] as typeof steps) {
        await write(files);
        if (refusal === undefined) {
          whole = { ...stored };
          if (hasPolicy) await cluster.until("prod has it", () => serves(whole));
          await start();
          await cluster.until("it is the whole commit", async () => {
            const { attributes } = await client.stat(versionPath);
            const [commit] = attributes["revision.whole"]?.split(" ") ?? [];
            const { files: shards } = await client.revision(versionPath, commit);
            const etags = await Promise.all(
              shards.map(async ({ file }) => (await client.stat(file.path).catch(() => undefined))?.etag),
            );
            return (
              commit !== undefined &&
              shards.every(({ path, file }, at) => !path.endsWith("safetensors") || file.etag === etags[at])
            );
          });
        } else if (hasPolicy) {
          await cluster.until("the rollout has failed", async () => {
            const [status] = await client.rollouts.list({ path: "/models/acme/chat@prod" });
            return status?.defect !== undefined && refusal.test(status.defect);
          });
          assert.ok(await serves(whole));
        }
        if (refusal !== undefined) for (const ask of [start, admit]) await assert.rejects(ask(), refusal);
      }
    });
  }
}

test("a new leader refuses the mixture too, also while the store cannot be read", async (context) => {
  const { cluster, client, write, start } = await published(context, false);
  await start();
  await cluster.until("it is recorded", async () => "revision.whole" in (await client.stat(versionPath)).attributes);
  await write(half);
  await cluster.master.restart({ samePort: true });
  cluster.store("/models").inject({ operation: "read", fault: { kind: "error", error: new Error("down") } });
  await assert.rejects(start(), mixed);
});

for (const sha256 of [true, false]) {
  test(`a shard that is written again and that no worker has ${sha256 ? "passes by its checksum" : "needs the marker"}`, async (context) => {
    const { cluster, client, write, start } = await published(context, false);
    const put = () =>
      cluster.put(`${versionPath}/${one}`, model[one] ?? "", { etag: `"${randomUUID()}"`, modifiedMs: 1, sha256 });
    put();
    await write({});
    await client.resolveModel("acme/chat@v1");
    await cluster.until("it is recorded", async () => "revision.whole" in (await client.stat(versionPath)).attributes);
    put();
    await write({ [manifestName]: undefined });
    if (!sha256) {
      await assert.rejects(start(), mixed);
      await write({ [frozenMarker]: "1" });
    }
    await start();
  });
}
