/** Starts get their own team's files, whatever other teams name theirs, and while their files are being separated. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { buffer } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import type { WorkerId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import { masterService } from "../rpc/master-service.ts";
import { SeparatedFiles } from "../worker/loads/separated-files.ts";
import { nodeToken } from "./fixtures/master.ts";
import { MemoryCluster } from "./memory/cluster.ts";

const [weights, other] = [randomBytes(MiB), randomBytes(MiB)];
const commit = "c".repeat(40);
const ofHub = `/hub/models--acme--chat/snapshots/${commit}`;
const [v1, v2] = ["/models/acme/chat/v1", "/models/acme/chat/v2"];

async function start(context: TestContext, { isOn = true, capacityBytes = 100 * MiB } = {}) {
  const directory = await mkdtempDisposable(`${tmpdir()}/headpond-teams-`);
  const exporting = { disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [directory.path] };
  const mounts = ["/models", "/hub", "/team"];
  const cluster = await MemoryCluster.start({ workers: [{ ...exporting, capacityBytes }], mounts });
  const client = connect({ masters: cluster.masters, token: nodeToken });
  const ann = connect({ masters: cluster.masters, token: "hp_ann_secret" });
  const node = cluster.master.connect(nodeToken);
  context.after(async () => {
    await Promise.all([client.close(), ann.close(), node.close()]);
    await cluster.close();
    await directory.remove();
  });
  const { worker } = cluster.workers[0] ?? assert.fail();
  worker.showModels(modelCatalogue(client, worker.id));
  const accessOn = () =>
    node.call(masterService.methods.changeAccess, {
      isOn: true,
      grant: [{ to: "root", right: "admin", path: "/" }],
      addCredentials: ["root", "ann"].map((id) => ({ id, name: id, hash: digestHex("sha256", "secret") })),
    });
  if (isOn) await accessOn();
  const has = (path: string, bytes: Buffer): boolean =>
    existsSync(`${path}/model.onnx`) && bytes.equals(readFileSync(`${path}/model.onnx`));
  return {
    cluster,
    client,
    ann,
    accessOn,
    grant: (path: string, right: "read" | "load" | "write", to = "ann") =>
      node.call(masterService.methods.changeAccess, { grant: [{ to, right, path }] }),
    put: (path: string, bytes: Buffer) => {
      cluster.put(`${path}/model.onnx`, bytes, { sha256: true });
      cluster.put(`${path}/config.json`, JSON.stringify({ path }));
    },
    isShared: () => {
      const [one, two] = [v1, v2].map((path) => cluster.master.namespace.stat(`${path}/model.onnx` as Path));
      return one !== undefined && two?.cachedAs === `${one.inodeId}-${one.contentVersion}`;
    },
    hasName: (name: string, bytes: Buffer) => has(`${directory.path}/files/${name}`, bytes),
    starts: async (path: string, bytes: Buffer, as = client) => {
      await using model = await as.acquireModel(path, { holder: "test", worker: worker.id });
      assert.ok(has(model.directory, bytes), `${path} has other weights in ${model.directory}`);
      return model;
    },
  };
}

test("a directory that is named like a snapshot of another team's model gets none of its files", async (context) => {
  const { ann, grant, put, starts } = await start(context);
  await grant("/team", "write");
  put("/models/acme/private", weights);
  const lookalike = `/team/models--acme--private/snapshots/${(await starts("/models/acme/private", weights)).commit}`;
  put(lookalike, other);
  await starts(lookalike, other, ann);
  await starts("/models/acme/private", weights);
});

for (const [repository, isOn] of [
  ["/team/models--acme--chat", true],
  ["/team/models--acme--chat", false],
  ["/models/acme/chat", true],
] as const) {
  test(`a snapshot in ${repository} from ${isOn ? "after" : "before"} access control does not replace the Hub's`, async (context) => {
    const { cluster, accessOn, put, starts, hasName } = await start(context, { isOn });
    const lookalike = `${repository}/snapshots/${commit}`;
    put(lookalike, other);
    put(ofHub, weights);
    for (const each of [repository, "/hub/models--acme--chat"]) cluster.put(`${each}/refs/main`, commit);
    const { directory } = await starts(lookalike, other);
    assert.equal(directory.includes("/_local/"), isOn && repository.startsWith("/team"));
    if (!isOn) await accessOn();
    await starts(ofHub, weights);
    await starts(lookalike, other);
    await cluster.until("the name leads to the Hub's", () => hasName("acme/chat", weights));
  });
}

test("a grant on one version moves no alias, and a reader starts it while its weights are copied", async (context) => {
  const { cluster, client, ann, grant, put, starts, isShared } = await start(context);
  await grant("/models", "read");
  put(v1, weights);
  await starts(v1, weights);
  put(v2, weights);
  await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod", keep: 2 });
  await cluster.until("v2 is served", async () => (await client.aliases.list())[0]?.target.path === v2);
  const served = await client.aliases.withRejected({});
  assert.ok(isShared());
  const asked = Promise.withResolvers<void>();
  const isRightFor = Reflect.get(SeparatedFiles.prototype, "isRightFor");
  context.mock.method(
    SeparatedFiles.prototype,
    "isRightFor",
    function (this: SeparatedFiles, ...files: Parameters<typeof isRightFor>) {
      return asked.promise.then(() => isRightFor.apply(this, files));
    },
  );
  const load = ann.load.bind(ann);
  ann.load = (...request) => load(...request).finally(asked.resolve);
  await grant(v2, "write", "bob");
  await cluster.until("they are separated", () => !isShared());
  for (const options of [{ to: "all" }, { to: "worker=w1", pin: true }])
    await assert.rejects(load(v2, options), { code: "denied" });
  put("/models/acme/other", other);
  await client.stat("/models/acme/other/model.onnx");
  await assert.rejects(load("/models/acme", { to: "worker=w1" }), { code: "denied" });
  await starts("acme/chat@prod", weights, ann).finally(asked.resolve);
  await starts("acme/chat@v1", weights, ann);
  assert.deepEqual(await client.aliases.withRejected({}), served);
  put("/models/acme/cold", other);
  await assert.rejects(starts("acme/cold", other, ann), { code: "denied" });
});

for (const hasElection of [false, true]) {
  test(`a load whose files are separated makes its model READY${hasElection ? " under the next leader" : ""}`, async (context) => {
    const { cluster, client, grant, put, isShared } = await start(context);
    for (const path of [v1, v2]) {
      put(path, weights);
      await client.stat(`${path}/model.onnx`);
    }
    assert.ok(isShared());
    const separated = Promise.withResolvers<void>();
    const fault = { kind: "wait", until: separated.promise } as const;
    cluster.store(v2).inject({ operation: "read", key: "acme/chat/v2/model.onnx", fault });
    const job = await client.load(v2, { to: "all" });
    await grant(v2, "write");
    await cluster.until("they are separated", () => !isShared());
    if (hasElection) {
      const { port } = cluster.master.master.rpcAddress;
      await cluster.master.stop();
      await cluster.master.open(port);
    }
    separated.resolve();
    assert.partialDeepStrictEqual(await job.done(), { state: "succeeded" });
    assert.equal((await client.models({ path: v2 }))[0]?.places[0]?.state, "READY");
  });
}

for (const order of [
  [v1, v2],
  [v1, v2, v1],
]) {
  test(`eviction leaves a shared shard with ${order.at(-1)} if that was started last`, async (context) => {
    const { cluster, client, put, starts } = await start(context, { capacityBytes: 3.5 * MiB });
    for (const path of [v1, v2]) {
      put(path, weights);
      cluster.put(`${path}/tuned.onnx`, randomBytes(MiB));
    }
    for (const path of order) await starts(path, weights);
    put("/models/acme/next", other);
    await starts("/models/acme/next", other);
    const models = await client.models({ path: "/models/acme/chat" });
    assert.deepEqual(
      models.flatMap(({ path, places }) => (places[0]?.state === "READY" ? path : [])),
      order.slice(-1),
    );
  });
}

test("a directory that is named like another's local name does not replace its files", async (context) => {
  const { client, put, starts } = await start(context);
  const hashOf = (path: string) => digestHex("sha256", path).slice(0, 32);
  const paths = Array.from({ length: 20 }, (_, at) => `/team/${at}/run`);
  // Only then can it be the name of a version.
  const path = paths.find((each) => /[a-e]\d+$/.test(hashOf(each))) ?? assert.fail();
  put(path, weights);
  const lookalike = `/models/_local/run/${hashOf(path)}/snapshots/${(await client.revision(path)).commit}`;
  put(lookalike, other);
  await using _running = await client.acquireModel(lookalike, { holder: "test", worker: "w1" as WorkerId });
  await starts(path, weights);
});

test("a digest mismatch names the reader's own file", async (context) => {
  const { cluster, ann, grant } = await start(context);
  await grant("/team", "read");
  await cluster.until("the worker checks tickets", () => cluster.workers[0]?.worker.access.isOn === true);
  cluster.put("/team/model.bin", "other", { digest: { algorithm: "sha256", value: digestHex("sha256", weights) } });
  await using file = await ann.open("/team/model.bin");
  await assert.rejects(file.read({ position: 0, length: MiB }), ({ message }: Error) => {
    assert.doesNotMatch(message, /hidden path/);
    return message.includes("/team/model.bin");
  });
});

for (const isRemoved of [false, true]) {
  test(`a separated file stays readable under its former id, which ${isRemoved ? "no file" : "another team"} has`, async (context) => {
    const { cluster, client, ann, grant, put, isShared } = await start(context);
    for (const path of [v1, v2]) put(path, weights);
    await client.stat(`${v1}/model.onnx`);
    const [open, replaced] = [await client.open(`${v2}/model.onnx`), await client.open(`${v2}/model.onnx`)];
    assert.ok(isShared());
    await grant(v2, "write");
    await cluster.until("they are separated", () => !isShared());
    await cluster.until("the worker checks tickets", () => cluster.workers[0]?.worker.access.isOn === true);
    if (isRemoved) await client.remove(v1, { recursive: true });
    const range = { position: 0, length: MiB };
    assert.ok(weights.equals(await open.read(range)));
    assert.ok(weights.equals(await buffer(ann.openVersion(open.descriptor).stream())));
    if (!isRemoved) return;
    put(v2, other);
    await assert.rejects(replaced.read(range), { code: "compacted" });
  });
}

test("a pin counts after the first thousand names of a content", async (context) => {
  const { cluster, client } = await start(context);
  for (let at = 1000; at < 2010; at++) cluster.put(`/team/${at}`, "same", { sha256: true });
  for await (const _ of client.sync("/team", { recursive: true }));
  const { id } = (await client.location("/team/2009")).file;
  assert.equal(id, (await client.location("/team/1000")).file.id);
  await (await client.load("/team/1000")).done();
  const isPinned = () => cluster.workers[0]?.worker.cache.get(id)?.isPinned === true;
  for (const path of ["/team/2008", "/team/2009"]) await client.pin(path);
  await cluster.until("it is pinned", isPinned);
  await client.pin("/team/2009", false);
  for (let round = 0; round < 3; round++) await client.free("/team/1000");
  assert.ok(isPinned());
  await client.pin("/team/2008", false);
  await cluster.until("it is unpinned", () => !isPinned());
});

test("a team cancels its own load of a shared model, but not another's", async (context) => {
  const { cluster, client, ann, grant, put } = await start(context);
  await grant("/models", "load");
  for (const path of [v1, v2]) put(path, randomBytes(MiB));
  for (const path of [v1, v2]) await client.planLoad(path);
  cluster.store("/models").inject({ operation: "read", fault: { kind: "delay", durationMs: 60_000 } });
  const [theirs, own] = [await client.load(v1, { to: "all" }), await ann.load(v2, { to: "all" })];
  await assert.rejects(ann.cancelJob(theirs.id), { code: "denied" });
  assert.equal((await client.job(theirs.id)).state, "running");
  assert.equal((await ann.cancelJob(own.id)).state, "cancelled");
  assert.equal((await client.cancelJob(theirs.id)).state, "cancelled");
});

test("a start with a grant on one version outlasts a switch of its alias to another", async (context) => {
  const { cluster, client, ann, grant, put } = await start(context);
  const prod = "/models/acme/chat@prod";
  for (const path of [v1, v2]) put(path, randomBytes(MiB));
  await grant(v1, "load");
  await client.aliases.set(prod, v1);
  await using model = await ann.acquireModel("acme/chat@prod", {
    holder: "test",
    worker: (cluster.workers[0] ?? assert.fail()).worker.id,
    follow: async (job) => {
      await client.aliases.set(prod, v2);
      return job.done();
    },
  });
  assert.equal(model.path, v1);
});
