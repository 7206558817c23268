import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { ListedWorkers } from "../../base/listed-workers.ts";
import type { Place } from "../../base/place.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Members } from "./members.ts";

test("blocks use all network interfaces of a worker in rotation, and skip a failed one for a while", () => {
  const clock = new ManualClock();
  const place = "c/r/z/h" as Place;
  const members = new Members({ self: "me" as WorkerId, place, clock });
  const other = "w" as WorkerId;
  const cards = ["b:1", "c:1"];
  const listed = ListedWorkers.of(1, [{ id: other, place, data: "a:1", cards }]);
  // As it comes from a master.
  members.setList(ListedWorkers.none.with(listed.contents(), 1));
  const used = (): unknown[] => [0, 1, 2, 3].map((block) => members.blockAddress(other, block as BlockIndex));
  assert.deepEqual(used(), ["a:1", "b:1", "c:1", "a:1"]);
  assert.equal(members.address(other), "a:1", "control requests go to one address");
  assert.ok(members.skipInterface(other, "b:1"));
  assert.deepEqual(used(), ["a:1", "c:1", "a:1", "c:1"]);
  assert.ok(!members.skipInterface(other, "a:1"), "the control address is never skipped");
  clock.advanceSync(31_000);
  assert.deepEqual(used(), ["a:1", "b:1", "c:1", "a:1"]);
  const one = ListedWorkers.of(1, [{ id: other, place, data: "a:1" }]);
  assert.notEqual(one.sum, listed.sum, "a new card is a change of the list");
});
