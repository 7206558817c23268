import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { MemoryUnderStore } from "../../testing/under-stores/memory.ts";
import { removeFile, removeTree, renameDirectory, renameFile } from "./store-changes.ts";

/** The namespace knows the first version of `d/file`, and the store has a second. */
function replaced(attempt: { readonly isFresh: boolean; readonly isDeposed?: boolean }) {
  const store = new MemoryUnderStore({ clock: new NodeClock() });
  const known = store.put("d/file", Buffer.from("old"));
  store.put("d/file", Buffer.from("newer"));
  const fence = async (): Promise<void> => {
    if (attempt.isDeposed === true) throw new Error("deposed");
  };
  return { store, known, change: { store, fence, isFresh: attempt.isFresh, signal: new AbortController().signal } };
}

test("a first attempt acts on the version that another program has written since the last sync", async () => {
  const removal = replaced({ isFresh: true });
  await removeFile(removal.change, "d/file", removal.known);
  assert.equal(removal.store.peek("d/file"), undefined);
  const rename = replaced({ isFresh: true });
  assert.equal(await renameFile(rename.change, "d/file", "moved", rename.known), false);
  assert.equal(rename.store.peek("moved")?.length, 5);
});

test("a later attempt leaves a file that may have been written after the first one", async () => {
  const { store, change, known } = replaced({ isFresh: false });
  store.put("moved", Buffer.from("old"));
  await removeFile(change, "d/file", known);
  await renameFile(change, "d/file", "moved", known);
  assert.deepEqual([store.peek("d/file")?.length, store.peek("moved")?.length], [5, 3]);
});

test("a deposed leader does not touch a version that it finds in the store", async () => {
  const { store, change, known } = replaced({ isFresh: true, isDeposed: true });
  await assert.rejects(removeFile(change, "d/file", known), /deposed/);
  await assert.rejects(renameFile(change, "d/file", "moved", known), /deposed/);
  await assert.rejects(removeTree(change, "d", 4), /deposed/);
  assert.equal(store.peek("d/file")?.length, 5);
});

test("a repeated directory rename is done only when nothing is left under the old name", async () => {
  const { store, change } = replaced({ isFresh: false });
  store.put("moved/other", Buffer.from("moved by the first attempt"));
  store.rename = () => Promise.reject(new HeadpondError("not-found", "one object has gone"));
  await assert.rejects(renameDirectory(change, "d", "moved"), { code: "unavailable", retryable: true });
  await renameDirectory(change, "absent", "moved");
});

test("a later attempt acts on a file of which only the change time differs, as after chmod", async () => {
  const { store, change } = replaced({ isFresh: false });
  const known = { etag: "1-3-t.a", sizeBytes: 3 };
  for (const key of ["removed", "renamed"]) store.put(key, Buffer.from("new"), { etag: "1-3-t.b" });
  store.put("target", Buffer.from("old"));
  await removeFile(change, "removed", known);
  await renameFile(change, "renamed", "target", known);
  assert.deepEqual([store.peek("removed"), store.peek("renamed")], [undefined, undefined]);
  assert.equal(Buffer.from(store.peek("target") ?? []).toString(), "new");
});

test("a later attempt does not take the file that it should replace for its own result", async () => {
  const { store, change, known } = replaced({ isFresh: false });
  const target = store.put("target", Buffer.from("one"));
  await renameFile(change, "d/file", "target", known, target);
  assert.deepEqual([store.peek("d/file"), store.peek("target")?.length], [undefined, 5]);
});
