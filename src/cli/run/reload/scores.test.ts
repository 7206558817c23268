import assert from "node:assert/strict";
import { test } from "node:test";
import { isFiniteScore, isWithinNoise, parseScore } from "./scores.ts";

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
