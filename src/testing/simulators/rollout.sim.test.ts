import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { simulateRollouts } from "./rollout-simulator.ts";

test("a few histories keep the rules of rollouts, reject no good version and catch the bad ones", () => {
  const fixed = [
    101, 102, 103, 104, 221, 240, 447, 614, 1486, 3999, 193029402, 193032163, 193033846, 193036761, 650218051,
    910990530, 910992827, 910992877, 910994372, 1008065997, 1008066472, 1008067020, 1008069103, 1008069213, 1008070974,
    1008072279,
  ];
  for (const seed of [...fixed, testSeed(), testSeed() + 1, testSeed() + 2]) {
    const { violation } = simulateRollouts(seed);
    assert.equal(violation, undefined, `${violation}\nreplay: npm run soak -- rollouts --seeds 1 --seed ${seed}`);
  }
});
