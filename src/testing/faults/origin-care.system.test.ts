/**
 * What an under store sees of a cluster of real processes: a budget that all workers share, and a complaint that all of them heed. The
 * loads go to one worker; the blocks come by all of them, as their owners.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { claimLimits } from "../../worker/claims/table.ts";
import { sha256, type TestCluster, withCluster } from "../processes/cluster.ts";
import { FaultOrigin } from "../processes/fault-origin.ts";
import { freePorts } from "../processes/role-process.ts";
import { ShapedOrigin } from "../processes/shaped-origin.ts";

const blockBytes = 4 * MiB;
/** A machine that runs much else stops processes for longer than an owner is waited for: so many blocks may get another one. */
const startledBlocksMax = 2;

test("all workers together keep to a mount's rate limit, and all pause when the store throttles one", {
  timeout: 180_000,
}, async () => {
  const [budgeted, complaining] = await Promise.all([FaultOrigin.start(), FaultOrigin.start()]);
  try {
    await withCluster(3, async (cluster) => {
      await using client = connect({ masters: [cluster.masterAddress] });
      await client.mkdir("/models");
      await keepsToBudget(cluster, client, budgeted);
      await pauses(cluster, client, complaining);
    });
  } finally {
    await Promise.all([budgeted.close(), complaining.close()]);
  }
});

test("a store with low throughput per connection is read over more connections", { timeout: 180_000 }, async () => {
  const [port = 0] = await freePorts(1);
  const origin = await ShapedOrigin.start({ address: "127.0.0.1", port, prefix: [], fileBytes: [480 * MiB] });
  try {
    await origin.pace({ bytesPerSecond: 6e6, firstByteMs: 20 });
    await withCluster(3, async (cluster) => {
      await using client = connect({ masters: [cluster.masterAddress] });
      await client.mount("/store", origin.url, { readOnly: true });
      const job = await (await client.load("/store", { to: "all" })).done();
      assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
      const { activeMax, payloadBytes } = await origin.count();
      assert.ok(activeMax > claimLimits.claimsMax, `${activeMax} connections at once`);
      // A whole run is reassigned, and at this rate a run has up to three blocks.
      assert.ok(payloadBytes <= 480 * MiB + startledBlocksMax * 3 * blockBytes, `${payloadBytes} bytes`);
      const [file] = await origin.files();
      const response = await fetch(`${cluster.workers[1]?.ready.endpoints["files"]}/store/${file?.name}`);
      assert.equal(sha256(new Uint8Array(await response.arrayBuffer())), file?.sha256);
    });
  } finally {
    await origin.stop();
  }
});

async function keepsToBudget(cluster: TestCluster, client: HeadpondClient, origin: FaultOrigin): Promise<void> {
  const weights = randomBytes(64 * MiB);
  origin.put("org/model.safetensors", weights);
  const bytesPerSecond = 8 * MiB;
  const requests = 4;
  await client.mount("/models/budgeted", origin.uri, {
    options: { originRate: "8MiB/s", originRequests: String(requests) },
  });
  const sinceMs = performance.now();
  const load = await client.load("/models/budgeted", { to: "1" });
  assert.equal(load.plan.rates.originBytesPerSecond, bytesPerSecond, "the bound knows the budget");
  const job = await load.done();
  const seconds = (performance.now() - sinceMs) / 1000;
  assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
  // Buffers of the network swallow what a request asks for at once; so much may come before its time, and what is saved up.
  const aheadBytes = requests * blockBytes + 0.5 * bytesPerSecond;
  const leastSeconds = (weights.length - aheadBytes) / bytesPerSecond;
  assert.ok(seconds >= leastSeconds, `${weights.length} bytes in ${seconds} s, at ${bytesPerSecond} bytes a second`);
  assert.ok(origin.activeMax <= requests, `${origin.activeMax} requests at once, ${requests} may be`);
  leavesOnce(origin, weights);
  const [worker] = cluster.workers;
  const response = await fetch(`${worker?.ready.endpoints["files"]}/models/budgeted/org/model.safetensors`);
  assert.equal(sha256(new Uint8Array(await response.arrayBuffer())), sha256(weights));
  console.log(
    `budget: ${seconds.toFixed(1)} s, at least ${leastSeconds.toFixed(1)}, ${origin.activeMax} requests at once`,
  );
}

async function pauses(cluster: TestCluster, client: HeadpondClient, origin: FaultOrigin): Promise<void> {
  const weights = randomBytes(48 * MiB);
  origin.put("org/model.safetensors", weights);
  origin.bytesPerSecond = 4 * MiB;
  origin.retryAfterSeconds = 10;
  /** When everybody must have heard of it: every worker with reads under way asks at least so often. */
  const heardMs = 7000;
  let complainedMs: number | undefined;
  let served = 0;
  const tooSoonMs: number[] = [];
  origin.decide = () => {
    const nowMs = performance.now();
    if (complainedMs === undefined && served++ === 6) {
      complainedMs = nowMs;
      return "throttles";
    }
    const sinceMs = nowMs - (complainedMs ?? nowMs);
    if (sinceMs > heardMs && sinceMs < origin.retryAfterSeconds * 1000 - 100) tooSoonMs.push(sinceMs);
    return undefined;
  };
  await client.mount("/models/complaining", origin.uri);
  const load = await client.load("/models/complaining", { to: "1" });
  const job = await load.done();
  assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
  assert.ok(complainedMs !== undefined, "the store complained");
  assert.deepEqual(tooSoonMs, [], "nobody asks during the pause");
  leavesOnce(origin, weights);
  const metrics = await (await fetch(`${cluster.master.ready.endpoints["http"]}/metrics`)).text();
  assert.match(metrics, /headpond_master_origin_throttles_total\{mount="\/models\/complaining"\} 1/);
}

function leavesOnce(origin: FaultOrigin, weights: Uint8Array): void {
  const mostBytes = weights.length + startledBlocksMax * blockBytes;
  assert.ok(
    origin.sentBytes >= weights.length && origin.sentBytes <= mostBytes,
    `the store sent ${origin.sentBytes} bytes of ${weights.length}`,
  );
}
