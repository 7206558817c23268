/** A worker that returns under its id with empty disks, before anybody has noticed that it was away. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { MemoryCluster } from "./memory/cluster.ts";

test("nobody relies on an erased worker's copies, and its replicas are made again", async (t) => {
  const cluster = await MemoryCluster.start({ workers: [{}, {}], limits: { replication: { healAfterMs: 0 } } });
  const client = connect({ masters: cluster.masters });
  t.after(() => client.close().then(() => cluster.close()));
  const [weights, checkpoint] = [randomBytes(9 * MiB), randomBytes(MiB)];
  const model = "/models/acme/chat/model.safetensors";
  cluster.put(model, weights);
  const load = async (to: string) => (await (await client.load("/models/acme/chat", { to })).done()).state;
  assert.equal(await load("worker=w2"), "succeeded");
  await client.mount("/runs", "workers://", { options: { copies: "2" } });
  await client.write("/runs/checkpoint", checkpoint);
  const erase = async (id: string) => {
    const at = cluster.workers.findIndex(({ worker }) => worker.id === id);
    for (const { worker, wire } of cluster.workers.splice(at, 1)) await Promise.all([worker.close(), wire.close()]);
    const { worker } = await cluster.addWorker({ id, place: `test/region/zone/host${id.slice(1)}` });
    const held = () => [...worker.cache.list()].filter(({ isComplete }) => isComplete);
    await cluster.until("the replica is back", () =>
      held().some(({ descriptor }) => descriptor.path.startsWith("/runs")),
    );
  };

  await erase("w2");
  const places = (await client.models({ path: "/models" })).flatMap((each) => each.places);
  assert.equal(places.find(({ worker }) => worker === "w2")?.bytes ?? 0, 0);
  assert.equal(await load("worker=w1"), "succeeded", "its peer does not wait for the lost blocks");
  await erase("w1");
  await using file = await client.open("/runs/checkpoint");
  assert.deepEqual(Buffer.from(await file.read({ position: 0, length: MiB })), checkpoint);
});

test("a new machine inherits no drain from a forgotten one with its name", async (t) => {
  const cluster = await MemoryCluster.start({ workers: [{}, {}] });
  const client = connect({ masters: cluster.masters });
  t.after(() => client.close().then(() => cluster.close()));
  await client.drain("w2");
  await client.forgetWorker("w2");
  assert.equal((await client.drains()).length, 1, "a running worker stays drained");
  for (const { worker, wire } of cluster.workers.splice(1)) await Promise.all([worker.close(), wire.close()]);
  await cluster.until("the stopped worker is forgotten", async () => {
    await client.forgetWorker("w2");
    return (await client.drains()).length === 0;
  });
  assert.equal((await cluster.addWorker({ id: "w2" })).worker.isDraining, false);
});
