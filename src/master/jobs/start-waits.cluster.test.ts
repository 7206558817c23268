/** What a start may wait for at the master: one listing of the store, and no journal write after its last byte. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { jobLimits } from "./jobs.ts";

const { methods } = masterService;
const path = "/m/model";

async function begin(t: TestContext) {
  const master = await TestMaster.start({ virtual: true });
  master.memory.put("model/a.safetensors", new Uint8Array(100));
  await master.mount();
  const lastByte = Promise.withResolvers<{ ok: boolean }>();
  const worker = await FakeWorker.attach(master, { id: "w1", onLoad: () => lastByte.promise });
  const synced = Promise.withResolvers<void>();
  t.after(async () => {
    synced.resolve();
    await worker.close();
    await master.close();
  });
  const stallJournal = (): void => {
    const propose = master.journal.propose.bind(master.journal);
    master.journal.propose = (...args) => synced.promise.then(() => propose(...args));
  };
  const requests = (): number => master.store.requests("list") + master.store.requests("head");
  const plan = (maxListingAgeMs = 0) => master.client.call(methods.planLoad, { path, to: "all", maxListingAgeMs });
  return { master, worker, lastByte, stallJournal, requests, plan };
}

async function untilSucceeded(master: TestMaster, { id }: JobStatus): Promise<void> {
  await master.until(
    `job ${id} succeeds`,
    async () => (await master.client.call(methods.job, { id })).state === "succeeded",
  );
}

test("a start reuses the listing that resolved its name, and otherwise makes one request", async (t) => {
  const { master, requests, plan } = await begin(t);
  await master.client.call(methods.revision, { path, revision: "main" });
  const resolved = requests();
  await plan(1000);
  assert.equal(requests(), resolved);
  await master.clock.sleep(2000);
  master.memory.put("model/config.json", new Uint8Array(2));
  assert.equal((await plan(1000)).files, 2);
  assert.equal(requests(), resolved + 1);
});

test("a listing that began before the start is not reused, although it ended after it", async (t) => {
  const { master, requests, plan } = await begin(t);
  await plan();
  master.store.inject({ operation: "list", times: 1, fault: { kind: "delay", durationMs: 2000 } });
  await master.clock.sleep(10);
  await plan(1);
  const before = requests();
  await plan(1000);
  assert.equal(requests(), before + 1);
});

test("a start notices that its model has left the store", async (t) => {
  const { master, plan } = await begin(t);
  await plan();
  await master.memory.remove("model/a.safetensors");
  await master.memory.removeDirectory("model");
  await assert.rejects(plan(), { code: "not-found" });
});

test("a start ends, and a cached model is checked in its store, while the journal's sync hangs", async (t) => {
  const { master, lastByte, stallJournal, plan } = await begin(t);
  const { client } = master;
  const { sessionId } = await client.call(methods.openSession, { client: "start" });
  const { job } = await client.call(methods.load, { path, to: "all" });
  stallJournal();
  lastByte.resolve({ ok: true });
  await untilSucceeded(master, job);
  const { models } = await client.call(methods.models, { path });
  const { files } = await client.call(methods.revision, { path, revision: models[0]?.version ?? "" });
  assert.equal(files.length, 1);
  await client.call(methods.closeSession, { sessionId, background: true });
  assert.equal((await plan()).cachedBytes, 100);
});

test("a start keeps its listing when that of the next start begins", async (t) => {
  const { master, requests, plan } = await begin(t);
  await plan();
  await master.clock.sleep(10);
  const before = requests();
  master.store.inject({ operation: "list", times: 2, fault: { kind: "delay", durationMs: 2000 } });
  await Promise.all([plan(1), master.clock.sleep(500).then(() => plan(1))]);
  assert.equal(requests(), before + 2);
});

test("a name whose listing has expired is resolved without a wait for the journal", async (t) => {
  const { master, stallJournal } = await begin(t);
  const resolve = () => master.client.call(methods.revision, { path, revision: "main" });
  await resolve();
  await master.clock.sleep(301_000);
  stallJournal();
  const waited = master.clock.sleep(1000).then(() => "waits for the journal");
  assert.equal(await Promise.race([resolve().then(() => "resolved"), waited]), "resolved");
});

test("a start ends while the end of another job waits for the journal", async (t) => {
  const { master, lastByte, stallJournal } = await begin(t);
  const laterByte = Promise.withResolvers<{ ok: boolean }>();
  const other = await FakeWorker.attach(master, { id: "w2", onLoad: () => laterByte.promise });
  const first = await master.client.call(methods.load, { path, to: "worker=w1" });
  const second = await master.client.call(methods.load, { path, to: "worker=w2" });
  stallJournal();
  lastByte.resolve({ ok: true });
  await untilSucceeded(master, first.job);
  laterByte.resolve({ ok: true });
  try {
    await untilSucceeded(master, second.job);
  } finally {
    await other.close();
  }
});

test("a start ends while the record of its progress waits for the journal", async (t) => {
  const { master, lastByte, stallJournal } = await begin(t);
  const other = await FakeWorker.attach(master, { id: "w2", onLoad: async () => ({ ok: true, originBytes: 100 }) });
  const { job } = await master.client.call(methods.load, { path, to: "all" });
  stallJournal();
  const propose = t.mock.method(master.journal, "propose");
  await master.clock.sleep(jobLimits.markIntervalMs + 1000);
  assert.ok(propose.mock.callCount() > 0);
  lastByte.resolve({ ok: true });
  try {
    await untilSucceeded(master, job);
  } finally {
    await other.close();
  }
});

test("a journal write that fails in the background counts as a failure of the leader's loop", async (t) => {
  const { master, lastByte } = await begin(t);
  await master.client.call(methods.load, { path, to: "all" });
  t.mock.method(master.journal, "propose", () => Promise.reject(new HeadpondError("no-space", "the journal is full")));
  lastByte.resolve({ ok: true });
  await master.clock.sleep(10 * jobLimits.tickMs);
  const { loops = [] } = await master.client.call(methods.clusterStatus, {});
  assert.match(loops.find(({ name }) => name === "loads")?.lastError ?? "", /the journal is full/);
});

test("a job whose reported success never reached the journal succeeds again under the next leader", async (t) => {
  const { master, worker, lastByte } = await begin(t);
  const { job } = await master.client.call(methods.load, { path, to: "all" });
  master.journal.propose = () => Promise.reject(new HeadpondError("not-leader", "deposed"));
  lastByte.resolve({ ok: true });
  await untilSucceeded(master, job);
  await master.restart();
  assert.equal((await master.client.call(methods.job, { id: job.id })).state, "running");
  await worker.reattach();
  await untilSucceeded(master, job);
  assert.equal((await master.client.call(methods.jobs, {})).jobs.length, 1);
});

test("a load that its client is still repeating begins when its worker has registered", async (t) => {
  const { master } = await begin(t);
  const { sessionId } = await master.client.call(methods.openSession, { client: "start" });
  const request = { path, to: "worker=w2", origin: { sessionId, sequence: 1, acknowledged: 0 } };
  const load = () => master.client.call(methods.load, request, { timeoutMs: 2000 });
  await assert.rejects(load(), /w2 is not live/);
  const worker = await FakeWorker.attach(master, { id: "w2" });
  try {
    const [first, second] = await Promise.all([load(), load()]);
    assert.equal(first.job.id, second.job.id);
    await untilSucceeded(master, first.job);
  } finally {
    await worker.close();
  }
});

test("a start is refused for files in use only if later heartbeats confirm that", async (t) => {
  const { master, worker } = await begin(t);
  const beat = (keptBytes: number) =>
    master.client.call(methods.heartbeat, {
      ...{ workerId: worker.id, incarnation: worker.incarnation, usedBytes: 150, capacityBytes: 150, keptBytes },
      ...{ originBytes: 0, originRate: 0, peerRate: 0, problems: [] },
    });
  const startBefore = async (keptBytes: number): Promise<string> => {
    await beat(150);
    const outcome = master.client.call(methods.load, { path, to: "worker=w1", isStart: true }).then(
      ({ job }) => job.state,
      ({ code }: HeadpondError) => code,
    );
    await master.clock.sleep(200);
    await beat(keptBytes);
    return outcome;
  };
  assert.equal(await startBefore(150), "no-space");
  assert.equal(await startBefore(100), "no-space");
  assert.equal(await startBefore(50), "running");
});
