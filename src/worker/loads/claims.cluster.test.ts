import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerAddress } from "../../base/cluster.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { coordinatorBlock } from "../claims/service.ts";
import { workerLimits } from "../limits.ts";
import type { Worker } from "../worker.ts";

const limits = { claims: { ...workerLimits.claims, isOn: true } };

function load(cluster: TestCluster, files: readonly FileDescriptor[], jobId = 1): void {
  cluster.master.push({ kind: "load", jobId: jobId as JobId, priority: 5, files: [...files] });
}

function isLoaded(cluster: TestCluster, worker: Worker, { id }: FileDescriptor): boolean {
  return cluster.master.loadReports.some(
    (report) => report.workerId === worker.id && report.files.some((file) => file.id === id && file.ok),
  );
}

async function untilLoaded(cluster: TestCluster, workers: readonly Worker[], file: FileDescriptor): Promise<void> {
  await cluster.until("all have loaded it", () => workers.every((worker) => isLoaded(cluster, worker, file)), 60_000);
}

async function assertCopies(
  cluster: TestCluster,
  workers: readonly Worker[],
  file: FileDescriptor,
  bytes: Uint8Array,
): Promise<void> {
  for (const worker of workers) {
    assert.ok(worker.cache.get(file.id)?.isComplete, `${worker.id} does not hold all of it`);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes), `${worker.id} holds other bytes`);
  }
}

/** On a starved machine the living are taken for dead, and their blocks are read again: why claims are not the default yet. */
function assertFewTwice(cluster: TestCluster, { sizeBytes }: FileDescriptor): void {
  const originBytes = cluster.origin.originBytes();
  assert.ok(
    originBytes >= sizeBytes && originBytes < 1.5 * sizeBytes,
    `${originBytes} bytes of ${sizeBytes} were read`,
  );
}

test("a load on many workers reads the origin on many of them, and none serves all the others", async () => {
  await withCluster(async (cluster) => {
    const workers = await cluster.addWorkers(6, { limits });
    const { file, bytes } = cluster.addFile(120 * testBlockBytes + 5);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 5 } });
    load(cluster, [file]);
    await untilLoaded(cluster, workers, file);
    assertFewTwice(cluster, file);
    const readers = workers.filter((worker) => worker.status().originBytes > 0);
    assert.ok(readers.length >= 4, `${readers.length} of 6 workers read from the origin`);
    for (const worker of workers) {
      const { peerSentBytes } = worker.status();
      assert.ok(peerSentBytes < 4 * file.sizeBytes, `${worker.id} gave ${peerSentBytes / file.sizeBytes} copies`);
    }
    await assertCopies(cluster, workers, file, bytes);
  });
});

test("a worker that joins a load late gets everything from the others", async () => {
  await withCluster(async (cluster) => {
    await cluster.addWorkers(3, { limits });
    const { file, bytes } = cluster.addFile(60 * testBlockBytes);
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
    load(cluster, [file]);
    await cluster.until("it is running", () => cluster.origin.originBytes() > file.sizeBytes / 4);
    await cluster.addWorker("late", { limits });
    load(cluster, [file]);
    await untilLoaded(cluster, cluster.workers, file);
    assertFewTwice(cluster, file);
    await assertCopies(cluster, cluster.workers, file, bytes);
  });
});

for (const who of ["a worker", "the coordinator"] as const) {
  test(`${who} dies in the middle of a load: the others continue and end with the right bytes`, async () => {
    await withCluster(async (cluster) => {
      const workers = await cluster.addWorkers(5, { limits: { ...limits, closeGraceMs: 0 } });
      const { file, bytes } = cluster.addFile(100 * testBlockBytes);
      cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 20 } });
      load(cluster, [file]);
      await cluster.until("it is running", () => cluster.origin.originBytes() > file.sizeBytes / 3);
      const coordinator = workers[0]?.members.order(file.id, 0 as never)[0];
      const victim = workers.find(({ id }) => (id === coordinator) === (who === "the coordinator")) ?? assert.fail();
      await Promise.all([victim.fetcher.close(), victim.close()]);
      cluster.master.lose(victim.id);
      const survivors = workers.filter((worker) => worker !== victim);
      await untilLoaded(cluster, survivors, file);
      assertFewTwice(cluster, file);
      await assertCopies(cluster, survivors, file, bytes);
    });
  });
}

/** Two workers and a third one in their list, whose data port is answered by the test; with a file that it coordinates, or does not. */
async function withStranger(
  answer: http.RequestListener,
  coordinates: boolean,
  run: (cluster: TestCluster, stranger: WorkerId, added: ReturnType<TestCluster["addFile"]>) => Promise<void>,
): Promise<void> {
  const server = http.createServer((request, response) => {
    request.resume();
    if (request.url === "/v1/alive") response.writeHead(204).end();
    else answer(request, response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    await withCluster(async (cluster) => {
      const session = { ...limits.claims.session, giveUpMs: 500 };
      const [worker] = await cluster.addWorkers(2, { limits: { claims: { ...limits.claims, session } } });
      const { list } = cluster.master;
      const id = "w0" as WorkerId;
      const { port } = server.address() as AddressInfo;
      const stranger: WorkerAddress = { ...(list.workers[0] ?? assert.fail()), id, data: `127.0.0.1:${port}` };
      cluster.master.announce({ version: list.version + 1, workers: [...list.workers, stranger] });
      await cluster.until("they know it", () => cluster.workers.every(({ members }) => members.version > list.version));
      let added = cluster.addFile(20 * testBlockBytes);
      while ((worker?.members.coordinatorOrder(added.file.id, coordinatorBlock)[0] === id) !== coordinates) {
        added = cluster.addFile(20 * testBlockBytes);
      }
      await run(cluster, id, added);
    });
  } finally {
    server.close();
    server.closeAllConnections();
  }
}

test("a live coordinator with invalid replies does not block a load forever", async () => {
  const answer: http.RequestListener = ({ url }, response) => {
    const isClaim = url?.startsWith("/v1/claims") === true;
    response.writeHead(isClaim ? 200 : 404).end(isClaim ? "{}" : undefined);
  };
  await withStranger(answer, true, async (cluster, _, { file, bytes }) => {
    load(cluster, [file]);
    await untilLoaded(cluster, cluster.workers, file);
    await assertCopies(cluster, cluster.workers, file, bytes);
  });
});

test("a holder that sends nothing of a file is not awaited for each block", async () => {
  let asked = 0;
  const answer: http.RequestListener = ({ url }, response) => {
    if (url?.startsWith("/v1/holdings") === true) response.writeHead(200).end(BlockBitmap.full(20).toBytes());
    else if (url?.startsWith("/v1/blocks") === true) {
      asked++;
      response.writeHead(200, { "content-length": testBlockBytes }).write("a");
    } else response.writeHead(404).end();
  };
  await withStranger(answer, false, async (cluster, stranger, { file, bytes }) => {
    cluster.master.holdings.set(stranger, new Map([[file.id, { complete: true, blocks: new Set() }]]));
    load(cluster, [file]);
    // Each block that waits for it waits for longer than this in the end.
    await cluster.until(
      "both hold it",
      () => cluster.workers.every((worker) => isLoaded(cluster, worker, file)),
      15_000,
    );
    assert.ok(asked > 0 && asked < file.sizeBytes / testBlockBytes, `it was asked for ${asked} blocks`);
    await assertCopies(cluster, cluster.workers, file, bytes);
  });
});
