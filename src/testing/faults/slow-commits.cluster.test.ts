/** Commits that outlast the client's timeout, and then meet a full disk of the masters or of the store. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { silentLogger } from "../../io/logger.ts";
import { fullMajority } from "../../journal/state/refusals.ts";
import { Proposer } from "../../master/state/proposer.ts";
import { MemoryCluster } from "../memory/cluster.ts";

const timeoutMs = 2000;

async function start(context: TestContext) {
  const cluster = await MemoryCluster.start({ workers: [{}] });
  const client = connect({ masters: cluster.masters, timeoutMs, logger: silentLogger });
  context.after(async () => {
    await client.close();
    await cluster.close();
  });
  return { cluster, store: cluster.store("/models"), write: () => client.write("/models/f", new Uint8Array(5 * MiB)) };
}

test("a slow commit that the store has published does not fail because the masters' disks are full", async (context) => {
  const { cluster, store, write } = await start(context);
  const { promise: until, resolve } = Promise.withResolvers<void>();
  store.inject({ operation: "publish", fault: { kind: "wait", until } });
  const written = write();
  await cluster.until("it is being published", () => store.requests("publish") === 1);
  let refused = 0;
  const full = context.mock.method(Proposer.prototype, "propose", (command: { kind: string }) => {
    // The first refusal ends the call whose outcome is unknown. The second is all that a new call learns.
    if (command.kind === "commit-write" && ++refused === 2) full.mock.restore();
    return Promise.reject(fullMajority());
  });
  resolve();
  assert.equal((await written).sizeBytes, 5 * MiB);
  assert.equal(refused, 2);
});

test("a slow commit fails with no-space if the store is full", async (context) => {
  const { store, write } = await start(context);
  context.mock.method(store.staging ?? assert.fail(), "publish", async () => {
    await sleep(timeoutMs + 200);
    throw new HeadpondError("no-space", "the quota is used up");
  });
  await assert.rejects(write(), { code: "no-space" });
});
