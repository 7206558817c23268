/**
 * Mounts that switch roots atomically, in a whole cluster: readers see one root or the other, and can finish what they
 * began.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient, type HeadpondFile } from "../client/connect.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./memory/cluster.ts";
import { startMemoryGateways } from "./memory/gateways.ts";

const weights = randomBytes(9 * MiB + 5);
const names = ["config.json", "vocab/tokens.txt", "vocab/merges.txt"];

type World = { readonly cluster: MemoryCluster; readonly client: HeadpondClient };

/** With a repository at /m that shows `snapshots/0`. */
async function withRepository(
  { sync = "always", ...options }: MemoryClusterOptions & { readonly sync?: string },
  body: (world: World) => Promise<void>,
): Promise<void> {
  const cluster = await MemoryCluster.start({ mounts: [], stores: { "/m": { root: "snapshots/0" } }, ...options });
  const client = connect({ masters: cluster.masters });
  try {
    publish(cluster, 0);
    await client.mount("/m", "memory://m", { options: { sync } });
    await body({ cluster, client });
  } finally {
    await client.close();
    await cluster.close();
  }
}

/** A commit of which each small file says whose it is; the weights are always the same. */
function publish(cluster: MemoryCluster, commit: number): void {
  for (const name of names) {
    cluster.put(`/m/snapshots/${commit}/${name}`, `${commit} ${name}`, { etag: `${commit} ${name}`, sha256: true });
  }
  cluster.put(`/m/snapshots/${commit}/model.safetensors`, weights, { etag: "weights", sha256: true });
}

function move(cluster: MemoryCluster, commit: number): void {
  publish(cluster, commit);
  cluster.moveRoot("/m", `snapshots/${commit}`);
}

/** The commit that a small file names in its content. */
async function commitAt(client: HeadpondClient, path: string): Promise<string> {
  return commitIn(await client.open(path));
}

async function commitIn(file: HeadpondFile): Promise<string> {
  const text = Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString();
  return text.split(" ")[0] as string;
}

async function etagsBelow(client: HeadpondClient, path: string): Promise<string[]> {
  const etags: string[] = [];
  for await (const { kind, etag } of client.list(path, { recursive: true }))
    if (kind === "file") etags.push(String(etag));
  return etags;
}

test("while the root moves under readers, each sees files of one commit, and all of them", async () => {
  await withRepository({ workers: [{}, {}] }, async ({ cluster, client }) => {
    let isOver = false;
    let seen = 0;
    const commits = new Set<string>();
    const readers = Array.from({ length: 4 }, async (_, reader) => {
      while (!isOver) {
        if (reader % 2 === 0) {
          const { files } = await client.revision("/m", "main");
          assert.equal(files.length, names.length + 1);
          const small = files.filter(({ path }) => path !== "model.safetensors");
          const contents = await Promise.all(small.map(({ file }) => commitIn(client.openVersion(file))));
          assert.equal(new Set(contents).size, 1, contents.join());
          commits.add(contents[0] as string);
        } else {
          const etags = (await etagsBelow(client, "/m")).filter((etag) => etag !== "weights");
          assert.equal(etags.length, names.length, etags.join());
          assert.equal(new Set(etags.map((etag) => etag.split(" ")[0])).size, 1, etags.join());
          // A path that is in each commit is always there.
          await commitAt(client, "/m/vocab/tokens.txt");
        }
        seen++;
      }
    });
    const mover = (async () => {
      for (let commit = 1; commit <= 30; commit++) {
        move(cluster, commit);
        const before = seen;
        await cluster.until("readers have read on", () => seen > before + 2);
      }
      isOver = true;
    })();
    await Promise.all([mover, ...readers]).finally(() => {
      isOver = true;
    });
    assert.ok(commits.size > 5, `${commits.size} commits were seen`);
    assert.equal(await commitAt(client, "/m/config.json"), "30");
  });
});

test("unchanged files of the new commit are not fetched again, and are READY without a load", async () => {
  await withRepository({ sync: "never" }, async ({ cluster, client }) => {
    await (await client.load("/m", { to: "all" })).done();
    const { descriptor } = await client.open("/m/model.safetensors");
    const old = await client.open("/m/config.json");
    const before = cluster.store("/m").originBytes();
    move(cluster, 1);
    assert.equal(await commitAt(client, "/m/config.json"), "0", "the mount does not follow by itself");
    for await (const _ of client.sync("/m", { recursive: true }));
    assert.equal((await client.mounts())[0]?.root, "snapshots/1");
    assert.equal((await client.open("/m/model.safetensors")).descriptor.id, descriptor.id);
    assert.equal((await client.stat("/m/model.safetensors")).cachedBytes, weights.length);
    assert.equal(await commitAt(client, "/m/config.json"), "1");
    assert.equal(await commitIn(old), "0");
    await cluster.until("what was just read counts as held", async () => {
      return (await client.stat("/m/config.json")).cachedBytes > 0;
    });
    const plan = (await client.load("/m", { to: "all" })).plan;
    assert.equal(plan.originBytes, "1 vocab/tokens.txt1 vocab/merges.txt".length);
    await cluster.until(
      "it is READY",
      async () => (await client.models({ path: "/m" }))[0]?.places[0]?.state === "READY",
    );
    assert.ok(cluster.store("/m").originBytes() - before < 100);
  });
});

test("the leader follows by itself; readers do not wait, and a store that fails changes nothing", async () => {
  const limits = { housekeeping: { intervalMs: 10 } };
  await withRepository({ sync: "50ms", limits }, async ({ cluster, client }) => {
    const watched: string[] = [];
    const stop = new AbortController();
    const watching = (async () => {
      for await (const { kind, path } of client.watch("/m", { signal: stop.signal })) watched.push(`${kind} ${path}`);
    })().catch(() => {});
    assert.equal(await commitAt(client, "/m/config.json"), "0");
    move(cluster, 1);
    await cluster.until("the root has moved", async () => (await client.mounts())[0]?.root === "snapshots/1");
    assert.equal(await commitAt(client, "/m/config.json"), "1");
    await cluster.until("watchers hear of it", () => watched.includes("changed /m"));
    const store = cluster.store("/m");
    store.inject({ operation: "currentRoot", fault: { kind: "hang" } });
    await cluster.until("the store is asked again", () => store.requests("currentRoot") > 2);
    assert.equal(await commitAt(client, "/m/vocab/merges.txt"), "1");
    stop.abort();
    await watching;
  });
});

test("a root that cannot be listed is not shown, and a sync reports why", async () => {
  await withRepository({ sync: "never" }, async ({ cluster, client }) => {
    await commitAt(client, "/m/config.json");
    move(cluster, 1);
    const error = new HeadpondError("denied", "not for you");
    const heal = cluster.store("/m").inject({ operation: "list", key: "snapshots/1", fault: { kind: "error", error } });
    const sync = async (): Promise<void> => {
      for await (const _ of client.sync("/m"));
    };
    await assert.rejects(sync(), {
      code: "denied",
      message: /goes on showing snapshots\/0: .* snapshots\/1, .*not for you/,
    });
    assert.equal(await commitAt(client, "/m/config.json"), "0");
    heal();
    await sync();
    assert.equal(await commitAt(client, "/m/config.json"), "1");
  });
});

test("a client of the Hub mirror completes the download of a commit after main has moved", async () => {
  const world = await startMemoryGateways({ mounts: [], stores: { "/m": { root: "snapshots/0" } } });
  try {
    publish(world.cluster, 0);
    await world.client.mount("/models/acme/tiny", "memory://m", { options: { sync: "always" } });
    const commitOf = async (revision: string): Promise<string> => {
      const answer = await fetch(`${world.hub}/api/models/acme/tiny/revision/${revision}`);
      return ((await answer.json()) as { sha: string }).sha;
    };
    const first = await commitOf("main");
    move(world.cluster, 1);
    const second = await commitOf("main");
    assert.notEqual(second, first);
    for (const [commit, text] of [
      [first, "0 config.json"],
      [second, "1 config.json"],
    ] as const) {
      const url = `${world.hub}/acme/tiny/resolve/${commit}/config.json`;
      assert.equal((await fetch(url, { method: "HEAD" })).status, 200);
      assert.equal(await (await fetch(url)).text(), text);
    }
    assert.equal(await commitOf(first), first);
  } finally {
    await world.close();
  }
});

test("a pinned mount keeps its pins, and the old commit gives its space back", async () => {
  await withRepository({}, async ({ cluster, client }) => {
    await client.pin("/m");
    await (await client.load("/m", { to: "all" })).done();
    const pins = (): string[] =>
      [...(cluster.workers[0]?.worker.cache.list() ?? [])]
        .filter((file) => file.isPinned)
        .map((file) => file.descriptor.key.split("/").slice(1).join("/"))
        .sort();
    await cluster.until("all is pinned", () => pins().length === names.length + 1);
    move(cluster, 1);
    assert.equal((await client.stat("/m/config.json")).pinned, true);
    await cluster.until("only what is still there is pinned", () => pins().length === 1);
    assert.match(String(pins()[0]), /model\.safetensors$/);
  });
});

test("a start waits for no journal write to confirm a root that has not moved", async () => {
  await withRepository({ sync: "1h" }, async ({ cluster, client }) => {
    await client.planLoad("/m");
    const { journal } = cluster.master;
    const propose = journal.propose.bind(journal);
    const synced = Promise.withResolvers<void>();
    journal.propose = (...args) => synced.promise.then(() => propose(...args));
    try {
      assert.equal((await client.planLoad("/m")).files, names.length + 1);
    } finally {
      synced.resolve();
    }
  });
});
