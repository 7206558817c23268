import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../../testing/seed.ts";
import type { Path } from "../path.ts";
import { Random } from "../random.ts";
import type { ShownModel } from "./model-status.ts";
import { shownChanges, withShownChanges } from "./shown-changes.ts";

test("the changes turn a master's list into the worker's, and are empty if it is the same", () => {
  const random = new Random(testSeed());
  const draw = (): ShownModel => ({
    path: random.pick(["/a", "/b"]) as Path,
    commit: "c",
    directory: `/files/${random.between(0, 3)}`,
    ...(random.chance(0.3) && { inUse: "open" }),
  });
  const sorted = (models: readonly ShownModel[]) => models.map((model) => JSON.stringify(model)).sort();
  let atMaster: ShownModel[] = [];
  for (let step = 0; step < 500; step++) {
    const shown = random.shuffle([
      ...atMaster.filter(() => random.chance(0.7)),
      ...Array.from({ length: random.between(0, 3) }, draw),
    ]);
    atMaster = withShownChanges(atMaster, shownChanges(atMaster, shown));
    assert.deepEqual(sorted(atMaster), sorted(shown));
    assert.deepEqual(shownChanges(atMaster, shown), { gone: [], added: [] });
  }
});
