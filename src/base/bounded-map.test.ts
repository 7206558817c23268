import assert from "node:assert/strict";
import { test } from "node:test";
import { BoundedMap } from "./bounded-map.ts";

test("a full map evicts the entry that was set or touched longest ago", () => {
  const evicted: string[] = [];
  const map = new BoundedMap<string, number>({ entriesMax: 3, onEvict: (value, key) => evicted.push(key + value) });
  for (const key of "abc") map.set(key, 1);
  map.set("a", 2);
  assert.equal(map.touch("b"), 1);
  assert.equal(map.get("c"), 1);
  assert.equal(map.touch("absent"), undefined);
  map.set("d", 1);
  map.delete("b");
  assert.deepEqual(evicted, ["c1"]);
  assert.deepEqual(Object.fromEntries(map), { a: 2, d: 1 });
});

test("a weight limit evicts the oldest entries, and a value above it only removes the one that it replaces", () => {
  const map = new BoundedMap<string, number>({ entriesMax: 9, weight: { max: 10, of: (value) => value } });
  for (const key of "abc") map.set(key, 3);
  map.touch("a");
  map.set("d", 7);
  assert.deepEqual(Object.fromEntries(map), { a: 3, d: 7 });
  map.set("d", 11);
  assert.deepEqual(Object.fromEntries(map), { a: 3 });
  map.set("e", 7);
  map.delete("e");
  map.set("f", 7);
  assert.deepEqual(Object.fromEntries(map), { a: 3, f: 7 });
  map.clear();
  map.set("g", 10);
  assert.deepEqual(Object.fromEntries(map), { g: 10 });
});

test("an entry expires counted from its last set, and reading does not extend it", () => {
  let nowMs = 0;
  const map = new BoundedMap<string, number>({ entriesMax: 9, expiry: { afterMs: 100, nowMs: () => nowMs } });
  map.set("a", 1);
  map.set("b", 1);
  nowMs = 99;
  assert.equal(map.get("b"), 1);
  map.set("a", 2);
  nowMs = 100;
  assert.deepEqual([map.has("b"), map.get("a"), map.size], [false, 2, 1]);
  nowMs = 199;
  assert.equal(map.touch("a"), undefined);
});

test("a map keeps every entry of what exists, and few of what has come and gone", () => {
  let newest = 0;
  const exists = (key: number): boolean => key < 100 || key > newest - 100;
  const map = new BoundedMap<number, true>({ entriesMax: 100_000, isObsolete: (key) => !exists(key) });
  while (newest < 10_000) {
    map.set(newest++, true);
    assert.ok(map.size <= 600);
  }
  assert.equal([...map].filter(([key]) => exists(key)).length, 199);
});
