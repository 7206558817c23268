import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { type TestContext, test } from "node:test";
import { manifestName } from "../base/models/model-files.ts";
import type { Path } from "../base/path.ts";
import { checkCluster } from "../base/status/checks.ts";
import { MiB } from "../base/units.ts";
import { connect } from "../client/connect.ts";
import { digestHex, xxh64 } from "../io/hash/hash.ts";
import { encodeManifest } from "../io/hash/version-manifest.ts";
import { encodeCommand } from "../namespace/command-codec.ts";
import { masterService } from "../rpc/master-service.ts";
import { nodeToken } from "./fixtures/master.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./memory/cluster.ts";

const { methods } = masterService;
const weights = randomBytes(4 * MiB + 100);
const other = randomBytes(weights.length);
/** No sample is likely to find its one wrong byte. */
const almost = Buffer.from(weights).fill(~(weights[0] ?? 0) & 255, 0, 1);
const digest = { algorithm: "sha256", value: digestHex("sha256", weights) } as const;
const [a, b] = ["/models/a/w.bin", "/models/b/w.bin"];
const teams = ["a", "b"].map((to) => ({ to, right: "admin" as const, path: `/models/${to}` }));

async function start(context: TestContext, options: MemoryClusterOptions = {}) {
  const cluster = await MemoryCluster.start(options);
  const client = connect({ masters: cluster.masters, token: nodeToken });
  const node = cluster.master.connect(nodeToken);
  context.after(async () => {
    await Promise.all([client.close(), node.close()]);
    await cluster.close();
  });
  const idOf = (path: string) => {
    const { cachedAs, inodeId, contentVersion } = cluster.master.namespace.stat(path as Path);
    return cachedAs ?? (`${inodeId}-${contentVersion}` as NonNullable<typeof cachedAs>);
  };
  const admin = { to: "root", right: "admin", path: "/" } as const;
  let fetchedBytes = 0;
  for (const mount of options.mounts ?? ["/models"]) {
    const store = cluster.store(mount);
    const read = store.read.bind(store);
    store.read = (key, range) => {
      if (range.isSample !== true) fetchedBytes += range.length;
      return read(key, range);
    };
  }
  return {
    cluster,
    client,
    node,
    idOf,
    fetchedBytes: () => fetchedBytes,
    accessOn: (grant = teams) =>
      node.call(methods.changeAccess, {
        isOn: true,
        grant: [admin, ...grant],
        addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "root") }],
      }),
    grant: () => node.call(methods.changeAccess, { grant: teams }),
    upgrade: async () => {
      const documents = () => cluster.master.namespace.documents.jobs(100).map(({ document }) => document);
      await cluster.until("the next leader will wait for the workers", () =>
        documents().join().includes('"kind":"workers"'),
      );
      await cluster.master.upgrade();
      await cluster.until("the workers are back", async () =>
        (await client.cluster()).workers.some(({ state }) => state === "live"),
      );
    },
    setOption: (path: string, sharing: string) =>
      node.call(methods.mount, { path, uri: `memory:/${path}`, options: { sync: "always", sharing }, update: true }),
    load: async (path: string) =>
      assert.equal((await (await client.load(path, { to: "all" })).done()).state, "succeeded"),
    /** Whether a read of the first bytes gets these. */
    reads: async (path: string, bytes: Buffer): Promise<boolean> => {
      await using file = await client.open(path);
      const read = await file.read({ position: 0, length: 1000 }).catch(() => undefined);
      return read !== undefined && bytes.subarray(0, 1000).equals(read);
    },
    /** As a leader without the sharing rule would have. */
    merge: async (path: string, into: string, sameAs?: string) => {
      await client.stat(path);
      const files = [{ path: path as Path, id: idOf(path), as: idOf(into), ...(sameAs && { sameAs }) }];
      await cluster.master.journal.propose(encodeCommand({ kind: "share-contents", files, timeMs: Date.now() }));
      assert.equal(idOf(path), idOf(into));
    },
    findings: async (wanted: string) =>
      checkCluster({ cluster: await client.cluster(), nowMs: 0 }).filter(({ code }) => code === wanted),
    isCached: (path: string) =>
      cluster.workers.every(({ worker }) => worker.cache.get(idOf(path))?.isComplete === true),
  };
}

test("a stated digest gives a team nothing of another's file in the same mount", async (context) => {
  const { cluster, client, accessOn, load, reads } = await start(context);
  await accessOn();
  cluster.put(b, weights, { digest });
  await load(b);
  cluster.put(a, other, { digest });
  assert.deepEqual((await client.stat(a)).digest, digest);
  assert.equal(await reads(a, weights), false);
  assert.ok(await reads(b, weights));
});

test("a team's equal files share, also if another team had that file first", async (context) => {
  const { cluster, accessOn, load, fetchedBytes } = await start(context);
  await accessOn();
  for (const path of [a, b, "/models/b/copy/w.bin"]) {
    cluster.put(path, weights, { digest });
    await load(path);
  }
  assert.equal(fetchedBytes(), 2 * weights.length);
});

for (const [isOn, options, copies] of [
  [false, [], 1],
  [false, ["team", "off"], 2],
  [true, [], 2],
  [true, ["trusted", "team"], 2],
  [true, ["trusted", "trusted"], 1],
] as const) {
  test(`with access control ${isOn ? "on" : "off"} and sharing=[${options.join()}], two mounts fetch ${copies} of two equal files`, async (context) => {
    const mounts = ["/one", "/two"];
    const { cluster, accessOn, setOption, load, fetchedBytes } = await start(context, { mounts });
    if (isOn) await accessOn();
    for (const [at, mount] of mounts.entries()) {
      if (options[at] !== undefined) await setOption(mount, options[at]);
      cluster.put(`${mount}/w.bin`, weights, { digest });
      await load(mount);
    }
    assert.equal(fetchedBytes(), copies * weights.length);
  });
}

test("a grant separates files and their commits, and every worker keeps both without fetching them", async (context) => {
  const stage = await start(context, { workers: [{}, {}] });
  const { cluster, client, idOf } = stage;
  await stage.accessOn([]);
  for (const path of [a, b]) cluster.put(path, weights, { digest });
  await stage.load("/models");
  for (const path of ["/models", "/models/a", "/models/b"]) await client.revision(path);
  assert.equal(idOf(a), idOf(b));
  await stage.grant();
  await cluster.until("both are cached", () => idOf(a) !== idOf(b) && stage.isCached(a) && stage.isCached(b));
  for (const path of [a, b]) {
    assert.ok(await stage.reads(path, weights));
    assert.deepEqual(
      Array.from(cluster.master.namespace.namesOf(idOf(path)), (name) => name.path),
      [path, path, path],
    );
  }
  assert.equal(stage.fetchedBytes(), weights.length);
  assert.deepEqual(await stage.findings("wrong-bytes"), []);
});

test("a new reader separates nothing and keeps no later file apart, but a new writer separates", async (context) => {
  const { cluster, node, accessOn, load, idOf, fetchedBytes } = await start(context);
  const [v1, v2, v3] = ["/models/a/v1/w.bin", "/models/a/v2/w.bin", "/models/a/v3/w.bin"];
  const issue = (right: "read" | "write") =>
    node.call(methods.changeAccess, {
      addCredentials: [
        { id: right, name: "a", hash: digestHex("sha256", "s"), within: [{ right, path: "/models/a/v1" as Path }] },
      ],
    });
  await accessOn();
  for (const path of [v1, v2]) cluster.put(path, weights, { digest });
  for (const path of [v1, v2]) await load(path);
  await issue("read");
  await node.call(methods.changeAccess, { grant: [{ to: "b", right: "read", path: "/models/a/v1" }] });
  cluster.put(v3, weights, { digest });
  for (const path of [v1, v2, v3]) await load(path);
  assert.deepEqual([idOf(v1), idOf(v3), fetchedBytes()], [idOf(v2), idOf(v2), weights.length]);
  await issue("write");
  await cluster.until("the writer's file is apart", () => idOf(v1) !== idOf(v2));
  assert.equal(idOf(v2), idOf(v3));
});

test("a file with other readers takes no content, unless their token has expired", async (context) => {
  const { cluster, node, accessOn, load, idOf } = await start(context);
  const [v1, v2, v3] = ["/models/a/v1/w.bin", "/models/a/v2/w.bin", "/models/a/v3/w.bin"];
  const token = (id: string) => ({
    ...{ id, name: "a", hash: digestHex("sha256", "s") },
    within: [{ right: "read" as const, path: `/models/a/${id}` as Path }],
  });
  await accessOn();
  const expiresMs = Date.now() + 200;
  await node.call(methods.changeAccess, { addCredentials: [token("v2"), { ...token("v3"), expiresMs }] });
  await cluster.until("it has expired", () => Date.now() > expiresMs);
  for (const path of [v1, v2, v3]) {
    cluster.put(path, weights, { digest });
    await load(path);
  }
  assert.notEqual(idOf(v2), idOf(v1));
  assert.equal(idOf(v3), idOf(v1));
});

test("a rename into another team's directory separates a file, and one within the team does not", async (context) => {
  const { cluster, client, accessOn, load, idOf, reads } = await start(context);
  await accessOn();
  // As a file system would, the store keeps what it knows of a renamed file.
  const memory = cluster.memory(a);
  const put = memory.put.bind(memory);
  memory.put = (key, bytes) => put(key, bytes, { etag: "same", digest });
  for (const path of [a, "/models/a/x"]) cluster.put(path, weights, { digest });
  for (const path of [a, "/models/a/x"]) await load(path);
  await client.rename("/models/a/x", "/models/a/y");
  assert.ok(await reads("/models/a/y", weights));
  assert.equal(idOf(a), idOf("/models/a/y"));
  await client.mkdir("/models/b");
  await client.rename("/models/a/y", b);
  assert.ok(await reads(b, weights));
  assert.notEqual(idOf(a), idOf(b));
});

for (const first of [a, b]) {
  test(`after an upgrade, a team loses the bytes whose digest it had stated, if ${first} gave them their id`, async (context) => {
    const stage = await start(context, { featureLevel: 16 });
    const { cluster, client, idOf } = stage;
    cluster.put(a, other, { digest });
    cluster.put(b, weights, { digest });
    await client.stat(first);
    await stage.load(b);
    await client.stat(a);
    const shared = idOf(a);
    assert.equal(shared, idOf(b));
    await stage.accessOn();
    await stage.upgrade();
    assert.equal(await stage.reads(a, weights), false);
    cluster.store(b).inject({ operation: "read", fault: { kind: "error", error: new Error("it was cached") } });
    await stage.load(b);
    assert.ok(await stage.reads(b, weights));
    assert.deepEqual(cluster.master.namespace.places(shared, 10), []);
    assert.deepEqual(
      (await stage.findings("wrong-bytes")).map(({ check }) => check),
      [`file ${a}`],
    );
    assert.deepEqual(await stage.findings("shared-files"), []);
  });
}

test("after an upgrade, a shared file with one wrong byte is fetched again, and the next leader still reports it", async (context) => {
  const stage = await start(context, { featureLevel: 16 });
  const { cluster } = stage;
  const { etag } = cluster.put(a, almost);
  cluster.put(b, weights, { digest });
  await stage.load(a);
  await stage.merge(b, a, etag);
  await stage.accessOn();
  await stage.upgrade();
  assert.ok(await stage.reads(b, weights));
  assert.ok(await stage.reads(a, almost));
  await cluster.until("doctor names it", async () => (await stage.findings("wrong-bytes")).length > 0);
  const { port } = cluster.master.master.rpcAddress;
  await cluster.master.stop();
  await cluster.master.open(port);
  assert.deepEqual(
    (await stage.findings("wrong-bytes")).map(({ check }) => check),
    [`file ${b}`],
  );
});

test("while an upgrade's check is under way, doctor says so, and a shared file gets no lease under its former id", async (context) => {
  const stage = await start(context, { featureLevel: 16 });
  const { cluster, node } = stage;
  for (const path of [a, b]) cluster.put(path, weights, { digest });
  await stage.load("/models");
  await stage.accessOn();
  const sampled = Promise.withResolvers<void>();
  cluster.store(a).inject({ operation: "read", fault: { kind: "wait", until: sampled.promise } });
  await stage.upgrade();
  const worker = cluster.workers[0]?.worker.id ?? assert.fail();
  const prepare = () => node.call(methods.prepareLease, { path: "/models/b", worker, isPermanent: false });
  const refused = assert.rejects(prepare(), { code: "not-found" });
  assert.equal((await node.call(methods.clusterStatus, {})).sharing?.isRepairing, true);
  assert.equal((await stage.findings("shared-files")).length, 1);
  sampled.resolve();
  await refused;
  await prepare();
});

test("an upgrade also separates a file from the content of another mount's file that was removed since", async (context) => {
  const stage = await start(context, { featureLevel: 16, mounts: ["/one", "/two"] });
  for (const path of ["/one/w.bin", "/two/w.bin"]) {
    stage.cluster.put(path, weights, { digest });
    await stage.load(path);
  }
  const shared = stage.idOf("/one/w.bin");
  assert.equal(stage.idOf("/two/w.bin"), shared);
  await stage.client.remove("/one/w.bin");
  await stage.accessOn();
  await stage.upgrade();
  await stage.load("/two");
  assert.notEqual(stage.idOf("/two/w.bin"), shared);
  assert.equal(stage.fetchedBytes(), weights.length);
});

for (const isForged of [false, true]) {
  test(`without access control, a file ${isForged ? "does not take" : "takes"} the bytes that a ${isForged ? "forged" : "true"} manifest has verified`, async (context) => {
    const stage = await start(context, { mounts: ["/replica", "/public"] });
    const { cluster, idOf } = stage;
    const bytes = isForged ? almost : weights;
    const checksums = Buffer.concat(
      [0, 4].map((at) => Uint8Array.from(xxh64(bytes.subarray(at * MiB, (at + 4) * MiB)))),
    );
    const entry = { name: "model.onnx", sizeBytes: bytes.length, sha256: digest.value, checksums };
    cluster.put(`/replica/acme/chat/v1/${manifestName}`, encodeManifest([entry]));
    const published = "/replica/acme/chat/v1/model.onnx";
    cluster.put(published, bytes, { digest });
    await stage.load(published);
    cluster.put("/public/w.bin", weights, { digest });
    await stage.load("/public");
    assert.ok(await stage.reads("/public/w.bin", weights));
    assert.equal(idOf("/public/w.bin") === idOf(published), !isForged);
  });
}

test("a cluster without access control keeps apart the teams of a cluster that it mounts", async (context) => {
  const home = await start(context);
  const site = await start(context, { clusterId: "site", mounts: [] });
  await home.accessOn();
  const copy = "/models/b/copy/w.bin";
  for (const path of [b, copy]) home.cluster.put(path, weights, { digest });
  home.cluster.put(a, other, { digest });
  await site.client.mount("/models", `headpond://${home.cluster.masters[0]}/models`, { options: { token: nodeToken } });
  for (const path of [b, copy]) await site.load(path);
  assert.equal(site.idOf(copy), site.idOf(b));
  assert.equal(await site.reads(a, weights), false);
});

test("a new reader in a mounted cluster separates nothing here, but a new writer does", async (context) => {
  const home = await start(context);
  const site = await start(context, { clusterId: "site", mounts: [] });
  await home.accessOn();
  await site.client.mount("/models", `headpond://${home.cluster.masters[0]}/models`, { options: { token: nodeToken } });
  const fileOf = (version: string) => `/models/b/${version}/w.bin`;
  for (const version of ["v1", "v2", "v3", "v4"]) home.cluster.put(fileOf(version), weights, { digest });
  const grant = (right: "read" | "write") =>
    home.node.call(methods.changeAccess, { grant: [{ to: "a", right, path: "/models/b/v1" }] });
  for (const version of ["v1", "v2"]) await site.load(fileOf(version));
  // Each merge asks the other cluster, which tells of its change.
  await grant("read");
  for (const version of ["v3", "v1"]) await site.load(fileOf(version));
  assert.equal(new Set(["v1", "v2", "v3"].map(fileOf).map(site.idOf)).size, 1);
  await grant("write");
  await site.load(fileOf("v4"));
  await site.cluster.until("they are separated", () => site.idOf(fileOf("v1")) !== site.idOf(fileOf("v2")));
});
