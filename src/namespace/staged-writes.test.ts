import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { workersUri } from "../base/worker-storage.ts";
import { MemoryStore } from "../testing/memory/memory-store.ts";
import { code, NamespaceHarness, ok, Shell } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";

const stagedWritesLevel = 6;
const stored = { sizeBytes: 3, etag: "e", modifiedMs: 1 };

async function open(uri: string) {
  const store = new MemoryStore();
  const harness = await NamespaceHarness.open("memory", { store });
  const shell = new Shell(harness);
  ok(harness.run("set-feature-level", { level: stagedWritesLevel }));
  const { mountId } = ok(shell.mount("/m", { uri }));
  const handle = uri === workersUri ? {} : { handle: "h" };
  const begin = (path: string): FileVersionId =>
    ok(harness.run("begin-write", { path: path as Path, recursive: true, mountId, ...handle })).id;
  const commit = (path: string, id: FileVersionId, digit = "a") => {
    const content = { sha256: digit.repeat(64), metadata: {} };
    return harness.run("commit-write", { id, path: path as Path, recursive: true, content, stored });
  };
  return { store, harness, shell, begin, commit };
}

test("staged writes survive a crash, and their contents are found by id until they are replaced", async () => {
  const { store, harness, shell, begin, commit } = await open(workersUri);
  const ids = Array.from({ length: 20 }, () => begin("/m/d/a"));
  await harness.namespace.flush();
  await harness.crash();
  harness.replay();
  const { namespace } = harness;
  for (const [i, id] of ids.toReversed().entries()) {
    ok(commit("/m/d/a", id, String(i % 3)));
    assert.deepEqual(
      ids.filter((each) => namespace.isUsed(each)),
      [id],
    );
    assert.equal(namespace.describe(id).path, "/m/d/a");
    assert.equal(namespace.stat("/m/d/a" as Path).contentVersion, i + 1);
  }
  assert.equal(code(commit("/m/d/a", ids[3] ?? assert.fail())), "timeout", "a write commits once");
  await namespace.flush();
  assert.deepEqual(verifyStore(store), []);
  const { intentId = 0 } = ok(shell.remove("/m/d/a"));
  ok(harness.run("finish-intent", { intentId, outcome: "done" }));
  await namespace.flush();
  assert.deepEqual([ids.filter((id) => namespace.isUsed(id)), verifyStore(store)], [[], []]);
  await harness.close();
});

test("a commit supersedes the open write of a released client, which can then no longer complete", async () => {
  const { harness, shell, begin, commit } = await open(workersUri);
  const { inodeId, contentVersion } = ok(shell.create("/m/a", { forWriting: true }));
  ok(commit("/m/a", begin("/m/a")));
  assert.equal(code(harness.run("complete", { inodeId, contentVersion, ...stored, etag: "old" })), "not-found");
  assert.deepEqual([harness.namespace.stat("/m/a" as Path).etag, harness.namespace.openIntents()], ["e", []]);
  await harness.close();
});

test("a write that is being published is invisible, locks its path, and cannot be aborted", async () => {
  const { harness, shell, begin, commit } = await open("s3://bucket");
  const [first, second] = [begin("/m/a"), begin("/m/a")];
  const pending = ok(commit("/m/a", first));
  assert.ok("intentId" in pending);
  assert.equal(harness.namespace.find("/m/a" as Path), undefined);
  assert.equal(code(commit("/m/a", second)), "unavailable");
  assert.equal(code(shell.create("/m/a", { forWriting: true })), "unavailable");
  assert.equal(ok(harness.run("abort-write", { id: first })).aborted, false);
  ok(harness.run("finish-intent", { intentId: pending.intentId, outcome: "done", stored: { ...stored, etag: "new" } }));
  assert.equal(harness.namespace.stat("/m/a" as Path).etag, "new");
  assert.ok("intentId" in ok(commit("/m/a", second)), "the refused commit can be repeated");
  await harness.close();
});
