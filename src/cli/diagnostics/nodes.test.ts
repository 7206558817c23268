import assert from "node:assert/strict";
import { test } from "node:test";
import { type Nodes, namedNodes, workersOfInterest } from "./nodes.ts";

test("of 1,000 workers, those with problems are chosen first", () => {
  const workers = Array.from({ length: 1000 }, (_, id) => ({
    id,
    state: id === 500 ? ("lost" as const) : id === 400 ? ("draining" as const) : ("live" as const),
    problems: id === 900 ? ["no space"] : [],
  }));
  assert.deepEqual(
    workersOfInterest(workers, 5).map(({ id }) => id),
    [900, 500, 400, 0, 1],
  );
});

test("nodes are named by id, host or address, and an id names only its node", () => {
  const status = {
    masters: [{ id: "m1", address: "Control-1.example.com:7070" }],
    workers: [
      { id: "a", place: "aws/r/z/gpu-17.ec2.internal", data: "10.0.0.7:7080" },
      { id: "b", place: "aws/r/z/gpu-17.ec2.internal", data: "10.0.0.7:7090" },
      { id: "c", place: "aws/r/z/a", data: "[fd00::1]:7080" },
    ],
  } as unknown as Nodes;
  const named = (...words: string[]): string =>
    Object.values(namedNodes(status, words))
      .flatMap((nodes) => nodes.map(({ id }) => id))
      .join();
  assert.deepEqual(
    [named("GPU-17"), named("10.0.0.7:7090"), named("a"), named("fd00::1, control-1,"), named("10.0.0.7", "b")],
    ["a,b", "b", "a", "m1,c", "a,b"],
  );
  for (const word of ["gpu-1", "10", ""]) assert.throws(() => named(word), { code: "not-found" });
});
