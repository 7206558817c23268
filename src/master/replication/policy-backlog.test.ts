import assert from "node:assert/strict";
import { test } from "node:test";
import { backlogLimits, PolicyBacklog } from "./policy-backlog.ts";

const load = { priority: 5, team: "a" };
const others = [
  ["m", load],
  ["m", { ...load, team: "b" }],
  ["m", { ...load, priority: 6 }],
  ["n", load],
] as const;

for (const [name, fill, expected] of [
  ["a running load keeps out none", (backlog) => backlog.add("m", load, false), [true, true, true, true]],
  ["a queued load keeps out only its team's", (backlog) => backlog.add("m", load, true), [false, true, true, true]],
  [
    "too many loads keep out those of their mount and priority",
    (backlog) => Array.from({ length: backlogLimits.activeMax }, () => backlog.add("m", load, false)),
    [false, false, true, true],
  ],
  [
    "so do too many starts in one pass",
    (backlog) => Array.from({ length: backlogLimits.startsMax }, () => backlog.admit("m", load)),
    [false, false, true, true],
  ],
] satisfies [string, (backlog: PolicyBacklog) => unknown, boolean[]][]) {
  test(name, () => {
    const backlog = new PolicyBacklog();
    fill(backlog);
    assert.deepEqual(
      others.map(([store, other]) => backlog.admit(store, other)),
      expected,
    );
  });
}
