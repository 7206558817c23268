import assert from "node:assert/strict";
import { test } from "node:test";
import { type AttemptVerdict, attemptLimits, judgeAttempt } from "./attempt.ts";

/** When and how an attempt ends that receives no byte. */
function endOf(isClaimant: boolean): { readonly verdict: AttemptVerdict; readonly atMs: number } {
  for (let atMs = attemptLimits.checkMs; ; atMs += attemptLimits.checkMs) {
    const verdict = judgeAttempt(atMs, { isBest: true, isClaimant, isApart: false, areApart: false });
    if (verdict !== "go-on") return { verdict, atMs };
    assert.ok(atMs < 60_000, "it is waited for without end");
  }
}

test("a silent neighbour is skipped, and the claimant is asked again after a while", () => {
  const { checkMs, stallMs, claimantStallMs } = attemptLimits;
  assert.deepEqual(endOf(false), { verdict: "stalled", atMs: stallMs + checkMs });
  assert.deepEqual(endOf(true), { verdict: "reroute", atMs: claimantStallMs + checkMs });
});
