/** A commit stays the same when its files are separated, so whoever remembers it must learn their new ids. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Path, rootPath } from "../base/path.ts";
import type { Commit } from "../gateway/fuse/commit-tree.ts";
import type { Opened } from "../gateway/fuse/tree.ts";
import { VersionedTree } from "../gateway/fuse/versioned-tree.ts";
import { digestHex } from "../io/hash/hash.ts";
import { NodeClock } from "../io/node-clock.ts";
import { encodeCommand } from "../namespace/command-codec.ts";
import { masterService } from "../rpc/master-service.ts";
import { mountLazily, mountParts } from "./fixtures/lazy-mount.ts";
import { nodeToken } from "./fixtures/master.ts";
import { startMemoryGateways } from "./memory/gateways.ts";

test("after an upgrade, a wrongly merged file has its own bytes", async (suite) => {
  const hubLimits = { recheckMs: 0, recheckWaitMs: 60_000 };
  const world = await startMemoryGateways({ workers: [{}], featureLevel: 16, token: nodeToken, hubLimits });
  const { cluster, client } = world;
  const node = cluster.master.connect(nodeToken);
  suite.after(() => node.close().then(world.close));
  const [forged, path] = ["/models/a/m/model.onnx", "/models/b/m/model.onnx" as Path];
  const idOf = async (at: string) => (await client.location(at)).file.id;
  const { etag } = cluster.put(forged, "wrong");
  cluster.put(path, "right");
  await (await client.load(forged)).done();
  const files = [{ path, id: await idOf(path), as: await idOf(forged), sameAs: etag }];
  await cluster.master.journal.propose(encodeCommand({ kind: "share-contents", files, timeMs: Date.now() }));

  const { commit } = await client.revision("/models/b/m");
  const clock = new NodeClock();
  let skippedMs = 0;
  suite.mock.method(clock, "monotonicMs", () => skippedMs);
  // A busy machine must not look like an outage of the masters.
  suite.mock.method(clock, "timer", () => ({ clear: () => {} }));
  const rows = new Map<Path, Commit>();
  const treeOf = (rows: Map<Path, Commit>) =>
    new VersionedTree({
      ...{ root: rootPath, hubRoot: "/models" as Path, cacheMs: 0, ...mountParts(client, clock, rows) },
      isInUse: () => true,
      exported: async () => undefined,
    });
  const mount = () => mountLazily(client, clock, "/models/b/m" as Path, suite.signal);
  const [lazy, running] = [await mount(), await mount()];
  const [tree, fixed] = [treeOf(rows), treeOf(new Map())];
  const textIn = async (listed: Pick<Commit, "files"> | undefined) => {
    await using file = client.openVersion(listed?.files[0]?.file ?? assert.fail());
    return Buffer.from(await file.read({ position: 0, length: 5 })).toString();
  };
  const textOf = (opened: Opened) => textIn({ files: "file" in opened ? [{ path, file: opened.file }] : [] });
  const download = async (revision: string) => (await fetch(`${world.hub}/b/m/resolve/${revision}/model.onnx`)).text();
  const readers = {
    "for a client that has listed its commit": async () => textIn(await client.revision("/models/b/m")),
    "at its commit in the Hub mirror": () => download(commit),
    "at main in the Hub mirror": () => download("main"),
    "at its commit in a FUSE mount": async () => {
      skippedMs += 60_000;
      return textOf(await fixed.open(`/.versions/models/b/m/${commit}/model.onnx` as Path, suite.signal));
    },
    "in a lazy volume": async () => textOf(await lazy.open()),
    "in a file that a lazy volume has open": () => running.read(),
    "behind its name in a FUSE mount": async () => {
      await tree.readLink("/models/b/m" as Path, suite.signal);
      return textIn([...rows.values()][0]);
    },
  };
  for (const read of Object.values(readers)) assert.equal(await read(), "wrong");
  await node.call(masterService.methods.changeAccess, {
    isOn: true,
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "everyone", right: "read", path: "/models/b" },
    ],
    addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "root") }],
  });
  await cluster.master.upgrade();
  for (const [where, read] of Object.entries(readers))
    await suite.test(where, async () => assert.equal(await read(), "right"));
});
