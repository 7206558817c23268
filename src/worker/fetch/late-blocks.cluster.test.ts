import assert from "node:assert/strict";
import { test } from "node:test";
import { untilAborted } from "../../base/until-aborted.ts";
import { testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";

const limits = { ...testLimits, origin: { ...testLimits.origin, stallTimeoutMs: 3_600_000, restartsMax: 2 } };

for (const before of [0, testBlockBytes / 2]) {
  test(`a block that stalls after ${before} bytes is requested again, and no byte comes twice`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1", { limits });
      await cluster.until("attached", () => worker.members.version > 0);
      const { file, bytes } = cluster.addFile(40 * testBlockBytes);
      const read = cluster.origin.read.bind(cluster.origin);
      const asked: number[] = [];
      cluster.origin.read = async (key, options) => {
        asked.push(options.position);
        // The second last block, which every reader of the end of the file waits for.
        if (options.position !== 38 * testBlockBytes || asked.filter((at) => at === options.position).length > 1)
          return read(key, options);
        if (before > 0) await read(key, { ...options, length: before });
        return untilAborted(new Promise<never>(() => {}), options.signal);
      };
      assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      assert.equal(asked.length, 41);
      assert.equal(asked.filter((at) => at === 38 * testBlockBytes + before).length, before === 0 ? 2 : 1);
      assert.equal(cluster.origin.originBytes(), file.sizeBytes);
    });
  });
}
