import assert from "node:assert/strict";
import { test } from "node:test";
import { awaitsHeader } from "../../rpc/worker-service.ts";
import { type TestCluster, testLimits, withCluster } from "../../testing/fixtures/workers.ts";

const limits = { ...testLimits, origin: { ...testLimits.origin, quietMs: 20, stallTimeoutMs: 100 } };

/** The first byte comes after `firstByteMs`; the mount allows `silenceMsMax`. Returns how often the store was asked. */
function slowStore(cluster: TestCluster, firstByteMs: number, silenceMsMax: number): () => number {
  const { memory, clock } = cluster;
  Object.assign(memory.traits, { silenceMsMax });
  const read = memory.read.bind(memory);
  let reads = 0;
  memory.read = async (key, options) => {
    reads++;
    await clock.sleep(firstByteMs, options.signal);
    await read(key, options);
  };
  return () => reads;
}

test("a store that needs long for its first byte is waited for, by its reader and by peers, and asked once", async () => {
  await withCluster(async (cluster) => {
    const reads = slowStore(cluster, 1500, 60_000);
    const workers = await cluster.addWorkers(3, { limits });
    const { file, bytes } = cluster.addFile(1000);
    const bodies = await Promise.all(workers.map((worker) => cluster.getBytes(worker, file.id)));
    for (const body of bodies) assert.ok(body.equals(bytes));
    assert.equal(reads(), 1);
  });
});

test("a worker that waits for a store says so to its readers, as long as it waits", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits });
    const { file, bytes } = cluster.addFile(1000);
    const awaits = async (): Promise<string | undefined> => {
      const url = `http://${worker.address().data}/v1/alive?awaits=${file.id}`;
      const response = await cluster.http.request({ method: "HEAD", url });
      response.destroy();
      return response.headers[awaitsHeader];
    };
    assert.equal(await awaits(), undefined);
    const reads = slowStore(cluster, 1500, 60_000);
    const body = cluster.getBytes(worker, file.id);
    await cluster.until("the store is asked", () => reads() > 0);
    assert.equal(await awaits(), "1");
    assert.ok((await body).equals(bytes));
    assert.equal(await awaits(), undefined);
  });
});

test("a store that exceeds its mount's timeout is asked twice, regardless of waiters, and the reader gets the cause", async () => {
  await withCluster(async (cluster) => {
    const reads = slowStore(cluster, 600_000, 200);
    const workers = await cluster.addWorkers(3, { limits });
    const { file } = cluster.addFile(1000);
    const outcomes = await Promise.allSettled(workers.map((worker) => cluster.getBytes(worker, file.id)));
    for (const outcome of outcomes) {
      assert.equal(outcome.status, "rejected");
      assert.match(String(outcome.reason), /gave no bytes for 200 ms: .*requestTimeout/);
    }
    assert.ok(reads() <= 4, `${reads()} reads`);
  });
});
