import assert from "node:assert/strict";
import { test } from "node:test";
import { untilAborted } from "../../base/until-aborted.ts";
import { testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";

const limits = { ...testLimits, origin: { ...testLimits.origin, quietMs: 20, stallTimeoutMs: 3_600_000 } };

test("files that hang do not hold up the others of their mount, and are read once the store delivers them", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits });
    await cluster.until("attached", () => worker.members.version > 0);
    const sizeBytes = 3 * testLimits.fetcher.originReadsMax * testBlockBytes;
    const hung = [cluster.addFile(sizeBytes), cluster.addFile(sizeBytes)];
    const well = [cluster.addFile(sizeBytes), cluster.addFile(sizeBytes)];
    const gate = Promise.withResolvers<void>();
    const keys = new Set(hung.map(({ file }) => file.key));
    let asked = 0;
    const read = cluster.origin.read.bind(cluster.origin);
    cluster.origin.read = async (key, options) => {
      if (keys.has(key)) {
        asked++;
        await untilAborted(gate.promise, options.signal);
      }
      return read(key, options);
    };
    try {
      const waiting = hung.map(({ file }) => cluster.getBytes(worker, file.id));
      await cluster.until("all slots hang", () => asked >= testLimits.fetcher.originReadsMax);
      for (const { file, bytes } of well) assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      gate.resolve();
      for (const [at, body] of (await Promise.all(waiting)).entries())
        assert.ok(body.equals(hung[at]?.bytes as Uint8Array));
      assert.equal(cluster.origin.originBytes(), 4 * sizeBytes);
    } finally {
      gate.resolve();
    }
  });
});
