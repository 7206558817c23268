/**
 * The load that an under store sees from a cluster of real processes: all workers share one rate limit, and all back
 * off when one is throttled. The loads target one worker, and the blocks come through all of them as owners.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { originBudgetLimits } from "../../master/origin/rate-limit.ts";
import { claimLimits } from "../../worker/claims/table.ts";
import { sha256, type TestCluster, withCluster } from "../processes/cluster.ts";
import { FaultOrigin } from "../processes/fault-origin.ts";
import { freePorts } from "../processes/role-process.ts";
import { ShapedOrigin } from "../processes/shaped-origin.ts";
import { releaseOnly } from "../release-check.ts";
import { polling } from "../until.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 100 });
const blockBytes = 4 * MiB;
const timerErrorMs = 100;
/** A busy machine may pause a process for longer than an owner is awaited, so this many blocks may change owner. */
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

test("a store with low throughput per connection is read over more connections", {
  skip: releaseOnly,
  timeout: 180_000,
}, async () => {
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
  const weights = randomBytes(48 * MiB);
  origin.put("org/model.safetensors", weights);
  origin.put("first.bin", randomBytes(blockBytes));
  const bytesPerSecond = 8 * MiB;
  const requests = 4;
  await client.mount("/models/budgeted", origin.uri, {
    options: { originRate: "8MiB/s", originRequests: String(requests) },
  });
  // A leader grants next to nothing at first, which would hide a rate that is too high.
  await (await client.load("/models/budgeted/first.bin", { to: "1" })).done();
  origin.sentBytes = 0;
  const plan = await client.planLoad("/models/budgeted/org", { to: "1" });
  assert.equal(plan.rates.originBytesPerSecond, bytesPerSecond, "the plan knows the rate limit");
  const sinceMs = performance.now();
  const job = await (await client.load("/models/budgeted/org", { to: "1" })).done();
  const seconds = (performance.now() - sinceMs) / 1000;
  assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
  // A slow machine only adds time. Workers save up 0.2 s of their rate, and each read may take one piece on credit.
  const leastSeconds = weights.length / bytesPerSecond - 0.4;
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

/**
 * Workers learn of a pause when they renew their leases, which fleet/origin-fleet.test.ts times in virtual time. Here
 * the bound is one that holds on any machine: with too few request slots for fallback quotas, no request starts without a lease,
 * and every lease that is granted after the complaint carries the pause.
 */
async function pauses(cluster: TestCluster, client: HeadpondClient, origin: FaultOrigin): Promise<void> {
  const weights = randomBytes(48 * MiB);
  origin.put("org/model.safetensors", weights);
  origin.bytesPerSecond = 4 * MiB;
  origin.retryAfterSeconds = 6;
  const requestsAtMs: number[] = [];
  const complaint = 4;
  origin.decide = () => (requestsAtMs.push(performance.now()) === complaint ? "throttles" : undefined);
  await client.mount("/models/complaining", origin.uri, { options: { originRequests: "4" } });
  const load = await client.load("/models/complaining", { to: "1" });
  const episodes = async (): Promise<string | undefined> => {
    const metrics = await (await fetch(`${cluster.master.ready.endpoints["http"]}/metrics`)).text();
    return /^headpond_master_origin_throttles_total\{mount="\/models\/complaining"\} (\d+)/m.exec(metrics)?.[1];
  };
  await until("the master knows of the complaint", async () => (await episodes()) === "1");
  const leasesEndMs = performance.now() + originBudgetLimits.renewMinMs * originBudgetLimits.renewalsPerLease;
  const pauseEndMs = (requestsAtMs[complaint - 1] ?? assert.fail()) + origin.retryAfterSeconds * 1000;
  await until("the reads go on", () => requestsAtMs.some((atMs) => atMs > pauseEndMs));
  origin.bytesPerSecond = Number.POSITIVE_INFINITY;
  const job = await load.done();
  assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
  const tooSoon = requestsAtMs.filter((atMs) => atMs > leasesEndMs && atMs < pauseEndMs - timerErrorMs);
  assert.deepEqual(tooSoon, [], "no worker sends a request during the pause");
  leavesOnce(origin, weights);
  assert.equal(await episodes(), "1");
}

function leavesOnce(origin: FaultOrigin, weights: Uint8Array): void {
  const mostBytes = weights.length + startledBlocksMax * blockBytes;
  assert.ok(
    origin.sentBytes >= weights.length && origin.sentBytes <= mostBytes,
    `the store sent ${origin.sentBytes} bytes of ${weights.length}`,
  );
}
