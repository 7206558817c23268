import assert from "node:assert/strict";
import { test } from "node:test";
import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import type { ClaimReport } from "./report.ts";
import { ClaimTable, claimLimits } from "./table.ts";
import { ClaimView } from "./view.ts";

const blockCount = 40;
const a = "a" as WorkerId;
const b = "b" as WorkerId;
const c = "c" as WorkerId;

let sequence = 0;

/** Reports arrive at once unless they say when they were made. */
class PromptTable extends ClaimTable {
  override report(given: Report, nowMs: number): void {
    super.report({ madeMs: nowMs, ...given }, nowMs);
  }
}

type Report = Omit<ClaimReport, "madeMs"> & { readonly madeMs?: number };

function table(expected = 3): PromptTable {
  return new PromptTable({
    blockCount,
    blockSizeBytes: 100,
    limits: { ...claimLimits, claimsMax: 4, claimsPerWorkerMax: 2 },
    nowMs: 0,
    expected,
    rankOf: (worker) => worker,
  });
}

function report(worker: WorkerId, have: readonly number[] = [], more: Partial<ClaimReport> = {}): Report {
  const bitmap = new BlockBitmap(blockCount);
  for (const block of have) bitmap.add(block as BlockIndex);
  return {
    worker,
    session: "s",
    sequence: ++sequence,
    have: bitmap,
    reading: [],
    arriving: [],
    lost: [],
    wanted: [],
    wantedElsewhere: [],
    done: false,
    asks: false,
    leaves: false,
    knows: 0,
    succeeds: false,
    peers: [],
    ...more,
  };
}

function claimsOf(claims: ClaimTable, worker: WorkerId): number[] {
  const blocks: number[] = [];
  for (let block = 0; block < blockCount; block++) if (claims.claimant(block) === worker) blocks.push(block);
  return blocks;
}

test("a worker that only queries is not a participant, and removes none when it ends", () => {
  const claims = table(1);
  claims.report(report(a), 0);
  const before = claimsOf(claims, a);
  assert.ok(before.length > 0);
  claims.report(report(b, [], { asks: true }), 10);
  claims.report(report(a, [], { asks: true, leaves: true, session: "asks" }), 20);
  assert.equal(claims.participantCount, 1);
  assert.deepEqual(claimsOf(claims, a), before);
});

test("a block that another region awaits is claimed at once, regardless of the claim limit, also after it was lost", () => {
  const claims = table(2);
  claims.report(report(a), 0);
  claims.report(report(b), 0);
  const full = claims.claimedCount;
  assert.equal(claims.claimant(30), undefined);
  const waited = [30, 31, 32, 33, 34, 35];
  claims.report(report(c, [], { asks: true, wantedElsewhere: [...waited, blockCount] }), 10);
  assert.equal(claims.claimedCount, full + waited.length);
  assert.ok(waited.every((block) => claims.claimant(block) !== undefined));
  claims.drop(b);
  claims.tick(20);
  assert.ok(waited.every((block) => claims.claimant(block) === a));
});

test("nothing is claimed until all expected workers have joined, or a timeout has passed", () => {
  const claims = table();
  claims.report(report(a), 0);
  claims.report(report(b), 10);
  assert.equal(claims.claimedCount, 0);
  claims.report(report(c), 20);
  assert.equal(claims.claimedCount, 4);
  const few = table();
  few.report(report(a), 0);
  few.tick(claimLimits.settleMs);
  assert.equal(few.claimedCount, 4);
});

test("claims rotate, are bounded in total and per worker, and go next to workers that have finished theirs", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  assert.deepEqual([claimsOf(claims, a), claimsOf(claims, b), claimsOf(claims, c)], [[0, 3], [1], [2]]);
  claims.report(report(b, [1]), 50);
  assert.deepEqual(claimsOf(claims, b), [1, 4]);
  assert.equal(claims.claimedCount, 4);
});

test("a block that a worker holds is never claimed; one that it loses is claimed again", () => {
  const claims = table();
  claims.report(report(a, [0, 1, 2]), 0);
  for (const worker of [b, c]) claims.report(report(worker), 0);
  assert.deepEqual(claimsOf(claims, a).slice(0, 3), [0, 1, 2]);
  claims.report(report(a, [0, 2]), 10);
  const before = claims.claimant(1);
  for (const worker of [a, b, c]) claims.report(report(worker, worker === a ? [0, 2] : []), 20);
  assert.equal(before === undefined || before === claims.claimant(1), true);
  claims.report(report(a, [0, 2, ...claimsOf(claims, a)]), 30);
  assert.notEqual(claims.claimant(1), undefined);
});

test("a dead worker's claim goes to the worker with most of the block's bytes", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  claims.report(report(b, [], { arriving: [[0, 30]] }), 100);
  claims.report(report(c, [], { arriving: [[0, 70]] }), 100);
  claims.drop(a);
  claims.tick(110);
  assert.equal(claims.claimant(0), c);
  assert.deepEqual(claims.plan.ring, [b, c]);
});

test("a block that a dead worker fetched passes to another holder", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  claims.report(report(a, [0]), 10);
  claims.report(report(b, [0]), 20);
  claims.drop(a);
  assert.equal(claims.claimant(0), b);
});

/** The coordinator's turns, on time. */
function pass(claims: ClaimTable, fromMs: number, toMs: number, each: (nowMs: number) => void = () => {}): void {
  for (let nowMs = fromMs; nowMs <= toMs; nowMs += 100) {
    each(nowMs);
    claims.tick(nowMs);
  }
}

function isThere(claims: ClaimTable, worker: WorkerId): boolean {
  return [...claims.participants()].some((participant) => participant.worker === worker);
}

test("a silent worker leaves the ring and keeps its claims; after a long while it is gone", () => {
  const claims = table();
  const everything = Array.from({ length: blockCount }, (_, i) => i);
  claims.report(report(a), 0);
  claims.report(report(b, everything, { done: true }), 0);
  claims.report(report(c), 0);
  const mine = claimsOf(claims, a);
  const talk = (nowMs: number): void => claims.report(report(c), nowMs);
  pass(claims, 100, claimLimits.quietMs + 200, talk);
  assert.deepEqual(claims.plan.ring, [b, c]);
  assert.deepEqual(claimsOf(claims, a), mine);
  assert.deepEqual(claims.workersToProbe(), [a]);
  pass(claims, claimLimits.quietMs + 300, claimLimits.silentMs + 200, talk);
  assert.equal(isThere(claims, a), false);
  assert.ok(claims.plan.ring.includes(b), "who has everything reports no more, and stays");
});

test("a silent worker whose system accepts connections is waited for longer", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  const talk = (nowMs: number): void => {
    claims.report(report(b), nowMs);
    claims.report(report(c), nowMs);
  };
  pass(claims, 100, 2000, talk);
  claims.excuse(a);
  pass(claims, 2100, claimLimits.excusedMs - 200, talk);
  assert.ok(isThere(claims, a));
  pass(claims, claimLimits.excusedMs - 100, claimLimits.excusedMs + 200, talk);
  assert.equal(isThere(claims, a), false);
});

test("a coordinator that was starved of CPU blames no worker for the silence", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  claims.tick(claimLimits.silentMs * 3);
  assert.deepEqual(claims.plan.ring, [a, b, c]);
  assert.deepEqual(claims.workersToProbe(), []);
});

test("where reports are usually late, one more late report is ignored", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  const lateMs = claimLimits.quietMs + 500;
  // All are late once.
  pass(claims, 100, lateMs);
  for (const worker of [a, b, c]) claims.report(report(worker), lateMs);
  const talk = (nowMs: number): void => {
    claims.report(report(b), nowMs);
    claims.report(report(c), nowMs);
  };
  pass(claims, lateMs + 100, lateMs + claimLimits.quietMs + 300, talk);
  assert.ok(claims.plan.ring.includes(a));
});

test("persistent complaints about a live claimant reassign its block, once it has stopped reading", () => {
  const claims = table();
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  const { claimsVersion } = claims.update(0);
  const talk = (nowMs: number): void => {
    claims.report(report(a, [], { reading: [0, 3], knows: claimsVersion }), nowMs);
    claims.report(report(b, [], { lost: [[0, a]] }), nowMs);
  };
  pass(claims, 100, claimLimits.unreachableClaimantMs - 100, talk);
  assert.equal(claims.claimant(0), a);
  pass(claims, claimLimits.unreachableClaimantMs, claimLimits.unreachableClaimantMs + 200, talk);
  assert.equal(claims.claimant(0), b);
  assert.deepEqual(claims.update(0).waits, [0]);
  claims.report(report(a, [], { reading: [0, 3], knows: claims.update(0).claimsVersion }), 4000);
  assert.deepEqual(claims.update(0).waits, [0], "it knows, and reads on");
  claims.report(report(a, [], { reading: [3], knows: claims.update(0).claimsVersion }), 4010);
  assert.deepEqual(claims.update(0).waits, []);
});

test("a restarted worker returns its partial blocks; a leaving worker returns everything", () => {
  const claims = table(2);
  for (const worker of [a, b]) claims.report(report(worker), 0);
  assert.deepEqual(
    [claimsOf(claims, a), claimsOf(claims, b)],
    [
      [0, 2],
      [1, 3],
    ],
  );
  claims.report(report(b, [], { arriving: [[0, 70]] }), 10);
  claims.report(report(b, [1], { arriving: [[0, 70]] }), 20);
  claims.report(report(a, [], { session: "another" }), 30);
  assert.equal(claims.claimant(0), b, "it has most of the bytes");
  claims.report(report(b, [], { leaves: true }), 40);
  assert.equal(isThere(claims, b), false);
});

test("a successor table waits until all earlier participants have reported what they read", () => {
  const claims = table();
  const peers = [a, b, c];
  claims.report(report(a, [], { succeeds: true, peers, reading: [7] }), 0);
  claims.report(report(b, [], { succeeds: true, peers, reading: [8] }), 10);
  assert.deepEqual([claims.claimant(7), claims.claimant(8), claims.claimedCount], [a, b, 2]);
  assert.deepEqual(claims.workersToProbe(), [c]);
  const talk = (nowMs: number): void => {
    claims.report(report(a, [], { succeeds: true, peers, reading: [7] }), nowMs);
    claims.report(report(b, [], { succeeds: true, peers, reading: [8] }), nowMs);
  };
  pass(claims, 100, claimLimits.succeedMs - 200, talk);
  assert.equal(claims.claimedCount, 2);
  claims.report(report(c, [], { succeeds: true, peers, reading: [9] }), claimLimits.succeedMs - 150);
  assert.equal(claims.claimant(9), c);
  assert.equal(claims.claimedCount, 4);
});

test("a successor does not wait for dead workers, and its wait is bounded", () => {
  const peers = [a, b, c];
  for (const isGone of [true, false]) {
    const claims = table();
    claims.report(report(a, [], { succeeds: true, peers, reading: [7] }), 0);
    claims.report(report(b, [], { succeeds: true, peers }), 10);
    assert.equal(claims.claimedCount, 1);
    if (isGone) claims.drop(c);
    pass(claims, 100, isGone ? 100 : claimLimits.succeedMs + 100, (nowMs) =>
      claims.report(report(a, [], { reading: [7] }), nowMs),
    );
    assert.ok(claims.claimedCount > 1, `${isGone ? "gone" : "silent"}`);
  }
});

test("a table that is created while the worker list changes waits longer for participants of an earlier one", () => {
  const claims = new PromptTable({
    blockCount,
    blockSizeBytes: 100,
    limits: claimLimits,
    nowMs: 0,
    expected: 3,
    isUnsettled: true,
    rankOf: (worker) => worker,
  });
  const talk = (nowMs: number): void => claims.report(report(a), nowMs);
  pass(claims, 0, claimLimits.unsettledMs - 100, talk);
  assert.equal(claims.claimedCount, 0);
  pass(claims, claimLimits.unsettledMs, claimLimits.unsettledMs + 100, talk);
  assert.ok(claims.claimedCount > 0);
});

test("awaited blocks are claimed first", () => {
  const claims = table();
  for (const worker of [a, b]) claims.report(report(worker), 0);
  claims.report(report(c, [], { wanted: [33] }), 0);
  assert.notEqual(claims.claimant(33), undefined);
});

test("a view that receives all updates knows every claimant, however the updates are split", () => {
  const seed = testSeed();
  const random = new Random(seed);
  const claims = table();
  const view = new ClaimView(c);
  const held = new Map([a, b, c].map((worker) => [worker, new Set<number>()]));
  for (let nowMs = 0; nowMs < 40_000; nowMs += random.between(1, 100)) {
    const worker = random.pick([a, b, c]);
    const mine = held.get(worker) ?? assert.fail();
    for (let block = 0; block < blockCount; block++) {
      const claimant = claims.claimant(block);
      if ((claimant === worker || (claimant !== undefined && held.get(claimant)?.has(block))) && random.chance(0.3))
        mine.add(block);
    }
    // No worker dies towards the end, because one that has just died has no blocks yet.
    if (nowMs < 30_000 && random.chance(0.02)) {
      claims.drop(worker);
      mine.clear();
    }
    claims.report(report(worker, [...mine]), nowMs);
    if (random.chance(0.4)) view.learn("t", claims.update(view.claimsVersion));
    assert.ok(claims.claimedCount <= 4, `seed ${seed}: ${claims.claimedCount} claims at once`);
  }
  view.learn("t", claims.update(view.claimsVersion));
  for (let block = 0; block < blockCount; block++) {
    const claimant = claims.claimant(block);
    if (claimant !== undefined) assert.equal(view.claimant(block), claimant, `seed ${seed}: block ${block}`);
  }
  assert.ok(
    [a, b, c].every((worker) => (held.get(worker)?.size ?? 0) > blockCount / 2),
    `seed ${seed}: the load stands still`,
  );
});

test("claims have the size of the pacer's window, and the other workers receive that window", () => {
  const claims = table(2);
  claims.report(report(a, [], { window: { claims: 2, run: 4 } }), 0);
  pass(claims, 100, 100, (nowMs) => claims.report(report(a, [], { window: { claims: 2, run: 4 } }), nowMs));
  claims.report(report(b, [], { window: { claims: 9, run: 1 } }), 110);
  assert.deepEqual(claims.update(0).claims, [
    [0, 4, a],
    [4, 4, b],
  ]);
  assert.deepEqual(claims.update(0).pacer, { worker: a, claims: 2, run: 4 });
});

test("blocks that are missing from earlier files count against the window, but not for awaited blocks", () => {
  const claims = table(2);
  const queued = (before: number, more = {}): Partial<ClaimReport> => ({ queue: { before, after: 0 }, ...more });
  claims.report(report(a, [], queued(10)), 0);
  claims.report(report(b, [], queued(12)), 0);
  assert.equal(claims.claimedCount, 0);
  claims.report(report(a, [], queued(3)), 10);
  assert.equal(claims.claimedCount, 1);
  claims.report(report(b, [], queued(12, { wanted: [20] })), 20);
  assert.notEqual(claims.claimant(20), undefined);
  claims.report(report(b), 30);
  assert.equal(claims.claimedCount, 4, "a worker that reports no queue is not kept waiting");
});

test("workers that join after the first claims feed each other behind the ring", () => {
  const claims = table(1);
  claims.report(report(b), 0);
  for (const worker of [c, a]) claims.report(report(worker), 10);
  assert.deepEqual([claims.plan.ring, claims.plan.tail], [[b], [c, a]]);
  const view = new ClaimView(a);
  view.learn("t", claims.update(0));
  assert.deepEqual(view.route(0), [c, b]);
});

test("an out-of-order report removes nothing", () => {
  const claims = table();
  const old = report(a);
  for (const worker of [a, b, c]) claims.report(report(worker), 0);
  claims.report(report(a, [0]), 10);
  claims.report(old, 20);
  assert.equal(claims.claimant(0), a);
  assert.equal([...claims.participants()].find(({ worker }) => worker === a)?.have.count, 1);
});

test("a report that the network delayed makes no worker slow, but one that was made late does", () => {
  for (const isHeldUp of [true, false]) {
    const claims = table();
    // Five blocks a second; between 1 and 2 s no report of b arrives.
    const reportAt = (worker: WorkerId, gotMs: number, madeMs: number, nowMs: number): void => {
      const have = Array.from({ length: Math.floor(gotMs / 200) }, (_, i) => i);
      claims.report(report(worker, have, { madeMs }), nowMs);
    };
    for (let nowMs = 0; nowMs <= 2000; nowMs += 100) {
      for (const worker of [a, b, c]) if (worker !== b || nowMs <= 1000) reportAt(worker, nowMs, nowMs, nowMs);
    }
    reportAt(b, 1100, isHeldUp ? 1100 : 2000, 2000);
    assert.deepEqual(claims.plan.ring, isHeldUp ? [a, b, c] : [a, c]);
  }
});

test("the rest of a slow worker's run moves to one worker", () => {
  const claims = table();
  const window = { claims: 3, run: 8 };
  for (const worker of [a, b, c]) claims.report(report(worker, [], { window }), 0);
  const run = claimsOf(claims, b);
  assert.equal(run.length, 8);
  // Five blocks a second, from the runs of a and c; b gets nothing.
  const arriving = [...claimsOf(claims, a), ...claimsOf(claims, c)];
  for (let nowMs = 100; nowMs <= 3000; nowMs += 100) {
    const have = arriving.slice(0, Math.floor(nowMs / 200));
    for (const worker of [a, b, c]) claims.report(report(worker, worker === b ? [] : have, { window }), nowMs);
  }
  const owners = new Set(run.map((block) => claims.claimant(block)));
  assert.ok(owners.size === 1 && !owners.has(b), [...owners].join());
});

test("the table of a queued file waits longer for the workers of a large load, but not for ever", () => {
  const claims = table(1000);
  const queued = { queue: { before: 1, after: 0 }, expects: 1000 };
  pass(claims, 0, 1000, (nowMs) => claims.report(report(a, [], queued), nowMs));
  assert.equal(claims.claimedCount, 0);
  pass(claims, 1100, 1300, (nowMs) => claims.report(report(a, [], queued), nowMs));
  assert.ok(claims.claimedCount > 0);
});

test("a worker that leaves remains the source of its blocks until it fails to deliver, dies or returns", () => {
  const endings: ((claims: PromptTable) => void)[] = [
    (claims) => claims.report(report(b, [20], { lost: [[21, a]] }), 50),
    (claims) => claims.drop(a),
    (claims) => claims.report(report(a, [], { session: "next" }), 50),
  ];
  for (const end of endings) {
    const claims = table(3);
    const reading = [30, 31, 32, 33, 35];
    const window = { claims: 4, run: 2 };
    claims.report(report(a, [20, 21, 22], { reading: [...reading, 38], window }), 0);
    claims.report(report(b, [20], { window }), 10);
    for (const nowMs of [20, 30]) claims.report(report(a, [20, 21, 22], { reading, leaves: true }), nowMs);
    assert.deepEqual(claimsOf(claims, a), [21, 22, ...reading]);
    claims.report(report(b, [20], { lost: [[31, a]], window }), 40);
    assert.deepEqual(claimsOf(claims, a), [21, 22, 30, 33, 35], "only one run has failed");
    end(claims);
    assert.deepEqual([claimsOf(claims, a), claims.claimedCount], [[], 0]);
  }
});

test("a late report of a session that has left gets no claim, and takes none from the next session", () => {
  const claims = table(1);
  claims.report(report(a), 0);
  claims.report(report(a, [], { leaves: true }), 10);
  claims.report(report(a), 20);
  assert.deepEqual([claims.participantCount, claims.claimedCount], [0, 0]);
  claims.report(report(a, [], { session: "next" }), 30);
  claims.report(report(a, [], { leaves: true }), 40);
  assert.deepEqual([claims.participantCount, claims.claimedCount], [1, 4]);
});

for (const [name, isBehind] of [
  ["a slow worker that was silent loses the last claims, for which the others wait", true],
  ["a worker that was silent keeps the last claims if only the origin is slow with them", false],
] as const) {
  test(name, () => {
    const claims = table();
    for (const worker of [a, b, c]) claims.report(report(worker), 0);
    const own = claimsOf(claims, c);
    assert.ok(own.length > 0);
    const rest = Array.from({ length: blockCount }, (_, block) => block).filter((block) => !own.includes(block));
    for (let ms = 200; ms <= 8000; ms += 200) {
      const arriving = own.map((block): [number, number] => [block, ms / 200]);
      for (const worker of [a, b]) claims.report(report(worker, rest, { arriving }), ms);
      if (ms >= 2400) claims.report(report(c, isBehind ? [] : rest, { reading: own, arriving }), ms);
    }
    assert.deepEqual([claimsOf(claims, c), claims.plan.ring], isBehind ? [[], [a, b]] : [own, [a, b, c]]);
  });
}

test("the only participant may choose its blocks, and a second gets none until the first has stopped", () => {
  const claims = table();
  claims.report(report(a, [], { alone: "asks" }), 0);
  assert.equal(claims.update(0).isAlone, true);
  claims.report(report(a, [], { alone: "reads", reading: [0, 1] }), 1);
  claims.report(report(b, [], { alone: "asks", wanted: [9] }), 2);
  claims.report(report(c), 3);
  assert.deepEqual([claims.update(0).isAlone, claimsOf(claims, a), claimsOf(claims, b)], [undefined, [0, 1, 9], []]);
  claims.report(report(a, [0, 1, 9], { reading: [2] }), 4);
  assert.equal(claims.claimant(2), a);
  assert.ok(claimsOf(claims, b).length > 0);
});

test("a silent participant with a head start does not hold up the others", () => {
  const claims = table(2);
  claims.report(report(a, [], { alone: "reads", reading: [0] }), 0);
  for (let ms = 0; ms <= claimLimits.quietMs + 200; ms += 100) claims.report(report(b), ms);
  assert.ok(claimsOf(claims, b).length > 0);
});

test("the only participant gets the blocks that a worker which has left does not deliver", () => {
  const claims = table();
  claims.report(report(a, [], { alone: "asks" }), 0);
  claims.report(report(a, [0, 1, 2], { alone: "reads" }), 1);
  claims.report(report(a, [0, 1, 2], { leaves: true }), 2);
  claims.report(report(b, [], { alone: "asks" }), 3);
  assert.deepEqual([claims.update(0).isAlone, claimsOf(claims, a)], [true, [0, 1, 2]]);
  // The first loss frees all three, but the participant still knows their old claimant.
  for (const block of [0, 1]) claims.report(report(b, [], { alone: "reads", lost: [[block, a]] }), 4);
  assert.deepEqual(claimsOf(claims, b), [0, 1]);
  // A block that it could not read itself does not come straight back.
  claims.report(report(b, [], { alone: "reads", lost: [[0, b]] }), 5);
  assert.deepEqual(claimsOf(claims, b), [1]);
});

test("a finished worker that has freed the file is waited for once, not for each block", () => {
  const claims = table(2);
  const all = Array.from({ length: blockCount }, (_, block) => block);
  claims.report(report(a, all, { done: true }), 0);
  for (let ms = 0; ms <= claimLimits.unreachableClaimantMs; ms += 100) {
    assert.deepEqual(claimsOf(claims, a), all);
    claims.report(report(b, [], { lost: [[0, a]] }), ms);
  }
  assert.deepEqual([claimsOf(claims, a), claims.claimant(0)], [[], b]);
});
