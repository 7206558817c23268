import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../testing/seed.ts";
import { SequenceMap } from "./sequence-map.ts";

/** Keys in sequence, keys that share all their low bits, and some of each. */
const key = fc.oneof(
  fc.nat(40),
  fc.nat(8).map((n) => n * 2 ** 32),
  fc.nat(8).map((n) => 2 ** 48 - 1 - n),
);
const step = fc.record({ key, value: fc.option(fc.nat()), clears: fc.nat(60).map((n) => n === 0) });

test("it behaves like a Map for any keys", async () => {
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
      const map = new Map<number, number>();
      const sequence = new SequenceMap<number>();
      for (const { key, value, clears } of steps) {
        if (clears) {
          map.clear();
          sequence.clear();
        }
        if (value === null) assert.equal(sequence.delete(key), map.delete(key));
        else {
          map.set(key, value);
          sequence.set(key, value);
        }
        assert.equal(sequence.size, map.size);
        assert.equal(sequence.get(key), map.get(key));
        assert.equal(sequence.has(key), map.has(key));
      }
      const inOrder = (numbers: Iterable<number>): number[] => [...numbers].sort((a, b) => a - b);
      assert.deepEqual(inOrder(sequence.keys()), inOrder(map.keys()));
      assert.deepEqual(inOrder(sequence.values()), inOrder(map.values()));
      for (const [key, value] of map) assert.equal(sequence.get(key), value);
    }),
    { seed: testSeed(), numRuns: 2000 },
  );
});
