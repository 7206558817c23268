import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../base/file.ts";
import type { BlockIndex, JobId } from "../base/ids.ts";
import type { Place } from "../base/place.ts";
import { type TestCluster, testBlockBytes, testLimits, withCluster } from "../testing/fixtures/workers.ts";
import type { KnownPrices } from "./egress/known-prices.ts";
import { peerLimits } from "./fetch/peer-client.ts";
import type { Worker } from "./worker.ts";

const domains = ["aws/east", "aws/west", "gcp/north"];

/** All workers share this process: one that gets no turn for a while is not dead. */
const patient = { ...peerLimits, connectTimeoutMs: 10_000, quietMs: 10_000, probeTimeoutMs: 10_000 };

/** Some workers in each region, and an origin that costs as much as the way from region to region. */
async function inRegions(
  each: number,
  run: (cluster: TestCluster, byRegion: readonly (readonly Worker[])[]) => Promise<void>,
): Promise<void> {
  await withCluster(async (cluster) => {
    cluster.master.prices = { version: 1, links: [{ from: "*", to: "*", dollarsPerGb: 0.02 }] };
    const byRegion: Worker[][] = [];
    for (const domain of domains) {
      const workers: Worker[] = [];
      for (let i = 0; i < each; i++) {
        const place = `${domain}/a/h${i}` as Place;
        const limits = { peer: patient };
        workers.push(await cluster.addWorker(`${domain.replace("/", "-")}-${i}`, { place, limits }));
      }
      byRegion.push(workers);
    }
    await cluster.until("all know each other, and the prices", () =>
      cluster.workers.every(
        ({ members, prices }) => members.version === cluster.master.list.version && prices.current.version === 1,
      ),
    );
    await run(cluster, byRegion);
  });
}

async function load(
  cluster: TestCluster,
  files: readonly FileDescriptor[],
  on: readonly Worker[] = cluster.workers,
): Promise<void> {
  const places = new Set(on.map((worker) => worker.address().place.split("/").slice(0, 2).join("/")));
  cluster.master.push(
    { kind: "load", jobId: 1 as JobId, priority: 5, files: [...files], domains: [...places] },
    on.map(({ id }) => id),
  );
  await cluster.until("all files are loaded", () =>
    on.every((worker) => files.every(({ id }) => worker.cache.get(id)?.isComplete === true)),
  );
}

async function assertRight(worker: Worker, { id, sizeBytes }: FileDescriptor, bytes: Uint8Array): Promise<void> {
  const held = worker.cache.get(id) ?? assert.fail();
  for (let block = 0; block < held.blockCount; block++) {
    const at = block * testBlockBytes;
    const read = await held.readBlock(block as BlockIndex, Buffer.alloc(testBlockBytes));
    assert.ok(Buffer.from(read).equals(bytes.subarray(at, Math.min(sizeBytes, at + testBlockBytes))), `block ${block}`);
  }
}

test("regions of one worker that load together take each byte from the origin once", async () => {
  await inRegions(1, async (cluster) => {
    const { file, bytes } = cluster.addFile(60 * testBlockBytes + 77);
    await load(cluster, [file]);
    for (const worker of cluster.workers) await assertRight(worker, file, bytes);
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
    const moved = cluster.workers.reduce((sum, worker) => sum + worker.egress.totalBytes, 0);
    assert.ok(moved >= 2 * file.sizeBytes, "the meter counts what comes from other regions");
  });
});

test("regions whose workers share out the blocks by claims do the same", async () => {
  await inRegions(2, async (cluster) => {
    const { file, bytes } = cluster.addFile(40 * testBlockBytes);
    await load(cluster, [file]);
    for (const worker of cluster.workers) await assertRight(worker, file, bytes);
    // All workers share this process. One that is starved counts as silent, and others then read its blocks.
    assert.ok(cluster.origin.originBytes() < 1.5 * file.sizeBytes, `${cluster.origin.originBytes()}`);
  });
});

test("small files leave the origin once for all regions that load them together", async () => {
  await inRegions(2, async (cluster) => {
    const added = Array.from({ length: 100 }, (_, i) => cluster.addFile(100 + i));
    await load(
      cluster,
      added.map(({ file }) => file),
    );
    for (const worker of cluster.workers) for (const { file, bytes } of added) await assertRight(worker, file, bytes);
    assert.equal(
      cluster.origin.originBytes(),
      added.reduce((sum, { file }) => sum + file.sizeBytes, 0),
    );
  });
});

test("other regions read a block from the region that caches it", async () => {
  await inRegions(2, async (cluster, [east = [], west = []]) => {
    const { file, bytes } = cluster.addFile(20 * testBlockBytes);
    await load(cluster, [file], east);
    await cluster.until("the master knows", () =>
      east.every(({ id }) => cluster.master.holdings.get(id)?.get(file.id)?.complete === true),
    );
    const [reader = assert.fail()] = west;
    assert.ok((await cluster.getBytes(reader, file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});

test("a region that is cut off serves cached files, and promptly reports the unreachable source", async () => {
  await inRegions(1, async (cluster, [[east = assert.fail()] = []]) => {
    const held = cluster.addFile(4 * testBlockBytes);
    const absent = cluster.addFile(4 * testBlockBytes);
    assert.ok((await cluster.getBytes(east, held.file.id)).equals(held.bytes));
    // Its descriptor is known.
    await cluster.getBytes(east, absent.file.id, { range: "bytes=0-9" });
    cluster.origin.inject({ operation: "read", fault: { kind: "delay", durationMs: 60_000 } });
    cluster.master.goAway();
    assert.ok((await cluster.getBytes(east, held.file.id)).equals(held.bytes));
    const refused = await cluster.get(east, absent.file.id, { range: `bytes=-${testBlockBytes}` });
    assert.equal(refused.status, 503);
    const text = await refused.text(10_000);
    for (const cause of ["not held in aws/east", "no master answers", "/m: nothing came"])
      assert.match(text, new RegExp(cause));
  });
});

test("readers on two workers that wait for each other's blocks leave slots for blocks from another region", async () => {
  await inRegions(1, async (cluster, [east = []]) => {
    const { file, bytes } = cluster.addFile(160 * testBlockBytes);
    await load(cluster, [file], east);
    const limits = { peer: patient, fetcher: { ...testLimits.fetcher, peerReadsMax: 3 } };
    const readers = await Promise.all(
      ["s0", "s1"].map((name) => cluster.addWorker(name, { place: `aws/south/a/${name}` as Place, limits })),
    );
    await cluster.until("all know each other, the prices, and who holds the file", () => {
      const { list, holdings } = cluster.master;
      const isHeld = east.every(({ id }) => holdings.get(id)?.get(file.id)?.complete === true);
      return (
        isHeld &&
        readers.every(({ members, prices }) => members.version === list.version && prices.current.version === 1)
      );
    });
    const partBytes = 20 * testBlockBytes;
    const reads = readers.flatMap((worker) =>
      Array.from({ length: 8 }, async (_, i) => {
        const range = `bytes=${i * partBytes}-${(i + 1) * partBytes - 1}`;
        const part = bytes.subarray(i * partBytes, (i + 1) * partBytes);
        assert.ok((await cluster.getBytes(worker, file.id, { range })).equals(part));
      }),
    );
    await Promise.all(reads);
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});

test("of two regions that would take a block from each other one reads the origin", async () => {
  await inRegions(1, async (cluster, [[east = assert.fail()] = [], [west = assert.fail()] = []]) => {
    const { file, bytes } = cluster.addFile(60 * testBlockBytes);
    for (const [worker, other] of [
      [east, "aws/west"],
      [west, "aws/east"],
    ] as const) {
      const near = { to: worker.members.domain, dollarsPerGb: 0.01 };
      const links = [
        { from: "*", to: "*", dollarsPerGb: 0.09 },
        { ...near, from: other },
        { from: "internet", to: other, dollarsPerGb: 0.01 },
      ];
      // The master's version stays the same, so it sends no other prices.
      for (const version of [0, 1]) (worker.prices as KnownPrices).learn({ version, links });
    }
    await load(cluster, [file], [east, west]);
    for (const worker of [east, west]) await assertRight(worker, file, bytes);
    const originBytes = cluster.origin.originBytes();
    assert.ok(originBytes < 1.1 * file.sizeBytes, `${originBytes} of ${file.sizeBytes} bytes were read`);
  });
});

test("zones read a free origin separately, and copy from each other only when it has lost the file", async () => {
  await withCluster(async (cluster) => {
    cluster.master.zoned = true;
    const workers: Worker[] = [];
    for (const zone of ["a", "b", "c"]) {
      const place = `aws/us-east-1/${zone}/h` as Place;
      workers.push(await cluster.addWorker(zone, { place, limits: { peer: patient } }));
    }
    const [a = assert.fail(), b = assert.fail(), c = assert.fail()] = workers;
    await cluster.until("all know each other", () =>
      workers.every(({ members }) => members.version === cluster.master.list.version),
    );
    const { file, bytes } = cluster.addFile(6 * testBlockBytes);
    for (const worker of [a, b]) {
      assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      await cluster.until(
        "the master knows",
        () => cluster.master.holdings.get(worker.id)?.get(file.id)?.complete === true,
      );
    }
    assert.equal(cluster.origin.originBytes(), 2 * file.sizeBytes);
    await cluster.memory.remove(file.key);
    assert.ok((await cluster.getBytes(c, file.id)).equals(bytes));
    const { counts = [] } = (await c.egress.report()) ?? {};
    const paid = [...cluster.master.egress.flatMap((report) => report.counts), ...counts].find(
      ({ way }) => way === "region",
    );
    assert.deepEqual([paid?.from, paid?.to], ["aws/us-east-1", "aws/us-east-1"]);
    assert.ok((paid?.microDollars ?? 0) > 0);
  });
});
