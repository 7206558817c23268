/** A command changes only what it names, and exits with 0 only if that has happened. The commands run in this process. */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempDisposableSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { budgetRefusal } from "../base/egress/budget.ts";
import { modelLabel } from "../base/models/model-label.ts";
import { checkRollouts } from "../base/status/rollouts.ts";
import { connect, HeadpondClient } from "../client/connect.ts";
import { Rollouts } from "../client/rollouts.ts";
import { safetensors } from "../testing/fixtures/weight-files.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";
import { Output } from "./core/output.ts";
import { buildProgram } from "./program.ts";

const chat = "/models/acme/chat";

function commandsOf(t: TestContext, ...common: string[]) {
  let text = "";
  for (const method of ["line", "note", "error"] as const)
    t.mock.method(Output.prototype, method, (line: unknown) => (text += `${line}\n`));
  return async (command: string): Promise<{ code: unknown; text: string }> => {
    const words = [...command.split(" "), ...common];
    text = "";
    await (await buildProgram(t.signal, words[0])).parseAsync(words, { from: "user" });
    const code = process.exitCode;
    process.exitCode = undefined;
    return { code, text };
  };
}

async function start(t: TestContext) {
  const cluster = await MemoryCluster.start();
  const client = connect({ masters: cluster.masters });
  t.after(async () => {
    await client.close();
    await cluster.close();
  });
  return { cluster, client, run: commandsOf(t, "--masters", cluster.masters.join()) };
}

test("a renewed certificate keeps its role, unless another is named", async (t) => {
  using directory = mkdtempDisposableSync(join(tmpdir(), "headpond-certs-"));
  const run = commandsOf(t, "--dir", directory.path);
  const issue = async (words: string) => /as a (\w+)/.exec((await run(`certs issue ${words}`)).text)?.[1];
  await run("certs init");
  for (const role of ["worker", "client", "master"]) {
    await issue(`node --role ${role}`);
    assert.equal(await issue("node"), role);
  }
  assert.equal(await issue("new"), "master");
});

test("the remedy for a spent budget keeps its other options, and a replacement names those that it removes", async (t) => {
  const { client, run } = await start(t);
  await run("egress budget set eu --limit $5 --to aws/eu-* --per day --hard --readers refuse");
  const [before = assert.fail()] = await client.egress.budgets();
  const remedy = /\(headpond (.*) \.\.\.\)/.exec(budgetRefusal(before, { spent: 0, reserved: 0, needed: 1 }, 0))?.[1];
  await run(`${remedy} $9`);
  assert.deepEqual(await client.egress.budgets(), [{ ...before, limit: 9e6 }]);
  const { text } = await run("egress budget set eu --limit $9 --per month");
  assert.match(text, /removes from the budget: --to 'aws\/eu-\*', --hard, --readers refuse;/);
  assert.equal((await run("egress budget set us --patch --limit $9")).code, 3);
});

test("a new price keeps the bandwidth of its link", async (t) => {
  const { client, run } = await start(t);
  await run("egress prices set aws/* gcp/* 0.02 --rate 8Gbit/s");
  await run("egress prices set aws/* gcp/* 0.03");
  assert.deepEqual((await client.prices.state()).links, [
    { from: "aws/*", to: "gcp/*", dollarsPerGb: 0.03, bytesPerSecond: 1e9 },
  ]);
});

test("persist fails on every interface if files at or below its path have no archive", async (t) => {
  const { client, run } = await start(t);
  await client.mount("/jobs/runs", "workers://");
  await client.mkdir("/jobs/runs/a");
  for (const path of ["/jobs", "/jobs/runs", "/jobs/runs/a"])
    await assert.rejects(client.persist(path), { code: "invalid", message: /\/jobs\/runs are only on workers/ });
  assert.equal((await run("fs persist /jobs/runs")).code, 2);
  assert.deepEqual(await client.persist("/models"), []);
});

test("rm -f removes the other matches of a pattern if one has just vanished", async (t) => {
  const { client, run } = await start(t);
  for (const name of ["a", "b"]) await client.mkdir(`/old/${name}`, { recursive: true });
  const remove = client.remove.bind(client);
  t.mock.method(HeadpondClient.prototype, "remove", async (path: string) => {
    if (path === "/old/a") await remove(path);
    return remove(path);
  });
  assert.equal((await run("fs rm -r -f /old/* /none/*")).code, 0);
  assert.deepEqual(await Array.fromAsync(client.list("/old")), []);
});

test("a printed removal is no pattern, also when its path is gone", async (t) => {
  const { cluster, client, run } = await start(t);
  using directory = mkdtempDisposableSync(join(tmpdir(), "headpond-publish-"));
  writeFileSync(join(directory.path, "model.safetensors"), safetensors([100]));
  for (const name of ["chat1", "chat[1]"]) cluster.put(`/models/acme/${name}/v1/publish.incomplete`, "");
  const { text } = await run(`publish ${directory.path} /models/acme/chat[1] --dry-run`);
  const command = /headpond (fs rm .*)/.exec(text)?.[1]?.replaceAll("'", "") ?? assert.fail(text);
  assert.deepEqual([(await run(command)).code, (await run(command)).code], [0, 3]);
  await client.stat("/models/acme/chat1/v1");
});

test("a copy keeps the mode of the file that it replaces, and fails rather than lose one of two sources", async (t) => {
  const { cluster, run } = await start(t);
  using directory = mkdtempDisposableSync(join(tmpdir(), "headpond-copy-"));
  const local = join(directory.path, "config.json");
  for (const name of ["a", "b"]) cluster.put(`/models/${name}/config.json`, name);
  writeFileSync(local, "", { mode: 0o600 });
  assert.equal((await run(`fs cp /models/a/config.json file:${local}`)).code, 0);
  assert.equal(statSync(local).mode & 0o777, 0o600);
  assert.equal((await run(`fs cp /models/*/config.json file:${directory.path}`)).code, 2);
});

test("a copy writes the index after its shards, also if a later source is missing", async (t) => {
  const { client, run } = await start(t);
  using directory = mkdtempDisposableSync(join(tmpdir(), "headpond-copy-"));
  const names = ["model.safetensors.index.json", "shard.safetensors"];
  mkdirSync(join(directory.path, "v1"));
  for (const name of names) writeFileSync(join(directory.path, "v1", name), "{}");
  await client.mkdir(chat, { recursive: true });
  const write = t.mock.method(HeadpondClient.prototype, "write");
  assert.equal((await run(`fs cp -r file:${directory.path}/v1 file:${directory.path}/none ${chat}`)).code, 3);
  assert.deepEqual(
    write.mock.calls.map((call) => call.arguments[0]),
    names.toReversed().map((name) => `${chat}/v1/${name}`),
  );
});

test("an alias that stays on the version which another name has rejected is not complete", async (t) => {
  const { cluster, client, run } = await start(t);
  using directory = mkdtempDisposableSync(join(tmpdir(), "headpond-publish-"));
  await run("policy set chat --match acme/chat --to all --keep 2 --alias prod");
  for (const size of [100, 200]) {
    writeFileSync(join(directory.path, "model.safetensors"), safetensors([size]));
    assert.equal((await run(`publish ${directory.path} acme/chat --wait`)).code, 0);
  }
  const problems = async () =>
    checkRollouts({ rollouts: await client.rollouts.list() }).filter(({ state }) => state === "problem");
  assert.match((await run("rollback acme/chat@main")).text, /acme\/chat@prod still leads to the rejected v2/);
  assert.equal((await client.rollouts.list({ path: `${chat}@prod` }))[0]?.state, "failed");
  const remedy = /`headpond (rollback [^`]*)`/.exec((await problems())[0]?.message ?? "")?.[1];
  assert.equal((await run(remedy ?? assert.fail())).code, 0);
  await cluster.until("nothing is wrong", async () => (await problems()).length === 0);
});

test("revoke names the grants that still give access", async (t) => {
  const { run } = await start(t);
  await run("tokens add alice --group ml");
  for (const grant of ["alice write /models/a", "group:ml read /models", "alice read /other", "bob read /models"])
    await run(`access grant ${grant}`);
  assert.equal(
    (await run("access revoke alice /models/a")).text,
    "revoked the grant of alice on /models/a\nwarning: alice may still read /models, by the grant to group:ml\n",
  );
});

test("a drain does not succeed if it is cancelled, or leaves the overwritten files of a pin", async (t) => {
  const { cluster, client, run } = await start(t);
  cluster.put(`${chat}/model.safetensors`, "first weights");
  await (await client.load(chat, { pin: true })).done();
  const cancelled = run("cluster drain w1");
  await cluster.until("it waits", async () => (await client.drains()).length > 0);
  await client.drain("w1", { cancel: true });
  assert.equal((await cancelled).code, 4);
  t.mock.method(HeadpondClient.prototype, "drain", async () => ({
    worker: "w1",
    state: "drained",
    overwrittenFiles: 1,
  }));
  assert.equal((await run("cluster drain w1")).code, 5);
});

test("free and pause are partly done if a worker or a site was not reached", async (t) => {
  const { cluster, client, run } = await start(t);
  cluster.put(`${chat}/model.safetensors`, "weights");
  await (await client.load(chat)).done();
  assert.equal((await run(`free ${chat}`)).code, 0);
  t.mock.method(HeadpondClient.prototype, "free", async () => ({ files: 0, bytes: 0, unreached: ["w2"] }));
  assert.equal((await run(`free ${chat}`)).code, 5);
  t.mock.method(Rollouts.prototype, "pause", async () => {});
  for (const maySwitch of [false, true]) {
    t.mock.method(Rollouts.prototype, "list", async () => [{ rows: [{ site: "eu", maySwitch }] }]);
    assert.equal((await run("rollout pause acme/chat@prod")).code, maySwitch ? 5 : 0);
  }
});

test("a printed name never begins like an option", () => {
  assert.deepEqual(["/models/-r/chat@prod", `${chat}@prod`].map(modelLabel), [
    "/models/-r/chat@prod",
    "acme/chat@prod",
  ]);
});
