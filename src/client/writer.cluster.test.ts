import assert from "node:assert/strict";
import { test } from "node:test";
import { type ErrorCode, HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { Path } from "../base/path.ts";
import { KiB, MiB } from "../base/units.ts";
import { silentLogger } from "../io/logger.ts";
import { masterService } from "../rpc/master-service.ts";
import { MemoryCluster, type MemoryClusterOptions } from "../testing/memory/cluster.ts";
import { connect, entityTagOf, type HeadpondClient, metadataOf, type WriteOptions } from "./connect.ts";

const { methods } = masterService;
const failsWith = (code: ErrorCode) => (error: unknown) => isHeadpondError(error, code);

type World = { readonly cluster: MemoryCluster; readonly client: HeadpondClient };

const limits = { writes: { leaseMs: 20_000, discardAgainMs: 10 }, housekeeping: { intervalMs: 20 } };

/** `/models` has an under store, and `/runs` is `workers://`. */
async function withWorld(options: MemoryClusterOptions, run: (world: World) => Promise<void>): Promise<void> {
  const cluster = await MemoryCluster.start({ workers: [{}, {}], limits, ...options });
  const client = connect({ masters: cluster.masters, place: "test/region/zone/host1", logger: silentLogger });
  try {
    await client.mount("/runs", "workers://");
    await run({ cluster, client });
  } finally {
    await client.close();
    await cluster.close();
  }
}

async function read(client: HeadpondClient, path: string): Promise<string> {
  const file = await client.open(path);
  return String(Buffer.from(await file.read({ position: 0, length: file.sizeBytes })));
}

/** A write that has sent its first byte, and sends the rest on `finish`. */
async function begin(client: HeadpondClient, path: string, text: string, options: WriteOptions = {}) {
  const [begun, rest] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const body = async function* (): AsyncGenerator<Uint8Array> {
    yield Buffer.from(text.slice(0, 1));
    begun.resolve();
    await rest.promise;
    yield Buffer.from(text.slice(1));
  };
  const written = client.write(path, body(), { sizeBytes: text.length, ...options });
  await Promise.race([begun.promise, written]);
  const end = (how: () => void) => () => {
    how();
    return written;
  };
  return { finish: end(rest.resolve), fail: end(() => rest.reject(new HeadpondError("invalid", "broken body"))) };
}

async function untilAllFreed({ cluster }: World): Promise<void> {
  await cluster.until("no write is left", () => cluster.master.namespace.stagedWrites().length === 0);
  assert.equal(cluster.memory("/models").staged.size, 0);
}

for (const mount of ["/models", "/runs"]) {
  test(`${mount}: a write is invisible until it commits, blocks nothing, and the last commit wins`, () =>
    withWorld({}, async (world) => {
      const { client } = world;
      const path = `${mount}/step-7/shard`;
      const [first, second, failing] = [
        await begin(client, path, "first"),
        await begin(client, path, "second"),
        await begin(client, path, "failing"),
      ];
      await assert.rejects(client.open(path), failsWith("not-found"));
      assert.equal((await client.list(mount).next()).value, undefined, "not even its directory exists");
      await second.finish();
      assert.equal(await read(client, path), "second");
      await client.remove(`${mount}/step-7`, { recursive: true });
      await assert.rejects(failing.fail(), failsWith("invalid"));
      await first.finish();
      assert.equal(await read(client, path), "first");
      await untilAllFreed(world);
    }));

  test(`${mount}: the commit evaluates conditions, and stores metadata that is known only at the end`, () =>
    withWorld({}, async (world) => {
      const { client, cluster } = world;
      const path = `${mount}/state`;
      const exclusive = await begin(client, path, "exclusive", { exclusive: true });
      let tag = "unknown";
      const tagged = await begin(client, path, "tagged", { entityTag: () => tag, metadata: { notes: { a: "1" } } });
      tag = "md5";
      const { etag } = await tagged.finish();
      await assert.rejects(exclusive.finish(), failsWith("already-exists"));
      const status = await client.stat(path);
      assert.deepEqual([entityTagOf(status), metadataOf(status, "notes")], ["md5", { a: "1" }]);
      const slow = await begin(client, path, "slow", { ifEtag: etag });
      await client.write(path, Buffer.from("fast"), { ifEtag: "md5", entityTag: "other" });
      await assert.rejects(slow.finish(), failsWith("version-mismatch"));
      assert.deepEqual([await read(client, path), metadataOf(await client.stat(path), "notes")], ["fast", {}]);
      await assert.rejects(begin(client, path, "unread", { ifEtag: etag }), failsWith("version-mismatch"));
      await assert.rejects(client.remove(path, { ifEtag: "md5" }), failsWith("version-mismatch"));
      await client.remove(path, { ifEtag: "other" });
      await assert.rejects(client.write(path, Buffer.from("x"), { ifEtag: "*" }), failsWith("version-mismatch"));
      await untilAllFreed(world);
      const metrics = await (await fetch(`${cluster.master.http}/metrics`)).text();
      const counts = [...metrics.matchAll(/^headpond_master_writes_(\w+)_total (\d+)$/gm)].map(([, ...row]) => row);
      assert.deepEqual(Object.fromEntries(counts), {
        staged: "4",
        committed: "2",
        aborted: "0",
        condition_failed: "4",
      });
    }));

  test(`${mount}: a body that fails after its last byte is not written, also an empty one`, () =>
    withWorld({}, async (world) => {
      for (const text of ["abc", ""]) {
        const body = async function* (): AsyncGenerator<Uint8Array> {
          yield Buffer.from(text);
          await world.cluster.master.clock.sleep(20);
          throw new HeadpondError("invalid", "wrong checksum");
        };
        await assert.rejects(world.client.write(`${mount}/a`, body(), { sizeBytes: text.length }), /wrong checksum/);
        await assert.rejects(world.client.stat(`${mount}/a`), failsWith("not-found"));
      }
      await untilAllFreed(world);
    }));

  test(`${mount}: a write that is repeated under its request id is applied once`, () =>
    withWorld({}, async (world) => {
      const write = () => world.client.write(`${mount}/a`, Buffer.from("once"), { requestId: "r1", exclusive: true });
      const first = await write();
      await world.client.write(`${mount}/a`, Buffer.from("later"));
      assert.deepEqual(await write(), first);
      assert.equal(await read(world.client, `${mount}/a`), "later");
      await untilAllFreed(world);
    }));
}

test("a write whose client has died expires, cannot be committed, and frees its space; a slow one lives on", () =>
  withWorld({ limits: { ...limits, writes: { ...limits.writes, leaseMs: 1500 } } }, async (world) => {
    const { cluster, client } = world;
    const slow = await begin(client, "/runs/slow", "slow");
    const [{ worker } = assert.fail()] = cluster.workers;
    const dead = [];
    for (const path of ["/models/dead", "/runs/dead"]) {
      const { id, mountId, key, handle } = await cluster.master.client.call(methods.beginWrite, { path });
      const route = handle === undefined ? `${mountId}?` : `${mountId}/staged?handle=${handle}&`;
      const url = `http://127.0.0.1:${worker.dataAddress.port}/v1/objects/${route}key=${key}&file=${id}`;
      assert.equal((await fetch(url, { method: "PUT", body: "dead" })).status, 200);
      dead.push({ path, id });
    }
    assert.deepEqual([cluster.memory("/models").staged.size, worker.cache.usage().files], [1, 1]);
    await cluster.until("both have expired", () => cluster.master.namespace.stagedWrites().length === 1);
    await cluster.until("the replicas are freed", () =>
      cluster.workers.every((w) => w.worker.cache.usage().files === 0),
    );
    for (const write of dead) {
      const late = { ...write, sizeBytes: 4, sha256: "0".repeat(64), etag: "", modifiedMs: 0 };
      await assert.rejects(cluster.master.client.call(methods.commitWrite, late), /was aborted/);
    }
    await slow.finish();
    await untilAllFreed(world);
  }));

test("an object that is staged after the leader has forgotten its write does not stay in the store", (context) =>
  withWorld({}, async (world) => {
    const { cluster, client } = world;
    const { staging = assert.fail() } = cluster.store("/models");
    const stage = staging.stage.bind(staging);
    context.mock.method(staging, "stage", async (...[key, handle, options]: Parameters<typeof stage>) => {
      const [{ id, path } = assert.fail()] = cluster.master.namespace.stagedWrites();
      await cluster.master.client.call(methods.abortWrite, { id, path });
      await untilAllFreed(world);
      // Like a file system, and unlike S3, this store accepts an object under a discarded handle.
      cluster.memory("/models").staged.set(handle, undefined);
      return stage(key, handle, options);
    });
    await assert.rejects(client.write("/models/a", Buffer.from("late")), /aborted/);
    await cluster.until("it is discarded", () => cluster.memory("/models").staged.size === 0);
  }));

test("an abort cannot discard the staged object of another write", () =>
  withWorld({}, async ({ cluster, client }) => {
    const other = await begin(client, "/models/a/f", "other");
    const [{ id, handle = assert.fail() } = assert.fail()] = cluster.master.namespace.stagedWrites();
    await cluster.master.client.call(methods.abortWrite, { id, path: "/models/b/f", handle });
    assert.equal(cluster.store("/models").requests("discard"), 0);
    await other.finish();
    assert.equal(await read(client, "/models/a/f"), "other");
  }));

test("a commit whose outcome its client never learns keeps its staged object, and is published", () =>
  withWorld({}, async ({ cluster, client }) => {
    const { promise: until, resolve } = Promise.withResolvers<void>();
    cluster.store("/models").inject({ operation: "publish", fault: { kind: "wait", until } });
    const cancel = new AbortController();
    const written = client.write("/models/a", Buffer.from("kept"), { signal: cancel.signal });
    await cluster.until("it is being published", () => cluster.store("/models").requests("publish") === 1);
    cancel.abort();
    await assert.rejects(written, { outcome: "unknown" });
    resolve();
    await cluster.until("it is published", () => cluster.master.namespace.stagedWrites().length === 0);
    assert.equal(await read(client, "/models/a"), "kept");
  }));

test("a publish whose response is lost is repeated, and one that the store refuses fails for good", () =>
  withWorld({}, async (world) => {
    const { cluster, client } = world;
    cluster.store("/models").inject({ operation: "publish", times: 1, fault: { kind: "lost-answer" } });
    await client.write("/models/a", Buffer.from("published"), { exclusive: true });
    const error = new HeadpondError("no-space", "the quota is used up");
    cluster.store("/models").inject({ operation: "publish", times: 1, fault: { kind: "error", error } });
    await assert.rejects(client.write("/models/a", Buffer.from("refused")), failsWith("no-space"));
    await untilAllFreed(world);
    assert.equal(await read(client, "/models/a"), "published");
  }));

test("a conditional write does not replace what another program has written to the store", () =>
  withWorld({}, async ({ cluster, client }) => {
    const { etag } = await client.write("/models/a", Buffer.from("ours"));
    const gate = Promise.withResolvers<void>();
    cluster.store("/models").inject({ operation: "publish", fault: { kind: "wait", until: gate.promise } });
    const writing = client.write("/models/a", Buffer.from("conditional"), { ifEtag: etag });
    await cluster.until("it is being published", () => cluster.master.namespace.isChanging("/models/a" as Path));
    cluster.put("/models/a", "theirs");
    gate.resolve();
    await assert.rejects(writing, failsWith("version-mismatch"));
    assert.equal(await read(client, "/models/a"), "theirs");
  }));

test("a stream goes through another worker when the nearest is full, and fails with no-space when all are", () => {
  const workers = [{ capacityBytes: MiB }, { capacityBytes: 16 * MiB }, { capacityBytes: 16 * MiB }];
  return withWorld({ workers }, async ({ client }) => {
    const write = (path: string): Promise<unknown> => {
      const body = async function* (): AsyncGenerator<Uint8Array> {
        for (let i = 0; i < 40; i++) yield new Uint8Array(256 * KiB);
      };
      return client.write(path, body(), { sizeBytes: 10 * MiB });
    };
    await write("/runs/a");
    const { holders } = await client.location("/runs/a");
    assert.deepEqual(holders.map(({ worker }) => worker.id).sort(), ["w2", "w3"]);
    // The master refuses it if it knows of the first file already, otherwise the workers do.
    await assert.rejects(write("/runs/b"), { code: "no-space", message: /add (one|capacity)|start another worker/ });
  });
});

test("without staging, one conditional write runs at a time, and none replaces a newer content", () =>
  withWorld({}, async ({ cluster, client }) => {
    const { staging = assert.fail() } = cluster.store("/models");
    staging.begin = () => Promise.reject(new HeadpondError("denied", "only the workers may write"));
    const path = "/models/direct";
    const { etag } = await client.write(path, Buffer.from("first"));
    const winner = await begin(client, path, "second", { ifEtag: etag, entityTag: "md5" });
    await assert.rejects(begin(client, path, "unread", { ifEtag: etag }), failsWith("version-mismatch"));
    const { version } = await winner.finish();
    await client.setAttributes(path, { set: { note: "mine" } }, { ifVersion: version });
    assert.deepEqual(Object.keys((await client.stat(path)).attributes), ["content.etag", "note"]);
    const late = await begin(client, path, "late", { ifEtag: "md5" });
    await client.write(path, Buffer.from("newer"));
    await assert.rejects(late.finish(), failsWith("version-mismatch"));
    assert.equal(await read(client, path), "newer");
    const first = await begin(client, "/models/new", "new");
    await assert.rejects(client.open("/models/new"), failsWith("not-found"));
    await first.finish();
  }));

test("a write creates directories below `within`, but not that one", () =>
  withWorld({}, async ({ client }) => {
    const write = () => client.write("/runs/job/a/file", Buffer.from("1"), { within: "/runs/job" });
    await assert.rejects(write(), failsWith("not-found"));
    await client.mkdir("/runs/job");
    await write();
    assert.equal(await read(client, "/runs/job/a/file"), "1");
  }));

test("an error about one path does not make a client serve stale results for others", () =>
  withWorld({}, async ({ cluster, client }) => {
    await using gateway = connect({ masters: cluster.masters, staleOnUnavailable: true });
    await client.write("/runs/latest", Buffer.from("old"));
    assert.equal(await read(gateway, "/runs/latest"), "old");
    await client.write("/runs/latest", Buffer.from("new"));
    const error = new HeadpondError("unavailable", "this key is not available", { retryable: false });
    cluster.store("/models").inject({ operation: "head", key: "broken", fault: { kind: "error", error } });
    await assert.rejects(gateway.open("/models/broken"), /this key is not available/);
    assert.equal(await read(gateway, "/runs/latest"), "new");
  }));

test("a stream that can be opened again goes to another worker when its worker stops", () =>
  withWorld({}, async ({ cluster, client }) => {
    let attempts = 0;
    const body = async function* (): AsyncGenerator<Uint8Array> {
      yield Buffer.from("a");
      if (attempts++ === 0) await cluster.workers[0]?.worker.close();
      yield Buffer.from("b");
    };
    await client.write("/models/f", body, { sizeBytes: 2 });
    assert.deepEqual([attempts, await read(client, "/models/f")], [2, "ab"]);
  }));

test("the commit of a large file outlasts the client's timeout while the store assembles it", () =>
  withWorld({}, async ({ cluster }) => {
    await using client = connect({ masters: cluster.masters, timeoutMs: 2000, logger: silentLogger });
    const { promise: until, resolve } = Promise.withResolvers<void>();
    cluster.store("/models").inject({ operation: "publish", fault: { kind: "wait", until } });
    const written = client.write("/models/f", new Uint8Array(5 * MiB));
    await cluster.until("it is being published", () => cluster.store("/models").requests("publish") === 1);
    setTimeout(resolve, 2200);
    assert.equal((await written).sizeBytes, 5 * MiB);
  }));
