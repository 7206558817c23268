import assert from "node:assert/strict";
import { mock, test } from "node:test";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";
import { Holders } from "./holders.ts";

/** `throughput-monitor.test.ts` covers how a worker detects that it is slow. Here the test sets that. */
function makeSlow(worker: Worker): void {
  mock.getter(worker.throughput, "isSlow", () => true);
}

test("a slow worker hands its blocks over to peers, and gets them from there", async () => {
  await withCluster(async (cluster) => {
    const [slow = assert.fail(), ...others] = await cluster.addWorkers(5);
    const { file, bytes } = cluster.addFile(60 * testBlockBytes + 77);
    makeSlow(slow);
    for (const body of await Promise.all(others.map((worker) => cluster.getBytes(worker, file.id)))) {
      assert.ok(body.equals(bytes));
    }
    assert.equal(slow.status().originBytes, 0);
    assert.equal(slow.status().peerSentBytes, 0);
    assert.ok((await cluster.getBytes(slow, file.id)).equals(bytes));
    assert.equal(slow.status().originBytes, 0);
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});

test("a worker that becomes slow hands over its fetches, and only bytes in flight are read twice", async () => {
  await withCluster(async (cluster) => {
    const [slow = assert.fail(), ...others] = await cluster.addWorkers(5);
    const { file, bytes } = cluster.addFile(100 * testBlockBytes + 77);
    // An owner fetches for others only if it has a part of the file.
    await slow.cache.open(file);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
    const readings = others.map((worker) => cluster.getBytes(worker, file.id));
    await cluster.until("a third is there", () => cluster.origin.originBytes() > file.sizeBytes / 3);
    const before = slow.status().originBytes;
    makeSlow(slow);
    for (const body of await Promise.all(readings)) assert.ok(body.equals(bytes));
    const inFlight = 8 * testBlockBytes;
    assert.ok(before > 0 && slow.status().originBytes <= before + inFlight);
    assert.ok((await cluster.getBytes(slow, file.id)).equals(bytes));
    assert.ok(cluster.origin.originBytes() <= file.sizeBytes + inFlight);
  });
});

test("an owner that hands a block over while it looks for holders does not read the under store too", async (t) => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(2);
    const { file, bytes } = cluster.addFile(testBlockBytes);
    const order = workers[0]?.members.order(file.id, 0 as BlockIndex) ?? [];
    const [owner = assert.fail(), other = assert.fail()] = order.map((id) => workers.find((each) => each.id === id));
    const lookup = Promise.withResolvers<[]>();
    const find = t.mock.method(Holders.prototype, "find", async () => []);
    find.mock.mockImplementationOnce(() => lookup.promise);
    makeSlow(owner);
    const reading = cluster.getBytes(owner, file.id);
    await cluster.until("the owner looks for holders", () => find.mock.callCount() > 0);
    assert.ok((await cluster.getBytes(other, file.id)).equals(bytes));
    lookup.resolve([]);
    assert.ok((await reading).equals(bytes));
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});

test("slow workers fetch blocks that only they need from each other, and from the under store once", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(4);
    const { file, bytes } = cluster.addFile(60 * testBlockBytes + 77);
    for (const worker of workers) makeSlow(worker);
    for (const body of await Promise.all(workers.map((worker) => cluster.getBytes(worker, file.id)))) {
      assert.ok(body.equals(bytes));
    }
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});

test("blocks that others load are not read again for readers when their owners outside the load are slow", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(5);
    const { file, bytes } = cluster.addFile(100 * testBlockBytes);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 30 } });
    const [a = assert.fail(), b = assert.fail(), reader = assert.fail(), ...owners] = workers;
    for (const owner of owners) makeSlow(owner);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] }, [a.id, b.id]);
    await cluster.until("it has begun", () => cluster.origin.originBytes() > 0);
    assert.ok((await cluster.getBytes(reader, file.id)).equals(bytes));
    await cluster.until("it is loaded", () => a.cache.get(file.id)?.isComplete === true);
    assert.ok(cluster.origin.originBytes() <= file.sizeBytes + 5 * testBlockBytes, `${cluster.origin.originBytes()}`);
  });
});

test("when the worker that fetches for a slow owner dies, others resume at its last byte", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(6, { limits: { closeGraceMs: 0 } });
    const { file, bytes } = cluster.addFile(100 * testBlockBytes + 77);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
    const [slow = assert.fail(), victim = assert.fail(), ...others] = workers;
    makeSlow(slow);
    const doomed = cluster.getBytes(victim, file.id).catch(() => undefined);
    const readings = [slow, ...others].map((worker) => cluster.getBytes(worker, file.id));
    await cluster.until("a third is there", () => cluster.origin.originBytes() > file.sizeBytes / 3);
    await victim.close();
    for (const body of await Promise.all(readings)) assert.ok(body.equals(bytes));
    await doomed;
    assert.ok(
      cluster.origin.originBytes() <= file.sizeBytes * 1.05 + 16 * testBlockBytes,
      `${cluster.origin.originBytes()}`,
    );
  });
});
