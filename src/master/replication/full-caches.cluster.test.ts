/** Drains and replica targets with real workers whose caches hold three models. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { WorkerId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { clusterWithClient } from "../../testing/fixtures/published.ts";
import { knownWorkersLimits, readWorkers } from "../workers/known-workers.ts";

const pathOf = (name: string): string => `/models/acme/${name}`;

/** Each worker gets the models that its letters name. */
async function start(context: TestContext, letters: readonly string[], healAfterMs = 30_000) {
  for (const delay of ["steadyMs", "writeIntervalMs"] as const) context.mock.property(knownWorkersLimits, delay, 0);
  const limits = { jobs: { tickMs: 10 }, replication: { intervalMs: 10, healAfterMs, loadsMax: 1, loadsPerMount: 1 } };
  const workers = letters.map(() => ({ capacityBytes: 3.5 * MiB }));
  const { cluster, client } = await clusterWithClient(context, { limits, workers });
  const put = (name: string, fill = name) => cluster.put(`${pathOf(name)}/model.onnx`, Buffer.alloc(MiB, fill));
  for (const [i, names] of letters.entries()) {
    for (const name of names) {
      put(name);
      await (await client.load(pathOf(name), { to: `worker=w${i + 1}` })).done();
      // The owner of a block caches it too.
      for (const { worker } of cluster.workers.filter((_, at) => at !== i)) {
        const own = [...worker.cache.list()].filter(({ descriptor }) => descriptor.path.startsWith(pathOf(name)));
        await worker.cache.free(own.map(({ id }) => id));
      }
    }
  }
  const cached = (): string[] =>
    cluster.workers.map(({ worker }) =>
      Array.from(worker.cache.list(), ({ descriptor }) => descriptor.path.split("/")[3] ?? "")
        .sort()
        .join(""),
    );
  const drain = async () => {
    let status = await client.drain("w1");
    await cluster.until(
      "it is drained",
      async () => (status = (await client.drains())[0] ?? status).state === "drained",
    );
    return status;
  };
  const copyCount = async (): Promise<number> => (await client.jobs()).length - letters.join("").length;
  return { cluster, client, put, cached, drain, copyCount };
}

test("a drain fills the free space of its receivers once, and names the rest, also under new leaders", async (context) => {
  const { cluster, client, cached, drain, copyCount } = await start(context, ["abc", "de", "fg", "hij"]);
  await cluster.until("a new leader would know the workers", () =>
    [...cluster.master.namespace.documents.jobs(1000)].some(({ document }) => readWorkers(document)?.length === 4),
  );
  await client.drain("w1");
  await cluster.until("a copy has begun", async () => (await copyCount()) > 0);
  for (const _ of ["during the drain", "after its end"]) {
    await cluster.master.restart({ samePort: true });
    const { leftToStore, lastCopies } = await drain();
    assert.deepEqual([leftToStore, lastCopies], [{ count: 1, bytes: MiB, names: [pathOf("c")] }, undefined]);
    assert.deepEqual([cached(), await copyCount()], [["abc", "ade", "bfg", "hij"], 2]);
  }
  const page = await (await fetch(`${cluster.master.http}/worker?id=w1`)).text();
  assert.match(page, /Left to their stores.*<li>\/models\/acme\/c</s);
});

test("a drain evicts for a pinned model, also for one that was overwritten", async (context) => {
  const { cluster, client, put, cached, drain } = await start(context, ["abc", "def"]);
  for (const name of "ab") await client.pin(pathOf(name));
  const { files } = await client.revision(pathOf("b"));
  put("b", "other weights");
  await client.revision(pathOf("b"));
  const { lastCopies, leftToStore } = await drain();
  assert.deepEqual([lastCopies, leftToStore?.names], [undefined, [pathOf("c")]]);
  assert.ok(files.every(({ file }) => cluster.workers[1]?.worker.cache.get(file.id)?.isComplete));
  assert.match(cached()[1] ?? "", /^a/);
});

test("a drain's copy is evicted before the models that its receiver has used", async (context) => {
  const { cluster, client, put, cached, drain } = await start(context, ["a", "bc"]);
  await drain();
  await cluster.until("its load has ended", async () => (await client.jobs())[0]?.state === "succeeded");
  assert.equal(cached()[1], "abc");
  put("d");
  await (await client.load(pathOf("d"), { to: "worker=w2" })).done();
  assert.equal(cached()[1], "bcd");
});

test("a drain copies shared weights for the version that its worker has", async (context) => {
  const { cluster, client, drain } = await start(context, [""]);
  for (const version of ["v1", "v2"]) {
    for (const [at, fill] of ["a", "b", version].entries())
      cluster.put(pathOf(`m/${version}/${at}.onnx`), Buffer.alloc(MiB, fill), { sha256: true });
    await (await client.load(pathOf(`m/${version}`))).done();
  }
  await cluster.addWorker({ capacityBytes: 3.5 * MiB });
  assert.equal((await drain()).leftToStore, undefined);
  const ready = await client.models({ readyOn: "w2" as WorkerId });
  assert.deepEqual(
    [ready.map(({ path }) => path), cluster.store("/models").originBytes()],
    [[pathOf("m/v2")], 4 * MiB],
  );
});

test("each drained version holds its shared weights on the receiver", async (context) => {
  const { cluster, client, drain } = await start(context, [""]);
  for (const version of ["v1", "v2"]) {
    for (const [at, fill] of ["a", version].entries())
      cluster.put(pathOf(`m/${version}/${at}.onnx`), Buffer.alloc(MiB, fill), { sha256: true });
    await (await client.load(pathOf(`m/${version}`))).done();
  }
  await cluster.addWorker();
  await drain();
  await cluster.until("its loads have ended", async () =>
    (await client.jobs()).every(({ state }) => state === "succeeded"),
  );
  // Only its own shard, on both workers.
  assert.equal((await client.free(pathOf("m/v2"))).bytes, 2 * MiB);
});

test("a drain names overwritten weights that nothing keeps", async (context) => {
  const { client, put, drain } = await start(context, ["a", ""]);
  const { commit } = await client.revision(pathOf("a"));
  put("a", "other weights");
  await client.revision(pathOf("a"));
  const { lastCopies, overwrittenFiles } = await drain();
  assert.deepEqual([lastCopies?.names, overwrittenFiles], [[`${pathOf("a")}@${commit}`], undefined]);
});

test("a drain copies an overwritten commit that only worker storage has", async (context) => {
  const { cluster, client, drain } = await start(context, [""]);
  await client.mount("/kept", "workers://", { options: { copies: "1" } });
  await client.mkdir("/kept/m");
  await client.write("/kept/m/model.onnx", Buffer.from("first"));
  const { files } = await client.revision("/kept/m");
  await client.write("/kept/m/model.onnx", Buffer.from("second"));
  const { worker } = await cluster.addWorker();
  const { lastCopies, leftToStore } = await drain();
  assert.deepEqual([lastCopies, leftToStore], [undefined, undefined]);
  assert.ok(files.every(({ file }) => worker.cache.get(file.id)?.isComplete));
});

test("replica targets evict other models, but not each other", async (context) => {
  const { cluster, client, put, cached, copyCount } = await start(context, ["xyz"], 0);
  for (const name of "abcd") {
    put(name);
    await client.revision(pathOf(name));
    await client.replicas(pathOf(name), { min: 1, max: 1 });
  }
  await cluster.until("three are cached", () => /^[a-d]{3}$/.test(cached().join()));
  await sleep(1000);
  assert.equal(await copyCount(), 3);
});
