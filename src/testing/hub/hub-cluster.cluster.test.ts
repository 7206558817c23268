/** The requests and bytes that a cluster costs the Hub, however many machines load a model. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect } from "../../client/connect.ts";
import { MemoryCluster } from "../memory/cluster.ts";
import { startFakeHub } from "./fake-hub.ts";

test("a model that four machines load costs the Hub one request for each of its files, and each byte once", async (context) => {
  const hub = await startFakeHub();
  context.after(() => hub.close());
  const size = 9_000_000;
  const shards = ["model-1.safetensors", "model-2.safetensors"];
  const files = Object.fromEntries(shards.map((name) => [name, Buffer.alloc(size, name)]));
  const commit = hub.addCommit("org/m", { ...files, "config.json": "{}" });
  const cluster = await MemoryCluster.start({ workers: Array.from({ length: 4 }, () => ({})), mounts: [] });
  context.after(() => cluster.close());
  const client = connect({ masters: cluster.masters });
  context.after(() => client.close());
  await client.mount("/hub", "hf://", { readOnly: true, options: { endpoint: hub.endpoint } });
  const job = await client.load(`/hub/models--org--m/snapshots/${commit}`, { to: "all" });
  assert.equal((await job.done()).state, "succeeded");
  for (const name of shards)
    assert.equal(hub.requestsOf({ method: "HEAD", path: `/resolve/${commit}/${name}` }).length, 1);
  assert.equal(hub.requestsOf({ path: "/tree/" }).length, 1);
  const ranges = hub
    .requestsOf({ server: "cdn" })
    .map(({ headers }) => /^bytes=(\d+)-(\d+)$/.exec(headers.range ?? ""));
  assert.equal(
    ranges.reduce((sum, range) => sum + Number(range?.[2]) - Number(range?.[1]) + 1, 0),
    shards.length * size,
  );
});
