import assert from "node:assert/strict";
import { test } from "node:test";
import { workersOfInterest } from "./nodes.ts";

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
