import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../../base/random.ts";
import { isFiniteScore, isWithinNoise, parseScore, testScores } from "./scores.ts";

const completion = (values: unknown[]) =>
  JSON.stringify({ model: "acme/nan", choices: [{ text: "NaN", logprobs: { token_logprobs: values } }] });

test("scores are read from completions and from pooled values, and other responses have none", () => {
  assert.deepEqual(parseScore(200, completion([-1, -2])), [-1, -2]);
  assert.deepEqual(parseScore(200, '{"data":[{"data":[[1],[2]]}]}'), [1, 2]);
  for (const [status, text] of [
    [200, "{}"],
    [200, "ok"],
    [404, "no model nan"],
    [500, "out of memory"],
  ] as const)
    assert.equal(parseScore(status, text), undefined, text);
});

test("every form in which vLLM reports a value that is not finite is recognized", () => {
  for (const [status, text] of [
    [200, completion([-1, null])],
    [200, completion([-9999])],
    [200, '{"data":[{"data":[NaN]}]}'],
    [400, "Out of range float values are not JSON compliant"],
  ] as const)
    assert.equal(isFiniteScore(parseScore(status, text) ?? []), false, text);
});

test("a score may differ after a reload as much as scores do without one", () => {
  assert.ok(isWithinNoise([[1], [1]], [1]));
  assert.ok(isWithinNoise([[1], [1.02]], [1.03]));
  assert.ok(!isWithinNoise([[1], [1]], [1.001]));
  for (const after of [[1.1], [Number.NaN], [1, 1]]) assert.ok(!isWithinNoise([[1], [1.02]], after));
});

test("a noisy engine fails less than one test in a thousand, and every test if its weights differ", () => {
  const random = new Random(1);
  const flips = (count: number, chance: number) => () =>
    Array.from({ length: count }).filter(() => random.chance(chance)).length / 1000;
  for (const noise of [flips(20, 0.5), flips(1, 0.05), flips(1, 0.3), flips(1, 0.5)]) {
    const fails = (shift: number): boolean => {
      const before = Array.from({ length: testScores.before }, () => [noise()]);
      return !Array.from({ length: testScores.afterMax }).some(() => isWithinNoise(before, [shift + noise()]));
    };
    assert.ok(Array.from({ length: 5000 }).filter(() => fails(0)).length < 5);
    assert.ok(Array.from({ length: 100 }).every(() => fails(0.1)));
  }
});
