import assert from "node:assert/strict";
import { test } from "node:test";
import { AdaptiveConcurrency } from "./adaptive-concurrency.ts";

/**
 * Simulates items that each take `eachMs`, on a link that passes `mostPerMs`. Returns the highest and the last
 * concurrency.
 */
function run(
  climb: AdaptiveConcurrency,
  total: number,
  eachMs: number,
  mostPerMs: number,
): { readonly most: number; last: number } {
  let most = 0;
  let got = 0;
  for (let ms = 0; got < total; ms += 50) {
    climb.sample(got, Math.max(0, total - got - climb.atOnce), ms);
    most = Math.max(most, climb.atOnce);
    got += 50 * Math.min(climb.atOnce / eachMs, mostPerMs);
  }
  return { most, last: climb.atOnce };
}

test("concurrency grows until the link is saturated, and no further", () => {
  // 100 ms each: 2 a millisecond need 200 at once.
  assert.deepEqual(run(new AdaptiveConcurrency(9, 1000), 100_000, 100, 2), { most: 576, last: 288 });
  assert.deepEqual(run(new AdaptiveConcurrency(9, 100), 100_000, 100, 2), { most: 100, last: 100 });
});

test("higher concurrency is rarely probed when a few requests saturate the link", () => {
  const climb = new AdaptiveConcurrency(9, 1000);
  assert.deepEqual(run(climb, 2000, 100, 0.09), { most: 18, last: 9 });
});

test("higher concurrency is not probed when too little work remains to benefit", () => {
  assert.equal(run(new AdaptiveConcurrency(9, 1000), 50, 100, 2).most, 9);
});

test("changed bounds apply immediately", () => {
  const climb = new AdaptiveConcurrency(9, 1000);
  run(climb, 100_000, 100, 2);
  climb.setBounds(8, 100);
  assert.equal(climb.atOnce, 100);
  const fresh = new AdaptiveConcurrency(9, 1000);
  fresh.setBounds(8, 100);
  assert.equal(fresh.atOnce, 8);
});

test("a slow start does not count against the initial concurrency", () => {
  const climb = new AdaptiveConcurrency(8, 1000);
  let tried = 0;
  // Eight saturate the link, but the first ones take two seconds. Sixteen deliver a fifth less.
  for (let ms = 0, got = 0; got < 80; ms += 50) {
    climb.sample(got, 1000, ms);
    if (climb.atOnce > 8) tried++;
    if (ms >= 2000) got += climb.atOnce > 8 ? 0.4 : 0.5;
  }
  assert.ok(tried > 0);
  assert.equal(climb.atOnce, 8);
});
