/** Runs of consecutive blocks that a worker sends to peers in one response. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { xxh64 } from "../../io/hash/hash.ts";
import { runHeader } from "../../rpc/worker-service.ts";
import { testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";

test("a run of blocks comes in one response, each followed by its checksum, and ends with the file", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(5 * testBlockBytes + 7);
    await cluster.getBytes(worker, file.id);
    for (const [first, asked, given, from] of [
      [0, 3, 3, 0],
      [1, 2, 2, 100],
      [3, 8, 3, 0],
    ] as const) {
      const target = `/v1/blocks/${file.id}/${first}?workers=0&tail=1&run=${asked}&claimant=w9&from=${from}`;
      const response = await cluster.request(worker, "GET", target);
      assert.equal(response.headers[runHeader], String(given));
      const parts: Uint8Array[] = [];
      for (let block = first as number; block < first + given; block++) {
        const whole = bytes.subarray(block * testBlockBytes, (block + 1) * testBlockBytes);
        parts.push(block === first ? whole.subarray(from) : whole, xxh64(whole));
      }
      assert.ok((await response.bytes(10 * testBlockBytes)).equals(Buffer.concat(parts)));
    }
  });
});

test("a worker outside a load that has one block of a run sends only that block", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(3 * testBlockBytes);
    await cluster.getBytes(worker, file.id, { range: "bytes=0-9" });
    const target = `/v1/blocks/${file.id}/0?workers=0&tail=1&run=3&claimant=w9`;
    const response = await cluster.request(worker, "GET", target);
    assert.equal(response.headers[runHeader], undefined);
    assert.ok(
      (await response.bytes(2 * testBlockBytes)).subarray(0, testBlockBytes).equals(bytes.subarray(0, testBlockBytes)),
    );
  });
});
