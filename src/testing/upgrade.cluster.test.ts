/** The feature level of a cluster from an older release: which operations raise it, and which do not. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Path } from "../base/path.ts";
import { type ConnectOptions, connect } from "../client/connect.ts";
import { featureLevelMax, symlinksLevel } from "../namespace/feature-level.ts";
import { Namespace } from "../namespace/namespace.ts";
import { FakeWorker, TestMaster } from "./fixtures/master.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { MemoryStore } from "./memory/memory-store.ts";

async function upgradedFrom(context: TestContext, featureLevel: number, options: Partial<ConnectOptions> = {}) {
  const master = await TestMaster.start({ featureLevel });
  const raises: string[] = [];
  const client = connect({
    masters: master.master.addresses.rpc,
    onFeatureLevelRaised: ({ from, to }) => raises.push(`${from} to ${to}`),
    ...options,
  });
  context.after(async () => {
    await client.close();
    await master.close();
  });
  return { master, client, raises };
}

test("a new cluster has the newest level", async (context) => {
  const master = await TestMaster.start();
  context.after(() => master.close());
  assert.equal(master.namespace.featureLevel, featureLevelMax);
});

for (const featureLevel of [1, 5]) {
  test(`after reads, writes and loads, a release of level ${featureLevel} still opens the journal`, async (context) => {
    const cluster = await MemoryCluster.start({ featureLevel, workers: [{}, {}] });
    context.after(() => cluster.close());
    {
      await using client = connect({ masters: cluster.masters });
      for (const name of ["a", "b"]) cluster.put(`/models/m/${name}`, "same content", { sha256: true });
      await client.write("/models/m/c", Buffer.from("written"));
      assert.equal((await (await client.load("/models/m")).done()).state, "succeeded");
      await using file = await client.open("/models/m/c");
      assert.equal(Buffer.from(await file.read({ position: 0, length: 7 })).toString(), "written");
      const status = await client.cluster();
      assert.deepEqual([status.featureLevel, status.featureLevelAvailable], [featureLevel, featureLevelMax]);
    }
    await cluster.stopMaster();
    const older = new Namespace({ store: new MemoryStore(), backgroundFlush: false, featureLevelMax: featureLevel });
    const journal = cluster.master.journalOf(older);
    await journal.start();
    await journal.close();
    assert.equal(older.find("/models/m/c" as Path)?.sizeBytes, 7);
  });
}

test("a call that first needs a level raises it that far, and reports it once", async (context) => {
  const { master, client, raises } = await upgradedFrom(context, 1);
  await client.mount("/plain", "memory://test");
  assert.deepEqual(raises, []);
  await client.policies.set("chat", { match: ["/plain/*"] });
  await client.policies.set("code", { match: ["/plain/code/*"] });
  await client.mount("/stored", "workers://");
  assert.deepEqual(raises, ["1 to 4", "4 to 5"]);
  assert.equal(master.namespace.featureLevel, 5);
  assert.equal((await client.policies.list()).length, 2);
});

test("a client that may not raise the level gets the remedy, and a confirmation raises it", async (context) => {
  const { master, client } = await upgradedFrom(context, 1, { raiseFeatureLevel: false });
  const { index } = master.namespace.applied;
  await assert.rejects(client.policies.set("chat", { match: ["/plain/*"] }), {
    code: "unsupported",
    outcome: "none",
    message: /^policy chat needs feature level 4, the cluster has 1: .*cluster confirm-upgrade/,
  });
  assert.equal(master.namespace.applied.index, index);
  assert.equal((await client.membership.confirmUpgrade()).to, featureLevelMax);
  await client.policies.set("chat", { match: ["/plain/*"] });
  assert.equal((await client.cluster()).featureLevelAvailable, undefined);
});

test("a symbolic link waits for the confirmation, and never raises the level itself", async (context) => {
  const { master, client } = await upgradedFrom(context, symlinksLevel - 1);
  const message = /a symbolic link needs feature level 8.*confirm-upgrade/;
  await assert.rejects(client.symlink("a", "/link"), { code: "unsupported", message });
  assert.equal(master.namespace.featureLevel, symlinksLevel - 1);
  await client.membership.confirmUpgrade();
  await client.symlink("a", "/link");
  assert.equal((await client.stat("/link")).linkTarget, "a");
});

test("an old worker is shown with its version, and holds the level back", async (context) => {
  const { master, client, raises } = await upgradedFrom(context, 1);
  const worker = await FakeWorker.attach(master, { id: "w1", version: "0.1.0" });
  context.after(() => worker.close());
  const { masters, workers } = await client.cluster();
  assert.deepEqual([masters[0]?.version, workers[0]?.version], ["0", "0.1.0"]);
  await assert.rejects(client.mount("/stored", "workers://"), /needs feature level 5.*worker w1 runs 0\.1\.0/);
  assert.deepEqual([raises, master.namespace.featureLevel], [[], 1]);
});
