/** Changing a mount's options in place, with a real master, workers and client in one process. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { checkCluster } from "../base/status/checks.ts";
import { connect } from "../client/connect.ts";
import { silentLogger } from "../io/logger.ts";
import { MemoryCluster } from "./memory/cluster.ts";

test("an update changes only the options that it names, keeps its cache, and a refused one changes nothing", async (context) => {
  const cluster = await MemoryCluster.start({ workers: [{}], mounts: ["/models"] });
  context.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters, logger: silentLogger });
  cluster.put("/models/acme/chat/model.safetensors", "weights");
  await (await client.load("/models/acme/chat", { to: "all" })).done();
  const [{ uri, id, options: before } = assert.fail("no mount")] = await client.mounts();
  cluster.store("/models").resetCounts();

  const options = { ...before, originRate: "70MB/s" };
  await assert.rejects(client.mount("/models", uri, { options }), { code: "already-exists" });
  const updated = await client.mount("/models", uri, { options, readOnly: true, update: true });
  assert.deepEqual([updated.id, updated.options, updated.readOnly], [id, options, true]);
  await assert.rejects(client.write("/models/new", Buffer.from("x")), { code: "read-only" });
  await assert.rejects(client.mount("/models", uri, { options: { sync: "soon" }, update: true }), { code: "invalid" });
  await assert.rejects(client.mount("/models", "workers://", { update: true }), /only a mount's options can change/);
  assert.deepEqual((await client.mounts())[0]?.options, options);
  const kept = await client.mount("/models", uri, { options: { verify: "before-read" }, update: true });
  assert.deepEqual([kept.options, kept.readOnly], [{ ...options, verify: "before-read" }, true]);
  const reset = await client.mount("/models", uri, { options: { verify: "" }, readOnly: false, update: true });
  assert.deepEqual([reset.options, reset.readOnly], [options, false]);
  const [first, second] = [{ originRequests: "9" }, { originRequestsPerSecond: "90" }];
  await Promise.all([first, second].map((each) => client.mount("/models", uri, { options: each, update: true })));
  assert.deepEqual((await client.mounts())[0]?.options, { ...options, ...first, ...second });

  await using file = await client.open("/models/acme/chat/model.safetensors");
  assert.equal(Buffer.from(await file.read({ position: 0, length: 7 })).toString(), "weights");
  assert.equal(cluster.store("/models").requests("read"), 0);
});

test("a store that refuses every request is a finding, until it answers again", async (context) => {
  const cluster = await MemoryCluster.start({ workers: [{}], mounts: ["/models"] });
  context.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters, logger: silentLogger });
  const found = async () =>
    checkCluster(await client.facts(await client.cluster())).filter(({ code }) => code === "mount");
  const store = cluster.store("/models");
  cluster.put("/models/acme/chat/config.json", "{}");
  for (const operation of ["head", "list"] as const)
    store.inject({ operation, fault: { kind: "error", error: new HeadpondError("denied", "the key is revoked") } });
  for (const name of ["a", "b", "c"]) await assert.rejects(client.stat(`/models/${name}`), { code: "denied" });
  assert.match((await found())[0]?.message ?? "", /all of the leader's recent requests/);
  store.clearFaults();
  await client.stat("/models/acme/chat/config.json");
  assert.deepEqual(await found(), []);
});
