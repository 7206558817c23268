/** What is written beside a model later moves no alias and undoes no rollback, unless it is weights or configuration. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { noEngines } from "../base/models/engine-counts.ts";
import { versionBefore } from "../base/models/version-identity.ts";
import { baseName, type Path } from "../base/path.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { digestOf } from "../master/models/commits.ts";
import { revisionsKeptMax } from "../namespace/command.ts";
import { encodeCommand } from "../namespace/command-codec.ts";
import { clusterWithClient } from "./fixtures/published.ts";
import { type Files, tensor } from "./integrity/version-table.ts";
import { FollowingFleet } from "./sites/following-fleet.ts";
import { read } from "./under-stores/registry-cluster.ts";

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

for (const [what, directory] of [
  ["a version directory", `${series}/v1`],
  ["a model that is overwritten in place", series],
] as const) {
  test(`a file that was added to ${what} may be rewritten, but one of its own may not`, async (context) => {
    const { cluster, client, write, reaches, alias, first } = await served(context, directory);
    for (const edit of many("predictions.jsonl")) await reaches(await write(edit));
    await cluster.master.restart({ samePort: true });
    const last = await write({ "predictions.jsonl": "last" });
    await reaches(last);
    // Until the worker has reported its cache, that commit also stands in for the one that the alias still has.
    if (directory === series) await cluster.until("it has moved", async () => (await alias()).target.commit === last);
    assert.equal((await alias()).history.length, 1);
    assert.ok((await client.resolveModel("acme/chat@prod")).equivalents?.includes(first));
    assert.equal(String(await read(client, `${prod}/predictions.jsonl`)), "last");
    await reaches(await write({ "labels.csv": "2" }));
    assert.equal((await alias()).history.length, 2);
  });

  test(`a file that was added to ${what} stays an addition beside the next checkpoint`, async (context) => {
    const { client, write, reaches, alias } = await served(context, directory);
    await reaches(await write({ "predictions.jsonl": "1" }));
    const second = await write(bad);
    await reaches(second);
    const { length } = (await alias()).history;
    await reaches(await write({ "predictions.jsonl": "2" }));
    assert.ok((await client.resolveModel("acme/chat@prod")).equivalents?.includes(second));
    assert.equal((await alias()).history.length, length);
  });
}

test("a rollback returns to the checkpoint before, whatever was added to either", async (context) => {
  const { client, write, reaches, alias } = await served(context, series);
  const evaluated = await write({ "predictions.jsonl": "1" });
  await reaches(evaluated);
  for (const edit of [bad, ...many("predictions.jsonl")]) await reaches(await write(edit));
  assert.equal(versionBefore(await alias())?.commit, evaluated);
  await client.aliases.set(prod, series, { commit: evaluated, rollback: true });
  assert.deepEqual(await read(client, `${prod}/model.safetensors`), Buffer.from(good["model.safetensors"]));
});

test("an alias that was set by hand stays during an evaluation, and moves for new weights", async (context) => {
  const { cluster, client, write, commitOfProd, reaches } = await served(context, series);
  const other = "/models/acme/other";
  for (const [name, bytes] of Object.entries({ ...good, ...bad })) cluster.put(`${other}/${name}`, bytes);
  await client.aliases.set(prod, other);
  const chosen = await commitOfProd();
  for (const edit of many("predictions.jsonl")) {
    const last = await write(edit);
    await cluster.until("it is READY", async () => {
      const versions = await client.policies.versions({ path: series });
      return versions.some(({ commit, stage }) => commit === last && stage === "ready");
    });
  }
  assert.equal(await commitOfProd(), chosen);
  await reaches(await write({ "model.safetensors": tensor(3) }));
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

test("an evaluation during a wave keeps its approval, and a crash loop at the site still ends it early", async (context) => {
  const fleet = await FollowingFleet.start(["eu", "us"].map((name) => ({ name, paths: ["/models" as Path] })));
  const sites = [await fleet.startSite("eu", "/models"), await fleet.startSite("us", "/models")];
  const clients = [...sites, fleet.home].map(({ masters }) => connect({ masters }));
  const [eu = assert.fail(), us = assert.fail(), home = assert.fail()] = clients;
  context.after(() => Promise.all(clients.map((each) => each.close())).then(() => fleet.close()));
  const write = async (files: Files): Promise<string> => {
    for (const [name, bytes = ""] of Object.entries(files))
      fleet.home.put(`${series}/${name}`, bytes, { etag: `"${randomUUID()}"` });
    return (await home.revision(series)).commit;
  };
  const reach = async (commit: string, ...all: HeadpondClient[]): Promise<void> => {
    for (const each of all)
      await fleet.home.until("prod has it", async () => (await each.aliases.list())[0]?.target.commit === commit);
  };
  const first = await write(good);
  const waves = [{ sites: ["eu"] }, { sites: ["us"] }];
  await home.policies.set("chat", { match: [series], to: "all", alias: "prod", keep: 2, autoAbort: true, waves });
  await reach(first, eu, us, home);
  for (const each of clients)
    await fleet.home.until("it is cached", async () => (await each.policies.versions({}))[0]?.stage === "ready");
  await reach(await write(bad), eu);
  await home.rollouts.promote(prod);
  const evaluated = await write({ "predictions.jsonl": "1" });
  await reach(evaluated, eu, us);
  await reach(first, home);
  const row = { workload: "Deployment/ml/chat", model: series as Path, alias: "prod", commit: evaluated };
  const pods = { wantedPods: 1, readyPods: 0, otherPods: 0, earlyFailures: 1, engines: { ...noEngines, failed: 1 } };
  for (const each of [eu, us]) await each.reportWorkloads({ rows: [{ ...row, ...pods, state: "failed" }] });
  await reach(first, eu, us);
});
