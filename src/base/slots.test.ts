import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import type { JobId } from "./ids.ts";
import { type Release, Slots } from "./slots.ts";
import { loadPriority, readerPriority } from "./urgency.ts";

const load = (): number => 5;

/** Takes slots until none is given. */
function takeAll(slots: Slots, store: string, priority = load): Release[] {
  const taken: Release[] = [];
  for (;;) {
    const release = slots.tryTake({ store, priority });
    if (release === undefined) return taken;
    taken.push(release);
  }
}

test("one store may use the whole limit, and any number of others still get their reserve", () => {
  const slots = new Slots({ name: "tests", limit: 8, reserve: { perStore: 2 } });
  assert.equal(takeAll(slots, "first").length, 8);
  for (let i = 0; i < 1000; i++) assert.equal(takeAll(slots, `other ${i}`).length, 2);
});

test("a store's waiters proceed on its reserve while the other slots are never returned", async () => {
  const slots = new Slots({ name: "tests", limit: 4, reserve: { perStore: 1 }, waitersMax: 10 });
  const never = (): Promise<never> => new Promise(() => {});
  for (let i = 0; i < 14; i++) void slots.run({ store: "hanging" }, never);
  await assert.rejects(slots.take({ store: "hanging" }), { code: "overloaded" });
  await Promise.all(Array.from({ length: 10 }, () => slots.run({ store: "healthy" }, turn)));
  assert.equal(slots.takenCount, 4);
});

test("the reserve never exceeds its total, nor gives one store more than the limit", () => {
  const slots = new Slots({ name: "tests", limit: 2, reserve: { perStore: 5, forReaders: 5, total: 3 } });
  const counts = ["a", "b", "c", "d"].map((store) => takeAll(slots, store, () => readerPriority).length);
  assert.deepEqual(counts, [2, 2, 1, 0]);
  assert.equal(new Slots({ name: "tests", limit: 0, reserve: { perStore: 5 } }).tryTake({}), undefined);
});

test("readers get slots while a load has all, also one that joins a waiting block of the load", async () => {
  const slots = new Slots({ name: "tests", limit: 4, reserve: { forReaders: 2 } });
  takeAll(slots, "store");
  let priority = load();
  const waiting = slots.take({ store: "store", priority: () => priority });
  assert.equal(slots.waiterCount, 1);
  priority = readerPriority;
  slots.admitWaiters();
  await waiting;
  assert.equal(takeAll(slots, "store", () => readerPriority).length, 1);
});

test("a free slot goes to the store that has the fewest, and is returned only once", async () => {
  const slots = new Slots({ name: "tests", limit: 3 });
  const [release] = takeAll(slots, "busy");
  const admitted: string[] = [];
  for (const store of ["busy", "idle"]) void slots.take({ store }).then(() => admitted.push(store));
  release?.();
  release?.();
  await turn();
  assert.deepEqual(admitted, ["idle"]);
});

test("teams that start divide a second limit while a prefetch has all slots, within half of the total", () => {
  const startsOf = (slots: Slots, team: string): number => {
    let count = 0;
    while (slots.tryTake({ store: "s", priority: () => loadPriority(5, true), team }) !== undefined) count++;
    return count;
  };
  const slots = new Slots({ name: "tests", limit: 8, reserve: { forStarts: 8 } });
  assert.equal(takeAll(slots, "s").length, 8);
  assert.deepEqual([startsOf(slots, "a"), startsOf(slots, "b"), takeAll(slots, "s").length], [8, 4, 0]);
  assert.equal(startsOf(new Slots({ name: "tests", limit: 8, reserve: { forStarts: 8 } }), "a"), 8);
  const bounded = new Slots({ name: "tests", limit: 8, reserve: { forStarts: 8, perStore: 2, total: 4 } });
  takeAll(bounded, "s");
  assert.deepEqual([startsOf(bounded, "a"), takeAll(bounded, "other").length], [2, 2]);
});

test("a team's later starts get their part while an earlier one has all slots, and leave other teams theirs", () => {
  const taken = (total: number, teams: string): number[] => {
    const slots = new Slots({ name: "tests", limit: 8, reserve: { forStarts: 8, total } });
    return Array.from(teams, (team, i) => {
      let count = 0;
      while (slots.tryTake({ priority: () => loadPriority(5, true), team, start: i as JobId }) !== undefined) count++;
      return count;
    });
  };
  assert.deepEqual(taken(Infinity, "aaab"), [8, 4, 3, 4]);
  assert.deepEqual(taken(16, "aaab"), [8, 4, 0, 4]);
  assert.deepEqual(taken(0, "aab"), [8, 0, 0]);
});

test("under a hard limit, freed slots go to the starts of each team in turn, and then to prefetches", async () => {
  const slots = new Slots({ name: "tests", limit: 1 });
  const order: string[] = [];
  const work = (team: string, priority: number) =>
    slots.run({ priority: () => priority, team }, async () => void order.push(team));
  await Promise.all([
    ...[..."ppp"].map((team) => work(team, loadPriority(9))),
    ...[..."aaa"].map((team) => work(team, loadPriority(9, true))),
    ...[..."bb"].map((team) => work(team, loadPriority(0, true))),
  ]);
  assert.equal(order.join(""), "pababapp");
});
