/** The checksum after a block's bytes: how a worker sends it, and how it treats peers whose checksum is wrong. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import type { HttpHandler } from "../../io/http/server.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { tailHeader } from "../../rpc/worker-service.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import type { Worker } from "../worker.ts";

/** A peer that `worker` takes for the owner of block 0 of a new file of one block. */
async function withOwner(
  cluster: TestCluster,
  worker: Worker,
  answer: (bytes: Uint8Array) => HttpHandler,
  use: (id: string, bytes: Uint8Array) => Promise<void>,
): Promise<void> {
  const { file, bytes } = cluster.addFile(testBlockBytes);
  const server = new HttpServer({ handler: answer(bytes), clock: cluster.clock, logger: silentLogger });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  const { place } = worker.address();
  const names = Array.from({ length: 50 }, (_, i) => `x${i}` as WorkerId);
  const version = worker.members.version + 1;
  const owner = names.find((id) => {
    const peer = { id, place, data: `127.0.0.1:${port}`, http: "", gateways: {} };
    worker.members.setList({ version, workers: [worker.address(), peer] });
    return worker.members.order(file.id, 0 as BlockIndex)[0] === id;
  });
  assert.ok(owner !== undefined, "somebody ranks before the worker");
  try {
    await use(file.id, bytes);
  } finally {
    await server.close(0);
  }
}

function tailed(body: Uint8Array): HttpHandler {
  return async ({ method }, response) => {
    if (method === "HEAD") return response.empty(204);
    return response.bytes(200, body, { [tailHeader]: "xxh64" });
  };
}

test("an arriving block is sent with its length and a trailing checksum", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const { file, bytes } = cluster.addFile(testBlockBytes);
    const response = await cluster.request(worker, "GET", `/v1/blocks/${file.id}/0?workers=0&urgency=1`);
    assert.equal(response.headers[tailHeader], "xxh64");
    assert.ok((await response.bytes(2 * testBlockBytes)).equals(Buffer.concat([bytes, xxh64(bytes)])));
  });
});

test("a peer's block with a trailing checksum is accepted", async () => {
  await withCluster(async (cluster) => {
    const worker = await cluster.addWorker("w1");
    const right = (bytes: Uint8Array): HttpHandler => tailed(Buffer.concat([bytes, xxh64(bytes)]));
    await withOwner(cluster, worker, right, async (id, bytes) => {
      assert.ok((await cluster.getBytes(worker, id)).equals(bytes));
      assert.equal(cluster.origin.originBytes(), 0);
    });
  });
});

const wrong: Readonly<Record<string, (bytes: Uint8Array) => Uint8Array>> = {
  "no checksum": (bytes) => bytes,
  "half a checksum": (bytes) => Buffer.concat([bytes, xxh64(bytes).subarray(0, 4)]),
  "too long a checksum": (bytes) => Buffer.concat([bytes, xxh64(bytes), Buffer.alloc(1)]),
  "another checksum": (bytes) => Buffer.concat([bytes, xxh64(bytes.subarray(1))]),
  "another byte": (bytes) => Buffer.concat([Buffer.from(bytes.map((b, i) => (i === 9 ? b ^ 1 : b))), xxh64(bytes)]),
  "fewer bytes": (bytes) => Buffer.concat([bytes.subarray(1), xxh64(bytes)]),
};

for (const [what, body] of Object.entries(wrong)) {
  test(`a block with ${what} is taken from elsewhere`, async () => {
    await withCluster(async (cluster) => {
      const worker = await cluster.addWorker("w1");
      await withOwner(
        cluster,
        worker,
        (bytes) => tailed(body(bytes)),
        async (id, bytes) => {
          assert.ok((await cluster.getBytes(worker, id)).equals(bytes));
          assert.equal(cluster.origin.originBytes(), bytes.length, "the origin gave it all");
        },
      );
    });
  });
}
