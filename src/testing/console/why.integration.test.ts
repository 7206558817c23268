/** Stages causes in a real cluster, and reads them through the SDK, the API, the console, the metrics and the CLI. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { Wait } from "../../base/status/waits.ts";
import { connect } from "../../client/connect.ts";
import { type CachedModel, policyNameOf, policyOf } from "../../kubernetes/controller/cached-model.ts";
import { observe } from "../../kubernetes/controller/status.ts";
import { assertDiagnosed } from "../diagnosed.ts";
import { type Showcase, startShowcase, tokens } from "./showcase.ts";

const main = fileURLToPath(new URL("../../../bin/headpond", import.meta.url));
let show: Showcase;
let cookie: string;

before(async () => {
  show = await startShowcase();
  const body = new URLSearchParams({ token: tokens.admin });
  const response = await fetch(`${show.url}/sign-in`, { method: "POST", body, redirect: "manual" });
  cookie = response.headers.get("set-cookie")?.split(";")[0] ?? "";
});
after(() => show.close());

const get = async (view: string): Promise<string> =>
  (await fetch(`${show.url}/${view}`, { headers: { cookie } })).text();

const why = (...words: string[]): Promise<string> => headpond("why", ...words);

async function headpond(...words: string[]): Promise<string> {
  const env = { ...process.env, HEADPOND_MASTERS: show.cluster.masters.join(), HEADPOND_TOKEN: tokens.admin };
  return (await promisify(execFile)(process.execPath, [main, ...words], { env })).stdout;
}

async function waitFor(path: string, cause: Wait["cause"], kind: Wait["kind"] = "load"): Promise<Wait> {
  let found: Wait | undefined;
  await show.cluster.until(`${path} has the cause ${cause}`, async () => {
    found = (await show.client.why({ path })).find((wait) => wait.cause === cause && wait.kind === kind);
    return found !== undefined;
  });
  return found ?? assert.fail();
}

test("a model that nothing waits for is READY, also by its alias, or not requested", async () => {
  assert.match((await waitFor("/models/acme/chat@prod", "ready", "model")).message, /v2 is READY on 3 of 3 workers/);
  assert.match(
    await why("/models/acme/cold"),
    /^acme\/cold is not READY.*not-requested.*headpond load \/models\/acme\/cold/s,
  );
  await assert.rejects(show.client.why({ worker: "nowhere" }), { code: "not-found" });
});

test("a command for one worker takes the host name that why takes", async () => {
  assert.partialDeepStrictEqual(JSON.parse(await headpond("cluster", "drain", "H3", "--cancel", "--json")), {
    worker: "w3",
  });
});

test("a load that a budget stops has the same cause everywhere, until the budget is removed", async () => {
  const { client, cluster } = show;
  const path = "/models/acme/dear" as Path;
  cluster.put(`${path}/model.safetensors`, "more weights than the budget allows");
  const terms = { from: "*", to: "*", per: "month", unit: "bytes", limit: 1, hard: true, readers: "continue" } as const;
  await client.egress.setBudget({ name: "tight", path, ...terms });
  const job = await client.load(path, { to: "worker=w1" });
  const wait = await waitFor(path, "budget");
  assert.deepEqual([wait.budget, wait.workers, wait.isBlocked], ["tight", ["w1"], true]);
  await assertDiagnosed(client, /budget is spent/);
  const { waits } = JSON.parse(await get(`api/v1/why?job=${wait.job}`)) as { waits: Wait[] };
  assert.deepEqual([waits[0]?.message, waits[0]?.sinceMs], [wait.message, wait.sinceMs]);
  const answer = JSON.parse(await why("h1", "--json")) as Wait;
  assert.deepEqual([answer.cause, answer.message], ["budget", wait.message]);
  assert.deepEqual(await client.why({ worker: "w2" }), []);
  for (const view of [`load?id=${wait.job}`, `model?path=${path}`, "search?q=dear", "search?q=h1"]) {
    assert.ok((await get(view)).includes(wait.message.slice(1).replace("/models/", "")), view);
  }
  // As the CSI driver asks for a pod's event.
  await client.why({ job: job.id, worker: "w1", waitingPod: "ml/vllm-0" });
  assert.match(await why("vllm-0"), /budget is spent.*pod ml\/vllm-0 \(csi\)/s);
  assert.match(await get("search?q=ml/vllm-0"), /budget is spent.*Waiting: pod ml\/vllm-0/s);
  assert.match(await get("metrics"), /^headpond_master_loads_waiting\{.*cause="budget".*\} 1$/m);

  await using ann = connect({ masters: cluster.masters, token: tokens.ann });
  assert.deepEqual(await ann.why(), []);
  assert.doesNotMatch(JSON.stringify(await ann.why({ path: "/models" })), /dear|secret|cold/);
  await assert.rejects(ann.why({ path }), { code: "denied" });
  await assert.rejects(ann.why({ job: wait.job ?? assert.fail() }), { code: "denied" });

  await client.egress.removeBudget("tight");
  await job.done();
  await waitFor(path, "ready", "model");
});

test("a reader without a load has a cause, and only its own caller and administrators learn who it is", async () => {
  const { client, cluster } = show;
  const path = "/models/acme/chat/v3";
  cluster.put(`${path}/model.safetensors`, "weights that the store holds back");
  const { promise: until, resolve } = Promise.withResolvers<void>();
  const remove = cluster.store(path).inject({ operation: "read", fault: { kind: "wait", until } });
  const reading = (await client.open(`${path}/model.safetensors`)).read({ position: 0, length: 7 });
  const { readers } = await waitFor(path, "origin-slow", "reader");
  assert.deepEqual([readers?.[0]?.gateway, readers?.[0]?.address], ["sdk", "127.0.0.1"]);
  assert.match(await get("api/v1/why?client=127.0.0.1"), /origin-slow/);

  await using ann = connect({ masters: cluster.masters, token: tokens.ann });
  const [seen] = await ann.why();
  assert.deepEqual([seen?.readerCount, seen?.readers], [1, []]);
  assert.deepEqual(await ann.why({ client: "127.0.0.1" }), []);
  remove();
  resolve();
  await reading;
});

test("the table of models says FILLING only while a job loads the missing files", async () => {
  const { client, cluster } = show;
  const path = "/models/acme/part";
  for (const name of ["model.bin", "config.json"]) cluster.put(`${path}/${name}`, `"${path}/${name}"`);
  await (await client.load(path, { to: "worker=w1" })).done();
  await client.free(`${path}/model.bin`);
  await cluster.until("it is freed", async () => (await client.models({ path }))[0]?.places[0]?.state === "FILLING");
  assert.match(await headpond("models", "ls", path), /w1 +PARTIAL/);

  const { promise: until, resolve } = Promise.withResolvers<void>();
  const remove = cluster.store(path).inject({ operation: "read", fault: { kind: "wait", until } });
  const job = await client.load(path, { to: "worker=w1" });
  const table = await headpond("models", "show", path);
  remove();
  resolve();
  await job.done();
  assert.match(table, /w1 +FILLING/);
});

test("an origin error is the cause until the load is repeated", async () => {
  const { client, cluster } = show;
  const path = "/models/acme/broken";
  cluster.put(`${path}/model.safetensors`, "unreadable weights");
  const error = new HeadpondError("under-store", "the bucket is on fire", { retryable: false });
  const remove = cluster.store(path).inject({ operation: "read", fault: { kind: "error", error } });
  await (await client.load(path, { to: "worker=w1" })).done().catch(() => {});
  const wait = await waitFor(path, "origin-error");
  assert.match(`${wait.detail} ${wait.remedy}`, /on fire.*jobs retry/);
  remove();
  await (await client.load(path)).done();
  await waitFor(path, "ready", "model");
});

test("a load and a rollout that do not fit have the cause no-space, and the model is below its target", async () => {
  const { client, cluster } = show;
  const path = "/models/acme/large";
  cluster.put(`${path}/model.bin`, new Uint8Array(3_000_000).fill(1));
  cluster.put(`${path}/config.json`, "{}");
  cluster.put(`${path}/_SUCCESS`, "");
  await cluster.addWorker({ capacityBytes: 2_000_000 });
  await assert.rejects(client.load(path, { to: "worker=w4" }), { code: "no-space" });
  assert.match(
    String((await waitFor(path, "no-space")).remedy),
    /^Give the worker a directory .* larger than this file/,
  );
  assert.equal((await client.why({ worker: "w4" }))[0]?.cause, "no-space");
  await client.policies.set("large", { match: [path], to: "all" });
  assert.match(String((await waitFor(path, "no-space", "rollout")).remedy), /^Enlarge the cache/);
  await cluster.until("three of four copies are READY", async () => {
    const values = (await get("metrics")).matchAll(/^headpond_master_model(?:s_below_target|_\w+_workers)\S* (\d+)$/gm);
    return Array.from(values, ([, value]) => value).join() === "1,4,3";
  });
});

test("a CachedModel has the cause that why gives, until it is ready", async () => {
  const { client, cluster } = show;
  const path = "/models/acme/wanted" as Path;
  for (const name of ["model.bin", "config.json", "_SUCCESS"]) cluster.put(`${path}/${name}`, `"${path}/${name}"`);
  const terms = { from: "*", to: "*", per: "month", unit: "bytes", limit: 1, hard: true, readers: "continue" } as const;
  await client.egress.setBudget({ name: "wanted", path, ...terms });
  const metadata = { name: "wanted", namespace: "ml", uid: "1", generation: 1 };
  const resource: CachedModel = { metadata, spec: { model: path, copies: 1 } };
  const policy = policyOf(resource, path);
  await client.policies.set(policyNameOf(resource), policy);
  const statusBecomes = (wanted: string) =>
    cluster.until(wanted, async () => {
      const versions = (await client.policies.versions()).filter((each) => each.policy === policyNameOf(resource));
      const [{ workers }, jobs, waits] = await Promise.all([client.cluster(), client.jobs(), client.why()]);
      const { status } = observe(resource, policy, { workers, versions, jobs, waits, nowMs: 0 });
      return `${status.conditions[0]?.reason} ${status.cause}` === wanted;
    });
  await statusBecomes("BudgetExceeded budget");
  await client.egress.removeBudget("wanted");
  await statusBecomes("Cached undefined");
});

test("an eviction is an event of its model and its worker", async () => {
  const { cluster } = show;
  const { worker } = await cluster.addWorker({ place: "azure/westus2/1/small", capacityBytes: 1_500_000 });
  for (const name of ["first", "second"]) {
    cluster.put(`/models/acme/${name}/model.bin`, Buffer.alloc(1_000_000, name));
    await using local = connect({ masters: cluster.masters, token: tokens.admin, preferredWorker: worker.address() });
    await (await local.open(`/models/acme/${name}/model.bin`)).read({ position: 0, length: 1_000_000 });
    await cluster.until("it is stored", () =>
      [...worker.cache.list()].every((file) => file.isComplete && !file.isProtected),
    );
  }
  for (const view of [`worker?id=${worker.id}`, "model?path=/models/acme/first"]) {
    await cluster.until(view, async () =>
      /acme\/first was evicted from worker w\d to free 977 KiB/.test(await get(view)),
    );
  }
});
