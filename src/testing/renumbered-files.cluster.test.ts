/** A commit stays the same when its files get other ids, so each holder of its list must learn them. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import type { Path } from "../base/path.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { NodeClock } from "../io/node-clock.ts";
import { mountLazily } from "./fixtures/lazy-mount.ts";
import { startMemoryGateways } from "./memory/gateways.ts";

const model = "/models/acme/chat/v1" as Path;
const weights = `${model}/model.onnx`;

async function open(context: TestContext, { sha256 = false, showsModels = true } = {}) {
  const directory = await mkdtempDisposable(`${tmpdir()}/headpond-renumbered-`);
  const exporting = { disk: new NodeDisk(), links: new NodeLinks(), showsModels, directories: [directory.path] };
  const world = await startMemoryGateways({ workers: [exporting] });
  context.after(() => world.close().then(() => directory.remove()));
  const { cluster, client } = world;
  const { worker } = cluster.workers[0] ?? assert.fail();
  worker.showModels(modelCatalogue(client, worker.id));
  const upload = (modifiedMs: number) => cluster.put(weights, "right", { etag: '"same"', sha256, modifiedMs });
  upload(1000);
  const evict = async () => {
    await client.free("/models");
    await cluster.until("it has left", async () => (await client.location(weights)).holders.length === 0);
  };
  const changes = {
    "a new upload": async () => {
      await client.remove(model, { recursive: true });
      upload(2000);
    },
    "a remount": async () => {
      await client.unmount("/models");
      await client.mount("/models", "memory://models", { options: { sync: "always" } });
    },
    "a merge": async () => {
      cluster.put("/datasets/twin/model.onnx", "right", { sha256 });
      await (await client.load("/datasets/twin")).done();
      await (await client.load(model)).done();
    },
  };
  const start = async () => {
    await using started = await client.acquireModel(model, { holder: "test" });
    const ids = worker.files?.leases.all.flatMap(({ tree }) => tree.files.map(([, id]) => id));
    return { text: readFileSync(`${started.directory}/model.onnx`, "utf8"), ids };
  };
  return { ...world, evict, changes, start, idOf: async () => (await client.location(weights)).file.id };
}

for (const change of ["a new upload", "a remount", "a merge"] as const) {
  test(`after ${change}, a commit that was listed before is readable`, async (suite) => {
    const { client, hub, evict, changes, start, idOf } = await open(suite, { sha256: change === "a merge" });
    const { commit, files } = await client.revision(model);
    const { file } = files[0] ?? assert.fail();
    const lazy = await mountLazily(client, new NodeClock(), model, suite.signal);
    const readers = {
      "in the Hub mirror": async () => (await fetch(`${hub}/acme/chat/resolve/${commit}/model.onnx`)).text(),
      "from the earlier list": async () =>
        String(Buffer.from(await client.openVersion(file).read({ position: 0, length: 5 }))),
      "for a start": async () => (await start()).text,
    };
    for (const read of Object.values(readers)) assert.equal(await read(), "right");
    await evict();
    await changes[change]();
    assert.notEqual(await idOf(), file.id);
    for (const [where, read] of Object.entries({ "in a lazy volume": lazy.read, ...readers }))
      await suite.test(where, async () => assert.equal(await read(), "right"));
    assert.partialDeepStrictEqual(await client.revision(model), { commit, files: [{ file: { id: await idOf() } }] });
  });
}

test("a start leases the present ids, although the deleted copy is still exported", async (context) => {
  const { changes, start, idOf } = await open(context);
  await start();
  await changes["a new upload"]();
  assert.deepEqual(await start(), { text: "right", ids: [await idOf()] });
});

test("a reader of a deleted file never gets other bytes that were uploaded at its path", async (context) => {
  const { cluster, client } = await open(context);
  await using file = await client.open(weights);
  await client.remove(weights);
  cluster.put(weights, "other");
  await assert.rejects(file.read({ position: 0, length: 5 }), { code: "compacted" });
});

test("a recorded commit keeps a merged file that its store has overwritten since", async (context) => {
  const { cluster, client, changes, idOf } = await open(context, { sha256: true, showsModels: false });
  const { commit } = await client.revision(model);
  await changes["a merge"]();
  const id = await idOf();
  cluster.put(weights, "other");
  assert.notEqual((await client.revision(model)).commit, commit);
  assert.partialDeepStrictEqual(await client.revision(model, commit), { isInStore: true, files: [{ file: { id } }] });
});
