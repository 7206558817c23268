import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId } from "../../base/ids.ts";
import type { JobDocument } from "../state/job-document.ts";
import type { JobRun } from "./run.ts";
import { RunningLoads } from "./running-loads.ts";

test("no load queues behind one that waits for its budget", () => {
  const loads = new RunningLoads({ runningMax: 1, runningPerStore: 1 });
  const plan = { bytes: 1, cachedBytes: 0, workers: ["w1"] };
  const jobs = ["/spent/a", "/other/b", "/other/c"].map((path, id) =>
    loads.add({ id, files: [], document: { path, priority: 5, plan } } as unknown as JobRun, "s3://b", 0),
  );
  const queued = (): boolean[] => {
    loads.admit();
    return jobs.map(({ isQueued }) => isQueued);
  };
  assert.deepEqual(queued(), [false, true, true]);
  loads.updateBlocked((path) => path.startsWith("/spent/"));
  assert.deepEqual(queued(), [false, false, true]);
});

/** Adds jobs of different paths in this order, and returns the names of those that run once the first has ended. */
function admitted(runningMax: number, documents: readonly Partial<JobDocument>[]): string {
  const loads = new RunningLoads({ runningMax, runningPerStore: 1 });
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
