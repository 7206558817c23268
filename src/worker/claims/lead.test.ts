import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { ClaimLead } from "./lead.ts";
import { newParticipant, noteProgress, type Participant } from "./participant.ts";

const workers = (count: number): Participant[] =>
  Array.from({ length: count }, (_, i) => newParticipant(`w${i}` as WorkerId, `${i}`, 100, 0));

test("blocks are claimed while the workers keep up, however many are briefly in flight", () => {
  const lead = new ClaimLead();
  const all = workers(3);
  for (let ms = 0; ms <= 2000; ms += 50) {
    // Thirty blocks behind, which is 300 ms.
    for (const worker of all) noteProgress(worker, Math.max(0, ms / 10 - 30), ms);
    lead.sample(all, ms / 10, ms);
    assert.equal(lead.isFar(ms / 10 + 9, 9), false, `at ${ms} ms`);
  }
});

test("no block is claimed while the median worker is far behind, and one slow worker delays no other", () => {
  const lead = new ClaimLead();
  const all = workers(3);
  const run = (rates: readonly number[], fromMs: number): void => {
    for (let ms = fromMs; ms <= fromMs + 2000; ms += 50) {
      for (const [i, rate] of rates.entries()) noteProgress(all[i] as Participant, (rate * ms) / 100, ms);
      lead.sample(all, ms / 100, ms);
    }
  };
  run([1, 1, 0.1], 0);
  assert.equal(lead.isFar(20, 9), false);
  run([1, 0.1, 0.1], 2050);
  assert.equal(lead.isFar(40, 9), true);
  lead.sample([], 40, 4100);
  assert.equal(lead.isFar(40, 9), false, "the workers that were behind have left the ring");
});

test("in long chains the median worker lags without being slow", () => {
  for (const [count, isFar] of [
    [3, true],
    [4000, false],
  ] as const) {
    const lead = new ClaimLead();
    const all = workers(count);
    for (let ms = 0; ms <= 5000; ms += 50) {
      for (const worker of all) noteProgress(worker, Math.max(0, (ms - 1500) / 100), ms);
      lead.sample(all, ms / 100, ms);
    }
    assert.equal(lead.isFar(50, 8), isFar, `${count} workers`);
  }
});
