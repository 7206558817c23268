import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { type TestCluster, withCluster } from "../../testing/fixtures/workers.ts";

/** Makes the first `count` reads fail like a store whose request gate has tried six times. Returns the reads so far. */
function failReads(cluster: TestCluster, count: number): () => number {
  const { memory } = cluster;
  const read = memory.read.bind(memory);
  let reads = 0;
  memory.read = async (key, options) => {
    if (++reads <= count) throw new HeadpondError("under-store", "500 (tried 6 times)", { details: { attempts: 6 } });
    await read(key, options);
  };
  return () => reads;
}

test("at most two workers try a failing origin for a read, and the error counts their rounds", async () => {
  await withCluster(async (cluster) => {
    const reads = failReads(cluster, Number.POSITIVE_INFINITY);
    const workers = await cluster.addWorkers(4);
    const { file } = cluster.addFile(1000);
    const counts: number[] = [];
    for (const worker of workers) {
      const before = reads();
      const failures = /tried 6 times.*"originFailures":(\d+)/;
      const text = await cluster.getBytes(worker, file.id).then(() => "", String);
      assert.equal(Number(failures.exec(text)?.[1]), reads() - before, text);
      counts.push(reads() - before);
    }
    // The owner leaves the next worker to its client. The second owner asks the first once more before it reads.
    assert.deepEqual(
      counts.sort((a, b) => a - b),
      [1, 2, 3, 3],
    );
  });
});

test("a read succeeds if only the block's owner cannot read the origin", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(3);
    let succeeded = 0;
    const { memory } = cluster;
    const read = memory.read.bind(memory);
    const { file, bytes } = cluster.addFile(1000);
    for (const worker of workers) {
      memory.read = read;
      failReads(cluster, 1);
      const body = await cluster.getBytes(worker, file.id).catch(() => undefined);
      if (body?.equals(bytes) === true) succeeded++;
    }
    assert.ok(succeeded >= 2, `${succeeded} reads succeeded`);
  });
});

test("a response that cannot be used counts as an origin failure, so that clients stop retrying", async () => {
  await withCluster(async (cluster) => {
    let reads = 0;
    cluster.memory.read = async () => {
      reads++;
      throw new HeadpondError("unsupported", "the server ignores ranges");
    };
    const { file } = cluster.addFile(1000);
    for (const worker of await cluster.addWorkers(4)) {
      reads = 0;
      const text = await cluster.getBytes(worker, file.id).then(() => "", String);
      assert.match(text, /ignores ranges.*"originFailures":[1-3]/);
      assert.ok(reads <= 3, `${reads} reads`);
    }
  });
});
