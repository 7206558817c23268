import assert from "node:assert/strict";
import { test } from "node:test";
import type { VersionStatus } from "../../base/models/policies.ts";
import { nextVersionName } from "../../base/models/version-names.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { rolloutOf, waitForRollout } from "./rollout.ts";

const version = { model: "/models/acme/chat" as Path, path: "/models/acme/chat/v2" as Path };

function row(fields: Partial<VersionStatus>): VersionStatus {
  const fixed = { commit: "c", bytes: 1, isInStore: true, readyOn: [], aliases: [] };
  return { ...version, ...fixed, state: "loading", policy: "p", policyAlias: "prod", ...fields };
}

test("the next version continues the model's numbering, and is never older than another", () => {
  const cases: [string[], string | undefined, string | undefined][] = [
    [[], "checkpoint-500", "v1"],
    [["v9", "v2"], undefined, "v10"],
    [["V007"], undefined, "V008"],
    [["1.2.9", "1.2.0"], undefined, "1.2.10"],
    [["v2", "v3-rc1"], undefined, "v4"],
    [["checkpoint-700"], "checkpoint-1000", "checkpoint-1000"],
    [["checkpoint-700"], "checkpoint-100", undefined],
    [["2026-12-22"], "out", undefined],
    [["2026-12-22", "v7"], "v8", undefined],
  ];
  for (const [versions, suggested, next] of cases)
    assert.equal(nextVersionName(versions, suggested), next, `${versions}`);
});

test("a READY version is not rolled out until its alias has moved", () => {
  assert.equal(rolloutOf(version, [row({ state: "ready", readyMs: 1 })]).state, "running");
  assert.equal(rolloutOf(version, [row({ state: "ready", readyMs: 1, aliases: ["prod"] })]).state, "done");
});

test("an owner without an alias does not hold up the wait, but one with an alias does", () => {
  const moved = row({ state: "ready", readyMs: 1, aliases: ["prod"] });
  const { policyAlias: _none, ...stuck } = row({ policy: "eval", cause: "room", reason: "no room", aliases: ["prod"] });
  assert.equal(rolloutOf(version, [moved, stuck]).state, "done");
  assert.equal(rolloutOf(version, [moved, { ...stuck, policyAlias: "eval" }]).state, "blocked");
});

test("a version that its alias leads to is not rolled out while its rollout waits for workloads", () => {
  const moved = { state: "ready", readyMs: 1 } as const;
  const stateWith = (fields: Partial<VersionStatus>) =>
    rolloutOf(version, [row({ ...moved, aliases: ["prod"], ...fields })]).state;
  assert.equal(stateWith({ isFinishing: true, cause: "progress" }), "running");
  assert.equal(stateWith({ isFinishing: true, cause: "workload" }), "blocked");
  assert.equal(stateWith({ isRejected: true }), "blocked");
  assert.equal(stateWith({ cause: "load" }), "done", "a worker that joined later does not count");
});

test("a temporary obstacle ends the wait only after ten uninterrupted seconds", async () => {
  let nowMs = 0;
  const clock = { monotonicMs: () => nowMs, sleep: async (ms: number) => void (nowMs += ms) } as unknown as Clock;
  const versions = async () => [
    nowMs >= 9000 && nowMs < 10_000 ? row({ cause: "progress" }) : row({ cause: "no-workers", reason: "no worker" }),
  ];
  const options = { clock, signal: new AbortController().signal, onWaiting: () => {} };
  const rollout = await waitForRollout({ policies: { versions } } as never, version, options);
  assert.deepEqual([rollout.state, nowMs], ["blocked", 20_000]);
});
