import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, JobId, WorkerId } from "../../base/ids.ts";
import { aheadOfReaderPriority, loadPriority } from "../../base/urgency.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { ClaimSession } from "../claims/session.ts";
import { claimLimits } from "../claims/table.ts";
import { ClaimView } from "../claims/view.ts";
import { type FileRequest, type ScheduledFile, Scheduler, schedulerLimits } from "./scheduler.ts";

class TestFile implements ScheduledFile {
  readonly descriptor: FileDescriptor;
  readonly blockCount: number;
  readonly blocks = new Set<number>();

  constructor(path: string, blockCount: number, mountId = 1) {
    this.descriptor = { path, mountId, sizeBytes: blockCount, blockSizeBytes: 1 } as FileDescriptor;
    this.blockCount = blockCount;
  }

  get heldBytes(): number {
    return this.blocks.size;
  }

  get isFull(): boolean {
    return this.blocks.size === this.blockCount;
  }

  has(block: BlockIndex): boolean {
    return this.blocks.has(block);
  }
}

type Run = {
  readonly name: string;
  readonly blocks: readonly number[];
  readonly finish: () => void;
  readonly fail: (error: Error) => void;
};

const aloneSession = {
  isAlone: true,
  mayBeAlone: true,
  isClosed: false,
  view: new ClaimView("w" as WorkerId),
  take() {},
} as unknown as ClaimSession;

/** A worker that is alone in each table, and that requests three runs at once. `open` has the unfinished runs, oldest first. */
function setUp(directFilesMax = 1, readsPerWorkerMax = 1) {
  const clock = new ManualClock();
  const open: Run[] = [];
  const cancelled: TestFile[] = [];
  const scheduler = new Scheduler<TestFile>({
    clock,
    limits: {
      ...claimLimits,
      ...schedulerLimits,
      directFilesMax,
      readsPerWorkerMax,
      directRunsMin: 3,
      runBlocksMax: 4,
    },
    claims: {
      areFor: ({ descriptor }) => descriptor.path !== "small",
      regionSize: () => 1,
      begin: () => aloneSession,
      end: async () => {},
    },
    fetcher: {
      cancel: (file) => void cancelled.push(file),
      inFlight: () => [],
      isOriginAhead: () => undefined,
      startRun: (file, blocks) => {
        const { promise: stored, resolve, reject: fail } = Promise.withResolvers<void>();
        const finish = (): void => {
          for (const block of blocks) file.blocks.add(block);
          resolve();
        };
        open.push({ name: `${file.descriptor.path}${blocks.join("")}`, blocks, finish, fail });
        return [{ stored }];
      },
    },
  });
  const fetch = (file: TestFile, request: Partial<FileRequest> = {}): Promise<void> =>
    scheduler.fetch(file, { priority: 5, order: 0, signal: new AbortController().signal, ...request });
  const names = async (): Promise<string[]> => {
    await clock.advance(0);
    return open.map(({ name }) => name);
  };
  return { clock, open, fetch, names, scheduler, cancelled };
}

test("runs are requested in file order, and the next file starts while the last run of one is in flight", async () => {
  const { open, fetch, names } = setUp();
  const done = [fetch(new TestFile("b", 12), { order: 2 }), fetch(new TestFile("a", 2), { order: 1 })];
  assert.deepEqual(await names(), ["a0", "a1", "b0"]);
  open.shift()?.finish();
  assert.deepEqual(await names(), ["a1", "b0", "b1234"]);
  while ((await names()).length > 0) open.shift()?.finish();
  await Promise.all(done);
});

test("a load begins with one block on each connection, and then takes runs that are short in time and end together", async () => {
  for (const [blockMs, blocks, rounds] of [
    [100, 2, ["a0 a1"]],
    [100, 12, ["a0 a1 a2", "a345 a678 a91011"]],
    [100, 18, ["a0 a1 a2", "a3456 a78910 a11121314", "a15 a16 a17"]],
    [900, 12, ["a0 a1 a2", "a34 a56 a78", "a9 a10 a11"]],
  ] as const) {
    const { clock, open, fetch, names } = setUp();
    const file = new TestFile("a", blocks);
    void fetch(file);
    for (const round of rounds) {
      assert.equal((await names()).join(" "), round);
      await clock.advance(blockMs * (open[0]?.blocks.length ?? 0) - schedulerLimits.tickMs);
      for (const run of open) for (const block of run.blocks) file.blocks.add(block);
      await clock.advance(schedulerLimits.tickMs);
      for (const run of open.splice(0)) run.finish();
    }
    assert.deepEqual([await names(), file.isFull], [[], true]);
  }
});

test("more runs are requested while blocks arrive, also beside a small file that has no claims", async () => {
  const { clock, open, fetch, names } = setUp(1, 6);
  const file = new TestFile("a", 100);
  void fetch(new TestFile("small", 1), { order: 1 });
  void fetch(file, { order: 2 });
  assert.equal((await names()).length, 3);
  for (const run of open.slice(1)) {
    for (const block of run.blocks) file.blocks.add(block);
    await clock.advance(300);
  }
  assert.equal((await names()).length, 6);
});

test("a file of higher priority and a file of another mount do not wait for the queue", async () => {
  const { fetch, names } = setUp();
  void fetch(new TestFile("a", 40));
  await names();
  void fetch(new TestFile("urgent", 4), { priority: 1 });
  void fetch(new TestFile("other", 1, 2));
  assert.deepEqual(await names(), ["a0", "a1", "a2", "urgent0", "urgent1", "urgent2", "other0"]);
});

test("a prefetch gets more requests only when the start beside it has ended", async () => {
  const { clock, open, fetch, names } = setUp(1, 6);
  const file = new TestFile("a", 1000);
  const arrive = async (): Promise<number> => {
    for (let i = 0; i < 3; i++) {
      open
        .splice(
          open.findIndex(({ name }) => name !== "b0"),
          1,
        )[0]
        ?.finish();
      await clock.advance(300);
    }
    return (await names()).filter((name) => name !== "b0").length;
  };
  void fetch(file, { priority: loadPriority(5, false) });
  void fetch(new TestFile("b", 1), { priority: loadPriority(5, true), start: 1 as JobId });
  await names();
  const sizes = [await arrive()];
  open
    .splice(
      open.findIndex(({ name }) => name === "b0"),
      1,
    )[0]
    ?.finish();
  for (let i = 0; i < 2; i++) sizes.push(await arrive());
  assert.deepEqual([sizes[0], Math.max(...sizes)], [3, 6]);
});

test("a start waits only for the starts of its team that have a higher priority", async () => {
  const start = (job: number, priority = 5, team = "") => ({
    priority: loadPriority(priority, true),
    team,
    start: job as JobId,
  });
  for (const [what, earlier, files] of [
    ["its own earlier file", start(1), "aaa"],
    ["another start", start(2), "aaabbb"],
    ["a start of higher priority", start(2, 6), "aaa"],
    ["that of another team", start(2, 6, "other"), "aaabbb"],
    ["readers of another model", { priority: aheadOfReaderPriority, isForReaders: true }, "aaabbb"],
  ] as const) {
    const { fetch, names } = setUp();
    void fetch(new TestFile("a", 40), earlier);
    void fetch(new TestFile("b", 40), { ...start(1), order: 1 });
    assert.equal((await names()).map((name) => name[0]).join(""), files, what);
  }
});

test("a file that receives nothing is passed by the next one", async () => {
  const { clock, fetch, names } = setUp();
  void fetch(new TestFile("a", 40));
  void fetch(new TestFile("b", 4));
  await clock.advance(schedulerLimits.stallMs - 200);
  assert.deepEqual(await names(), ["a0", "a1", "a2"]);
  await clock.advance(400);
  assert.deepEqual(await names(), ["a0", "a1", "a2", "b0", "b1", "b2"]);
});

test("requests for one file share its runs, outlive each other, and fail together", async () => {
  const { open, fetch, names } = setUp();
  const file = new TestFile("a", 13);
  const cancel = new AbortController();
  const cancelled = assert.rejects(fetch(file, { signal: cancel.signal }), /cancelled/);
  const failed = [fetch(file), fetch(file)].map((done) => assert.rejects(done, /broken/));
  assert.deepEqual(await names(), ["a0", "a1", "a2"]);
  cancel.abort(new Error("cancelled"));
  await cancelled;
  open.shift()?.finish();
  assert.deepEqual(await names(), ["a1", "a2", "a3456"]);
  open.shift()?.fail(new HeadpondError("under-store", "broken"));
  await Promise.all(failed);
});

test("a lone worker shares a load's runs among its first files, but gives them all to a file that readers wait for", async () => {
  for (const isForReaders of [false, true]) {
    const { fetch, names } = setUp(3);
    for (const name of "abcd") void fetch(new TestFile(name, 40), { isForReaders });
    assert.equal((await names()).map((name) => name[0]).join(""), isForReaders ? "aaa" : "abc");
  }
});

test("the runs of a cancelled load end when the reader that kept them leaves", async () => {
  const { fetch, names, scheduler, cancelled } = setUp();
  const file = new TestFile("a", 100);
  const load = new AbortController();
  const reader = new AbortController();
  const ended = Promise.allSettled([
    fetch(file, { signal: load.signal }),
    fetch(file, { signal: reader.signal, isForReaders: true }),
  ]);
  await names();
  load.abort();
  scheduler.cancel(file);
  await names();
  assert.equal(cancelled.length, 0);
  reader.abort();
  await ended;
  assert.equal(cancelled.length, 1);
});
