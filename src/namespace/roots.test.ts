/** Mounts that switch roots atomically: what a new root inherits, and what of the old one stays readable. */

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { FileVersionId, InodeId, MountId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { code, NamespaceHarness, ok, Shell } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";
import { pastRootMs, pastRootsMax } from "./apply/roots.ts";
import { featureLevelMax } from "./feature-level.ts";

const mountId = 1 as MountId;

class TestRoots {
  readonly harness: NamespaceHarness;
  readonly shell: Shell;

  constructor(harness: NamespaceHarness) {
    this.harness = harness;
    this.shell = new Shell(harness);
  }

  /** With a mount at /m that shows `snapshots/one`. */
  static async open(): Promise<TestRoots> {
    const test = new TestRoots(await NamespaceHarness.open("memory"));
    ok(test.harness.run("set-feature-level", { level: featureLevelMax }));
    ok(test.shell.mount("/m", { root: "snapshots/one" }));
    return test;
  }

  get namespace() {
    return this.harness.namespace;
  }

  move(name: string): ReturnType<NamespaceHarness["run"]> {
    return this.harness.run("move-root", { mountId, root: `snapshots/${name}` });
  }

  list(
    files: Readonly<Record<string, string>>,
    { began = this.namespace.version, directory = "/m" }: { readonly began?: number; readonly directory?: string } = {},
  ) {
    const { inodeId } = this.namespace.stat(directory as Path);
    const rows = Object.entries(files).map(([name, letter]) => {
      if (letter === "/") return { name, kind: "directory" as const, sizeBytes: 0, etag: "", modifiedMs: 0 };
      const digest = { algorithm: "sha256" as const, value: letter.repeat(64) };
      return { name, kind: "file" as const, sizeBytes: 9, etag: letter, modifiedMs: 1, digest };
    });
    const done = ok(
      this.harness.run("sync-rows", { mountId, directoryInodeId: inodeId, listingBeganVersion: began, rows }),
    );
    return done;
  }

  id(path: string): FileVersionId {
    const { cachedAs, inodeId, contentVersion } = this.namespace.stat(path as Path);
    return cachedAs ?? (`${inodeId}-${contentVersion}` as FileVersionId);
  }

  async close(): Promise<void> {
    const digest = this.namespace.digest();
    await this.harness.crash();
    assert.equal(this.namespace.digest(), digest);
    await this.namespace.flush();
    assert.deepEqual(verifyStore(this.harness.store), []);
    await this.harness.close();
  }
}

describe("a mount that shows another root of its store", () => {
  it("shows it at once and empty, and unchanged files keep their cached blocks", async () => {
    const test = await TestRoots.open();
    test.list({ config: "a", weights: "b" });
    const [config, weights] = [test.id("/m/config"), test.id("/m/weights")];
    assert.equal(test.namespace.describe(weights).key, "snapshots/one/weights");
    ok(test.move("two"));
    assert.deepEqual(test.shell.names("/m"), []);
    assert.equal(test.namespace.mounts()[0]?.root, "snapshots/two");
    test.list({ config: "c", weights: "b" });
    assert.notEqual(test.id("/m/config"), config);
    assert.equal(test.id("/m/weights"), weights);
    assert.equal(test.namespace.describe(weights).key, "snapshots/two/weights");
    await test.close();
  });

  it("retains the old root for readers for a while, and then only what is in use", async () => {
    const test = await TestRoots.open();
    test.list({ config: "a", weights: "b", sub: "/" });
    test.list({ deep: "d" }, { directory: "/m/sub" });
    const ids = ["config", "weights", "sub/deep"].map((name) => test.id(`/m/${name}`));
    ok(test.move("two"));
    test.list({ weights: "b" });
    for (const id of ids) assert.equal(test.namespace.isUsed(id), true);
    const [config, , deep] = ids as [FileVersionId, FileVersionId, FileVersionId];
    assert.equal(test.namespace.describe(config).key, "snapshots/one/config");
    assert.equal(test.namespace.describe(deep).key, "snapshots/one/sub/deep");
    assert.equal(test.namespace.describe(deep).path, "/m/sub/deep");
    test.harness.nowMs += pastRootMs;
    ok(test.harness.run("reclaim", { limit: 1000 }));
    assert.deepEqual(
      ids.map((id) => test.namespace.isUsed(id)),
      [false, true, false],
    );
    await test.close();
  });

  it("keeps the settings of its own directory", async () => {
    const test = await TestRoots.open();
    test.list({ config: "a" });
    const { createdMs } = test.namespace.stat("/m" as Path);
    ok(test.shell.set("/m", { set: { team: "x" }, mode: 0o700, owner: "eve" }));
    ok(test.harness.run("pin", { path: "/m" as Path, pinned: true }));
    ok(test.harness.run("replicas", { path: "/m" as Path, min: 2, max: 3 }));
    ok(test.harness.run("ttl", { path: "/m" as Path, ttlMs: 10_000, action: "free" }));
    ok(test.move("two"));
    const status = test.namespace.stat("/m" as Path);
    assert.deepEqual(
      [
        status.attributes,
        status.mode,
        status.owner,
        status.pinned,
        status.replicas,
        status.createdMs,
        status.ttl?.action,
      ],
      [{ team: "x" }, 0o700, "eve", true, { min: 2, max: 3 }, createdMs, "free"],
    );
    assert.equal(test.namespace.ttls().length, 1);
    assert.deepEqual(await test.namespace.replicaRoots(async () => {}), ["/m"]);
    await test.close();
  });

  it("keeps its revisions across roots, until it is unmounted", async () => {
    const test = await TestRoots.open();
    const record = (commit: string): void => {
      const { inodeId: directoryInodeId } = test.namespace.stat("/m" as Path);
      const {
        path: _path,
        blockSizeBytes: _size,
        pinned: _pinned,
        id: _id,
        ...file
      } = test.namespace.describe(test.id("/m/config"));
      const files = [{ path: "config", ...file }];
      ok(test.harness.run("record-revision", { directoryInodeId, commit: commit.repeat(40), files, metadata: "" }));
    };
    test.list({ config: "a" });
    const first = test.id("/m/config");
    record("1");
    for (const [name, letter] of [
      ["two", "b"],
      ["three", "c"],
    ] as const) {
      ok(test.move(name));
      test.list({ config: letter });
      record(letter);
    }
    test.harness.nowMs += pastRootMs;
    ok(test.harness.run("reclaim", { limit: 1000 }));
    const { inodeId } = test.namespace.stat("/m" as Path);
    assert.deepEqual(
      test.namespace.revisions(inodeId).map(({ commit }) => commit[0]),
      ["1", "b", "c"],
    );
    assert.equal(test.namespace.describe(first).key, "snapshots/one/config");
    assert.equal(test.namespace.describe(first).path, "/m/config");
    ok(test.harness.run("unmount", { path: "/m" as Path, force: false }));
    ok(test.harness.run("reclaim", { limit: 1000 }));
    assert.equal(test.namespace.isUsed(first), false);
    await test.close();
  });

  it("ignores listings from another root", async () => {
    const test = await TestRoots.open();
    const began = test.namespace.version;
    const { inodeId: directoryInodeId } = test.namespace.stat("/m" as Path);
    ok(test.move("two"));
    assert.equal(test.list({ config: "a" }, { began }).dropped, 1);
    test.list({ sub: "/" });
    assert.equal(test.list({ deep: "a" }, { began, directory: "/m/sub" }).dropped, 1);
    const end = { listingBeganVersion: began, goneNames: ["sub"], finished: true };
    assert.equal(code(test.harness.run("sync-end", { directoryInodeId, ...end })), "not-found");
    const { inodeId } = test.namespace.stat("/m" as Path);
    assert.equal(ok(test.harness.run("sync-end", { directoryInodeId: inodeId, ...end })).dropped, 1);
    assert.equal(test.namespace.syncedMs(inodeId), 0);
    await test.close();
  });

  it("completes a listing with the entries that existed when it began", async () => {
    const test = await TestRoots.open();
    const files = Object.fromEntries(Array.from({ length: 9 }, (_, i) => [`f${i}`, "a"]));
    test.list({ ...files, sub: "/" });
    test.list(files, { directory: "/m/sub" });
    const children = test.namespace.children("/m" as Path, { limit: 4 });
    const walk = test.namespace.walk("/" as Path, 4);
    const seen = [children.next().value, walk.next().value].map((page) => (page ?? []).length);
    ok(test.move("two"));
    test.list({ other: "b" });
    for (const page of children) seen[0] = (seen[0] ?? 0) + page.length;
    const rest = [...walk].flat();
    assert.deepEqual([seen[0], (seen[1] ?? 0) + rest.length], [10, 20]);
    const last = rest.at(-1);
    assert.equal(last === undefined ? undefined : test.namespace.describeStatus(last)?.key, "snapshots/one/sub/f8");
    await test.close();
  });

  it("is read-only, holds no other mounts, and does not change when the root is the same", async () => {
    const test = await TestRoots.open();
    assert.equal(code(test.shell.create("/m/x")), "read-only");
    assert.equal(code(test.shell.mount("/m/inner")), "invalid");
    const { inodeId } = test.namespace.stat("/m" as Path);
    assert.deepEqual({ ...ok(test.move("one")), version: 0 }, { ok: true, inodeId, version: 0, moved: false });
    ok(test.shell.mount("/plain"));
    assert.equal(code(test.harness.run("move-root", { mountId: 2 as MountId, root: "x" })), "invalid");
    assert.equal(code(test.harness.run("move-root", { mountId: 9 as MountId, root: "x" })), "not-found");
    await test.close();
  });

  it("does not pile up old roots, and unmounting leaves none", async () => {
    const test = await TestRoots.open();
    for (let i = 0; i < pastRootsMax + 3; i++) {
      test.list({ config: "a" });
      ok(test.move(`r${i}`));
    }
    ok(test.harness.run("reclaim", { limit: 1000 }));
    // Each root has a directory and a file.
    assert.equal(test.namespace.counters.files, pastRootsMax);
    ok(test.harness.run("unmount", { path: "/m" as Path, force: false }));
    ok(test.harness.run("reclaim", { limit: 1000 }));
    assert.deepEqual([test.namespace.counters.files, test.namespace.counters.directories], [0, 1]);
    assert.equal(test.namespace.get(2 as InodeId), undefined);
    await test.close();
  });
});
