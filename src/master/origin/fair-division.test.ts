import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { fairShares, wholeShares } from "./fair-division.ts";

test("no worker gets less than another that wants no more, and the whole limit is given out", () => {
  const seed = 5;
  const random = new Random(seed);
  for (let round = 0; round < 500; round++) {
    const wants = Array.from({ length: random.between(1, 12) }, () =>
      random.chance(0.2) ? Number.POSITIVE_INFINITY : random.between(0, 40),
    );
    const total = random.between(0, 200);
    const shares = fairShares(total, wants);
    const says = `seed ${seed}, ${total} among ${wants.join(", ")}: ${shares.join(", ")}`;
    assert.ok(Math.abs(shares.reduce((sum, share) => sum + share, 0) - total) < 1e-6, says);
    for (const [a, wantsA] of wants.entries()) {
      for (const [b, wantsB] of wants.entries()) {
        if (wantsA >= wantsB) assert.ok((shares[a] as number) >= (shares[b] as number) - 1e-9, says);
      }
      // A worker gets more than it wants only if every worker has what it wants.
      if ((shares[a] as number) < wantsA - 1e-9) {
        for (const [b, wantsB] of wants.entries()) assert.ok((shares[b] as number) <= wantsB + 1e-9, says);
      }
    }
    const whole = wholeShares(total, shares);
    assert.ok(whole.reduce((sum, share) => sum + share, 0) <= total, says);
    for (const [at, share] of whole.entries()) assert.ok(Math.abs(share - (shares[at] as number)) < 1, says);
  }
});

test("of a small limit each worker gets at least one unit, if there are enough", () => {
  assert.deepEqual(wholeShares(4, fairShares(4, [8, 8, 8])), [2, 1, 1]);
  assert.deepEqual(wholeShares(3, fairShares(3, [8, 8, 8])), [1, 1, 1]);
  assert.deepEqual(wholeShares(10, fairShares(10, [1, 8, 8])), [1, 5, 4]);
});
