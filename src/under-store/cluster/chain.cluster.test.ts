/** One in-memory cluster mounted over another: how often each byte is read, and the behaviour under failures. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { restoredClusterId } from "../../base/cluster-lineage.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { masterService } from "../../rpc/master-service.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { Wire } from "../../testing/memory/wire.ts";
import { testSeed } from "../../testing/seed.ts";
import { openUnderStore } from "../open.ts";
import type { UnderStore } from "../under-store.ts";
import { HeadpondChain } from "./chain.ts";

const blockBytes = 4 * 1024 * 1024;
const seed = testSeed();
const random = new Random(seed);
console.log(`seed ${seed}`);

type Chain = {
  readonly upstream: MemoryCluster;
  readonly downstream: MemoryCluster;
  /** A client of the downstream cluster. */
  readonly client: HeadpondClient;
};

async function withChain(
  workers: { readonly upstream: number; readonly downstream: number },
  use: (chain: Chain) => Promise<void>,
): Promise<void> {
  const many = (count: number): readonly object[] => Array.from({ length: count }, () => ({}));
  const upstream = await MemoryCluster.start({
    clusterId: "up",
    workers: many(workers.upstream),
    stores: { "/models": { confirm: (key: string) => !key.startsWith("liar/") } },
  });
  const downstream = await MemoryCluster.start({
    clusterId: "down",
    workers: many(workers.downstream),
    mounts: ["/local"],
  });
  const client = connect({ masters: downstream.masters });
  try {
    await client.mount("/far", `headpond://${upstream.masters.join(",")}/models`, {
      options: { sync: "always", requestTimeout: "2s" },
    });
    await use({ upstream, downstream, client });
  } finally {
    await client.close();
    await downstream.close();
    await upstream.close();
  }
}

async function readAll(client: HeadpondClient, path: string): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for await (const chunk of (await client.open(path)).stream()) parts.push(chunk);
  return Buffer.concat(parts);
}

/** Bytes of blocks that the workers of a cluster have sent, to each other and to another cluster; by the path that readers take, none. */
async function sentBytes(cluster: MemoryCluster): Promise<number> {
  let sum = 0;
  for (const { worker } of cluster.workers) {
    const { host, port } = worker.httpAddress;
    const text = await (await fetch(`http://${host}:${port}/metrics`)).text();
    for (const [, count] of text.matchAll(/^headpond_worker_(?:peer_sent|read)_bytes_total\S* (\S+)$/gm)) {
      sum += Number(count);
    }
  }
  return sum;
}

test("50 readers of 4 workers: each byte leaves the far cluster's store once, and its workers once", async () => {
  await withChain({ upstream: 3, downstream: 4 }, async ({ upstream, client }) => {
    const bytes = random.bytes(blockBytes + 100_000);
    upstream.put("/models/acme/model.bin", bytes);
    const all = await Promise.all(Array.from({ length: 50 }, () => readAll(client, "/far/acme/model.bin")));
    for (const read of all) assert.equal(Buffer.compare(read, bytes), 0);
    assert.equal(upstream.store("/models").originBytes(), bytes.length);
    // Random bytes do not shrink, and each frame has a head.
    const sent = await sentBytes(upstream);
    assert.ok(sent >= bytes.length && sent <= 1.0001 * bytes.length, `${sent}`);
  });
});

test("a block passes through while it arrives: bytes reach the reader's cluster before the other one has all of them", async () => {
  await withChain({ upstream: 2, downstream: 2 }, async ({ upstream, downstream, client }) => {
    const bytes = random.bytes(blockBytes);
    upstream.put("/models/model.bin", bytes);
    const store = upstream.store("/models");
    const read = store.read.bind(store);
    const arriving = (): boolean => downstream.workers.some(({ worker }) => worker.status().originBytes > 0);
    store.read = (key, options) => {
      let isFirst = true;
      const onChunk = async (chunk: Uint8Array): Promise<void> => {
        await options.onChunk(chunk);
        // The rest of the block leaves the store only when its first bytes have come through.
        if (isFirst) await downstream.until("the first bytes have come through", arriving);
        isFirst = false;
      };
      return read(key, { ...options, onChunk });
    };
    assert.equal(Buffer.compare(await readAll(client, "/far/model.bin"), bytes), 0);
  });
});

test("a cluster cannot mount itself, either directly or through another one", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, downstream, client }) => {
    const own = client.mount("/own", `headpond://${downstream.masters[0]}/far`);
    await assert.rejects(own, /down\) → test \(down\)/);
    const other = connect({ masters: upstream.masters });
    try {
      const back = other.mount("/back", `headpond://${downstream.masters[0]}/far`);
      await assert.rejects(back, (error: HeadpondError) => {
        assert.equal(error.code, "invalid");
        assert.match(error.message, /\(up\) → test \(down\) → test \(up\)/);
        return true;
      });
      // Two clusters may mount each other's own directories.
      downstream.put("/local/x", "x");
      await other.mount("/theirs", `headpond://${downstream.masters[0]}/local`);
      assert.equal(String(await readAll(other, "/theirs/x")), "x");
    } finally {
      await other.close();
    }
  });
});

test("an address that later leads back to the same cluster fails each request, naming the cycle", async () => {
  const near = await MemoryCluster.start({ clusterId: "near", mounts: [] });
  const far = await MemoryCluster.start({ clusterId: "far", mounts: ["/loop"] });
  const wire = await Wire.listen();
  const client = connect({ masters: near.masters });
  try {
    far.put("/loop/x", "x");
    wire.connectTo(far.master.master.rpcAddress);
    await client.mount("/loop", `headpond://${wire.address}/loop`);
    wire.connectTo(near.master.master.rpcAddress);
    const asked = await near.asked("list");
    for (const request of [
      () => readAll(client, "/loop/x"),
      () => client.stat("/loop/x"),
      () => client.write("/loop/y", Buffer.from("y")),
    ]) {
      await assert.rejects(request(), /in a cycle: test \(near\) → test \(near\)/);
    }
    assert.equal(await near.asked("list"), asked);
  } finally {
    await client.close();
    await near.close();
    await far.close();
    await wire.close();
  }
});

test("after the other cluster is restored from a backup, its files are read without a restart", async () => {
  const former = await MemoryCluster.start({ clusterId: "home" });
  const restored = await MemoryCluster.start({ clusterId: restoredClusterId("new", "home" as ClusterId) });
  const site = await MemoryCluster.start({ clusterId: "site", mounts: [] });
  const wire = await Wire.listen();
  const client = connect({ masters: site.masters });
  const [before, after] = [random.bytes(100_000), random.bytes(100_000)];
  let formerClosed: Promise<void> | undefined;
  try {
    former.put("/models/a", before);
    restored.put("/models/b", after);
    wire.connectTo(former.workers[0]?.worker.dataAddress ?? assert.fail());
    await client.mount("/models", `headpond://${wire.address}/models`, { options: { sync: "always" } });
    assert.equal(Buffer.compare(await readAll(client, "/models/a"), before), 0);

    wire.connectTo(restored.workers[0]?.worker.dataAddress ?? assert.fail());
    formerClosed = former.close();
    await formerClosed;
    // Both files have the same version id, each in its cluster.
    assert.equal(Buffer.compare(await readAll(client, "/models/b"), after), 0);
  } finally {
    await client.close();
    await site.close();
    await restored.close();
    await (formerClosed ?? former.close());
    await wire.close();
  }
});

test("a range is not read from the file that has its version id in a restored cluster", async (t) => {
  const former = await MemoryCluster.start({ clusterId: "home" });
  const restored = await MemoryCluster.start({ clusterId: restoredClusterId("new", "home" as ClusterId) });
  const wire = await Wire.listen();
  t.after(() => Promise.all([restored.close(), wire.close()]));
  const { etag } = former.put("/models/a", "right");
  restored.put("/models/a", "right", { etag });
  restored.put("/models/b", "wrong");
  await restored.master.client.call(masterService.methods.stat, { path: "/models/b" });
  wire.connectTo(former.workers[0]?.worker.dataAddress ?? assert.fail());
  const runtime = { disk: new MemoryDisk(), clock: new PausingClock(), logger: silentLogger, metrics: new Metrics() };
  const store = await openUnderStore(`headpond://${wire.address}/models`, {}, { ...runtime, environment: {} });
  t.after(() => store.close());
  const read = async (): Promise<string> => {
    let text = "";
    await store.read("a", { position: 0, length: 5, etag, onChunk: (chunk) => void (text += Buffer.from(chunk)) });
    return text;
  };

  try {
    assert.equal(await read(), "right");
  } finally {
    await former.close();
  }
  wire.connectTo(restored.workers[0]?.worker.dataAddress ?? assert.fail());
  assert.equal(await read(), "right");
});

test("a request that waits for itself is ended when the cycle is found, and no other is", async () => {
  const clock = new PausingClock();
  const circle = new HeadpondError("invalid", "a circle", { details: { clusters: "a → b → a" } });
  const failures: (Error | undefined)[] = [undefined, new HeadpondError("unavailable", "away"), circle];
  const ask = async (): Promise<void> => {
    const failure = failures.shift();
    if (failure !== undefined) throw failure;
  };
  const chain = new HeadpondChain({ ask, clock, limits: { goodMs: 60_000, badMs: 60_000, longMs: 1 } });
  const waits = (signal: AbortSignal): Promise<never> =>
    new Promise((_, fail) => {
      signal.addEventListener("abort", () => fail(signal.reason as Error));
    });
  assert.equal(await chain.run(undefined, async () => "done"), "done");
  await assert.rejects(chain.run(undefined, waits), (error) => error === circle);
  await assert.rejects(
    chain.run(undefined, async () => "never begun"),
    (error) => error === circle,
  );
});

test("a worker that dies in the middle of a file is skipped, and no byte is wrong", async () => {
  await withChain({ upstream: 3, downstream: 1 }, async ({ upstream, client }) => {
    const bytes = random.bytes(4 * blockBytes + 5);
    upstream.put("/models/model.bin", bytes);
    const parts: Buffer[] = [];
    let isKilled = false;
    for await (const chunk of (await client.open("/far/model.bin")).stream()) {
      parts.push(Buffer.from(chunk));
      if (isKilled) continue;
      isKilled = true;
      for (const { wire } of upstream.workers.slice(0, 2)) await wire.close();
    }
    assert.equal(Buffer.compare(Buffer.concat(parts), bytes), 0);
  });
});

test("a file that is replaced in the other cluster's store ends its readers, or gives them one content", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, client }) => {
    const first = random.bytes(3 * blockBytes);
    upstream.put("/models/model.bin", first);
    const file = await client.open("/far/model.bin");
    const head = await file.read({ position: 0, length: 100 });
    assert.equal(Buffer.compare(head, first.subarray(0, 100)), 0);
    upstream.put("/models/model.bin", random.bytes(3 * blockBytes));
    const rest = file.read({ position: 2 * blockBytes, length: 100 });
    await assert.rejects(rest, (error: HeadpondError) => error.code === "compacted" || assert.fail(String(error)));
    assert.notDeepEqual((await client.open("/far/model.bin")).descriptor.id, file.descriptor.id);
  });
});

test("while the other cluster is down, cached files are served, and errors name it", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, client }) => {
    const bytes = random.bytes(100_000);
    upstream.put("/models/cached.bin", bytes);
    upstream.put("/models/missing.bin", bytes);
    const cached = await client.open("/far/cached.bin");
    const missing = await client.open("/far/missing.bin");
    await cached.read({ position: 0, length: 10 });
    await upstream.close();
    assert.equal(Buffer.compare(await cached.read({ position: 0, length: bytes.length }), bytes), 0);
    const reading = missing.stream({ patienceMs: 100 });
    await assert.rejects(reading.next(), new RegExp(`headpond://${upstream.masters[0]}/models`));
  });
});

test("a path that is unmounted in the other cluster is a fault there, not an empty directory", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, client }) => {
    upstream.put("/models/x", "x");
    await client.stat("/far/x");
    await using other = connect({ masters: upstream.masters });
    await other.unmount("/models");
    await assert.rejects(client.stat("/far/x"), /nothing is mounted at \/models/);
    await assert.rejects(client.stat("/far/never-seen"), /nothing is mounted at \/models/);
  });
});

test("through two clusters a content keeps the etag and the digest of its store, and its bytes leave that once", async () => {
  await withChain({ upstream: 2, downstream: 2 }, async ({ upstream, downstream, client }) => {
    const third = await MemoryCluster.start({ clusterId: "third", mounts: [] });
    await using far = connect({ masters: upstream.masters });
    await using last = connect({ masters: third.masters });
    try {
      const bytes = random.bytes(blockBytes + 1000);
      const { etag, digest } = upstream.put("/models/a/model.bin", bytes, { sha256: true });
      await last.mount("/x", `headpond://${downstream.masters[0]}/far/a`);
      assert.equal(Buffer.compare(await readAll(last, "/x/model.bin"), bytes), 0);
      for (const [each, path] of [
        [far, "/models/a/model.bin"],
        [client, "/far/a/model.bin"],
        [last, "/x/model.bin"],
      ] as const) {
        const status = await each.stat(path);
        assert.deepEqual([status.etag, status.digest], [etag, digest], path);
      }
      assert.equal(upstream.store("/models").originBytes(), bytes.length);
    } finally {
      await third.close();
    }
  });
});

test("writes reach the other cluster's store, unless it is mounted read-only there", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, client }) => {
    await client.write("/far/new/x", Buffer.from("written"), { exclusive: true });
    assert.equal(String(await readAll(client, "/far/new/x")), "written");
    await using far = connect({ masters: upstream.masters });
    assert.equal(String(await readAll(far, "/models/new/x")), "written");
    await assert.rejects(client.write("/far/new/x", Buffer.from("again"), { exclusive: true }), /exists/);
    await client.rename("/far/new", "/far/old");
    await client.remove("/far/old", { recursive: true });
    await assert.rejects(far.stat("/models/old"), /not exist|no such|not found/i);
    await far.unmount("/models");
    await far.mount("/models", "memory://models", { readOnly: true });
    const refused = client.write("/far/y", Buffer.from("y"));
    await assert.rejects(refused, (error: HeadpondError) => error.code === "read-only" || assert.fail(String(error)));
  });
});

test("bytes that are cached from another mount are not read again, if the store behind the other cluster vouches for them", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, downstream, client }) => {
    const bytes = random.bytes(blockBytes + 1000);
    downstream.put("/local/model.bin", bytes, { sha256: true });
    for (const directory of ["one", "two", "liar"]) {
      upstream.put(`/models/${directory}/model.bin`, bytes, { sha256: true });
    }
    assert.equal((await (await client.load("/local")).done()).state, "succeeded");
    for (const directory of ["one", "two"]) {
      assert.equal(Buffer.compare(await readAll(client, `/far/${directory}/model.bin`), bytes), 0);
      assert.equal(upstream.store("/models").originBytes(), 0);
    }
    await readAll(client, "/far/liar/model.bin");
    assert.equal(upstream.store("/models").originBytes(), bytes.length);
  });
});

test("a store that authorizes its callers does so through another cluster too", async () => {
  await withChain({ upstream: 1, downstream: 1 }, async ({ upstream, client }) => {
    const store: UnderStore = upstream.store("/models");
    store.authorize = async (key, { token, to }) => {
      if (token !== "good") throw new HeadpondError("denied", `${key} is gated`);
      return { asked: `${to} of ${key}` };
    };
    assert.deepEqual(await client.authorize("/far/a/b", { to: "bytes", token: "good" }), { asked: "bytes of a/b" });
    const refused = client.authorize("/far/a/b", { to: "names", token: "bad" });
    await assert.rejects(refused, (error: HeadpondError) => error.code === "denied" || assert.fail(String(error)));
  });
});

test("a far cluster with permissions shows what its token may read, and nothing to a mount without one", async () => {
  const upstream = await MemoryCluster.start({ clusterId: "up" });
  const downstream = await MemoryCluster.start({ clusterId: "down", mounts: ["/local"] });
  const client = connect({ masters: downstream.masters });
  const bytes = random.bytes(100_000);
  upstream.put("/models/open/a", bytes);
  upstream.put("/models/secret/b", "secret");
  const hash = digestHex("sha256", "secret");
  await upstream.master.client.call(masterService.methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "far"].map((name) => ({ id: name, name, hash })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "far", right: "read", path: "/models/open" },
    ],
  });
  try {
    const uri = `headpond://${upstream.masters.join(",")}/models/open`;
    await assert.rejects(client.mount("/refused", uri), { code: "unauthenticated" });
    await client.mount("/far", uri, { options: { token: "hp_far_secret", requestTimeout: "5s" } });
    assert.equal(Buffer.compare(await readAll(client, "/far/a"), bytes), 0);
    const secret = uri.replace("open", "secret");
    await assert.rejects(client.mount("/other", secret, { options: { token: "hp_far_secret" } }), { code: "denied" });

    const update = { update: true, options: { originRate: "1GB/s" } };
    await client.mount("/far", uri, update);
    await assert.rejects(client.mount("/far", uri, { ...update, options: { token: "" } }), { code: "unauthenticated" });
    await client.mount("/site", uri, { options: { token: "hp_far_secret", site: "tokyo", sync: "1h" } });
    const { options } = await client.mount("/site", uri, update);
    assert.deepEqual([options["site"], options["originRate"], options["sync"]], ["tokyo", "1GB/s", "1h"]);
    assert.equal(Buffer.compare(await readAll(client, "/site/a"), bytes), 0, "a site's mount keeps its token");
  } finally {
    await client.close();
    await downstream.close();
    await upstream.close();
  }
});
