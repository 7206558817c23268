/**
 * Workers under load for a long time: their memory stays flat, and no descriptor leaks. A minute and a half;
 * `SOAK_SECONDS=3600` lets it run for an hour.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { xxh64Hex } from "../io/hash/hash.ts";
import { withCluster } from "./processes/cluster.ts";
import { FaultOrigin } from "./processes/fault-origin.ts";
import { descriptorsOf, residentBytesOf } from "./processes/process-facts.ts";

const seconds = Number(process.env["SOAK_SECONDS"] ?? 90);
/** Files of this size pass through the workers one after the other. */
const fileBytes = 64 * MiB + 777;
/** Slow enough to leave the machine to others. */
const bytesPerSecond = 32 * MiB;

type Facts = { readonly atMs: number; readonly bytes: number; readonly descriptors: number };

test("workers load one file after the other, and need no more memory or descriptors in the end", {
  timeout: (seconds + 120) * 1000,
}, async () => {
  const content = new Random(20).bytes(fileBytes);
  const digest = xxh64Hex(content);
  const origin = await FaultOrigin.start();
  origin.bytesPerSecond = bytesPerSecond;
  try {
    await withCluster(
      3,
      async (cluster) => {
        await using client = connect({ masters: [cluster.masterAddress] });
        await client.mount("/web", origin.uri, { readOnly: true });
        const facts = cluster.workers.map((): Facts[] => []);
        const beganMs = performance.now();
        for (let round = 0; performance.now() - beganMs < seconds * 1000; round++) {
          const name = `model-${round}.bin`;
          origin.put(name, content);
          const done = await (await client.load(`/web/${name}`, { to: "all" })).done();
          assert.equal(done.state, "succeeded", JSON.stringify(done.failed));
          const { ready } = cluster.workers[round % 3] ?? assert.fail();
          const read = await fetch(`${ready.endpoints["files"]}/web/${name}`);
          assert.equal(xxh64Hex(new Uint8Array(await read.arrayBuffer())), digest);
          await client.free(`/web/${name}`);
          for (const [i, { process }] of cluster.workers.entries()) {
            const [bytes, descriptors] = await Promise.all([residentBytesOf(process.pid), descriptorsOf(process.pid)]);
            facts[i]?.push({ atMs: performance.now() - beganMs, bytes, descriptors });
          }
        }
        for (const all of facts) {
          // The first third compiles the program and fills the buffers. Garbage and kept connections come and go; what leaks never goes.
          const third = (n: number): readonly Facts[] =>
            all.filter(({ atMs }) => Math.min(2, Math.floor((3 * atMs) / (seconds * 1000))) === n);
          for (const fact of ["bytes", "descriptors"] as const) {
            const most = Math.max(...third(1).map((each) => each[fact]));
            const least = Math.min(...third(2).map((each) => each[fact]));
            console.log(
              `${all.length} files, ${fact}: at most ${most} in the second third, at least ${least} in the last one`,
            );
            assert.ok(least < 1.1 * most);
          }
        }
      },
      { worker: () => ({ threads: 2 }) },
    );
  } finally {
    await origin.close();
  }
});
