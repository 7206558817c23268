import assert from "node:assert/strict";
import { test } from "node:test";
import type { ArchiveEntry } from "../../base/blobs.ts";
import { MiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { IndexStore } from "./index-store.ts";

test("an index is stored in parts, counts only when it is whole, and gives way to newer ones", async () => {
  const rows = new Map<string, string>();
  let nowMs = 0;
  const documents = {
    setting: (key: string) => rows.get(key),
    settings: (prefix: string) => [...rows].flatMap(([key, value]) => (key.startsWith(prefix) ? { key, value } : [])),
  };
  const propose = async ({ key, value }: { key: string; value: string | null }) =>
    value === null ? rows.delete(key) : rows.set(key, value);
  const store = new IndexStore({ namespace: { documents }, proposer: { propose, nowMs: () => nowMs++ } } as never, {
    countMax: 2,
    bytesMax: 8 * MiB,
  });
  const entries = Array.from(
    { length: 15_000 },
    (_, i): ArchiveEntry => ({ kind: "directory", path: digestHex("sha256", String(i)) }),
  );
  await store.set("a", entries);
  assert.deepEqual(store.get("a"), entries);
  assert.ok(rows.delete("layer-entries/a/1"));
  assert.equal(store.has("a"), false);
  for (const key of ["b", "c"]) await store.set(key, []);
  assert.deepEqual([...rows.keys()], ["layer-index/b", "layer-entries/b/0", "layer-index/c", "layer-entries/c/0"]);
});
