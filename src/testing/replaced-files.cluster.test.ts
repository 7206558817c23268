/** Reads of files that are replaced in their store behind the masters' back. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { parsePath, rootPath } from "../base/path.ts";
import { MiB } from "../base/units.ts";
import type { HeadpondFile } from "../client/file.ts";
import { NamespaceTree } from "../gateway/fuse/namespace-tree.ts";
import { admittedAccess, contentOf, type MountAccess } from "../gateway/fuse/tree.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { changeTimesLevel } from "../namespace/feature-level.ts";
import { type MemoryGateways, startMemoryGateways } from "./memory/gateways.ts";

function treeOf(client: MountAccess["client"]): NamespaceTree {
  return new NamespaceTree(rootPath, admittedAccess({ client } as MountAccess));
}

describe("a read that has sent nothing opens the new version", () => {
  let world: MemoryGateways;
  before(async () => {
    world = await startMemoryGateways({ workers: [{}], s3Anonymous: "write" });
  });
  after(() => world.close());

  /** Each of the next three fetches finds the file replaced by a longer one. The last version is `vvvv`. */
  const racing = (context: TestContext, name: string): string => {
    const path = `/models/acme/${name}/file`;
    const { cluster } = world;
    const store = cluster.store("/models");
    const read = store.read.bind(store);
    let version = 1;
    cluster.put(path, "v");
    context.mock.method(store, "read", (...call: Parameters<typeof read>) => {
      if (version < 4) cluster.put(path, "v".repeat(++version));
      return read(...call);
    });
    return path;
  };
  const urls = {
    files: (path: string) => world.files + path,
    s3: (path: string) => world.s3 + path,
    hub: (path: string) => world.hub + path.replace("/models", "").replace(/file$/, "resolve/main/file"),
  };

  for (const [name, urlOf] of Object.entries(urls)) {
    test(`${name}: ranges and conditions apply to the version that is sent`, async (context) => {
      const ranged = await fetch(urlOf(racing(context, `m-${name}`)), { headers: { range: "bytes=0-" } });
      assert.deepEqual([ranged.headers.get("content-range"), await ranged.text()], ["bytes 0-3/4", "vvvv"]);
      context.mock.restoreAll();
      const url = urlOf(racing(context, `m-${name}-if`));
      const etag = (await fetch(url, { method: "HEAD" })).headers.get("etag") ?? "";
      assert.equal((await fetch(url, { headers: { "if-match": etag } })).status, 412);
    });
  }

  test("S3 sends no early headers for a version that a worker has found gone", async (context) => {
    const path = "/models/acme/slow-sync/file";
    const { cluster, client } = world;
    const store = cluster.store("/models");
    const [read, sync] = [store.read.bind(store), client.sync.bind(client)];
    cluster.put(path, "old");
    context.mock.method(store, "read").mock.mockImplementationOnce((...call: Parameters<typeof read>) => {
      cluster.put(path, "newer");
      return read(...call);
    });
    // Longer than the gateway waits before it sends the headers.
    context.mock.method(client, "sync", async function* (...call: Parameters<typeof sync>) {
      await cluster.master.clock.sleep(600);
      yield* sync(...call);
    });
    assert.equal(await (await fetch(world.s3 + path)).text(), "newer");
  });

  test("an S3 copy", async (context) => {
    const headers = { "x-amz-copy-source": racing(context, "source") };
    assert.equal((await fetch(`${world.s3}/models/copy`, { method: "PUT", headers })).status, 200);
    assert.equal(await (await fetch(`${world.s3}/models/copy`)).text(), "vvvv");
  });

  test("an open in a FUSE mount", async (context) => {
    const tree = treeOf(world.client);
    const opened = await tree.open(parsePath(racing(context, "fuse")), new AbortController().signal);
    assert.equal(contentOf(opened).sizeBytes, 4);
  });

  test("the SDK, unless its caller has passed bytes on", async (context) => {
    const path = racing(context, "sdk");
    const read = (file: HeadpondFile) => file.read({ position: 0, length: file.sizeBytes });
    await assert.rejects(world.client.withFile(path, read, { hasSent: () => true }), { code: "compacted" });
    assert.equal((await world.client.withFile(path, read)).length, 4);
  });
});

describe("a file:// mount whose files keep their inode, size and modification time", () => {
  async function start(context: TestContext, level: { readonly featureLevel?: number } = {}) {
    const root = fs.mkdtempSync(join(tmpdir(), "headpond-ctime-"));
    const world = await startMemoryGateways({ ...level, disk: new NodeDisk(), workers: [{}] });
    context.after(async () => {
      await world.close();
      fs.rmSync(root, { recursive: true });
    });
    const { cluster, client } = world;
    /** Like `cp -p` from a build with fixed times. Repeats until the file system's clock has ticked. */
    const copy = async (name: string, sizeBytes = 100): Promise<Buffer> => {
      const [path, bytes, startMs] = [join(root, name), randomBytes(sizeBytes), Date.now() + 2];
      do {
        await sleep(2);
        fs.writeFileSync(path, bytes);
        fs.utimesSync(path, 1e9, 1e9);
      } while (fs.statSync(path).ctimeMs <= startMs);
      return bytes;
    };
    const get = async (name: string) => Buffer.from(await (await fetch(`${world.files}/disk/${name}`)).arrayBuffer());
    const sync = async (): Promise<void> => {
      for await (const _ of client.sync("/disk", { recursive: true }));
    };
    await client.mount("/disk", `file://${root}`, { options: { sync: "never" } });
    return { cluster, client, copy, get, sync };
  }

  test("a replacement is found by a sync, and by a read that needs the store", async (context) => {
    const { client, copy, get, sync } = await start(context);
    await copy("cached");
    await get("cached");
    const bytes = await copy("cached");
    await sync();
    assert.ok((await get("cached")).equals(bytes));
    for (const length of [100, MiB]) {
      await copy("cold", length);
      await sync();
      await using file = await client.open("/disk/cold");
      await copy("cold", length);
      await assert.rejects(file.read({ position: 0, length }), { code: "compacted" });
    }
  });

  test("a FUSE mount opens the current version of a large file that is not cached", async (context) => {
    const { client, copy } = await start(context);
    await copy("large");
    await copy("large", (await client.open("/disk/large")).descriptor.blockSizeBytes + 1);
    for await (const _ of client.sync("/disk/large"));
    await copy("large", 7);
    const opened = await treeOf(client).open(parsePath("/disk/large"), new AbortController().signal);
    assert.equal(contentOf(opened).sizeBytes, 7);
  });

  test("a write and a rename through Headpond keep the version, its digest and its readers", async (context) => {
    const { client, copy, get, sync } = await start(context);
    const contents = { written: randomBytes(100), cached: await copy("cached"), cold: await copy("cold") };
    await client.write("/disk/written", contents.written, { exclusive: true });
    await get("cached");
    for (const [name, bytes] of Object.entries(contents)) {
      await using file = await client.open(`/disk/${name}`);
      await copy("tick");
      await client.rename(`/disk/${name}`, `/disk/${name}.moved`);
      await sync();
      await using moved = await client.open(`/disk/${name}.moved`);
      assert.deepEqual([moved.descriptor.id, moved.descriptor.digest], [file.descriptor.id, file.descriptor.digest]);
      assert.ok(bytes.equals(await file.read({ position: 0, length: 100 })), name);
      assert.ok((await get(`${name}.moved`)).equals(bytes), name);
    }
    assert.notEqual((await client.stat("/disk/written.moved")).digest, undefined);
  });

  test("an upgrade keeps the commits of existing files, and then finds their replacement", async (context) => {
    const { cluster, client, copy, get, sync } = await start(context, { featureLevel: changeTimesLevel - 1 });
    await copy("file");
    await get("file");
    const before = await client.revision("/disk");
    assert.doesNotMatch(before.files[0]?.file.etag ?? ".", /\./, "the etag has no change time");
    await cluster.master.upgrade();
    await sync();
    assert.deepEqual(await client.revision("/disk"), before);
    const bytes = await copy("file");
    await sync();
    assert.ok((await get("file")).equals(bytes));
  });
});
