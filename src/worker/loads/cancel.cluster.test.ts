import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { readerPriority } from "../slots.ts";

const limits = { origin: { ...testLimits.origin, stallTimeoutMs: 600_000 } };

for (const count of [1, 3]) {
  test(`a cancelled load on ${count} workers ends its transfers, but not one that a reader waits for`, async () => {
    await withCluster(async (cluster) => {
      const workers = await cluster.addWorkers(count, { limits });
      const ids = workers.map(({ id }) => id);
      const [loaded, read] = [cluster.addFile(100 * testBlockBytes).file, cluster.addFile(3 * testBlockBytes).file];
      const gate = Promise.withResolvers<void>();
      const readStore = cluster.origin.read.bind(cluster.origin);
      cluster.origin.read = (key, options) =>
        untilAborted(gate.promise, options.signal).then(() => readStore(key, options));
      const fillsOf = ({ id }: typeof loaded): number =>
        workers.flatMap(({ cache, fetcher }) => [cache.get(id) ?? []].flat().flatMap((file) => fetcher.inFlight(file)))
          .length;
      cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [read, loaded] }, ids);
      await cluster.until("both are being fetched", () => fillsOf(loaded) > 0 && fillsOf(read) > 0);
      const { cache, fetcher } = workers[0] ?? assert.fail();
      const awaited = fetcher.start(await cache.open(read), 0 as BlockIndex, { priority: readerPriority });
      cluster.master.push({ kind: "cancel-load", jobId: 1 as JobId }, ids);
      await cluster.until("its transfers have ended", () => fillsOf(loaded) === 0).finally(gate.resolve);
      await awaited.stored;
    });
  });
}
