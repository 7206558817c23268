import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import { testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { coordinatorBlock } from "../claims/service.ts";
import type { Worker } from "../worker.ts";

test("blocks that a load fetches on some workers are not read again for readers on others", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(5);
    const { file, bytes } = cluster.addFile(100 * testBlockBytes);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 30 } });
    const [a = assert.fail(), b = assert.fail(), reader = assert.fail()] = workers;
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] }, [a.id, b.id]);
    await cluster.until("it has begun", () => cluster.origin.originBytes() > 0);
    assert.ok((await cluster.getBytes(reader, file.id)).equals(bytes));
    await cluster.until("it is loaded", () => a.cache.get(file.id)?.isComplete === true);
    const originBytes = cluster.origin.originBytes();
    // On a busy machine a coordinator may respond too late for a block or two. Without its responses it was a third of
    // the file.
    assert.ok(
      originBytes <= file.sizeBytes + 5 * testBlockBytes,
      `${originBytes} bytes of ${file.sizeBytes} were read`,
    );
    assert.ok((await cluster.getBytes(b, file.id)).equals(bytes));
  });
});

test("an owner's query whether a file is being loaded does not start a load", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(3);
    const { file, bytes } = cluster.addFile(20 * testBlockBytes);
    assert.ok((await cluster.getBytes(workers[0] ?? assert.fail(), file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
    for (const { claims } of workers) assert.equal(claims.service.tableCount, 0);
  });
});

test("when the worker that loads a file stops, readers elsewhere get the rest from the under store", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(4, { limits: { closeGraceMs: 0 } });
    const { file, bytes } = cluster.addFile(100 * testBlockBytes);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 30 } });
    const coordinator = workers[0]?.members.coordinatorOrder(file.id, coordinatorBlock)[0];
    const [loading = assert.fail(), reader = assert.fail()] = workers.filter(({ id }) => id !== coordinator);
    cluster.master.push({ kind: "load", jobId: 1 as JobId, priority: 5, files: [file] }, [loading.id]);
    await cluster.until("it has begun", () => cluster.origin.originBytes() > 0);
    const reading = cluster.getBytes(reader, file.id);
    await cluster.until("a third is there", () => cluster.origin.originBytes() > file.sizeBytes / 3);
    cluster.master.push({ kind: "cancel-load", jobId: 1 as JobId }, [loading.id]);
    assert.ok((await reading).equals(bytes));
  });
});

test("a block requested from its owner for a reader, then claimed for the load, causes no deadlock", async () => {
  await withCluster(async (cluster) => {
    // Only a complaint would move the claim to another worker.
    const { service } = testLimits.claims;
    const table = { ...service.table, unreachableClaimantMs: 600_000 };
    const limits = { claims: { ...testLimits.claims, service: { ...service, table } } };
    const workers = await cluster.addWorkers(3, { limits });
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 100 } });
    for (let job = 1; job <= 4; job++) {
      const { file, bytes } = cluster.addFile(60 * testBlockBytes);
      const [a = assert.fail(), b = assert.fail(), reader = assert.fail()] = workers;
      const load = (on: readonly Worker[]): void =>
        cluster.master.push(
          { kind: "load", jobId: job as JobId, priority: 5, files: [file] },
          on.map(({ id }) => id),
        );
      load([a, b]);
      await cluster.until(
        "it has begun",
        () => a.cache.get(file.id) !== undefined && b.cache.get(file.id) !== undefined,
      );
      const reading = cluster.getBytes(reader, file.id);
      await cluster.until("blocks are waited for", () => reader.fetcher.activeFills > 4);
      load([reader]);
      assert.ok((await reading).equals(bytes));
      await cluster.until("all have it", () => workers.every(({ cache }) => cache.get(file.id)?.isComplete === true));
    }
  });
});
