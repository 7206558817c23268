import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, JobId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { readerPriority } from "../../base/urgency.ts";
import { testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { PeerClient } from "../fetch/peer-client.ts";
import type { Worker } from "../worker.ts";

type ReadArguments = Parameters<PeerClient["readBlocks"]>;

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

for (const cancelled of [0, 1]) {
  test(`when w${cancelled + 1} cancels its load, a worker that lags takes its blocks and not the origin's`, async (t) => {
    await withCluster(async (cluster) => {
      const workers = await cluster.addWorkers(2, { limits });
      const [leaving = assert.fail(), staying = assert.fail()] = [workers[cancelled], workers[1 - cancelled]];
      const { file, bytes } = cluster.addFile(38 * testBlockBytes);
      // Until the cancellation, each worker gets only its own claims.
      const link = Promise.withResolvers<void>();
      const readBlocks = Reflect.get(PeerClient.prototype, "readBlocks");
      t.mock.method(PeerClient.prototype, "readBlocks", async function (this: PeerClient, ...args: ReadArguments) {
        await untilAborted(link.promise, args[2]);
        return readBlocks.apply(this, args);
      });
      for (const [i, { id }] of workers.entries())
        cluster.master.push({ kind: "load", jobId: (i + 1) as JobId, priority: 5, files: [file], isShared: true }, [
          id,
        ]);
      await cluster.until("both have blocks", () =>
        workers.every(({ cache }) => (cache.get(file.id)?.heldBytes ?? 0) >= 4 * testBlockBytes),
      );
      cluster.master.push({ kind: "cancel-load", jobId: (cancelled + 1) as JobId }, [leaving.id]);
      const copy = staying.cache.get(file.id) ?? assert.fail();
      await cluster.until("it has left", () => staying.fetcher.loadOf(copy)?.view.participants.length !== 2);
      link.resolve();
      await cluster.until("the other load is complete", () => copy.isComplete);
      assert.ok((await cluster.getBytes(staying, file.id)).equals(bytes));
      assert.equal(cluster.origin.originBytes() / testBlockBytes, 38);
    });
  });
}

for (const strategy of ["claims", "owners"]) {
  test(`a cancelled load finishes the origin reads that another worker's load follows, with ${strategy}`, async () => {
    await withCluster(async (cluster) => {
      const claims = { ...testLimits.claims, isOn: strategy === "claims" };
      const workers = await cluster.addWorkers(2, { limits: { ...limits, claims } });
      const [leaving = assert.fail(), staying = assert.fail()] = workers;
      const { file, bytes } = cluster.addFile(6 * testBlockBytes);
      const rest = Promise.withResolvers<void>();
      const read = cluster.origin.read.bind(cluster.origin);
      cluster.origin.read = async (key, options) => {
        const length = options.position % testBlockBytes === 0 ? testBlockBytes / 2 : 0;
        if (length > 0) await read(key, { ...options, length });
        await untilAborted(rest.promise, options.signal);
        await read(key, { ...options, position: options.position + length, length: options.length - length });
      };
      const fillsOf = ({ cache, fetcher }: Worker) =>
        [cache.get(file.id) ?? []].flat().flatMap((copy) => fetcher.inFlight(copy));
      for (const [i, { id }] of workers.entries())
        cluster.master.push({ kind: "load", jobId: (i + 1) as JobId, priority: 5, files: [file] }, [id]);
      await cluster.until(
        "half of each block has arrived",
        () => fillsOf(staying).filter((fill) => fill.bytes === testBlockBytes / 2).length === 6,
      );
      cluster.master.push({ kind: "cancel-load", jobId: 1 as JobId }, [leaving.id]);
      await cluster
        .until("its other transfers have ended", () => fillsOf(leaving).every(({ fromOrigin }) => fromOrigin))
        .finally(rest.resolve);
      await cluster.until("the other load is complete", () => staying.cache.get(file.id)?.isComplete === true);
      assert.ok((await cluster.getBytes(staying, file.id)).equals(bytes));
      assert.equal(cluster.origin.originBytes(), file.sizeBytes);
    });
  });
}

test("an aborted GET fetches only its prefetch window, and the next one does not fetch that again", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1", { limits });
    const { file, bytes } = cluster.addFile(100 * testBlockBytes);
    const gate = Promise.withResolvers<void>();
    cluster.origin.inject({ operation: "read", fault: { kind: "wait", until: gate.promise } });
    const { host, port } = worker.dataAddress;
    const client = new AbortController();
    const url = `http://${host}:${port}/v1/files/${file.id}`;
    const aborted = assert.rejects(cluster.http.request({ method: "GET", url, signal: client.signal }));
    await cluster.until("the origin is asked", () => cluster.origin.requests("read") > 0);
    client.abort();
    await aborted;
    await cluster.until("the read has ended", () => worker.cache.get(file.id)?.isOpen === false).finally(gate.resolve);
    await cluster.until("its transfers have ended", () => worker.fetcher.activeFills === 0);
    assert.equal(cluster.origin.originBytes(), testLimits.reader.prefetchBytes);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});
