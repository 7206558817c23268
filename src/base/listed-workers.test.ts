import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "./ids.ts";
import { ListedWorkers } from "./listed-workers.ts";
import type { Place } from "./place.ts";
import { Random } from "./random.ts";
import type { ListedWorker, WorkerListChanges } from "./worker-messages.ts";

function workerOf(number: number, more: Partial<ListedWorker> = {}): ListedWorker {
  const id = `worker-${number}` as WorkerId;
  return { id, place: `cloud/region/zone-${number % 3}/${id}` as Place, data: `${id}.internal:7080`, ...more };
}

function workers(from: number, until: number): ListedWorker[] {
  return Array.from({ length: until - from }, (_, i) => workerOf(from + i));
}

test("the list checksum ignores the workers' order, version and other address fields", () => {
  const some = workers(0, 50);
  const more = some.map((worker) => ({ ...worker, http: "h:1", gateways: { hf: "h:2" } }));
  assert.equal(ListedWorkers.of(1, some).sum, ListedWorkers.of(2, more.toReversed()).sum);
  assert.deepEqual(ListedWorkers.of(1, more).workers[0], workerOf(0));
});

test("an added or removed worker, or a changed location, port or state, changes the checksum", () => {
  const lists = [
    workers(0, 50),
    workers(0, 51),
    workers(0, 49),
    workers(1, 51),
    [...workers(0, 49), workerOf(49, { data: "elsewhere:7080" })],
    [...workers(0, 49), workerOf(49, { place: "cloud/region/zone-9/worker-49" as Place })],
    [...workers(0, 49), workerOf(49, { draining: true })],
  ];
  assert.equal(new Set(lists.map((list) => ListedWorkers.of(1, list).sum)).size, lists.length);
});

test("a delta turns any list into any other, by recent changes or by differing partitions", () => {
  const random = new Random(7);
  let before = ListedWorkers.none;
  for (let round = 0; round < 100; round++) {
    const wanted = Array.from({ length: random.between(0, 300) }, () => random.between(0, 400));
    const after = ListedWorkers.of(
      round + 1,
      [...new Set(wanted)].map((number) => workerOf(number, random.between(0, 9) === 0 ? { draining: true } : {})),
    );
    const ways: readonly WorkerListChanges[] = [
      after.changesSince(before),
      after.contents(after.partsUnlike(before.partSums)),
      after.contents(),
    ];
    for (const changes of ways) {
      const reached = before.with(changes, after.version);
      assert.equal(reached.sum, after.sum);
      assert.deepEqual(reached.workers, after.workers);
    }
    before = after;
  }
});

test("the difference of two large lists is as small as the number of differing workers", () => {
  const all = workers(0, 10_000);
  const before = ListedWorkers.of(1, all);
  const after = ListedWorkers.of(2, [...all.slice(3), workerOf(10_000)]);
  assert.deepEqual([after.changesSince(before).gone.length, after.changesSince(before).changed.length], [3, 1]);
  const { parts, changed } = after.contents(after.partsUnlike(before.partSums));
  assert.equal(parts.length, 4);
  assert.ok(changed.length < 100, `${changed.length} workers are named for 4 that differ`);
});

test("checksums in an unknown format match no list", () => {
  assert.equal(ListedWorkers.of(1, workers(0, 3)).partsUnlike(new Uint8Array(7)), undefined);
});
