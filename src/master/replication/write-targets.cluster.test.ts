import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";
import type { FileStatus } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, type JobId, type WorkerId } from "../../base/ids.ts";
import { masterService } from "../../rpc/master-service.ts";
import {
  eventually,
  FakeWorker,
  type FakeWorkerOptions,
  nodeToken,
  TestMaster,
} from "../../testing/fixtures/master.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { RegisteredWorker } from "../workers/worker-registry.ts";
import { WriteTargets } from "./write-targets.ts";

const { methods } = masterService;

let master: TestMaster;
let workers: FakeWorker[];

beforeEach(async () => {
  workers = [];
  master = await TestMaster.start();
  await master.mount();
});

afterEach(async () => {
  await Promise.all(workers.map((worker) => worker.close()));
  await master.close();
});

async function attach(options: FakeWorkerOptions): Promise<FakeWorker> {
  const worker = await FakeWorker.attach(master, options);
  workers.push(worker);
  return worker;
}

/** The workers that copy a file which is written there through the first worker. */
async function copiersOf(path: string): Promise<readonly WorkerId[]> {
  return (await write(path)).copiers;
}

async function write(path: string) {
  const [writer = assert.fail()] = workers;
  const created = await master.client.call(methods.create, { path, forWriting: true, recursive: true });
  const id = fileVersionId(created.inodeId, created.contentVersion);
  const node = master.connect(nodeToken);
  try {
    const asked = { workerId: writer.id, incarnation: writer.incarnation, id, sizeBytes: 100 };
    return { ...created, id, copiers: (await node.call(methods.copiers, asked)).workers };
  } finally {
    await node.close();
  }
}

test("a file being written is copied to as many workers as its replica target asks, nearest first", async () => {
  await attach({ id: "w1", place: "c/r/a/h1" });
  await attach({ id: "w2", place: "c/r/b/h2" });
  await attach({ id: "w3", place: "c/r/a/h3" });
  await attach({ id: "abroad", place: "c/other/a/h4" });
  await attach({ id: "full", place: "c/r/a/h5", capacityBytes: 99 });
  assert.deepEqual(await copiersOf("/m/none"), [], "nobody has asked for copies");
  await master.client.call(methods.replicas, { path: "/m", min: 5, max: 5 });
  assert.deepEqual(await copiersOf("/m/new"), ["w3", "w2"]);
  await master.client.call(methods.replicas, { path: "/m", min: 1, max: 5 });
  assert.deepEqual(await copiersOf("/m/other"), [], "it is there already");
});

test("a file of a model goes to workers that hold most of the model", async () => {
  master.memory.put("model/a.safetensors", new Uint8Array(100));
  for (const id of ["w1", "w2", "w3", "w4"]) await attach({ id });
  const { job } = await master.client.call(methods.load, { path: "/m/model", to: "worker=w1|w3" });
  await eventually("it is loaded", async () => {
    const { state } = await master.client.call(methods.job, { id: job.id as JobId });
    return state === "succeeded" ? true : undefined;
  });
  await master.client.call(methods.replicas, { path: "/m/model", min: 2, max: 2 });
  assert.deepEqual(await copiersOf("/m/model/b.safetensors"), ["w3"]);
});

test("the policy of a model says where its weights are copied", async () => {
  await attach({ id: "w1", place: "c/r/a/h1" });
  await attach({ id: "w2", place: "c/r/b/h2" });
  await attach({ id: "w3", place: "c/r/a/h3" });
  await master.client.call(methods.setPolicy, { name: "chat", match: ["/m/chat"], to: "zone=b" });
  assert.deepEqual(await copiersOf("/m/chat/v2/model.safetensors"), ["w2"]);
  assert.deepEqual(await copiersOf("/m/chat/v2/notes.txt"), []);
  assert.deepEqual(await copiersOf("/m/other/model.safetensors"), []);
});

test("a file that was to be copied and never arrived is loaded, although nothing else changes", async () => {
  await master.close();
  master = await TestMaster.start({
    limits: { replication: { intervalMs: 10, healAfterMs: 0 }, jobs: { tickMs: 10 } },
  });
  await master.mount();
  await attach({ id: "w1" });
  const other = await attach({ id: "w2" });
  await master.client.call(methods.replicas, { path: "/m", min: 2, max: 2 });
  const { id, inodeId, contentVersion, target, copiers } = await write("/m/new");
  assert.deepEqual(copiers, ["w2"]);
  const { etag, modifiedMs } = master.memory.put(target?.key ?? "", new Uint8Array(100));
  await master.client.call(methods.complete, { inodeId, contentVersion, sizeBytes: 100, etag, modifiedMs });
  await eventually("it is there", () => (other.held.has(id) ? true : undefined));
});

test("a copy that is about to arrive is awaited briefly", async () => {
  const clock = new ManualClock();
  const [writer, other] = ["w1", "w2"].map((id) => ({
    id: id as WorkerId,
    address: { place: "a/b/c/d" },
    capacityBytes: 100,
    keptBytes: 0,
  })) as unknown as readonly [RegisteredWorker, RegisteredWorker];
  const id = "5-1" as FileVersionId;
  const copiers = new WriteTargets({
    namespace: {
      find: () => undefined,
      writeTarget: () => ({ path: "/m/a", replicas: { min: 2, max: 2 } }) as FileStatus,
      *children() {},
      mountOf: () => undefined,
    },
    registry: { live: () => [writer, other], get: () => writer },
    blockMap: { isComplete: () => false },
    jobs: { promisedBytes: () => 0 },
    spreadOf: () => undefined,
    clock,
  });
  assert.deepEqual(copiers.forCache(writer.id, id, 100), [other.id]);
  await clock.advance(100_000);
  copiers.forgetLate();
  assert.equal(copiers.isWaiting, false, "it is still being written");
  assert.deepEqual([copiers.isSendingTo(writer.id, id), copiers.isSendingTo(other.id, id)], [false, true]);
  assert.equal(copiers.isWaiting, true);
  await clock.advance(5000);
  copiers.forgetLate();
  assert.deepEqual([copiers.isSendingTo(other.id, id), copiers.isWaiting], [false, false]);
});
