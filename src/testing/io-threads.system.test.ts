/**
 * Workers whose bytes go through I/O threads deliver correct data under failures of a thread, a reader, the origin or a
 * worker.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { xxh64Hex } from "../io/hash/hash.ts";
import { type ClusterOptions, type TestCluster, withCluster } from "./processes/cluster.ts";
import { FaultOrigin } from "./processes/fault-origin.ts";
import { releaseOnly } from "./release-check.ts";

const content = new Random(19).bytes(64 * MiB + 777);
const digest = xxh64Hex(content);
const path = "/web/model.bin";

/** Three workers with two I/O threads each, over a web server that has `path`. */
async function withThreads(
  use: (cluster: TestCluster, origin: FaultOrigin) => Promise<void>,
  { worker, ...options }: ClusterOptions = {},
): Promise<void> {
  const origin = await FaultOrigin.start();
  origin.put("model.bin", content);
  try {
    await withCluster(
      3,
      async (cluster) => {
        const mounted = await cluster.run("mount", "/web", origin.uri, "--read-only");
        assert.equal(mounted.code, 0, mounted.stderr);
        await use(cluster, origin);
      },
      { ...options, worker: (...which) => ({ threads: 2, ...worker?.(...which) }) },
    );
  } finally {
    await origin.close();
  }
}

const addressesOf = ({ workers }: TestCluster): string[] =>
  workers.map(({ ready }) => `${ready.endpoints["files"]}${path}`);

async function assertWhole(cluster: TestCluster): Promise<void> {
  for (const address of addressesOf(cluster)) {
    assert.equal(xxh64Hex(new Uint8Array(await (await fetch(address)).arrayBuffer())), digest);
  }
}

test("a file comes through the I/O threads of three workers whole, also if one of their network interfaces is down", {
  timeout: 120_000,
}, async () => {
  await withThreads(
    async (cluster) => {
      const { code, stderr } = await cluster.run("load", path, "--to", "all");
      assert.equal(code, 0, stderr);
      await assertWhole(cluster);
    },
    // The second network interface is unplugged: nothing listens there.
    { worker: () => ({ cards: ["127.0.0.2"] }) },
  );
});

test("repeated I/O thread crashes fail some requests, but neither a load nor a worker", {
  timeout: 120_000,
}, async () => {
  // Runs in each thread before the thread's own code.
  const mortal = `import { parentPort } from "node:worker_threads";
    let left = 2;
    const post = parentPort?.postMessage;
    if (parentPort) parentPort.postMessage = (report, ...rest) => {
      if (report.update?.kind === "head" && left-- === 0) setTimeout(() => { throw new Error("planted"); }, 30);
      post.call(parentPort, report, ...rest);
    };`;
  await withThreads(
    async (cluster, origin) => {
      origin.bytesPerSecond = 32 * MiB;
      const { code, stderr } = await cluster.run("load", path, "--to", "all");
      assert.equal(code, 0, stderr);
      for (const { process } of cluster.workers) {
        assert.equal(process.hasExited, false);
        const deaths = process.log.match(/"planted".*an I\/O thread has failed/g);
        assert.ok((deaths?.length ?? 0) > 1, process.log);
      }
      await assertWhole(cluster);
    },
    { environment: { NODE_OPTIONS: `--import data:text/javascript,${encodeURIComponent(mortal)}` } },
  );
});

test("a load outlives an origin that goes away and a worker that is killed, beside readers that stall and crowds", {
  skip: releaseOnly,
  timeout: 180_000,
}, async () => {
  await withThreads(async (cluster, origin) => {
    await using client = connect({ masters: [cluster.masterAddress] });
    origin.bytesPerSecond = 16 * MiB;
    const job = await client.load(path, { to: "all" });
    // It takes the head and some of the first bytes, and then no more.
    const stalled = await fetch(addressesOf(cluster)[0] ?? "");
    while (origin.sentBytes < 16 * MiB) await sleep(10);
    const resume = await origin.down();
    await sleep(1500);
    await resume();
    while (origin.sentBytes < 32 * MiB) await sleep(10);
    await cluster.restartWorker(2);
    const crowd = Array.from({ length: 300 }, async (_, n) => {
      const first = (n * 211_111) % (content.length - MiB);
      const headers = { range: `bytes=${first}-${first + MiB - 1}` };
      const response = await fetch(addressesOf(cluster)[n % 2] ?? "", { headers });
      assert.deepEqual(Buffer.from(await response.arrayBuffer()), Buffer.from(content.subarray(first, first + MiB)));
    });
    await Promise.all(crowd);
    const end = await job.done();
    assert.equal(end.state, "succeeded", JSON.stringify(end.failed));
    await assertWhole(cluster);
    assert.equal(xxh64Hex(new Uint8Array(await stalled.arrayBuffer())), digest);
  });
});
