import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isHeadpondError } from "../base/errors.ts";
import { Random } from "../base/random.ts";
import { polling } from "../testing/until.ts";
import { xxh64 } from "./hash/hash.ts";
import { type IoThread, IoThreads } from "./io-threads.ts";
import { silentLogger } from "./logger.ts";
import { hashBlock } from "./ring/writer.ts";
import { refOf, sharedBuffer } from "./system/shared-buffers.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 5 });
const open = (countMax: number): Promise<IoThreads> => IoThreads.open({ countMax, logger: silentLogger });

test("an operation gives the same result on a thread, without threads and after the pool has closed", async () => {
  const threads = await open(1);
  // Allocated after the thread has started.
  const bytes = sharedBuffer(100_000).subarray(7);
  bytes.set(new Random(1).bytes(bytes.length));
  const expected = Uint8Array.from(xxh64(bytes));
  const onThread = threads.run(hashBlock, refOf(bytes));
  assert.equal(threads.activeCalls, 1);
  assert.deepEqual(await onThread, expected);
  assert.deepEqual(await IoThreads.none.run(hashBlock, refOf(bytes)), expected);
  await threads.close();
  assert.deepEqual(await threads.run(hashBlock, refOf(bytes)), expected);
});

test("a failed operation rejects its call and leaves the thread in service", async (context) => {
  const threads = await open(1);
  context.after(() => threads.close());
  const thread = threads.pick() ?? assert.fail();
  await assert.rejects(thread.run({ name: "unknown", run: () => {} }, undefined), /the operation unknown/);
  assert.equal((await thread.run(hashBlock, new Uint8Array(3))).length, 8);
});

test("threads start when all are busy, and the idle one that has worked least is next", async (context) => {
  const threads = await open(2);
  context.after(() => threads.close());
  const seen = new Set<IoThread | undefined>([threads.pick(), threads.pick()]);
  assert.equal(seen.size, 1);
  while (seen.size < 2) {
    seen.add(threads.pick((thread) => (seen.has(thread) ? 2 : 1)));
    await sleep(5);
  }
  const first = threads.pick();
  const bytes = refOf(sharedBuffer(1 << 22));
  while (threads.pick() === first) await first?.run(hashBlock, bytes);
  assert.ok(seen.has(threads.pick()));
});

test("closing waits for a thread that is still starting, and its calls are refused", async () => {
  const threads = await open(2);
  const thread = threads.pick(() => 1) ?? assert.fail();
  await threads.close();
  assert.equal(threads.pick(), undefined);
  await assert.rejects(thread.run(hashBlock, new Uint8Array(3)), (error) => isHeadpondError(error, "cancelled"));
});

test("threads beyond the demand end, but not the last one or one that is retained, and they start again", async (context) => {
  const errors: string[] = [];
  const logger = { ...silentLogger, error: (message: string) => void errors.push(message) };
  const threads = await IoThreads.open({ countMax: 3, logger });
  context.after(() => threads.close());
  const growTo = async (count: number): Promise<void> => {
    while (threads.count < count) {
      threads.pick(() => 1);
      await sleep(5);
    }
  };
  const trickle = async (): Promise<void> => {
    for (let call = 0; call < 9; call++) await threads.run(hashBlock, new Uint8Array(3));
  };
  await growTo(3);
  const retained = threads.pick() ?? assert.fail();
  const release = retained.retain();
  await trickle();
  threads.endSurplus();
  assert.deepEqual([threads.count, retained.isReady], [2, true]);
  release();
  while (threads.count > 1) {
    await trickle();
    threads.endSurplus();
  }
  await trickle();
  await growTo(3);
  assert.deepEqual(errors, []);
});

test("long work that begins at once is spread over threads that have yet to start", async (t) => {
  const threads = await IoThreads.open({ countMax: 2, logger: silentLogger });
  t.after(() => threads.close());
  const retained = await Promise.all([1, 2, 3, 4].map(() => threads.retainOne()));
  assert.deepEqual(
    retained.map((each) => each?.thread.retainCount),
    [2, 2, 2, 2],
  );
});

/** Assigns connections that stay open, and returns how many each thread got. */
async function burst(threads: IoThreads, length: number): Promise<number[]> {
  const connect = async (thread: IoThread = assert.fail()) => {
    thread.connectionCount++;
    return thread;
  };
  const used = await Promise.all(Array.from({ length }, () => threads.assign("connectionCount", connect)));
  return [...new Set(used)].map(({ connectionCount }) => connectionCount);
}

test("a burst on an idle pool waits for new threads instead of overloading the first", async (t) => {
  const threads = await IoThreads.open({ countMax: 3, logger: silentLogger, waitMs: 600_000 });
  t.after(() => threads.close());
  assert.deepEqual(await burst(threads, 60), [20, 20, 20]);
});

test("a burst uses the running threads if new ones take too long", async (t) => {
  const threads = await IoThreads.open({ countMax: 8, logger: silentLogger, waitMs: 0 });
  t.after(() => threads.close());
  assert.ok((await burst(threads, 128)).length < 8);
});

test("the threads that are kept ready start without any call, outlast idle periods, and are replaced", async (t) => {
  const threads = await IoThreads.open({ countMax: 4, countMin: 3, logger: silentLogger });
  t.after(() => threads.close());
  await until("three threads are ready", () => threads.count === 3);
  threads.endSurplus();
  assert.equal(threads.count, 3);
  await threads.pick()?.stop();
  threads.endSurplus();
  await until("the third thread is back", () => threads.count === 3);
});
