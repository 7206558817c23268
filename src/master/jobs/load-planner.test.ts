import assert from "node:assert/strict";
import { test } from "node:test";
import { type HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { BlockMap } from "../workers/block-map.ts";
import { LoadPlanner, type PlannedWorker } from "./load-planner.ts";

const blockSizeBytes = 100;
const file = (inode: number, sizeBytes: number): FileDescriptor =>
  ({
    id: `${inode}-1` as FileVersionId,
    inodeId: inode as InodeId,
    contentVersion: 1,
    sizeBytes,
    blockSizeBytes,
  }) as FileDescriptor;
const worker = (id: string, more: Partial<PlannedWorker> = {}): PlannedWorker => ({
  id: id as WorkerId,
  place: "c/r/z/h" as Place,
  capacityBytes: 1000,
  ...more,
});

function planner(
  to: string,
  live: readonly PlannedWorker[],
  files: readonly FileDescriptor[],
  held: Readonly<Record<string, readonly FileDescriptor[]>> = {},
): LoadPlanner {
  const blockMap = new BlockMap({ isKnown: () => true });
  for (const [id, all] of Object.entries(held)) {
    blockMap.addWorker(id as WorkerId);
    for (const { id: version, sizeBytes } of all) {
      const blockCount = Math.ceil(sizeBytes / blockSizeBytes);
      blockMap.report(id as WorkerId, { id: version, blockCount, complete: true, originBytes: 0 });
    }
  }
  const made = new LoadPlanner({ path: "/m" as Path, to, live, blockMap });
  for (const one of files) made.add(one);
  return made;
}

function problemsOf(made: LoadPlanner): { readonly plan: LoadPlan; readonly code: string | undefined } {
  const plan = made.finish();
  try {
    made.refuseProblems(plan);
    return { plan, code: undefined };
  } catch (error) {
    assert.ok(isHeadpondError(error));
    return { plan, code: (error as HeadpondError).code };
  }
}

test("a load that does not fit beside pinned or open files says so in its plan, with the figures", () => {
  const files = [file(1, 300), file(2, 400)];
  const { plan, code } = problemsOf(planner("all", [worker("w1", { keptBytes: 400 }), worker("w2")], files));
  assert.equal(code, "no-space");
  assert.equal(plan.problems.length, 1);
  assert.match(plan.problems[0] ?? "", /^worker w1 .* of which 400 B are pinned or in use, the load takes 700 B/);
});

test("a load that fits on none of many workers is refused with a short message, and its plan lists all", () => {
  const live = Array.from({ length: 100 }, (_, i) => worker(`w${i}`));
  const made = planner("all", live, [file(1, 2000)]);
  const plan = made.finish();
  assert.equal(plan.problems.length, 100);
  assert.throws(() => made.refuseProblems(plan), { code: "no-space", message: /^.{0,600}; and 97 more, which/ });
});

test("a path without files says so, and that there are objects which were left out", () => {
  const made = planner("all", [worker("w1")], []);
  const { problems, inexpressible } = made.finish(3);
  assert.deepEqual(problems, [
    "there is no file at or below /m, 3 objects there are left out: the leader's log says why",
  ]);
  assert.equal(inexpressible, 3);
  assert.deepEqual(planner("all", [worker("w1")], []).finish().problems, ["there is no file at or below /m"]);
});

test("the load's own protected files do not count against its space", () => {
  const files = [file(1, 300), file(2, 400)];
  const made = planner("all", [worker("w1", { keptBytes: 600 })], files, { w1: [files[0] as FileDescriptor] });
  assert.equal(problemsOf(made).code, undefined, "of 600 that are kept 300 may be of the load: 700 + 300 fit");
});

test("a model that is cached needs no space, even when the capacity has shrunk below it", () => {
  const files = [file(1, 3000), file(2, 4000)];
  assert.equal(problemsOf(planner("all", [worker("w1", { fileBytesMax: 10 })], files, { w1: files })).code, undefined);
  assert.equal(problemsOf(planner("all", [worker("w1")], files, { w1: files.slice(1) })).code, "no-space");
});

test("space reserved by running jobs counts, but not twice for the same files", () => {
  const files = [file(1, 600)];
  const promised = new Map([
    ["1-1", 600],
    ["9-1", 300],
  ]);
  const promisedBytes = (except: ReadonlySet<string>): number => {
    return [...promised].reduce((sum, [id, bytes]) => sum + (except.has(id) ? 0 : bytes), 0);
  };
  assert.equal(problemsOf(planner("all", [worker("w1", { promisedBytes })], files)).code, undefined);
  promised.set("8-1", 200);
  const { plan, code } = problemsOf(planner("all", [worker("w1", { promisedBytes })], files));
  assert.equal(code, "no-space");
  assert.match(plan.problems[0] ?? "", /500 B are reserved by running jobs/);
});

test("for a count of workers, those with space are chosen first, then those that cache the most", () => {
  const files = [file(1, 300), file(2, 300)];
  const live = [worker("w1", { keptBytes: 900 }), worker("w2"), worker("w3"), worker("w4")];
  const { plan } = problemsOf(planner("2", live, files, { w4: [files[0] as FileDescriptor] }));
  assert.deepEqual(plan.workers, ["w2", "w4"]);
  assert.deepEqual(plan.problems, []);
});

test("workers can be named, and one that is not live is reported", () => {
  const files = [file(1, 300)];
  assert.deepEqual(
    problemsOf(planner("worker=w2|w1", [worker("w1"), worker("w2"), worker("w3")], files)).plan.workers,
    ["w1", "w2"],
  );
  const { plan, code } = problemsOf(planner("worker=w1|w7|w8", [worker("w1")], files));
  assert.equal(code, "unavailable");
  assert.deepEqual(plan.problems, ["w7, w8 are not live"]);
});

test("a file that fits into none of a worker's cache directories does not fit, whatever they have together", () => {
  const workers = [worker("w1", { fileBytesMax: 500 }), worker("w2", { fileBytesMax: 700 })];
  const files = [file(1, 100), file(2, 600)];
  const all = planner("all", workers, files);
  const plan = all.finish();
  assert.match(plan.problems.join(), /^[^,]*600 B.*largest cache directory of worker w1 500 B/);
  assert.throws(() => all.refuseProblems(plan), { code: "no-space" });
  assert.deepEqual(planner("1", workers, files).finish().workers, ["w2"]);
});

test("a load does not wait for workers in a location that has none, except for the first ones", () => {
  const mistyped = planner("cloud=aws", [worker("w1")], [file(1, 10)]);
  assert.throws(() => mistyped.refuseProblems(mistyped.finish()), { code: "unavailable", retryable: false });
  const early = planner("cloud=aws", [], [file(1, 10)]);
  assert.throws(() => early.refuseProblems(early.finish()), { code: "unavailable", retryable: true });
});

test("a load onto any one worker avoids a stalled drive, but moves nothing that is cached there", () => {
  const files = [file(1, 300)];
  const live = [worker("w1", { capacityBytes: 2000, hasStalledDrive: true }), worker("w2")];
  const chosen = (held = {}): string => JSON.stringify(planner("1", live, files, held).finish().workers);
  assert.match(chosen(), /"w2"/);
  assert.match(chosen({ w1: files }), /"w1"/);
});
