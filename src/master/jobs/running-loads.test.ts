import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import type { JobDocument } from "../state/job-document.ts";
import type { JobRun } from "./run.ts";
import { RunningLoads } from "./running-loads.ts";

test("no load queues behind one that waits for its budget", () => {
  const loads = new RunningLoads({ runningMax: 1, runningPerStore: 1, stalledMax: 1 });
  const plan = { bytes: 1, cachedBytes: 0, workers: ["w1"] };
  const jobs = ["/spent/a", "/other/b", "/other/c"].map((path, id) =>
    loads.add({ id, files: [], document: { path, priority: 5, plan } } as unknown as JobRun, "s3://b", 0),
  );
  const queued = (): boolean[] => {
    loads.admit();
    return jobs.map(({ isQueued }) => isQueued);
  };
  assert.deepEqual(queued(), [false, true, true]);
  loads.updateBlocked((path) => path.startsWith("/spent/"), 0);
  assert.deepEqual(queued(), [false, false, true]);
});

test("a limited number of loads that receive nothing leave their places to others", () => {
  const loads = new RunningLoads({ runningMax: 2, runningPerStore: 1, stalledMax: 1 });
  const plan = { bytes: 9, cachedBytes: 0, workers: ["w1"] };
  const runs = [0, 1, 2, 3].map((id) => ({
    id,
    files: [],
    bytesDone: 0,
    document: { path: `/m/${id}`, priority: 5, plan },
  }));
  const jobs = runs.map((run) => loads.add(run as unknown as JobRun, "s3://b", 0));
  const runningAt = (nowMs: number): number => {
    loads.updateBlocked(() => false, nowMs);
    loads.admit();
    return jobs.filter(({ isQueued }) => !isQueued).length;
  };
  assert.deepEqual([runningAt(0), runningAt(9000)], [2, 2]);
  for (const run of runs.slice(0, 2)) run.bytesDone++;
  assert.deepEqual([runningAt(18_000), runningAt(28_000), runningAt(99_000)], [2, 3, 3]);
});

/** Adds jobs of different paths in this order, and returns the names of those that run once the first has ended. */
function admitted(runningMax: number, documents: readonly Partial<JobDocument>[]): string {
  const loads = new RunningLoads({ runningMax, runningPerStore: 1, stalledMax: 1 });
  const plan = { bytes: 1, cachedBytes: 0, workers: ["w1"] };
  for (const [id, given] of documents.entries()) {
    const document = { path: `/m/${id}`, to: "all", priority: 5, plan, ...given };
    loads.add({ id, files: [], document } as unknown as JobRun, "s3://b", 0);
    loads.admit();
  }
  loads.delete(0 as JobId);
  loads.admit();
  return [...loads.values()].flatMap(({ run, isQueued }) => (isQueued ? [] : run.id)).join();
}

test("a start queues behind no prefetch, and a prefetch still runs beside any number of starts", () => {
  const [start, prefetch] = [{ isStart: true, priority: 0 }, { priority: 9 }];
  assert.equal(admitted(2, [prefetch, prefetch, prefetch, prefetch, start, start, start]), "1,4,5");
  assert.equal(admitted(2, [start, start, start, start, prefetch, prefetch]), "1,2,4");
});

test("a free place goes to the team with the fewest loads, also if the other's starts have priority 9", () => {
  const a = { isStart: true, team: "a", priority: 9 };
  const b = { isStart: true, team: "b" };
  assert.equal(admitted(4, [a, a, a, a, a, a, b, b, b]), "1,2,3,6");
  assert.equal(admitted(4, [b, a, a, a, a, a, b, b, b]), "1,2,3,6");
  assert.equal(admitted(4, [a, a, a, b, a, a, b, b]), "1,2,3,6");
});

test("a start does not queue on a worker that loads no other start", () => {
  const on = (worker: string, isStart = true) =>
    ({ isStart, plan: { bytes: 1, cachedBytes: 0, workers: [worker] } }) as unknown as JobDocument;
  assert.equal(admitted(1, [on("a"), on("a"), on("a"), on("b", false), on("b"), on("b"), on("c", false)]), "1,3,4");
});
