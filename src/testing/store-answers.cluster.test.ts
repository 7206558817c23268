/** Only a successful answer from the store that supplied a path changes what a cluster or a site knows of it. */

import assert from "node:assert/strict";
import { mkdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { Path } from "../base/path.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { RestoreHold } from "../master/policies/restore-hold.ts";
import { localModel } from "./fixtures/published.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { FollowingFleet } from "./sites/following-fleet.ts";

const outdated = /so this is the last known version/;
const version = "/models/acme/chat/v1" as Path;
const config = `${version}/config.json` as Path;

async function drain(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items);
}

/** Returns the warnings. */
async function load(client: HeadpondClient, name: string, to = "all"): Promise<string> {
  const { path, warning = "" } = await client.resolveModel(name);
  const job = await client.load(path, { to });
  assert.equal((await job.done()).state, "succeeded");
  return warning + (job.plan.warning ?? "");
}

async function start(context: TestContext, uri: string, sync: string) {
  const limits = { deletions: { everyMs: 20, graceMs: 50 }, sync: { absentMs: 0 } };
  const stores = { "/models": {} };
  const cluster = await MemoryCluster.start({ workers: [{}, {}], mounts: [], stores, limits, disk: new NodeDisk() });
  const client = connect({ masters: cluster.masters });
  context.after(() => client.close().then(() => cluster.close()));
  await client.mount("/models", uri, { options: { sync } });
  return { cluster, client };
}

function isCached(cluster: MemoryCluster, id: string): boolean {
  return cluster.workers.some(({ worker }) => worker.cache.get(id as never) !== undefined);
}

const errors = {
  "an expired key": new HeadpondError("denied", "the token has expired"),
  "a deleted bucket": new HeadpondError("under-store", "no such bucket", { retryable: false }),
  throttling: new HeadpondError("overloaded", "slow down"),
};

for (const [what, error] of Object.entries(errors)) {
  // Clients repeat a request that fails transiently until its timeout.
  for (const sync of error.retryable ? ["1ms"] : ["1ms", "always"]) {
    const outcome = sync === "always" ? "fails" : "starts with a warning, also on a peer";
    test(`with ${what} and sync=${sync}, a cached version ${outcome}`, async (context) => {
      const { cluster, client } = await start(context, "memory://models", sync);
      await client.publish(localModel(context).directory, "acme/chat");
      await client.aliases.set("/models/acme/chat@prod", version);
      assert.equal(await load(client, version, "worker=w1"), "");
      const store = cluster.store(version);
      for (const operation of ["head", "list", "read"] as const)
        store.inject({ operation, fault: { kind: "error", error } });
      for (const name of [version, "acme/chat@prod", "acme/chat"]) {
        if (sync === "always") await assert.rejects(load(client, name), { code: error.code });
        else assert.match(await load(client, name), outdated, name);
      }
      if (sync === "always") await assert.rejects(client.load(version), { code: error.code });
      await assert.rejects(
        client.stat("/models/acme/unknown", { timeoutMs: 200 }),
        (thrown) => !isHeadpondError(thrown, "not-found"),
      );
      store.clearFaults();
      assert.equal((await client.load(version)).plan.warning, undefined);
    });
  }
}

test("a load fails while its store refuses a subdirectory that was never listed", async (context) => {
  const { cluster, client } = await start(context, "memory://models", "1ms");
  for (const name of ["model.onnx", "config.json", "tokenizer/vocab.txt"]) cluster.put(`${version}/${name}`, "{}");
  const store = cluster.store(version);
  const list = store.list.bind(store);
  const refusing = context.mock.method(store, "list", (...[key, options]: Parameters<typeof list>) =>
    key.endsWith("tokenizer") ? Promise.reject(errors["an expired key"]) : list(key, options),
  );
  for (const _ of [1, 2]) await assert.rejects(client.load(version), { code: "denied" });
  refusing.mock.restore();
  assert.equal((await (await client.load(version)).done()).state, "succeeded");
});

for (const sync of ["1ms", "always"]) {
  for (const end of ["its file system is mounted", "fs sync", "another model appears"]) {
    test(`with sync=${sync}, an empty root takes nothing away until ${end}`, async (context) => {
      const directory = await mkdtempDisposable(`${tmpdir()}/headpond-root-`);
      context.after(() => directory.remove());
      const [root, away] = [`${directory.path}/root`, `${directory.path}/away`];
      mkdirSync(`${root}/acme/chat/v1`, { recursive: true });
      for (const name of ["model.onnx", "config.json"]) writeFileSync(`${root}/acme/chat/v1/${name}`, "{}");
      const { cluster, client } = await start(context, `file://${root}`, sync);
      await load(client, version);
      const { id } = (await client.location(config)).file;
      renameSync(root, away);
      mkdirSync(root);
      // The new leader opens the empty directory.
      await cluster.master.restart({ samePort: true });
      await cluster.until("workers are back", async () => (await client.cluster()).workers.length === 2);
      const isEmpty = /lists nothing at all.*fs sync/;
      await assert.rejects(drain(client.sync("/models", { recursive: true, isAutomatic: true })), isEmpty);
      if (sync === "always") await assert.rejects(load(client, version), isEmpty);
      else assert.match(await load(client, version), outdated);
      if (end === "its file system is mounted") {
        rmSync(root, { recursive: true });
        renameSync(away, root);
        await drain(client.sync("/models", { recursive: true }));
        assert.equal((await client.location(config)).file.id, id);
        assert.equal((await client.load(version)).plan.warning, undefined);
        return;
      }
      if (end === "fs sync") await drain(client.sync("/models"));
      else mkdirSync(`${root}/other`);
      await drain(client.sync("/models", { isAutomatic: true }));
      await cluster.until("it is freed", () => !isCached(cluster, id));
    });
  }
}

type Fleet = {
  readonly home: HeadpondClient;
  readonly atSite: HeadpondClient;
  readonly setRestored: (isRestored: boolean) => void;
};
type Step = (fleet: Fleet) => Promise<unknown>;
const remove: Step = ({ home }) => home.remove("/models/acme/chat", { recursive: true });
const unmount: Step = ({ home }) => home.unmount("/models/acme");

/** `doubted` leaves the site its model, and `believed` then frees it. */
const absences: Record<string, { readonly doubted?: Step; readonly believed: Step }> = {
  "a deletion at once": { believed: remove },
  "a missing mount only after fs sync": {
    doubted: unmount,
    believed: ({ atSite }) => drain(atSite.sync("/models")),
  },
  "a deletion once the mount is back": {
    doubted: unmount,
    believed: (fleet) => fleet.home.mount("/models/acme", "memory://second").then(() => remove(fleet)),
  },
  "a restored home once it has resumed": {
    doubted: async (fleet) => {
      fleet.setRestored(true);
      await remove(fleet);
    },
    believed: async ({ setRestored }) => setRestored(false),
  },
};

for (const [what, { doubted, believed }] of Object.entries(absences)) {
  test(`a site believes ${what}`, async (context) => {
    const fleet = await FollowingFleet.start([{ name: "eu", paths: ["/models" as Path] }], new Set(), {
      "/second": {},
    });
    const site = await fleet.startSite("eu", "/models");
    const [home, atSite] = [connect({ masters: fleet.home.masters }), connect({ masters: site.masters })];
    context.after(() => Promise.all([home.close(), atSite.close()]).then(() => fleet.close()));
    let epoch: string | undefined;
    context.mock.getter(RestoreHold.prototype, "epoch", () => epoch);
    const setRestored = (isRestored: boolean): void => void (epoch = isRestored ? "restored" : undefined);
    await fleet.home.memory("/models").remove("acme/README.md");
    await fleet.home.memory("/models").removeDirectory("acme");
    for (const name of ["model.onnx", "config.json"]) {
      fleet.home.put(`/second/chat/v1/${name}`, "{}");
      fleet.home.put(`/models/base/other/${name}`, "[]");
    }
    await home.mount("/models/acme", "memory://second");
    await load(atSite, version);
    await atSite.pin(version);
    const { id } = (await atSite.location(config)).file;
    if (doubted !== undefined) {
      await site.until("it is journaled", () => "home.mount" in site.master.namespace.stat(version).attributes);
      await site.master.restart({ samePort: true });
      await site.until("its worker is back", async () => (await atSite.cluster()).workers.length === 1);
      await doubted({ home, atSite, setRestored });
      for (const path of ["/models", version]) await drain(atSite.sync(path, { isAutomatic: true }));
      assert.match(await load(atSite, version), outdated);
      assert.partialDeepStrictEqual((await atSite.location(config)).file, { id, pinned: true });
      assert.equal(await load(atSite, "/models/base/other"), "");
    }
    await believed({ home, atSite, setRestored });
    await site.until("it is freed", () => !isCached(site, id));
  });
}
