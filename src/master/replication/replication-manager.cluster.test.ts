import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import type { DrainStatus } from "../../base/cluster.ts";
import type { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, type FakeWorkerOptions, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;

describe("replication manager", () => {
  let test: TestMaster;
  let workers: FakeWorker[] = [];
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    workers = [];
    await test.close();
  });

  const begin = async ({
    healAfterMs = 150,
    endedKeptMax = 200,
    sync = "5m",
    retryAfterMs = 200,
  } = {}): Promise<void> => {
    const replication = { intervalMs: 10, healAfterMs, retryAfterMs };
    const jobs = { tickMs: 10, endedKeptMax, endedKeptMs: 0 };
    test = await TestMaster.start({
      virtual: true,
      limits: { jobs, replication, settleMaxMs: 50 },
    });
    for (const name of ["a.safetensors", "b"]) test.memory.put(`model/${name}`, new Uint8Array(100));
    await test.mount({ sync });
  };
  const attach = async (options: FakeWorkerOptions): Promise<FakeWorker> => {
    const worker = await FakeWorker.attach(test, { beatsBy: test.clock, ...options });
    workers.push(worker);
    return worker;
  };
  const load = async (to: string): Promise<void> => {
    const { job } = await test.client.call(methods.load, { path: "/m/model", to });
    await test.until("the load ends", async () => {
      const { state } = await test.client.call(methods.job, { id: job.id });
      return state === "succeeded" ? true : undefined;
    });
  };
  const drain = (worker: string, cancel = false): Promise<DrainStatus> =>
    test.client.call(methods.drain, { worker: worker as WorkerId, cancel });
  const drained = (): Promise<DrainStatus> =>
    test.until("the worker is drained", async () => {
      const { drains } = await test.client.call(methods.drains, {});
      return drains.find(({ state }) => state === "drained");
    });
  const states = async (): Promise<string[]> =>
    (await test.client.call(methods.clusterStatus, {})).workers.map(({ id, state }) => `${id} ${state}`);

  it("drains a worker: its unique files are copied first, and it gets no new data", async () => {
    await begin();
    const going = await attach({ id: "w1" });
    await load("worker=w1");
    const staying = await attach({ id: "w2" });
    const begun = await drain("w1");
    assert.deepEqual([begun.state, begun.files, begun.bytes], ["draining", 2, 200]);
    assert.deepEqual(await states(), ["w1 draining", "w2 live"]);
    assert.equal((await drained()).files, 0);
    assert.equal(staying.held.size, 2);
    assert.equal(going.held.size, 2, "it still serves what it holds");
    const { models } = await test.client.call(methods.models, {});
    assert.deepEqual(
      models[0]?.places.map(({ worker, state }) => `${worker} ${state}`),
      ["w1 READY", "w2 READY"],
    );
    const { workers } = await test.client.call(methods.workers, {});
    assert.deepEqual(
      workers.map(({ id, draining }) => [id, draining]),
      [
        ["w1", true],
        ["w2", undefined],
      ],
    );
    const plan = await test.client.call(methods.planLoad, { path: "/m/model", to: "all" });
    assert.deepEqual(plan.workers, ["w2"]);
  });

  it("does not call a worker drained that a load still fills", async () => {
    await begin();
    const gate = Promise.withResolvers<void>();
    await attach({ id: "w1", onLoad: () => gate.promise.then(() => ({ ok: true })) });
    const { job } = await test.client.call(methods.load, { path: "/m/model", to: "worker=w1" });
    const staying = await attach({ id: "w2" });
    const begun = await drain("w1");
    assert.deepEqual([begun.state, begun.files], ["draining", 0]);
    assert.match(begun.problems.join(), /loads are still running on this worker/);
    gate.resolve();
    await drained();
    assert.equal((await test.client.call(methods.job, { id: job.id })).state, "succeeded");
    assert.equal(staying.held.size, 2, "what the load brought was copied, too");
  });

  it("resumes a drain after a restart of master or worker, until it is cancelled", async () => {
    await begin();
    const going = await attach({ id: "w1" });
    await load("worker=w1");
    assert.equal((await drain("w1")).state, "draining", "there is nobody to copy to");
    assert.match((await drain("w1")).problems.join(), /no worker has room for a copy/);
    await going.detach();
    await test.restart();
    await going.restart();
    await test.until("it is known again", async () => ((await states()).includes("w1 draining") ? true : undefined));
    const staying = await attach({ id: "w2" });
    await drained();
    assert.equal(staying.held.size, 2);
    await going.restart();
    await test.until("another life is drained, too", async () =>
      (await states()).includes("w1 draining") ? true : undefined,
    );
    assert.equal((await drain("w1", true)).state, "live");
    assert.deepEqual(await states(), ["w1 live", "w2 live"]);
    const plan = await test.client.call(methods.planLoad, { path: "/m/model", to: "all" });
    assert.deepEqual(plan.workers, ["w1", "w2"]);
  });

  for (const how of ["has stopped", "is silent"]) {
    it(`does not count the copy of a worker that ${how}, although it is not lost yet`, async () => {
      await begin();
      await attach({ id: "w1" });
      const other = await attach({
        id: "w2",
        ...(how === "is silent" && { beatsBy: { sleep: () => new Promise(() => {}) } }),
      });
      await load("all");
      if (how === "has stopped") await other.detach();
      await drain("w1");
      await test.clock.sleep(30);
      const { state, problems } = await drain("w1");
      assert.deepEqual([state, await states()], ["draining", ["w1 draining", "w2 live"]]);
      assert.match(problems.join(), /heartbeat of w2/);
      await other.reattach();
      await drained();
    });
  }

  for (const fate of ["evicted", "failed"]) {
    it(`leaves a model to its store after one copy that is ${fate}`, async () => {
      await begin();
      await attach({ id: "w1" });
      await load("all");
      const receiver = await attach({
        id: "w2",
        onLoad: () => (fate === "failed" ? { ok: false, code: "no-space" } : { ok: true }),
      });
      await drain("w1");
      await drained();
      await test.until("its load has ended", async () => (await drained()).jobs.length === 0 || undefined);
      await receiver.drop([...receiver.held.keys()]);
      await test.clock.sleep(1000);
      assert.deepEqual((await drained()).leftToStore, { count: 1, bytes: 200, names: ["/m/model"] });
      assert.equal((await test.client.call(methods.jobs, {})).jobs.length, 2);
    });
  }

  it("never reports a worker as drained that left before it was, and refuses an unknown one", async () => {
    await begin();
    const going = await attach({ id: "w1" });
    await load("worker=w1");
    await drain("w1");
    await going.detach();
    const away = await test.until("it is away", async () => {
      const { drains } = await test.client.call(methods.drains, {});
      return drains.find(({ state }) => state === "away");
    });
    assert.equal(away.worker, "w1");
    await assert.rejects(drain("w9"), (error: HeadpondError) => error.code === "not-found" && /w1/.test(error.message));
  });

  it("restores the minimum replica count after a loss, once the lost worker had time to come back", async () => {
    await begin();
    const first = await attach({ id: "w1" });
    const second = await attach({ id: "w2" });
    await load("2");
    await test.client.call(methods.replicas, { path: "/m/model", min: 2, max: 2 });
    const third = await attach({ id: "w3" });
    assert.equal(third.held.size, 0);
    workers = workers.filter((worker) => worker !== first);
    await first.close();
    await test.until("the copies are there again", () => (third.held.size === 2 ? true : undefined));
    assert.equal(second.held.size, 2);
    const { jobs } = await test.client.call(methods.jobs, {});
    assert.deepEqual([jobs[0]?.to, jobs[0]?.priority, jobs[0]?.path], ["worker=w3", 3, "/m/model"]);
  });

  it("keeps repairing when its jobs have been forgotten meanwhile", async () => {
    await begin({ endedKeptMax: 0 });
    const [first, second] = [await attach({ id: "w1" }), await attach({ id: "w2" })];
    await test.client.call(methods.load, { path: "/m/model", to: "all" });
    await test.until("two copies", () => first.held.size + second.held.size === 4 || undefined);
    await test.client.call(methods.replicas, { path: "/m/model", min: 2, max: 2 });
    for (const lost of [first, second]) {
      workers = workers.filter((worker) => worker !== lost);
      await lost.close();
      const next = await attach({ id: `after-${lost.id}` });
      await test.until("there are two again", () => next.held.size === 2 || undefined);
    }
  });

  it("gives workers time to come back to a new leader before it copies their files", async () => {
    await begin({ healAfterMs: 5000 });
    const [first, second] = [await attach({ id: "w1" }), await attach({ id: "w2" })];
    await load("2");
    await test.client.call(methods.replicas, { path: "/m/model", min: 2, max: 2 });
    const third = await attach({ id: "w3" });
    await first.detach();
    await test.restart();
    await Promise.all([second.reattach(), third.reattach()]);
    // Many replication passes.
    await test.clock.sleep(500);
    await first.reattach();
    assert.equal(third.held.size, 0);
    assert.equal((await test.client.call(methods.jobs, {})).jobs.length, 1);
  });

  it("removes copies above the maximum, but never pinned ones", async () => {
    await begin();
    const all = [await attach({ id: "w1" }), await attach({ id: "w2" }), await attach({ id: "w3" })];
    await load("all");
    await test.client.call(methods.pin, { path: "/m/model/b", pinned: true });
    await test.client.call(methods.replicas, { path: "/m/model", min: 1, max: 2 });
    const counts = (): number[] => all.map(({ held }) => held.size).toSorted((a, b) => a - b);
    await test.until("one copy is gone", () => (counts().join() === "1,2,2" ? true : undefined));
    for (const worker of all) assert.ok([...worker.held.values()].some(({ file }) => file.path === "/m/model/b"));
  });

  it("sends a returning worker the pins that were set meanwhile", async () => {
    await begin();
    const worker = await attach({ id: "w1" });
    await load("all");
    await worker.detach();
    await test.client.call(methods.pin, { path: "/m/model/b", pinned: true });
    const reported = worker.orders.length;
    await worker.attach();
    const order = await test.until("it is told", () =>
      worker.orders.slice(reported).find((candidate) => candidate.kind === "pin" && candidate.pinned),
    );
    const pinned = order.kind === "pin" ? order.versions.map((id) => worker.held.get(id)?.file.path) : [];
    assert.deepEqual(pinned, ["/m/model/b"]);
  });

  it("copies files published under a replica target onto workers, even without readers", async () => {
    await begin({ sync: "20ms" });
    const both = [await attach({ id: "w1" }), await attach({ id: "w2" })];
    await test.client.call(methods.replicas, { path: "/m/model", min: 2, max: 2 });
    await test.until("all is there", async () => both.every(({ held }) => held.size === 2) || undefined);
    test.memory.put("model/c.safetensors", new Uint8Array(100));
    await test.until("what is new, too", async () => both.every(({ held }) => held.size === 3) || undefined);
  });

  it("copies the latest published content, not the one that it replaced", async () => {
    await begin({ sync: "20ms" });
    // Loads of the first content never end by themselves.
    const first = new Uint8Array(100);
    const onLoad: FakeWorkerOptions["onLoad"] = (file) =>
      file.path.endsWith("/latest") && file.sizeBytes === first.length
        ? new Promise(() => {})
        : Promise.resolve({ ok: true });
    const both = [await attach({ id: "w1", onLoad }), await attach({ id: "w2", onLoad })];
    await test.client.call(methods.replicas, { path: "/m/model", min: 2, max: 2 });
    await test.until("all is there", () => both.every(({ held }) => held.size === 2) || undefined);
    test.memory.put("model/latest", first);
    const loads = (worker: FakeWorker): number =>
      worker.orders.filter((order) => order.kind === "load" && order.files[0]?.path === "/m/model/latest").length;
    await test.until("it is being copied", () => both.every((worker) => loads(worker) === 1) || undefined);
    test.memory.put("model/latest", new Uint8Array(200));
    await test.until("the second is there", () => both.every(({ held }) => held.size === 3) || undefined);
    await test.until("the first load was given up, the second ended", async () => {
      const { jobs } = await test.client.call(methods.jobs, {});
      const states = jobs.slice(0, 2).map(({ path, state }) => `${path} ${state}`);
      return states.join() === "/m/model/latest succeeded,/m/model/latest cancelled" || undefined;
    });
  });

  it("does not delay a version that is needed again after its load was cancelled as obsolete", async () => {
    await begin({ retryAfterMs: 3_600_000, sync: "100ms" });
    test.memory.put("chat/model.safetensors", new Uint8Array(100).fill(1));
    await attach({ id: "w1", onLoad: () => new Promise(() => {}) });
    for (const [match, state] of [
      ["/m/chat", "running"],
      ["/m/other", "cancelled"],
      ["/m/chat", "running"],
    ] as const) {
      await test.client.call(methods.setPolicy, { name: "p", match: [match], to: "all" });
      await test.until(`the newest load is ${state}`, async () => {
        const { jobs } = await test.client.call(methods.jobs, {});
        return jobs[0]?.state === state || undefined;
      });
    }
  });
});
