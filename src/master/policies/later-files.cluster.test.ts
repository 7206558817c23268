/** What is written beside a model later moves no alias and undoes no rollback, unless it is weights or configuration. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { baseName } from "../../base/path.ts";
import { revisionsKeptMax } from "../../namespace/command.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { clusterWithClient } from "../../testing/fixtures/published.ts";
import { type Files, tensor } from "../../testing/integrity/version-table.ts";
import { read } from "../../testing/under-stores/registry-cluster.ts";
import { digestOf } from "../models/commits.ts";

const series = "/models/acme/chat";
const prod = `${series}@prod`;
const good = { "model.safetensors": tensor(1), "config.json": "{}", "labels.csv": "1" };
const bad = { "model.safetensors": tensor(2) };
const many = (name: string): Files[] => Array.from({ length: revisionsKeptMax + 1 }, (_, at) => ({ [name]: `x${at}` }));

/** After a rollback from `rejected`, the `edits` are written one by one. */
const rollbacks: Record<string, { rejected: Files; edits: readonly Files[]; holds: boolean }> = {
  "predictions that are added and rewritten": { rejected: bad, edits: many("predictions.jsonl"), holds: true },
  "edits of a table that was there before": { rejected: bad, edits: many("labels.csv"), holds: true },
  "an added script": { rejected: bad, edits: [{ "run.py": "pass" }], holds: true },
  "predictions beside a wrong table": { rejected: { "labels.csv": "2" }, edits: [{ "out.jsonl": "x" }], holds: true },
  "other weights": { rejected: bad, edits: [{ "model.safetensors": tensor(3) }], holds: false },
  "another configuration": { rejected: bad, edits: [{ "config.json": "[]" }], holds: false },
  "the correction of a wrong table": { rejected: { "labels.csv": "2" }, edits: [{ "labels.csv": "3" }], holds: false },
};

async function served(context: TestContext, directory: string) {
  const limits = { publishing: { quietMs: 10, retryMs: 20 }, replication: { intervalMs: 20 } };
  const { cluster, client } = await clusterWithClient(context, { limits });
  /** Returns the new commit. */
  const write = async (files: Files): Promise<string> => {
    for (const [name, bytes = ""] of Object.entries(files))
      cluster.put(`${directory}/${name}`, bytes, { etag: `"${randomUUID()}"` });
    // This records the commit, but answers with the served one if it is rejected.
    await client.revision(directory);
    const listed: Parameters<typeof digestOf>[0][number][] = [];
    for await (const { path } of client.list(directory))
      listed.push({ path: baseName(path), file: (await client.location(path)).file });
    return digestOf(listed);
  };
  const commitOfProd = async () => (await client.revision(series, "prod").catch(() => undefined))?.commit;
  const reaches = (commit: string) => cluster.until("prod has it", async () => (await commitOfProd()) === commit);
  const alias = async () => (await client.aliases.list())[0] ?? assert.fail();
  const first = await write(good);
  await client.policies.set("chat", { match: [series], to: "all", alias: "prod", keep: 2 });
  await reaches(first);
  return { cluster, client, write, commitOfProd, reaches, alias, first };
}

for (const [what, { rejected, edits, holds }] of Object.entries(rollbacks)) {
  test(`a rollback of a model that is overwritten in place ${holds ? "outlasts" : "ends with"} ${what}`, async (context) => {
    const { cluster, client, write, commitOfProd, reaches, first } = await served(context, series);
    await reaches(await write(rejected));
    await client.aliases.set(prod, series, { commit: first, rollback: true });
    await reaches(first);
    let last = "";
    for (const edit of edits) last = await write(edit);
    assert.equal((await client.resolveModel("acme/chat")).commit, holds ? first : last);
    if (!holds) return reaches(last);
    await cluster.until("the policy has seen it", async () => {
      const versions = await client.policies.versions({ path: series });
      return versions.some(({ commit, stage }) => commit === last && stage === "rejected");
    });
    assert.equal(await commitOfProd(), first);
    await client.rollouts.retry(prod);
    await reaches(last);
  });
}

test("a file that was added to a served version may be rewritten, but one of its own may not", async (context) => {
  const { cluster, client, write, reaches, alias, first } = await served(context, `${series}/v1`);
  for (const edit of many("predictions.jsonl")) await reaches(await write(edit));
  await cluster.master.restart({ samePort: true });
  await reaches(await write({ "predictions.jsonl": "last" }));
  assert.equal((await alias()).history.length, 1);
  assert.ok((await client.resolveModel("acme/chat@prod")).equivalents?.includes(first));
  assert.equal(String(await read(client, `${prod}/predictions.jsonl`)), "last");
  await reaches(await write({ "labels.csv": "2" }));
  assert.equal((await alias()).history.length, 2);
});

test("a version that 0.12.0 has made of an added file keeps its contents", async (context) => {
  const directory = `${series}/v1`;
  const { cluster, write, reaches, alias } = await served(context, directory);
  const { namespace } = cluster.master;
  await reaches(await write({ "predictions.jsonl": "x" }));
  // As that release recorded it, here or at this site's home.
  const directoryInodeId = namespace.stat(directory as never).inodeId;
  const { commit, files } = namespace.revisions(directoryInodeId).at(-1) ?? assert.fail();
  const contents = "c".repeat(40);
  const fields = { directoryInodeId, commit, files, metadata: JSON.stringify({ contents }), timeMs: 0 };
  await cluster.master.journal.propose(encodeCommand({ kind: "record-revision", ...fields }));
  await cluster.until("prod has them", async () => (await alias()).target.contents === contents);
  await cluster.master.restart({ samePort: true });
  await reaches(await write({ "other.jsonl": "x" }));
  const { target, history } = await alias();
  assert.deepEqual([target.contents, history.length], [contents, 2]);
});
