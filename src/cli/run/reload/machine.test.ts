import assert from "node:assert/strict";
import { test } from "node:test";
import { type Event, initial, type Part, type State, standingOf, step } from "./machine.ts";

/** The first letter of a commit is its configuration. */
const partOf = (commit: string): Part => ({
  commit,
  structure: { files: new Map([["config.json", commit.charAt(0)]]), tensors: new Map() },
});
const after = (first: string[], ...events: Event[]): State => events.reduce(step, initial(first.map(partOf)));
const move = (...wanted: string[]): Event[] => [
  { kind: "moved", wanted },
  { kind: "fetched", parts: wanted.map(partOf) },
];
const done: Event = { kind: "done" };

test("a start that outlasts its version is reported as a start, and is not blamed on the next version", () => {
  const excused = { isExcused: true, turn: "none" };
  assert.deepEqual(standingOf(after(["a1"], ...move("a2")), 0), { ...excused, state: "starting" });
  assert.deepEqual(standingOf(after(["a1"], { kind: "overdue" }, ...move("a2")), 0), { ...excused, state: "failed" });
  const restart: Event[] = [...move("b2"), { kind: "granted" }, done, { kind: "exited", reason: "" }];
  assert.ok(standingOf(after(["a1"], done, ...restart, ...move("b3")), 0).isExcused);
});

test("the first alias grants a turn, and all aliases learn who holds it", () => {
  const queued = after(["a1", "a1"], done, ...move("a1", "b2"));
  const turns = (state: State) => [0, 1].map((index) => standingOf(state, index).turn);
  assert.deepEqual(turns(queued), ["wanted", "none"]);
  assert.deepEqual(turns(step(queued, { kind: "granted" })), ["held", "held"]);
});
