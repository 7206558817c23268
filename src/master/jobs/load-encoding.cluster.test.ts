/** Entry workers, bases and reported savings, on a master with fake workers. */

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { type EgressCount, movedBytes } from "../../base/egress/egress.ts";
import type { JobId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { rootPath } from "../../base/path.ts";
import { hourMs, MiB } from "../../base/units.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import {
  eventually,
  FakeWorker,
  type FakeWorkerOptions,
  TestMaster,
  type Verdict,
} from "../../testing/fixtures/master.ts";
import { u64 } from "../../testing/fixtures/weight-files.ts";

const { methods } = masterService;
const [near, far] = ["aws/us-east-1", "gcp/us-central1"];
const weightsBytes = 4 * MiB;
const toFar = { path: "/m/chat/v1", to: "worker=far" };
const never = new Promise<Verdict>(() => {});

let master: TestMaster;
let workers: FakeWorker[] = [];
afterEach(async () => {
  await Promise.all(workers.map((worker) => worker.close()));
  workers = [];
  await master.close();
});

async function begin(options: { readonly featureLevel?: number } = {}): Promise<void> {
  const limits = {
    jobs: { tickMs: 10, markIntervalMs: 10 },
    jobRuns: { originSettleMs: 20, trafficSettleMs: 20 },
    replication: { intervalMs: 10 },
    publishing: { quietMs: 20, retryMs: 50 },
    settleMaxMs: 50,
  };
  master = await TestMaster.start({ limits, ...options });
  publish("chat/v1", 1);
  await master.mount({ place: near, sync: "20ms" });
}

function publish(directory: string, fill: number): void {
  const header = JSON.stringify({ w: { dtype: "BF16", shape: [weightsBytes / 2], data_offsets: [0, weightsBytes] } });
  const file = Buffer.concat([u64(header.length), Buffer.from(header), Buffer.alloc(weightsBytes, fill)]);
  master.memory.put(`${directory}/model.safetensors`, file);
  master.memory.put(`${directory}/config.json`, Buffer.from(String(fill)));
}

async function attach(id: string, options: Partial<FakeWorkerOptions> = {}): Promise<FakeWorker> {
  const place = `${id === "far" ? far : near}/a/${id}`;
  const worker = await FakeWorker.attach(master, { id, place, encodes: true, ...options });
  workers.push(worker);
  return worker;
}

function loadsOf({ orders }: FakeWorker): Extract<WorkerOrder, { kind: "load" }>[] {
  return orders.filter((order) => order.kind === "load");
}

function weightsOf(order: ReturnType<typeof loadsOf>[number] | undefined): string | undefined {
  return order?.files.find(({ path }) => path.endsWith(".safetensors"))?.id;
}

function ended(id: JobId): Promise<JobStatus> {
  return eventually(`job ${id} ends`, async () => {
    const status = await master.client.call(methods.job, { id });
    return status.state === "running" ? undefined : status;
  });
}

function report({ id, incarnation }: FakeWorker, sequence: number, fields: Partial<EgressCount>): Promise<unknown> {
  const link = {
    mount: "/m",
    store: "s3://weights",
    directory: "/m/chat/v1",
    from: near,
    to: far,
    way: "region",
  } as const;
  const amounts = { bytes: 200, microDollars: 20, copyBytes: 0, copyMicroDollars: 0 };
  const counts = [{ hourMs: Math.floor(Date.now() / hourMs) * hourMs, ...link, ...amounts, ...fields }];
  return master.client.call(methods.reportEgress, {
    workerId: id,
    incarnation,
    meter: id,
    report: { meter: id, sequence, counts },
  });
}
const saving = { encodingSavedBytes: 100, encodingSavedMicroDollars: 10 };

test("a plan names the saving that it misses, until a worker beside the store can take a copy", async () => {
  await begin();
  await attach("far");
  const plan = () => master.client.call(methods.planLoad, toFar);
  await attach("old", { encodes: false });
  const direct = await plan();
  assert.equal(direct.encoding?.missed?.reason, "no-worker");
  await attach("small", { capacityBytes: MiB });
  assert.equal((await plan()).encoding?.missed?.reason, "no-space");
  await attach("entry");
  const { encoding, egress, workers: targets } = await plan();
  assert.deepEqual([encoding?.entryWorker, encoding?.missed, targets], ["entry", undefined, ["far"]]);
  assert.equal(((encoding?.wireBytes ?? 0) / (encoding?.plainBytes ?? 0)).toFixed(2), "0.67");
  assert.equal(encoding?.savedDollars, direct.encoding?.missed?.dollars);
  assert.equal(egress?.dollars, direct.egress?.dollars, "the price stays the upper bound");
  const { regions, workers: estimates } = await master.client.call(methods.estimate, toFar);
  assert.equal(estimates[0]?.source, "remote");
  assert.equal(regions[0]?.savedDollars, encoding?.savedDollars);

  const budget = { name: "all", path: rootPath, from: "*", to: "*", unit: "bytes", per: "month", hard: true } as const;
  await master.client.call(methods.setEgressBudget, { ...budget, limit: 6 * MiB, readers: "continue" });
  assert.equal((await plan()).encoding?.missed?.reason, "budget");
});

test("the entry worker gets an evictable copy, and its failure does not fail the load", async () => {
  await begin();
  const target = await attach("far");
  const entry = await attach("entry", { onLoad: () => ({ ok: false, code: "no-space", message: "full" }) });
  const { job } = await master.client.call(methods.load, { ...toFar, pin: true });
  const { state, failed, entryWorker } = await ended(job.id);
  assert.deepEqual({ state, failed, entryWorker }, { state: "succeeded", failed: [], entryWorker: "entry" });
  const pins = (worker: FakeWorker) => loadsOf(worker)[0]?.files.map(({ pinned }) => pinned);
  assert.deepEqual(
    [pins(target), pins(entry)],
    [
      [true, true],
      [false, false],
    ],
  );
  assert.deepEqual(loadsOf(target)[0]?.domains, [near, far]);
  await eventually("its space is released", () => entry.orders.find(({ kind }) => kind === "cancel-load"));
});

test("a new leader keeps a load's base, its entry worker and its traffic", async () => {
  await begin();
  publish("chat/v2", 2);
  const onLoad = ({ path }: { readonly path: string }) => (path.includes("/v2/") ? never : { ok: true });
  const [target, entry] = [await attach("far", { onLoad }), await attach("entry", { onLoad })];
  await ended((await master.client.call(methods.load, toFar)).job.id);
  const next = { ...toFar, path: "/m/chat/v2" };
  const missing = await master.client.call(methods.planLoad, { ...next, base: "/m/absent" });
  assert.deepEqual([missing.base, missing.problems], [{ path: "/m/absent", files: 0, unused: "not-found" }, []]);
  const { job, plan } = await master.client.call(methods.load, { ...next, base: toFar.path });
  assert.deepEqual(plan.base, { path: toFar.path, files: 1 });
  assert.ok((plan.encoding?.wireBytes ?? 0) < (missing.encoding?.wireBytes ?? 0));
  await report(target, 1, { directory: next.path, ...saving });
  await report(target, 2, { directory: "/m/other", ...saving });
  await eventually("the progress is journaled", () =>
    master.namespace.documents.jobs(10).find(({ progress }) => progress?.includes("traffic")),
  );
  const base = weightsOf(loadsOf(target)[0]);
  await master.restart();
  for (const worker of [target, entry]) {
    worker.orders.length = 0;
    await worker.reattach();
    const order = await eventually("it is ordered again", () => loadsOf(worker)[0]);
    assert.deepEqual(order.bases, [{ file: weightsOf(order), bases: [base] }]);
  }
  const { encoding } = await master.client.call(methods.job, { id: job.id });
  assert.deepEqual(encoding, { plainBytes: 300, wireBytes: 200, savedDollars: 10 / 1e6 });
});

test("a plan and an estimate say why a base is not used", async () => {
  await begin();
  publish("chat/v2", 2);
  await attach("far");
  await attach("entry");
  const unused = async (base: string, to = toFar.to) => {
    const request = { path: "/m/chat/v2", to, base };
    const plan = await master.client.call(methods.planLoad, request);
    assert.deepEqual((await master.client.call(methods.estimate, request)).base, plan.base);
    return plan.base?.unused;
  };
  await master.client.call(methods.planLoad, toFar);
  assert.equal(await unused("/m/chat/v0"), "not-found");
  assert.equal(await unused("/m/chat/v1"), "not-cached");
  assert.equal(await unused("/m/chat/v1/config.json"), "no-match");
  await ended((await master.client.call(methods.load, toFar)).job.id);
  assert.equal(await unused("/m/chat/v1"), undefined);
});

test("a user who may not read a base can neither name it nor use it by retrying another user's job", async (t) => {
  await begin();
  publish("chat/v2", 2);
  const failure = { ok: false, code: "no-space", message: "full" } as const;
  const onLoad = ({ path }: { readonly path: string }) => (path.includes("/v2/") ? failure : { ok: true });
  const target = await attach("far", { onLoad });
  await attach("entry", {});
  await ended((await master.client.call(methods.load, toFar)).job.id);
  const next = { ...toFar, path: "/m/chat/v2", base: toFar.path };
  const { id } = (await master.client.call(methods.load, next)).job;
  await ended(id);
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "ann"].map((name) => ({ id: name, name, hash: digestHex("sha256", name) })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "load", path: next.path },
    ],
  });
  const [root, ann] = [master.connect("hp_root_root"), master.connect("hp_ann_ann")];
  t.after(() => Promise.all([root.close(), ann.close()]));
  for (const base of [next.base, "/m/absent"]) {
    await assert.rejects(ann.call(methods.planLoad, { ...next, base }), { code: "denied" });
    await assert.rejects(ann.call(methods.estimate, { ...next, base }), { code: "denied" });
    await assert.rejects(ann.call(methods.load, { ...next, base }), { code: "denied" });
  }
  const basesOfRetry = async (caller: typeof root): Promise<number | undefined> => {
    target.orders.length = 0;
    await caller.call(methods.retryJob, { id });
    await eventually("it fails again", async () => (await root.call(methods.job, { id })).finishedMs);
    return loadsOf(target)[0]?.bases?.length;
  };
  assert.equal(await basesOfRetry(root), 1);
  assert.equal(await basesOfRetry(ann), undefined);
});

test("the report sets an entry worker's free read apart from the bytes between locations", async () => {
  await begin();
  const [target, entry] = [await attach("far"), await attach("entry")];
  await report(entry, 1, { to: near, way: "store", bytes: 300, microDollars: 0 });
  await report(target, 1, saving);
  const { total } = await master.client.call(methods.egress, {});
  assert.deepEqual([total.bytes, total.localBytes, movedBytes(total)], [500, 300, 200]);
});

for (const [kind, directory, match] of [
  ["in a new directory", "chat/v2", "/m/chat"],
  ["that overwrites it", "live", "/m/live"],
] as const) {
  test(`a policy's READY version is the base of the next one ${kind}`, async () => {
    await begin();
    publish("live", 3);
    const target = await attach("far");
    await attach("entry");
    await master.client.call(methods.setPolicy, { name: "chat", match: [match], to: "worker=far" });
    await eventually("it is READY", async () =>
      (await master.client.call(methods.versions, {})).versions.find(({ readyMs }) => readyMs !== undefined),
    );
    const base = weightsOf(loadsOf(target)[0]);
    publish(directory, 2);
    const order = await eventually("the next is ordered", () =>
      loadsOf(target).find((each) => ![base, undefined].includes(weightsOf(each))),
    );
    assert.deepEqual(order.bases, [{ file: weightsOf(order), bases: [base] }]);
  });
}

test("the ledger adds up reports with and without savings", async () => {
  await begin();
  const target = await attach("far");
  const total = async () => (await master.client.call(methods.egress, {})).total;
  await report(target, 1, {});
  assert.deepEqual([(await total()).bytes, (await total()).encodingSavedBytes], [200, undefined]);
  for (const [i, fields] of [saving, {}, saving].entries()) await report(target, 2 + i, fields);
  const { bytes, encodingSavedBytes, encodingSavedDollars } = await total();
  assert.deepEqual([bytes, encodingSavedBytes, encodingSavedDollars], [800, 200, 20 / 1e6]);
});
