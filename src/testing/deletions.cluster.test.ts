/** Deleted files leave the caches, what remains is listed with its reason, and a store's wrong listing empties nothing. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { SiteTracker } from "../master/follow/site-tracker.ts";
import type { MasterLimits } from "../master/limits.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { FollowingFleet } from "./sites/following-fleet.ts";

const [chat, other] = ["/models/acme/chat", "/models/base/other"];
const weights = randomBytes(10_000);
const views = Reflect.get(SiteTracker.prototype, "views");
const quick = { everyMs: 20, graceMs: 100 };

async function start(context: TestContext, limits: Partial<MasterLimits> = {}) {
  const directory = await mkdtempDisposable(`${tmpdir()}/headpond-deletions-`);
  const exporting = { disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [directory.path] };
  const cluster = await MemoryCluster.start({
    workers: [exporting, {}],
    mounts: [],
    stores: { "/models": {} },
    limits: { deletions: quick, ...limits },
  });
  const client = connect({ masters: cluster.masters });
  context.after(async () => {
    await client.close();
    await cluster.close();
    await directory.remove();
  });
  const { worker } = cluster.workers[0] ?? assert.fail();
  worker.showModels(modelCatalogue(client, worker.id));
  await client.mount("/models", "memory://models", { options: { sync: "1ms" } });
  for (const path of [chat, other]) {
    cluster.put(`${path}/model.onnx`, path === chat ? weights : "other");
    cluster.put(`${path}/config.json`, JSON.stringify({ path }));
    await (await client.load(path, { to: "all" })).done();
  }
  const { id } = (await client.location(`${chat}/model.onnx`)).file;
  const onDisk = (): boolean =>
    readdirSync(directory.path, { recursive: true, withFileTypes: true }).some((entry) => {
      try {
        return entry.isFile() && readFileSync(`${entry.parentPath}/${entry.name}`).includes(weights);
      } catch {
        return false;
      }
    });
  return {
    cluster,
    client,
    onDisk,
    store: cluster.store(chat),
    holders: () => cluster.workers.flatMap((each) => (each.worker.cache.get(id) === undefined ? [] : each.worker.id)),
    start: () => client.acquireModel(chat, { holder: "test", worker: worker.id }),
    deleteInStore: async () => {
      for (const name of ["model.onnx", "config.json"]) await cluster.memory(chat).remove(`acme/chat/${name}`);
      for (const key of ["acme/chat", "acme"]) await cluster.memory(chat).removeDirectory(key);
    },
  };
}

async function remaining(client: HeadpondClient, path = "/models/acme"): Promise<string[]> {
  const { copies } = await client.remainingCopies(path);
  return copies.map((copy) => [copy.site, copy.worker, copy.path, copy.reason].filter(Boolean).join(" ")).sort();
}

async function drain(items: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of items);
}

test("a deleted model leaves every worker but the one whose engine uses it, and then that one too", async (context) => {
  const { cluster, client, onDisk, holders, start: startEngine } = await start(context);
  await client.pin(chat);
  const engine = await startEngine();
  await client.remove("/models/acme", { recursive: true });
  await cluster.until("only the lease remains", async () => `${await remaining(client)}` === `w1 ${chat} lease`);
  assert.deepEqual(holders(), ["w1"]);
  assert.deepEqual(readFileSync(`${engine.directory}/model.onnx`), weights);
  await cluster.master.restart({ samePort: true });
  await cluster.until("the next leader knows it", async () => `${await remaining(client)}` === `w1 ${chat} lease`);
  await engine.release();
  await cluster.until("nothing remains", async () => (await remaining(client)).length === 0 && !onDisk());
  assert.ok((await client.models({ path: other }))[0]?.places.every(({ state }) => state === "READY"));
});

test("copies are listed from the moment of a deletion, and a renamed or overwritten file is none", async (context) => {
  const { cluster, client } = await start(context, { deletions: { ...quick, graceMs: 3_600_000 } });
  await client.rename("/models/base", "/models/moved");
  cluster.put(`${chat}/config.json`, "{}");
  await drain(client.sync(chat));
  assert.deepEqual(
    (await remaining(client, "/")).filter((row) => !row.includes("w1 /models/base")),
    [],
  );
  await client.remove(chat, { recursive: true });
  assert.deepEqual(await remaining(client), [`w1 ${chat} freeing`, `w2 ${chat} freeing`]);
  assert.deepEqual(await remaining(client, "/models/moved"), []);
});

test("a model whose new commit lacks a file is not listed as deleted, but that file is", async (context) => {
  const { cluster, client } = await start(context, { deletions: { ...quick, graceMs: 3_600_000 } });
  await client.revision(chat, "main");
  cluster.put(`${chat}/next.onnx`, "next");
  await cluster.memory(chat).remove("acme/chat/model.onnx");
  await drain(client.sync(chat));
  assert.deepEqual(await remaining(client, chat), []);
  assert.equal((await remaining(client, `${chat}/model.onnx`)).length, 2);
});

test("a lost worker is named by free, and its copy is listed until it is forgotten", async (context) => {
  const { cluster, client } = await start(context, { workers: { lossTimeoutMs: 1000 } });
  await cluster.workers[1]?.worker.close();
  await cluster.until("it is lost", async () => (await client.cluster()).workers[1]?.state === "lost");
  assert.deepEqual((await client.free(chat)).unreached, ["w2"]);
  await client.mkdir("/models/unused");
  assert.equal((await client.free("/models/unused")).unreached, undefined);
  assert.deepEqual(await remaining(client), []);
  await client.remove("/models/acme", { recursive: true });
  await cluster.until(
    "it is journaled",
    () => cluster.master.namespace.documents.setting("absent-worker/w2") !== undefined,
  );
  await cluster.master.restart({ samePort: true });
  await cluster.until("the next leader lists it", async () => `${await remaining(client)}` === `w2 ${chat} lost`);
  await client.forgetWorker("w2" as WorkerId);
  assert.deepEqual(await remaining(client), []);
});

test("a model that was deleted in its store is freed once a listing shows that", async (context) => {
  const { cluster, client, onDisk, holders, deleteInStore } = await start(context);
  await deleteInStore();
  await drain(client.list("/models"));
  await cluster.until("it is freed", () => holders().length === 0 && !onDisk());
});

test("a store that fails, or lists nothing although it has the files, empties no cache", async (context) => {
  const { cluster, client, store, start: startEngine } = await start(context);
  const { inodeId } = await client.stat(`${chat}/model.onnx`);
  store.resetCounts();
  const listing = context.mock.method(cluster.memory(chat), "list", async () => ({ entries: [], skipped: 0 }));
  await drain(client.sync("/models", { recursive: true }));
  await drain(client.sync(chat));
  listing.mock.restore();
  for (const operation of ["head", "list"] as const)
    store.inject({ operation, fault: { kind: "error", error: new HeadpondError("under-store", "down") } });
  await assert.rejects(drain(client.sync("/models", { recursive: true })), { code: "under-store" });
  await (await startEngine()).release();
  store.clearFaults();
  assert.equal((await client.stat(`${chat}/model.onnx`)).inodeId, inodeId);
  assert.equal(store.originBytes("acme/chat/model.onnx"), 0);
});

test("a wrong listing at home removes no model that only a site has cached", async (context) => {
  const fleet = await FollowingFleet.start([{ name: "eu", paths: ["/models" as never] }]);
  const site = await fleet.startSite("eu", "/models");
  const [home, atSite] = [connect({ masters: fleet.home.masters }), connect({ masters: site.masters })];
  context.after(() => Promise.all([home.close(), atSite.close()]).then(() => fleet.close()));
  for (const name of ["model.onnx", "config.json"]) fleet.home.put(`${chat}/${name}`, "{}");
  await (await atSite.load(chat, { to: "all" })).done();
  await site.until("only the site has it", async () => {
    const { sites } = await home.policies.sites({ path: "/models" });
    return sites[0]?.versions[0]?.readyWorkers === 1 && (await home.free(chat)).files === 0;
  });
  context.mock.method(fleet.home.memory(chat), "list", async () => ({ entries: [], skipped: 0 }));
  for (const path of [chat, "/models/acme"]) await drain(home.sync(path));
  assert.deepEqual(await home.unknownPaths([`${chat}/model.onnx`]), []);
});

test("a site frees what home has deleted, with or without a policy, and home lists its copies", async (context) => {
  const cut = new Set<string>();
  const fleet = await FollowingFleet.start([{ name: "eu", paths: ["/models" as never] }], cut);
  const site = await fleet.startSite("eu", "/models");
  const [home, atSite] = [connect({ masters: fleet.home.masters }), connect({ masters: site.masters })];
  context.after(() => Promise.all([home.close(), atSite.close()]).then(() => fleet.close()));
  const paths = [`${chat}/v1`, "/models/acme/plain", other];
  for (const path of paths) fleet.home.put(`${path}/model.onnx`, path);
  for (const path of paths) fleet.home.put(`${path}/config.json`, "{}");
  await home.policies.set("chat", { match: [chat], to: "all", alias: "prod" });
  await site.until("the site serves it", async () => (await atSite.aliases.list()).length === 1);
  for (const path of paths) await (await atSite.load(path, { to: "all" })).done();
  const ids = await Promise.all(paths.map(async (path) => (await atSite.location(`${path}/model.onnx`)).file.id));
  await site.until("home knows its copies", async () => {
    const { sites } = await home.policies.sites({ path: "/models" });
    return sites[0]?.versions.filter(({ readyWorkers }) => readyWorkers > 0).length === 3;
  });
  cut.add("eu");
  await home.remove("/models/acme", { recursive: true });
  assert.equal((await remaining(home)).filter((row) => row.startsWith("eu ")).length, 2);
  const asSilent = context.mock.method(SiteTracker.prototype, "views", function (this: SiteTracker, path?: Path) {
    return views.call(this, path).map((view) => ({ ...view, state: "silent" as const }));
  });
  // `why` exits with 3, "none is left", if all reasons are `unknown`.
  assert.ok((await remaining(home)).includes("eu /models/acme/plain silent"));
  asSilent.mock.restore();
  cut.clear();
  const cached = () => ids.map((id) => site.workers[0]?.worker.cache.get(id) !== undefined);
  await site.until("only the other model is left", () => `${cached()}` === "false,false,true");
  await site.until("home lists nothing", async () => (await remaining(home)).length === 0);
});
