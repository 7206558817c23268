import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, JobId, MountId, WorkerId } from "../../base/ids.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { JobSeed } from "../state/job-document.ts";
import { TimeSlices } from "../state/time-slices.ts";
import { BlockMap } from "../workers/block-map.ts";
import { JobPlanner, type JobPlannerDependencies } from "./planner.ts";

const sizeBytes = 600;

function fileAt(path: Path): FileDescriptor {
  const inodeId = path.length as InodeId;
  return {
    id: `${inodeId}-1` as FileVersionId,
    inodeId,
    contentVersion: 1,
    path,
    sizeBytes,
    blockSizeBytes: 4096,
    mountId: 1 as MountId,
    key: path.slice(1),
    etag: "e",
    modifiedMs: 1,
    pinned: false,
  };
}

function seedOf(path: string): JobSeed {
  const named = { format: 1, kind: "load", path: parsePath(path), to: "all" } as const;
  return { ...named, priority: 5, pin: false, state: "planning" };
}

test("an accepted plan counts before its job is durable, and no longer if journaling the job fails", async () => {
  const clock = new ManualClock();
  const durable: PromiseWithResolvers<void>[] = [];
  const running: FileDescriptor[] = [];
  const planner = new JobPlanner(
    {
      proposer: {
        nowMs: () => 1,
        propose: async () => {
          const gate = Promise.withResolvers<void>();
          durable.push(gate);
          await gate.promise;
          return {};
        },
      },
      files: { collect: async (path: Path) => [fileAt(path)], leftOutBelow: () => 0 },
      rootsOf: () => new Set(),
      registry: {
        live: () => [
          { id: "w1" as WorkerId, address: { place: "a/b/c/d" }, capacityBytes: 1000, keptBytes: 0, problems: [] },
        ],
      },
      blockMap: new BlockMap({ isKnown: () => true }),
      orders: { settled: Promise.resolve() },
      slices: new TimeSlices({ clock }),
      promisedFiles: () => running,
    } as unknown as JobPlannerDependencies,
    10,
  );
  const { signal } = new AbortController();
  const signals = { stopping: signal, cancelling: signal };
  const begin = (_document: unknown, files: readonly FileDescriptor[]): void => void running.push(...files);
  const untilProposed = async (count: number): Promise<void> => {
    while (durable.length < count) await new Promise((resolve) => setImmediate(resolve));
  };

  const first = planner.make(1 as JobId, seedOf("/m/one"), signals, begin);
  await untilProposed(1);
  const second = planner.make(2 as JobId, seedOf("/m/three"), signals, begin);
  await untilProposed(2);
  durable[1]?.resolve();
  const refused = await second;
  assert.ok(!refused.ok && isHeadpondError(refused.error, "no-space"));
  // The journal does not take the first one: it does not take any space.
  durable[0]?.reject(new Error("the disk is gone"));
  await untilProposed(3);
  durable[2]?.reject(new Error("the disk is gone"));
  await assert.rejects(first);

  const third = planner.make(3 as JobId, seedOf("/m/three"), signals, begin);
  await untilProposed(4);
  durable[3]?.resolve();
  assert.ok((await third).ok);
  const { problems } = await planner.preview({ path: parsePath("/m/fourth"), to: "all" }, signal);
  assert.match(problems.join(), /600 B are reserved by running jobs/);
});
