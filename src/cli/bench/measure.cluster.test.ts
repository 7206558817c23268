import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";

test("a benchmark writes and reads in every cache directory, within half of its unused capacity", async (t) => {
  const directories = ["/a", "/b"];
  const cluster = await MemoryCluster.start({ workers: [{ directories, capacityBytes: 10 * MiB }] });
  t.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  const [worker = assert.fail("no worker")] = (await client.cluster()).workers;
  const probe = await client.openProbe();
  const reply = await probe(worker, workerService.methods.benchDisks, { durationMs: 60_000, bytesMax: 16 * MiB }, {});
  assert.deepEqual(
    reply.directories.map(({ path, write, read }) => [path, write?.bytes, read?.bytes]),
    directories.map((path) => [path, 4 * MiB, 4 * MiB]),
  );
});
