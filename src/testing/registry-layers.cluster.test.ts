/** Images, archives and registries without ranges in a whole cluster, also under faults. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { ServerResponse } from "node:http";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { pushImage, pushLayer, tarOf } from "./under-stores/archives.ts";
import type { FakeRegistry } from "./under-stores/fake-registry.ts";
import { load, name, path, read, start, untilServed } from "./under-stores/registry-cluster.ts";

const weights = randomBytes(17 * MiB + 5);
const model = { "models/config.json": "{}", "models/empty": "", "models/model.bin": weights };
const hubCache = {
  "hub/blobs/1": weights,
  "hub/snapshots/c/model.bin": { type: "SymbolicLink", linkpath: "../../blobs/1" },
} as const;
const three = { workers: [{}, {}, {}] };

async function assertLoads(client: HeadpondClient): Promise<void> {
  await load(client, path);
  assert.ok((await read(client, `${path}/model.bin`)).equals(weights));
}

/** Answers the next `count` requests for the range of a large blob that begins at `position`. */
function onDownload(
  registry: FakeRegistry,
  count: number,
  respond: (bytes: Buffer, response: ServerResponse) => unknown,
  position = MiB,
): { left: number } {
  const faults = { left: count };
  registry.intercept = ({ server, url, headers: { range = "" } }, response) => {
    if (server !== "storage" || !range.startsWith(`bytes=${position}-`) || faults.left === 0) return false;
    const blob = registry.contents.get(url.pathname.slice("/v2/".length)) ?? assert.fail();
    const bytes = Buffer.from(blob.subarray(position, Number(range.split("-")[1]) + 1));
    const headers = { "content-length": bytes.length, "content-range": `${range.replace("=", " ")}/${blob.length}` };
    faults.left--;
    respond(bytes, response.writeHead(206, headers));
    return true;
  };
  return faults;
}

function flipBit(bytes: Buffer, response: ServerResponse): void {
  bytes.writeUInt8(bytes.readUInt8(1000) ^ 1, 1000);
  response.end(bytes);
}

for (const compression of ["none", "gzip", "zstd"] as const) {
  test(`three workers take an image's layers (compression: ${compression}) once, indexing included`, async (context) => {
    const { registry, client, mount } = await start(context, three);
    const bytes = pushImage(
      registry,
      name,
      [
        { "bin/sh": "base", "models/old": "x" },
        { "models/.wh.old": "", ...model },
      ],
      compression,
    );
    await mount();
    assert.deepEqual(
      (await client.revision(path, "main")).files.map((file) => file.path),
      ["config.json", "empty", "model.bin"],
    );
    if (compression === "none") assert.ok(registry.blobBytes < bytes / 100, "ranges index a plain tar");
    await assertLoads(client);
    assert.equal((registry.blobBytes / bytes).toFixed(2), "1.00");
  });

  test(`a bit that flips in a layer (compression: ${compression}) never reaches a reader`, async (context) => {
    const { registry, client, mount } = await start(context);
    pushImage(registry, name, [model], compression);
    const faults = onDownload(registry, 1, flipBit);
    await mount();
    await assertLoads(client);
    assert.equal(faults.left, 0);
  });
}

test("a layer that is always wrong is refused after two downloads", async (context) => {
  const { registry, client, mount } = await start(context);
  pushImage(registry, name, [model], "none");
  const faults = onDownload(registry, 10, flipBit);
  await mount();
  await assert.rejects(read(client, `${path}/config.json`), /do not match its digest.*push it again/);
  assert.equal(faults.left, 8);
});

test("with verifyTar=false, a file of a plain tar costs only its own bytes", async (context) => {
  const { registry, client, mount } = await start(context);
  pushImage(registry, name, [model], "none");
  await mount({ verifyTar: "false" });
  assert.equal(String(await read(client, `${path}/config.json`)), "{}");
  assert.ok(registry.blobBytes < MiB);
  await assertLoads(client);
});

test("a broken range holds up no other, resumes alone after its token has expired, and callers see its progress", async (context) => {
  const { registry, cluster, mount } = await start(context);
  const bytes = pushImage(registry, name, [model]);
  let breakOff = (): void => {};
  const sendHalf = (range: Buffer, response: ServerResponse): void => {
    response.write(range.subarray(0, MiB / 2));
    breakOff = () => response.destroy();
  };
  onDownload(registry, 1, sendHalf, 9 * MiB);
  assert.match((await mount()).warning ?? "", /indexing 1 layer/);
  await cluster.until("all other ranges are sent", () => registry.blobBytes === bytes - MiB);
  const onWait = ({ message }: Error): void => {
    if (!/: 9\.50? MiB of 17/.test(message)) return;
    registry.expire();
    breakOff();
  };
  await using client = connect({ masters: cluster.masters, onWait });
  for await (const _ of client.sync(path, { recursive: true }));
  await assertLoads(client);
  assert.equal(registry.blobBytes, bytes - MiB / 2);
});

test("another worker takes over a layer whose owner has stopped", async (context) => {
  const { registry, cluster, client, mount } = await start(context, three);
  const bytes = pushImage(registry, name, [model]);
  await mount();
  await client.revision(path, "main");
  const owner = cluster.workers.find(({ worker }) =>
    worker.cache.directories.some(({ scratchBytes }) => scratchBytes > 0),
  );
  await owner?.worker.close();
  assert.ok((await read(client, `${path}/model.bin`)).equals(weights));
  assert.equal(registry.blobBytes, 2 * bytes);
});

test("an index outlives its mount, and a transfer that is damaged afterwards is repaired", async (context) => {
  const { registry, client, mount } = await start(context);
  const bytes = pushImage(registry, name, [model]);
  await mount();
  const { commit } = await client.revision(path, "main");
  await client.unmount(path);
  await mount();
  assert.equal((await client.revision(path, "main")).commit, commit);
  assert.equal(registry.blobBytes, bytes);
  const faults = onDownload(registry, 1, flipBit);
  await assertLoads(client);
  assert.equal(faults.left, 0);
});

// A gzip layer is read before its files are known, and a plain one after the load has reserved their space.
for (const compression of ["gzip", "none"] as const) {
  test(`a model that just fits the cache is downloaded and stored once (compression: ${compression})`, async (context) => {
    const { registry, cluster, client, mount } = await start(context, { workers: [{ capacityBytes: 64 * MiB }] });
    const bytes = pushImage(registry, name, [{ "models/z.bin": randomBytes(42 * MiB), ...model }], compression);
    await mount();
    await assertLoads(client);
    assert.equal((registry.blobBytes / bytes).toFixed(2), "1.00");
    const { cache } = cluster.workers[0]?.worker ?? assert.fail();
    await cluster.until("the second copy is gone", () => cache.usage().reservedBytes < 60 * MiB);
    await cache.free(Array.from(cache.list(), ({ id }) => id));
    // A heartbeat during the read has reported the whole model as in use.
    await cluster.until("the leader knows that the cache is empty", async () =>
      (await client.cluster()).workers.every(({ usedBytes, keptBytes = 0 }) => usedBytes + keptBytes === 0),
    );
    await assertLoads(client);
    assert.equal((registry.blobBytes / bytes).toFixed(2), "2.00");
  });
}

test("a file is read from a layer that is larger than the cache", async (context) => {
  const { registry, client, mount } = await start(context, { workers: [{ capacityBytes: 24 * MiB }] });
  const bytes = pushImage(registry, name, [{ "models/z.bin": randomBytes(60 * MiB), ...model }]);
  await mount();
  assert.ok((await read(client, `${path}/model.bin`)).equals(weights));
  assert.ok(registry.blobBytes <= 4 * bytes, `${registry.blobBytes / bytes} passes`);
});

test("through a registry that ignores ranges, each worker tries one range, and one reads the blob", async (context) => {
  const { registry, client, mount } = await start(context, three);
  registry.ignoresRanges = true;
  registry.push(name, { "model.bin": weights });
  await mount();
  await assertLoads(client);
  assert.ok(registry.gets("storage").length <= 4, `${registry.gets("storage").length} requests`);
});

test("a plain tar is read whole if the registry ignores ranges", async (context) => {
  const { registry, client, mount } = await start(context);
  registry.ignoresRanges = true;
  pushImage(registry, name, [model], "none");
  await mount();
  await assertLoads(client);
  assert.equal(registry.gets("storage").length, 3, "the leader and the worker each try one range");
});

test("a download continues if the registry begins to ignore ranges", async (context) => {
  const { registry, client, mount } = await start(context);
  pushImage(registry, name, [model]);
  registry.intercept = () => {
    registry.ignoresRanges = registry.gets("storage").length > 1;
    return false;
  };
  await mount();
  await assertLoads(client);
});

test("the ranges of a layer keep to the mount's concurrency limit", async (context) => {
  const { registry, client, mount } = await start(context);
  pushImage(registry, name, [model]);
  const open = { now: 0, most: 0 };
  registry.intercept = ({ server }, response) => {
    if (server !== "storage") return false;
    open.most = Math.max(open.most, ++open.now);
    const end = response.end.bind(response);
    const endLater = (body: Uint8Array) => setTimeout(() => end(body) && open.now--, 30);
    Object.assign(response, { end: endLater });
    return false;
  };
  await mount({ originRequests: "3", originRate: "1GB/s" });
  await assertLoads(client);
  assert.ok(open.most <= 3, `${open.most} requests at once`);
});

test("a ModelKit shows its model's directory, and a compressed file its content", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  const kit = [
    pushLayer(registry, name, "kitops.modelkit.model.v1.tar", tarOf({ "chat/": "", "chat/model.bin": "one" })),
    pushLayer(registry, name, "kitops.modelkit.docs.v1.tar+gzip", tarOf({ "README.md": "about" })),
  ];
  registry.pushManifest(name, { layers: kit });
  await mount();
  assert.equal(String(await read(client, `${path}/model.bin`)), "one");
  await mount({ directory: "/" });
  await untilServed(cluster, client, `${path}/README.md`, Buffer.from("about"));
  const annotations = { "org.opencontainers.image.title": "model.bin.zst" };
  registry.pushManifest(name, {
    layers: [{ ...pushLayer(registry, name, "acme.weights+zstd", Buffer.from("two")), annotations }],
  });
  await untilServed(cluster, client, `${path}/model.bin`, Buffer.from("two"));
});

test("an image without the model's directory is refused, and a tag that moves to one keeps its version", async (context) => {
  const { registry, client, mount } = await start(context);
  pushImage(registry, name, [{ "opt/model.bin": "one" }]);
  await assert.rejects(
    mount().then(() => load(client, path)),
    /no files in \/models: .*option directory/,
  );
  await mount({ directory: "/opt/" });
  await load(client, path);
  pushImage(registry, name, [{ "opt/model.bin": { type: "SymbolicLink", linkpath: "../etc/hosts" } }]);
  await load(client, path);
});

test("a layer is downloaded once for all directories, also for a snapshot that links to the blobs of a Hub cache", async (context) => {
  const { registry, client, mount } = await start(context);
  const bytes = pushImage(registry, "acme/chat:v1", [hubCache]);
  await mount({}, "*");
  await assert.rejects(client.list(`${path}/v1`).next(), /no files in \/models/);
  await mount({ directory: "/hub/snapshots/c" }, "*");
  assert.ok((await read(client, `${path}/v1/model.bin`)).equals(weights));
  assert.equal(registry.blobBytes, bytes);
});

test("a layer that cannot be indexed whole is indexed again for the targets of links", async (context) => {
  const { registry, client, mount } = await start(context);
  const older = {
    ...hubCache,
    "hub/blobs/1": "replaced",
    models: { type: "SymbolicLink", linkpath: "hub/snapshots/c" },
  } as const;
  pushImage(registry, name, [older, { "var/log/lastlog": { type: "SparseFile" }, "hub/blobs/1": weights }]);
  await mount();
  await assertLoads(client);
});

test("an overview or a sync of many tags downloads none of them, and a listing for a copy gets all", async (context) => {
  const { registry, client, mount } = await start(context);
  for (const tag of ["v1", "v2"]) pushImage(registry, `acme/chat:${tag}`, [{ "models/model.bin": tag }]);
  registry.push("acme/chat:v3", { "model.bin": "raw" });
  await mount({}, "*");
  const listed = async (directory: string, recursive: boolean, isOverview = true): Promise<string[]> => {
    const names: string[] = [];
    const onUnindexed = isOverview ? (tag: string) => names.push(`not ${tag}`) : undefined;
    for await (const row of client.list(directory, { recursive, onUnindexed }))
      if (row.kind === "file") names.push(row.path);
    return names.map((each) => each.replace(`${path}/`, "")).sort();
  };
  for await (const _ of client.sync(path, { recursive: true }));
  assert.deepEqual(await listed("/models", true), ["not v1", "not v2", "v3/model.bin"]);
  assert.deepEqual(await listed(`${path}/v1`, false), ["not v1"]);
  assert.equal(registry.blobBytes, 0);
  assert.deepEqual(await listed(`${path}/v2`, true), ["v2/model.bin"]);
  assert.deepEqual(await listed(path, true), ["not v1", "v2/model.bin", "v3/model.bin"]);
  assert.deepEqual(await listed(path, true, false), ["v1/model.bin", "v2/model.bin", "v3/model.bin"]);
});

test("a ModelKit with a parent is refused, unless the mount asks for its own files", async (context) => {
  const { registry, client, mount } = await start(context);
  const layers = [pushLayer(registry, name, "kitops.modelkit.modelpart.v1.tar", tarOf({ "lora/adapter.bin": "one" }))];
  const kitfile = (model: object): Buffer => Buffer.from(JSON.stringify({ model }));
  const config = (model: object) => pushLayer(registry, name, "kitops.modelkit.config.v1+json", kitfile(model));
  const parent = { path: "acme/base:v1" };
  const annotations = { "ml.kitops.modelkit.kitfile": kitfile(parent).toString() };
  for (const fields of [{ annotations }, { config: config(parent) }]) {
    registry.pushManifest(name, { ...fields, layers });
    await assert.rejects(mount(), /the ModelKit "acme\/base:v1", whose files it lacks/);
  }
  await mount({ directory: "/lora" });
  assert.equal(String(await read(client, `${path}/adapter.bin`)), "one");
  await client.unmount(path);
  registry.pushManifest(name, { config: config({ parts: [{ path: "lora" }] }), layers });
  await mount();
  assert.equal(String(await read(client, `${path}/adapter.bin`)), "one");
});

test("a Kitfile is read from a proxy that ignores ranges and states no length", async (context) => {
  const { registry, client, mount } = await start(context);
  registry.pushManifest(name, {
    config: pushLayer(registry, name, "kitops.modelkit.config.v1+json", Buffer.from("{}")),
    layers: [pushLayer(registry, name, "kitops.modelkit.modelpart.v1.tar", tarOf({ "adapter.bin": "one" }))],
  });
  registry.ignoresRanges = true;
  registry.intercept = ({ server }, response) => {
    if (server === "storage") response.setHeader("transfer-encoding", "chunked");
    return false;
  };
  await mount();
  assert.equal(String(await read(client, `${path}/adapter.bin`)), "one");
});

const shard = weights.subarray(0, 2 * MiB);

for (const status of [400, 416]) {
  test(`a layer is read from its start if later ranges get ${status}`, async (context) => {
    const { registry, client, mount } = await start(context);
    pushImage(registry, name, [{ "models/model.bin": shard }]);
    registry.redirects = false;
    registry.intercept = ({ headers }, response) =>
      /^bytes=[1-9]/.test(headers.range ?? "") && response.writeHead(status).end().writableEnded;
    await mount();
    assert.ok((await read(client, `${path}/model.bin`)).equals(shard));
  });
}

test("a layer's refusal for one directory does not apply to the corrected one", async (context) => {
  const { registry, client, mount } = await start(context);
  pushImage(registry, "acme/chat:v1", [{ "var/log/lastlog": { type: "SparseFile" }, "models/model.bin": "one" }]);
  await mount({ directory: "/" }, "*");
  await assert.rejects(client.list(`${path}/v1`).next(), /SparseFile/);
  await mount({ directory: "/models" }, "*");
  assert.equal(String(await read(client, `${path}/v1/model.bin`)), "one");
});

for (const [what, layers] of [
  [
    "its blobs have a layer of their own",
    [{ "hub/blobs/1": shard }, { "hub/snapshots/c/model.bin": hubCache["hub/snapshots/c/model.bin"] }],
  ],
  [
    "its layer cannot be indexed whole",
    [{ "var/log/lastlog": { type: "SparseFile" }, ...hubCache, "hub/blobs/1": shard }],
  ],
] as const) {
  test(`a Hub cache is downloaded once if ${what}`, async (context) => {
    const { registry, client, mount } = await start(context);
    const bytes = pushImage(registry, name, layers);
    await mount({ directory: "/hub/snapshots/c" });
    assert.ok((await read(client, `${path}/model.bin`)).equals(shard));
    assert.equal(registry.blobBytes, bytes);
  });
}

test("an image's libraries take no cache space, unless the model links to them", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  const link = { type: "SymbolicLink", linkpath: "/usr/lib/libcublas.so.12" } as const;
  pushImage(registry, name, [{ "usr/lib/libcublas.so.12": shard, "models/kernels.so": shard, "models/link": link }]);
  await mount();
  await client.revision(path, "main");
  assert.equal(Math.floor((cluster.workers[0]?.worker.cache.usage().reservedBytes ?? 0) / MiB), 2);
  assert.ok((await read(client, `${path}/link`)).equals(shard));
});

test("a model that needs both drives of a worker is downloaded once", async (context) => {
  const workers = [{ capacityBytes: 5 * MiB, directories: ["/a", "/b"] }];
  const { registry, client, mount } = await start(context, { workers });
  const shards = [1, 2, 3, 4].map((n) => [`models/${n}.bin`, randomBytes(2 * MiB)] as const);
  const bytes = pushImage(registry, name, [Object.fromEntries(shards)]);
  await mount();
  await load(client, path);
  assert.equal(registry.blobBytes, bytes);
});

test("a load outlasts the restart of the only worker while that indexes a layer", async (context) => {
  const { registry, cluster, client, mount } = await start(context);
  pushImage(registry, "acme/chat:v1", [{ "models/model.bin": shard }]);
  await mount({ sync: "1h" }, "*");
  await client.stat(`${path}/v1`);
  onDownload(registry, 1, () => {});
  const untilListing = (message: RegExp): Promise<void> =>
    cluster.until(`a listing says ${message}`, async () => {
      const stop = new AbortController();
      const onWait = (reason: Error): void => stop.abort(reason);
      await using other = connect({ masters: cluster.masters, onWait });
      await assert.rejects(other.list(`${path}/v1`, { signal: stop.signal }).next());
      return message.test(String(stop.signal.reason));
    });
  const restart = async (): Promise<void> => {
    await untilListing(/1 MiB of 2/);
    const { worker, wire } = cluster.workers.pop() ?? assert.fail();
    await worker.close();
    await wire.close();
    await untilListing(/no worker reads/);
    await cluster.addWorker({ id: "w1" });
  };
  await Promise.all([load(client, `${path}/v1`), restart()]);
});
