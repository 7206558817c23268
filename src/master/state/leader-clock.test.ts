import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { LeaderClock } from "./leader-clock.ts";
import type { ClockVerdict } from "./machine-clocks.ts";

const hourMs = 3_600_000;
const uncontested = { verdict: { kind: "own", isConfirmed: false } as ClockVerdict };

describe("leader clock", () => {
  it("follows a wall clock that agrees with the monotonic one", () => {
    const clock = new ManualClock({ wallMs: 1_000_000 });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    clock.advanceSync(5000);
    assert.equal(leader.nowMs(), 1_005_000);
  });

  it("never runs backwards, whatever the wall clock does", () => {
    const clock = new ManualClock({ wallMs: 1_000_000_000 });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    let last = leader.nowMs();
    for (const jumpMs of [-500, -3_600_000, 7_200_000, -10, 400, -9e8]) {
      clock.jumpWall(jumpMs);
      for (let i = 0; i < 10; i++) {
        clock.advanceSync(7);
        const now = leader.nowMs();
        assert.ok(now >= last, `${now} after ${last}`);
        last = now;
      }
    }
  });

  it("a wall clock that jumps an hour ahead is held back: a minute stays about a minute", () => {
    const clock = new ManualClock({ wallMs: 1_000_000 });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    clock.jumpWall(3_600_000);
    for (let s = 0; s < 60; s++) {
      clock.advanceSync(1000);
      leader.nowMs();
    }
    const passed = leader.nowMs() - 1_000_000;
    assert.ok(passed >= 60_000 && passed <= 66_001, `${passed} ms passed`);
    assert.ok(leader.heldBackMs > 3_500_000);
  });

  it("a jump is eventually caught up with", () => {
    const clock = new ManualClock({ wallMs: 1_000_000 });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    clock.jumpWall(60_000);
    for (let s = 0; s < 700; s++) {
      clock.advanceSync(1000);
      leader.nowMs();
    }
    assert.equal(leader.nowMs(), 1_000_000 + 60_000 + 700_000);
    assert.equal(leader.heldBackMs, 0);
  });

  it("a new leader continues from the state's clock, also when its own wall clock is behind", () => {
    const clock = new ManualClock({ wallMs: 1_000_000 });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    leader.begin(5_000_000);
    assert.ok(leader.nowMs() >= 5_000_000);
    clock.advanceSync(10_000);
    const now = leader.nowMs();
    assert.ok(now >= 5_008_999 && now <= 5_010_000, "time does not stand still until the wall clock has caught up");
  });

  it("a former standby continues from the time that it followed, whatever its own wall clock says", () => {
    for (const offMs of [5 * hourMs, -5 * hourMs]) {
      const clock = new ManualClock({ wallMs: 100 * hourMs + offMs });
      const leader = new LeaderClock({ clock, clocks: uncontested });
      leader.follow(100 * hourMs, true);
      clock.advanceSync(20_000);
      leader.begin(100 * hourMs);
      const passedMs = leader.nowMs() - 100 * hourMs;
      assert.ok(passedMs >= 18_000 && passedMs <= 22_000, `${passedMs} ms passed`);
      assert.ok(leader.isWatched);
    }
  });

  it("follows the majority of machines, and none when they contradict each other", () => {
    const clock = new ManualClock({ wallMs: 10 * hourMs });
    const clocks: { verdict: ClockVerdict } = { verdict: { kind: "unclear" } };
    const leader = new LeaderClock({ clock, clocks });
    leader.begin(5 * hourMs);
    clock.advanceSync(10_000);
    assert.equal(leader.nowMs(), 5 * hourMs + 10_000);
    clocks.verdict = { kind: "others", epochMs: 4 * hourMs };
    clock.advanceSync(10_000);
    assert.equal(leader.nowMs(), 5 * hourMs + 19_000);
    assert.ok(leader.heldBackMs < -hourMs / 2);
  });

  it("a timestamp from before this master saw the state may be older by its clock's lead", () => {
    const clock = new ManualClock({ wallMs: 10 * hourMs });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    leader.begin(5 * hourMs);
    assert.equal(leader.ageMs(5 * hourMs - 1000), 5 * hourMs + 1000);
    clock.advanceSync(1000);
    const stampMs = leader.nowMs();
    clock.advanceSync(1000);
    assert.ok(leader.ageMs(stampMs) <= 1100);
    leader.watched();
    assert.ok(leader.ageMs(5 * hourMs) <= 2200);
  });

  it("a step in the state's time ends a standby's steady interval", () => {
    const clock = new ManualClock({ wallMs: 10 * hourMs });
    const leader = new LeaderClock({ clock, clocks: uncontested });
    leader.follow(10 * hourMs, true);
    clock.advanceSync(hourMs);
    leader.follow(11 * hourMs, true);
    assert.equal(leader.steadyMs, hourMs);
    leader.follow(20 * hourMs, true);
    assert.equal(leader.steadyMs, 0);
  });
});
