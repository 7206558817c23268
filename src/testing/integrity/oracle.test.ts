import assert from "node:assert/strict";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { type ByteRange, contentOf, observe, rangeBytesMin } from "./contents.ts";
import { type Change, type Damage, type History, judge, type Read } from "./oracle.ts";
import { findGrowth } from "./resource-use.ts";

const sizeBytes = 1000;
const whole = { start: 0, end: sizeBytes };
const part = { start: 403, end: 601 };
const flippedAt = 500;

const bytesOf = (version: number, range = whole, file = 7): Buffer => contentOf({ file, version }, range);

function flipped(version: number, range = whole, at = flippedAt): Buffer {
  const bytes = bytesOf(version, range);
  bytes.writeUInt8(bytes.readUInt8(at - range.start) ^ 1, at - range.start);
  return bytes;
}

function change(version: number, beganMs: number, endedMs: number, more: Partial<Change> = {}): Change {
  return { file: 7, version, sizeBytes, by: "test", outcome: "done", beganMs, endedMs, ...more };
}

function damage(kind: Damage["kind"], more: Partial<Damage> = {}): Damage {
  return {
    kind,
    worker: 0,
    file: 7,
    version: 1,
    range: { start: flippedAt, end: flippedAt + 1 },
    beganMs: 5,
    endedMs: 6,
    ...more,
  };
}

type Case = Partial<History> & {
  readonly range?: ByteRange;
  readonly access?: Read["access"];
  readonly leasedMs?: number;
  readonly isStrict?: boolean;
  readonly hasDigest?: boolean;
};

/** Judges a read from 10 to 20 ms. Unless `changes` is given, version 1 is the only one. */
function verdictOf(bytes: Buffer | "absent", given: Case = {}): string {
  const { range, access = "served", leasedMs, isStrict = false, hasDigest = true } = given;
  const result = bytes === "absent" ? bytes : observe(bytes, range?.start ?? 0);
  const read: Read = { file: 7, surface: "test", worker: 0, beganMs: 10, endedMs: 20, range, access, leasedMs, result };
  const history = { changes: [change(1, 0, 1)], damages: [], wipes: [], restarts: [], ...given };
  const verdict = judge(read, history, { isStrict, hasDigest: () => hasDigest });
  return verdict.kind === "excused" ? verdict.excuse : verdict.kind;
}

test("the shortest range identifies its file and version at any alignment, also with any one byte altered", () => {
  for (let start = 0; start < 32; start++) {
    const range = { start, end: start + rangeBytesMin };
    assert.deepEqual(bytesOf(3, range), bytesOf(3).subarray(range.start, range.end));
    for (let at = range.start; at < range.end; at++) {
      const expected = {
        stamp: { file: 7, version: 3 },
        lengthBytes: rangeBytesMin,
        wrong: [{ start: at, end: at + 1 }],
      };
      assert.deepEqual(observe(flipped(3, range, at), start), expected);
    }
  }
});

test("misplaced bytes say where they belong", () => {
  const mixed = Buffer.concat([bytesOf(1, { start: 0, end: 512 }), bytesOf(2, { start: 640, end: 800 })]);
  assert.deepEqual(observe(mixed, 0).foreign, { file: 7, version: 2, offset: 656 });
});

test("a read must have exactly the requested bytes of one version of its file", () => {
  const changes = [change(1, 0, 1), change(2, 12, 14)];
  assert.equal(verdictOf(bytesOf(1)), "right");
  assert.equal(verdictOf(bytesOf(1, part), { range: part }), "right");
  assert.equal(verdictOf(bytesOf(1, { start: 900, end: 1000 }), { range: { start: 900, end: 5000 } }), "right");
  for (const wrong of [
    flipped(1),
    bytesOf(1, whole, 8),
    bytesOf(9),
    bytesOf(1, { start: 0, end: 999 }),
    bytesOf(1, { start: 0, end: 1001 }),
    bytesOf(1, { start: 16, end: 1016 }),
    Buffer.concat([bytesOf(1, { start: 0, end: 512 }), bytesOf(2, { start: 512, end: 1000 })]),
    Buffer.alloc(sizeBytes),
    Buffer.alloc(0),
  ]) {
    assert.equal(verdictOf(wrong, { changes }), "violation");
  }
});

test("a version is current from when its write begins until a later write has been acknowledged", () => {
  const verdicts = (second: Change): string[] =>
    [1, 2].map((version) => verdictOf(bytesOf(version), { changes: [change(1, 0, 3), second] }));
  assert.deepEqual(verdicts(change(2, 4, 9)), ["violation", "right"], "before the read");
  assert.deepEqual(verdicts(change(2, 4, 11)), ["right", "right"], "during the read");
  assert.deepEqual(verdicts(change(2, 21, 22)), ["right", "violation"], "after the read");
  assert.deepEqual(verdicts(change(2, 2, 9)), ["right", "right"], "either of two concurrent writes may win");
  assert.deepEqual(verdicts(change(2, 4, 9, { outcome: "refused" })), ["right", "violation"]);
  assert.deepEqual(verdicts(change(2, 4, 9, { outcome: "unknown" })), ["right", "right"]);
  const late = [change(1, 0, 1, { outcome: "unknown" }), change(2, 4, 9)];
  assert.equal(verdictOf(bytesOf(1), { changes: late }), "right", "an unknown outcome may take effect later");
});

test("a file is absent only while a delete is current, and a deleted file is not served", () => {
  const deleted = [change(1, 0, 1), change(2, 2, 3, { sizeBytes: undefined })];
  assert.equal(verdictOf("absent"), "violation");
  assert.equal(verdictOf("absent", { changes: deleted }), "right");
  assert.equal(verdictOf(bytesOf(1), { changes: deleted }), "violation");
  assert.equal(verdictOf("absent", { changes: [...deleted, change(3, 4, 5)] }), "violation");
});

test("a damaged transfer excuses only a partial read or a file without a digest, and nothing in strict mode", () => {
  const damages = [damage("origin-transfer")];
  assert.equal(verdictOf(flipped(1), { damages }), "violation");
  assert.equal(verdictOf(flipped(1), { damages, range: { start: 0, end: 5000 } }), "violation");
  assert.equal(verdictOf(flipped(1), { damages, hasDigest: false }), "no published digest");
  assert.equal(verdictOf(flipped(1, part), { damages, range: part }), "part of a cold file");
  assert.equal(verdictOf(flipped(1, part), { damages, range: part, isStrict: true }), "violation");
});

test("a whole read of a mount counts as partial only if its worker restarts during the read", () => {
  const given = { damages: [damage("origin-transfer")], access: "mounted" } as const;
  const restarts = [{ worker: 0, beganMs: 12, endedMs: 15 }];
  assert.equal(verdictOf(flipped(1), given), "violation");
  assert.equal(verdictOf(flipped(1), { ...given, restarts }), "part of a cold file");
  assert.equal(verdictOf(flipped(1), { ...given, restarts, access: "served" }), "violation");
});

test("an excuse covers only the damaged bytes of the damaged version, from the time of the damage", () => {
  const excused = (more: Partial<Damage>, bytes = flipped(1)): string =>
    verdictOf(bytes, { damages: [damage("silent", more)] });
  assert.equal(excused({}), "silent damage to a verified block");
  assert.equal(excused({}, flipped(1, whole, flippedAt + 1)), "violation");
  assert.equal(excused({}, flipped(1).fill(255, 900, 901)), "violation");
  assert.equal(excused({ version: 2 }), "violation");
  assert.equal(excused({ file: 8 }), "violation");
  assert.equal(excused({ beganMs: 21, endedMs: 22 }), "violation");
  const changes = [change(1, 0, 1), change(2, 2, 3)];
  assert.equal(verdictOf(flipped(1), { changes, damages: [damage("silent")] }), "violation", "it is still stale");
});

test("damage on a disk before a read is excused only if it is silent and the options are the defaults", () => {
  for (const access of ["served", "mounted", "direct"] as const) {
    assert.equal(verdictOf(flipped(1), { access, damages: [damage("disk")] }), "violation");
    assert.equal(verdictOf(flipped(1), { access, damages: [damage("silent")], isStrict: true }), "violation");
  }
  assert.equal(verdictOf("absent", { access: "direct", wipes: [{ worker: 0, beganMs: 5, endedMs: 6 }] }), "violation");
});

test("a restarted worker has no excuse for earlier silent damage", () => {
  const damages = [damage("silent")];
  const verdictAfter = (worker: number, beganMs: number): string =>
    verdictOf(flipped(1), { damages, restarts: [{ worker, beganMs, endedMs: beganMs + 1 }] });
  assert.equal(verdictAfter(0, 7), "violation");
  assert.equal(verdictAfter(0, 2), "silent damage to a verified block");
  assert.equal(verdictAfter(1, 7), "silent damage to a verified block");
});

test("in strict mode, damage during a read excuses only a program that reads the file directly", () => {
  const during = { beganMs: 12, endedMs: 13 };
  const damages = [damage("disk", during)];
  const direct = { isStrict: true, access: "direct" } as const;
  assert.equal(verdictOf(flipped(1), { damages }), "damage while the block was sent");
  assert.equal(verdictOf(flipped(1), { damages, isStrict: true }), "violation");
  assert.equal(verdictOf(flipped(1), { damages, ...direct }), "damage under a direct reader");
  assert.equal(verdictOf(flipped(1), { damages, ...direct, leasedMs: 15 }), "violation", "damaged before the lease");
  assert.equal(verdictOf(flipped(1), { damages, isStrict: true, access: "mounted" }), "violation");
  const truncation = [damage("disk", { ...during, range: { start: 0, end: Number.POSITIVE_INFINITY } })];
  assert.equal(verdictOf(Buffer.alloc(0), { damages: truncation, ...direct }), "damage under a direct reader");
  assert.equal(verdictOf("absent", { wipes: [{ worker: 0, ...during }], ...direct }), "damage under a direct reader");
  assert.equal(verdictOf("absent", { wipes: [{ worker: 1, ...during }], ...direct }), "violation");
});

test("steady growth is a leak, and warming up or a peak is not", () => {
  const level = { descriptors: 50, liveBytes: 40 * MiB, residentBytes: 90 * MiB };
  const growthOf = (...counts: number[]) => findGrowth(counts.map((descriptors) => ({ ...level, descriptors })));
  assert.equal(growthOf(20, 80, 82), undefined);
  assert.equal(growthOf(20, 60, 80, 75, 200, 78), undefined);
  assert.equal(growthOf(162, 157, 148, 148, 162, 168), undefined, "it has only returned to an earlier level");
  assert.match(growthOf(20, 40, 60, 80, 100, 120) ?? "", /^descriptors keep growing/);
  const heaps = [40, 60, 80].map((mib) => ({ ...level, liveBytes: mib * MiB }));
  assert.match(findGrowth(heaps) ?? "", /^liveBytes keep growing/);
});
