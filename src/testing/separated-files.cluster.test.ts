/** A commit stays the same when its files are separated, so whoever remembers it must learn their new ids. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Path, rootPath } from "../base/path.ts";
import { CommitIds } from "../gateway/fuse/commit-ids.ts";
import type { Commit } from "../gateway/fuse/commit-tree.ts";
import { Contents, type ContentsParts } from "../gateway/fuse/contents.ts";
import { FixedCommitTree } from "../gateway/fuse/fixed-commit-tree.ts";
import { ReadWindow } from "../gateway/fuse/read-window.ts";
import type { CallContext } from "../gateway/fuse/session.ts";
import type { Opened } from "../gateway/fuse/tree.ts";
import { VersionedTree } from "../gateway/fuse/versioned-tree.ts";
import { digestHex } from "../io/hash/hash.ts";
import { NodeClock } from "../io/node-clock.ts";
import { encodeCommand } from "../namespace/command-codec.ts";
import { masterService } from "../rpc/master-service.ts";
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
  const caller = { client, require: () => {}, requireBytes: async () => {} };
  const rows = new Map<Path, Commit>();
  const access = { client, caller: async () => caller };
  const partsOf = (rows: Map<Path, Commit>) => {
    const set = (key: Path, row: Commit) => void rows.set(key, row);
    const commits = { rows, set, delete: (key: Path) => void rows.delete(key) };
    return { commits, ids: new CommitIds({ commits, access, clock }), access, clock };
  };
  const treeOf = (rows: Map<Path, Commit>) =>
    new VersionedTree({
      ...{ root: rootPath, hubRoot: "/models" as Path, cacheMs: 0, ...partsOf(rows) },
      isInUse: () => true,
      exported: async () => undefined,
    });
  /** The mount of a lazy volume, and a handle of its file that reads through the SDK. */
  const mountLazily = async (key: Path) => {
    const { commits, ids } = partsOf(new Map([[key, await client.revision(key)]]));
    const tree = new FixedCommitTree({ key, commits: commits.rows, ids, access, holds: undefined });
    const contents = new Contents({
      ...{ client, clock, window: new ReadWindow(() => 0), commitAt: () => undefined, onRead: () => {} },
      findSeparated: (file, _, isRefused) => ids.current(key, file, isRefused),
    } satisfies Partial<ContentsParts> as Partial<ContentsParts> as ContentsParts);
    const open = () => tree.open("/model.onnx" as Path);
    const handle = contents.open(await open(), "/model.onnx" as Path, 2);
    const call = { signal: suite.signal, retrying: (step) => step() } as CallContext;
    return { open, read: async () => String(Buffer.from((await handle.read(0, 5, call)).reply.subarray(-5))) };
  };
  const [lazy, running] = [await mountLazily("/models/b/m" as Path), await mountLazily("/models/b/m" as Path)];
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
  await node.call(masterService.methods.raiseFeatureLevel, {});
  for (const [where, read] of Object.entries(readers))
    await suite.test(where, async () => assert.equal(await read(), "right"));
});
