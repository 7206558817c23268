import assert from "node:assert/strict";
import { test } from "node:test";
import type { MasterId } from "../base/ids.ts";
import type { MasterList } from "../base/masters.ts";
import { KnownMasters } from "./known-masters.ts";

const ids = ["m1", "m2", "m3"];
const at = (id: string): string => `${id}:7070`;

/** The view that `self` reports: the leader, its term, and the masters. */
function list(self: string, leader: string | undefined, term: number, members: readonly string[] = ids): MasterList {
  return {
    self: self as MasterId,
    term,
    ...(leader === undefined ? {} : { leader: leader as MasterId }),
    masters: members.map((id) => ({ id: id as MasterId, rpc: at(id), voter: true })),
  };
}

test("the leader of the highest term is believed, from any sender and in any order", () => {
  const masters = new KnownMasters([at("m1")]);
  assert.equal(masters.note(at("m1"), list("m1", "m1", 5)), true);
  assert.equal(masters.note(at("m2"), list("m2", "m3", 7)), true);
  assert.equal(masters.leader, at("m3"));
  assert.equal(masters.note(at("m1"), list("m1", "m1", 5)), false, "a paused leader that thaws is not believed");
  assert.equal(masters.note(at("m2"), list("m2", "m2", 6)), false);
  assert.equal(masters.hint(at("m1"), 6), false);
  assert.equal(masters.leader, at("m3"));
  assert.equal(masters.term, 7);
});

test("a master that denies leading is not considered leader in that term, but can be in a later one", () => {
  const masters = new KnownMasters([at("m1")]);
  masters.note(at("m1"), list("m1", "m1", 5));
  assert.equal(masters.deny(at("m1"), 5), true);
  assert.equal(masters.leader, undefined);
  assert.equal(masters.note(at("m2"), list("m2", "m1", 5)), false, "others have not heard of it yet");
  assert.equal(masters.note(at("m2"), list("m2", "m1", 6)), true);
  assert.equal(masters.leader, at("m1"));
});

test("a denial from an older term means nothing", () => {
  const masters = new KnownMasters([at("m1")]);
  masters.note(at("m2"), list("m2", "m1", 6));
  assert.equal(masters.deny(at("m1"), 5), false, "it was elected since");
  assert.equal(masters.leader, at("m1"));
  assert.equal(masters.deny(at("m2"), 9), false, "it was not believed to lead");
});

test("a master that knows no leader does not erase the known one", () => {
  const masters = new KnownMasters([at("m1")]);
  masters.note(at("m1"), list("m1", "m1", 5));
  assert.equal(masters.note(at("m2"), list("m2", undefined, 6)), false);
  assert.equal(masters.leader, at("m1"));
});

test("before a leader has responded every named master counts; then only those that the leader names", () => {
  const masters = new KnownMasters(["seed:1"]);
  masters.note(at("m2"), list("m2", undefined, 1, ["m1", "m2"]));
  masters.note(at("m3"), list("m3", undefined, 1, ["m3"]));
  assert.deepEqual([...masters.members.keys()].sort(), ["m1", "m2", "m3"]);
  assert.equal(masters.isComplete, false);
  masters.note(at("m2"), list("m2", "m2", 2, ["m2", "m4"]));
  assert.equal(masters.isComplete, true);
  assert.deepEqual([...masters.members.keys()], ["m2", "m4"]);
  masters.note(at("m3"), list("m3", "m2", 2, ids));
  assert.deepEqual([...masters.members.keys()], ["m2", "m4"], "a master that was removed does not bring itself back");
  masters.note(at("m1"), list("m1", "m1", 1, ids));
  assert.deepEqual([...masters.members.keys()], ["m2", "m4"], "nor does an old leader");
  assert.deepEqual(masters.addresses, [at("m2"), at("m4"), "seed:1"]);
});

test("a master is asked where it was reached, as long as it is reached there", () => {
  const masters = new KnownMasters(["localhost:7070"]);
  masters.note("localhost:7070", list("m1", "m1", 5));
  assert.equal(masters.leader, "localhost:7070");
  masters.note(at("m2"), list("m2", "m1", 5));
  assert.equal(masters.members.get("m1"), "localhost:7070");
  masters.unreachable("localhost:7070");
  masters.note(at("m2"), list("m2", "m1", 5));
  assert.equal(masters.members.get("m1"), at("m1"));
  assert.equal(masters.leader, at("m1"));
});

test("a single master that reports no address is at the address that was dialled", () => {
  const masters = new KnownMasters(["localhost:7070"]);
  const alone: MasterList = {
    self: "m1" as MasterId,
    term: 3,
    leader: "m1" as MasterId,
    masters: [{ id: "m1" as MasterId, voter: true }],
  };
  assert.equal(masters.note("localhost:7070", alone), true);
  assert.deepEqual(masters.addresses, ["localhost:7070"]);
  assert.equal(masters.leader, "localhost:7070");
});

test("of masters that report no terms the latest response counts", () => {
  const masters = new KnownMasters([at("m1")]);
  assert.equal(masters.hint(at("m2"), undefined), true);
  assert.equal(masters.hint(at("m3"), undefined), true);
  assert.equal(masters.leader, at("m3"));
  assert.equal(masters.hint(at("m3"), undefined), false);
  masters.note(at("m1"), list("m1", "m1", 1));
  assert.equal(masters.hint(at("m2"), undefined), false, "once terms are known they decide");
});
