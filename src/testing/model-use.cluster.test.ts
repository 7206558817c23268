import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { WorkerId } from "../base/ids.ts";
import { describeProtection, type ModelStatus } from "../base/models/model-status.ts";
import { connect } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { WorkerStatus } from "../worker/status.ts";
import { startShowcase, tokens } from "./console/showcase.ts";
import { MemoryCluster, type MemoryWorkerOptions } from "./memory/cluster.ts";
import { MemoryLinks } from "./memory/memory-links.ts";

async function start(context: TestContext, workers: readonly MemoryWorkerOptions[]) {
  const cluster = await MemoryCluster.start({ workers });
  const client = connect({ masters: cluster.masters });
  context.after(() => client.close().then(() => cluster.close()));
  const load = async (name: string, worker = "w1"): Promise<string> => {
    const path = `/models/acme/${name}`;
    for (const file of ["a.bin", "b.bin"]) cluster.put(`${path}/${file}`, `${name} ${file}`);
    await (await client.load(path, { to: `worker=${worker}` })).done();
    return path;
  };
  const places = async (worker = "w1") =>
    new Map(
      (await client.models({ worker, withUse: true })).map(({ path, places }) => [path.slice(13), places[0] ?? {}]),
    );
  return {
    cluster,
    client,
    load,
    places: places as (worker?: string) => Promise<Map<string, ModelStatus["places"][number]>>,
  };
}

test("a worker's models are listed with what protects each, also if it reports no uses, like one of 0.13.0", async (context) => {
  context.mock.method(WorkerStatus.prototype, "lastUses", () => new Map());
  const links = new MemoryLinks();
  const { cluster, client, load, places } = await start(context, [
    { disk: links, links, showsModels: true },
    { place: "test/other/zone/host2" },
  ]);
  cluster.workers[0]?.worker.showModels(modelCatalogue(client, "w1" as WorkerId));
  await load("elsewhere", "w2");
  await load("idle");
  await client.pin(await load("pinned"));
  await client.pin(`${await load("part")}/a.bin`);
  await client.aliases.set("/models/acme/named@prod", await load("named/v1"), { check: false });
  await client.policies.set("p", { match: [await load("governed")], to: "worker=w1" });
  await using _lease = await client.acquireModel(await load("leased"), { worker: "w1" as WorkerId, holder: "test" });
  const expected = {
    governed: "policy",
    idle: "none",
    leased: "lease",
    "named/v1": "alias",
    part: "pin (in part)",
    pinned: "pin",
  };
  const shown = async () =>
    Object.fromEntries([...(await places())].map(([name, use]) => [name, describeProtection(use)]));
  await cluster
    .until("all are protected", async () => JSON.stringify(await shown()) === JSON.stringify(expected))
    .finally(async () => assert.deepEqual(await shown(), expected));
  const used = [...(await places())].filter(([, { lastUsedMs }]) => lastUsedMs !== undefined);
  assert.deepEqual(
    used.map(([name]) => name),
    ["leased"],
  );
  assert.deepEqual([...(await places("HOST2")).keys()], ["elsewhere"]);
  await assert.rejects(places("w9"), /no live worker is named w9/);
});

test("a read makes a model the last used, also a pinned one, and a new leader learns that", async (context) => {
  const { cluster, client, load, places } = await start(context, [{}]);
  const first = await load("first");
  await client.pin(first);
  await load("second");
  const isLast = (last: string, other: string) =>
    cluster.until(`${last} was used last`, async () => {
      const all = await places().catch(() => undefined);
      return (all?.get(last)?.lastUsedMs ?? 0) > (all?.get(other)?.lastUsedMs ?? Number.POSITIVE_INFINITY);
    });
  await isLast("second", "first");
  await (await client.open(`${first}/a.bin`)).read({ position: 0, length: 1 });
  await isLast("first", "second");
  await cluster.master.upgrade();
  await isLast("first", "second");
});

test("a team that asks what a worker caches learns only of its own models", async (context) => {
  const show = await startShowcase();
  context.after(() => show.close());
  const get = (view: string, token: string) =>
    fetch(`${show.url}/${view}`, { headers: { authorization: `Bearer ${token}` } });
  const { models } = (await (await get("api/v1/models?worker=w1", tokens.ann)).json()) as { models: ModelStatus[] };
  assert.deepEqual(
    models.map(({ path, places }) => [
      path,
      places.map(({ worker, protection }) => [worker, protection !== undefined]),
    ]),
    ["v1", "v2"].map((version) => [`/models/acme/chat/${version}`, [["w1", true]]]),
  );
  for (const view of ["models?worker=w1", "models?q=lab/secret@main"]) {
    assert.match(await (await get(view, tokens.admin)).text(), /path=\/models\/lab\/secret/, view);
    assert.doesNotMatch(await (await get(view, tokens.ann)).text(), /path=\/models\/lab\/secret/, view);
  }
});
