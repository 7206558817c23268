import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../path.ts";
import { Random } from "../random.ts";
import { describeRollbackWait, lacksRollback, parseWave, type RolloutRow } from "./rollouts.ts";

test("a wave means the same with any spaces, and a malformed one is refused", () => {
  const random = new Random(1);
  const spaced = (word: string): string => " ".repeat(random.between(0, 2)) + word + " ".repeat(random.between(0, 2));
  for (let i = 0; i < 200; i++) {
    const sites = random.shuffle(["canary", "eu-1", "us", "10"]).slice(random.between(0, 3));
    const [names, minutes] = [sites.map(spaced).join(","), random.between(0, 90)];
    assert.deepEqual(parseWave(`${names}:${spaced(`${minutes}m`)}`), { sites, pauseMs: minutes * 60_000 });
    assert.deepEqual(parseWave(names + random.pick(["", ":approve", ": Approve"])), { sites });
    assert.throws(() => parseWave(names + random.pick([",", ":", ":soon", ":1m:2m"])), { code: "invalid" });
  }
});

test("a rollback waits for the sites that may still leave the rejected version, and not for the next rollout", () => {
  const [serving, next] = [{ path: "/chat/v1" as Path }, { path: "/chat/v3" as Path }];
  const idle = {
    site: "eu",
    state: "current",
    bytesDone: 0,
    bytesTotal: 0,
    isRejected: false,
    outdated: [],
  } satisfies RolloutRow;
  const waits = (...rows: Partial<RolloutRow>[]): boolean =>
    describeRollbackWait({ next, rows: rows.map((row) => ({ ...idle, ...row })) }) !== undefined;
  assert.ok(waits({ state: "held" }, { state: "blocked" }, { state: "loading", isRejected: true }));
  assert.ok(waits({ state: "silent" }));
  assert.ok(
    !waits({ state: "loading", serving }, { state: "silent", serving }, { state: "blocked", isRejected: true }),
  );
});

test("a rollback does not fail for a team that it does not wait for", () => {
  const workload = { workload: "Deployment/other/x", state: "progressing", wantedPods: 1, readyPods: 0 } as const;
  assert.ok(lacksRollback({ isRejected: false, workloads: [workload] }));
  assert.ok(!lacksRollback({ isRejected: false, workloads: [{ ...workload, isIgnored: true }] }));
  assert.ok(lacksRollback({ isRejected: true }));
});
