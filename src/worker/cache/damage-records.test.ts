import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { type DamageEvent, DamageRecords, damageLimits } from "./damage-records.ts";

const id = "1-1" as FileVersionId;
const { refusedMs } = damageLimits;
const differs = (block: number): DamageEvent => ({ kind: "origin-differs", block: block as BlockIndex });

function setUp() {
  const time = { nowMs: 0 };
  const records = new DamageRecords(() => time.nowMs);
  const after = (...events: readonly DamageEvent[]): string => {
    for (const event of events) records.note(id, event);
    return records.nextSource(id).kind;
  };
  return { time, records, after };
}

test("a file that fails its digest comes from the origin, and after a second time from nowhere for a while", () => {
  const { time, after } = setUp();
  assert.equal(after({ kind: "digest-mismatch" }), "origin");
  assert.equal(after({ kind: "digest-mismatch" }), "none");
  assert.equal(after({ kind: "dropped" }), "none", "an eviction does not buy two more transfers");
  time.nowMs = refusedMs;
  assert.equal(after({ kind: "digest-mismatch" }), "origin");
  assert.equal(after({ kind: "intact" }), "any");
});

test("after the origin's copy has failed the digest, peers are asked again", () => {
  const { time, after } = setUp();
  after({ kind: "digest-mismatch" }, { kind: "digest-mismatch" });
  time.nowMs = refusedMs;
  assert.equal(after(), "any");
});

test("only the same block twice refuses the origin, and peers are still asked", () => {
  const { time, records, after } = setUp();
  assert.equal(after(differs(1), differs(2)), "any");
  assert.equal(after({ kind: "copy-differs" }, differs(2)), "peers");
  time.nowMs = refusedMs;
  assert.equal(after(differs(2)), "origin");
  after(differs(2));
  assert.deepEqual(records.nextSource(id), { kind: "peers", untilMs: 2 * refusedMs, isRepeated: true });
});

test("in any history, a refusal has two wrong transfers as its cause, and ends", () => {
  const kinds = ["digest-mismatch", "peer-mismatch", "copy-differs", "dropped", "intact"] as const;
  for (let seed = 0; seed < 300; seed++) {
    const random = new Random(seed);
    const { time, records, after } = setUp();
    let history: DamageEvent[] = [];
    for (let step = 0; step < 60; step++) {
      time.nowMs += random.pick([0, 0, 500, refusedMs / 2, refusedMs]);
      const event = random.chance(0.5) ? differs(random.between(0, 2)) : { kind: random.pick(kinds) };
      const before = records.nextSource(id).kind;
      history = event.kind === "intact" ? [] : [...history, event];
      after(event);
      const next = records.nextSource(id);
      const where = `seed ${seed}, step ${step}`;
      const mismatches = history.filter(({ kind }) => kind === "digest-mismatch").length;
      const blocks = history.flatMap((each) => ("block" in each ? each.block : []));
      if (next.kind === "none") assert.ok(mismatches >= 2, where);
      if (next.kind === "peers") assert.ok(new Set(blocks).size < blocks.length, where);
      if ("untilMs" in next) assert.ok(next.untilMs > time.nowMs && next.untilMs <= time.nowMs + refusedMs, where);
      if (history.length === 0) assert.deepEqual([next.kind, records.hasFailed(id)], ["any", false], where);
      if (event.kind === "origin-differs" && before !== "none") assert.notEqual(next.kind, "none", where);
      if (event.kind === "digest-mismatch") assert.match(next.kind, /origin|none/, where);
    }
  }
});
