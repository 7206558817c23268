/** Read leases between real clients and a master in this process. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { masterService } from "../rpc/master-service.ts";
import { nodeToken, TestMaster } from "./fixtures/master.ts";

const { methods } = masterService;
const path = "/m/acme/tiny/weights";

async function start(t: TestContext, options = {}, sync = "1h") {
  const master = await TestMaster.start(options);
  master.memory.put("acme/tiny/weights", Buffer.from("first"));
  await master.mount({ sync });
  const clients: HeadpondClient[] = [];
  const client = (readLeases: boolean) => {
    clients.push(connect({ masters: `127.0.0.1:${master.master.rpcAddress.port}`, readLeases }));
    return clients.at(-1) as HeadpondClient;
  };
  t.after(async () => {
    await Promise.all(clients.map((one) => one.close()));
    await master.close();
  });
  const metric = async (name: string, labels = ""): Promise<number> => {
    const text = await (await fetch(`${master.http}/metrics`)).text();
    const lines = text.split("\n").filter((line) => line.startsWith(name) && line.includes(labels));
    return lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  };
  const granted = () => metric("headpond_master_read_leases_granted_total");
  /** Opens until the leader grants a lease. */
  const lease = async (reader: HeadpondClient, at = path): Promise<void> => {
    for (const before = await granted(); (await granted()) === before; await sleep(5)) await reader.open(at);
  };
  return { master, writer: client(false), client, metric, granted, lease };
}

/** A holder that takes a lease and never confirms a recall. */
async function silentHolder(master: TestMaster) {
  const raw = master.connect(nodeToken);
  const { value } = await raw.openStream(methods.readLeaseRecalls, {})[Symbol.asyncIterator]().next();
  while ((await raw.call(methods.open, { path, leaseHolder: value.holder })).leaseMs === undefined);
  return { raw, holder: value.holder };
}

test("a thousand opens of a leased file send almost no request", async (t) => {
  const { client, metric, lease } = await start(t);
  const reader = client(true);
  await lease(reader);
  const opens = () => metric("headpond_rpc_requests_total", '"open"');
  const before = await opens();
  assert.ok(before > 0);
  for (let i = 0; i < 1000; i++) await reader.open(path);
  assert.ok((await opens()) - before <= 10);
});

test("every kind of change is visible to a lease holder as soon as it is acknowledged", async (t) => {
  const { master, writer, client, lease } = await start(t);
  const reader = client(true);
  await lease(reader);
  await writer.setAttributes(path, { set: { stage: "prod" } });
  assert.equal((await reader.open(path)).metadata?.attributes["stage"], "prod");

  await lease(reader);
  master.memory.put("acme/tiny/weights", Buffer.from("the second"));
  for await (const _ of writer.sync("/m", { recursive: true }));
  assert.equal((await reader.open(path)).descriptor.sizeBytes, 10);

  await lease(reader);
  await writer.rename("/m/acme", "/m/moved");
  await assert.rejects(reader.open(path), { code: "not-found" });
  await writer.rename("/m/moved", "/m/acme");

  const aliased = "/m/acme/tiny@prod/weights";
  await writer.aliases.set("/m/acme/tiny@prod", "/m/acme/tiny");
  await lease(reader, aliased);
  await writer.aliases.remove("/m/acme/tiny@prod");
  await assert.rejects(reader.open(aliased), { code: "not-found" });

  await lease(reader);
  await writer.unmount("/m");
  await assert.rejects(reader.open(path), { code: "not-found" });
});

test("concurrent readers never see a value older than an acknowledged or already read one", async (t) => {
  const { writer, client, granted, metric } = await start(t);
  let known = 0;
  let isDone = false;
  const readers = [client(true), client(true), client(true)].map(async (reader) => {
    while (!isDone) {
      const least = known;
      const value = Number((await reader.open(path)).metadata?.attributes["n"] ?? 0);
      assert.ok(value >= least, `read ${value} after ${least}`);
      known = Math.max(known, value);
      await new Promise(setImmediate);
    }
  });
  for (let n = 1; n <= 150 || (await granted()) < 50; n++) {
    await writer.setAttributes(path, { set: { n: String(n) } });
    known = n;
    if (n % 2 === 0) await sleep(3);
  }
  isDone = true;
  await Promise.all(readers);
  assert.ok((await metric("headpond_master_read_leases_recalled_total")) > 0);
});

test("a silent holder delays changes in its scope until its lease expires, and no others", async (t) => {
  const { master, writer, metric } = await start(t);
  const { raw, holder } = await silentHolder(master);
  t.after(() => raw.close());
  const expired = () => metric("headpond_master_read_lease_recalls_expired_total");
  const change = writer.setAttributes(path, { set: { stage: "prod" } });
  while ((await metric("headpond_master_read_leases_recalled_total")) === 0) await sleep(5);
  const during = await raw.call(methods.open, { path, leaseHolder: holder });
  assert.ok(during.leaseMs === undefined || during.metadata?.attributes["stage"] === "prod");
  await writer.create("/elsewhere");
  await change;
  assert.equal(await expired(), 1);
  assert.equal(await metric("headpond_master_read_leases_recalled_total"), 1);
});

test("a new leader changes nothing until the holders of the old one have reconnected", async (t) => {
  const timers: unknown[] = [];
  const { master } = await start(t);
  const { raw, holder } = await silentHolder(master);
  await raw.close();
  // Holds back the new leader's timeout, so that only the reconnection can end its wait.
  const timer = master.clock.timer.bind(master.clock);
  master.clock.timer = (ms, run) => (ms === 2100 ? (timers.push(run), { clear() {} }) : timer(ms, run));
  await master.restart();
  assert.equal(timers.length, 1);
  let isChanged = false;
  const change = master.client.call(methods.setAttributes, { path, set: { a: "b" } }).then(() => (isChanged = true));
  await master.client.call(methods.mkdir, { path: "/unaffected" });
  await master.clock.sleep(100);
  assert.equal(isChanged, false);
  const again = master.connect(nodeToken);
  t.after(() => again.close());
  await again.openStream(methods.readLeaseRecalls, { replaces: holder })[Symbol.asyncIterator]().next();
  await change;
  assert.equal(master.namespace.documents.setting(`read-lease/${holder}`), undefined);
});

test("there are no leases on a mount that checks its store on every read", async (t) => {
  const { client, granted } = await start(t, {}, "always");
  const reader = client(true);
  for (let i = 0; i < 20; i++) await sleep(5, await reader.open(path));
  assert.equal(await granted(), 0);
});
