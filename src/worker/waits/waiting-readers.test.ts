import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { ReadCause } from "../../base/status/waits.ts";
import type { Clock } from "../../io/clock.ts";
import { type EndedWait, type PendingRead, ReadWaits, readWaitLimits } from "../../io/read-waits.ts";
import { WaitingReaders, waitingReaderLimits } from "./waiting-readers.ts";

const slow: ReadCause = { cause: "origin-slow" };
const spent: ReadCause = { cause: "budget", budget: "eu" };

function setUp() {
  const state = { nowMs: 0, timers: [] as (() => void)[], explained: 0, cause: slow as ReadCause | undefined };
  const timer = (_ms: number, callback: () => void) => void state.timers.push(callback);
  const clock = { monotonicMs: () => state.nowMs, timer } as unknown as Clock;
  const causes = {
    explain: () => (state.explained++, state.cause),
    explainFailure: ({ error }: PendingRead) => error as ReadCause | undefined,
  };
  const readers = new WaitingReaders({ clock, causes, hasLeader: () => true, hubRoot: undefined });
  const waits = new ReadWaits(clock, readers);
  const begin = (name: string, remote = "10.1.0.7:5001"): PendingRead => {
    const read = waits.begin("s3", { remote });
    read.file = { id: name, path: `/models/acme/chat/${name}` } as FileDescriptor;
    return read;
  };
  const pass = (durationMs: number): void => {
    for (const endMs = state.nowMs + durationMs; state.nowMs < endMs;) {
      state.nowMs += readWaitLimits.sampleMs;
      for (const callback of state.timers.splice(0)) callback();
    }
  };
  const listed = () =>
    readers.list().map(({ address, path, why, reads }) => `${address} ${path} ${why.cause} ${reads}`);
  return { state, readers, begin, pass, listed };
}

test("reads that end between two samples are never examined, and leave no timer running", () => {
  const { state, begin, pass } = setUp();
  for (let i = 0; i < 1000; i++) begin("a").end();
  assert.equal(state.timers.length, 1);
  pass(250);
  assert.deepEqual([state.explained, state.timers.length], [0, 0]);
});

test("the connections of one client to one model are one reader, from its first second until it has its data", () => {
  const { begin, pass, listed } = setUp();
  const reads = [begin("a"), begin("sub/b", "[::ffff:10.1.0.7]:5002")];
  pass(500);
  assert.deepEqual(listed(), []);
  pass(1000);
  assert.deepEqual(listed(), ["10.1.0.7 /models/acme/chat origin-slow 2"]);
  for (const read of reads) read.end();
  pass(waitingReaderLimits.gapMs);
  assert.deepEqual(listed(), []);
});

test("a version directory is a model of its own", () => {
  const { begin, pass, listed } = setUp();
  begin("v12/unet/a");
  pass(1500);
  assert.deepEqual(listed(), ["10.1.0.7 /models/acme/chat/v12 origin-slow 1"]);
});

test("a client that retries has one wait, which ends when it reads that file or gives up", () => {
  const { readers, begin, pass, listed } = setUp();
  const fail = (): void => Object.assign(begin("a"), { error: spent }).end();
  for (let i = 0; i < 5; i++) {
    fail();
    begin("config.json").end();
    pass(30_000);
  }
  assert.deepEqual([listed(), readers.list()[0]?.waitedMs], [["10.1.0.7 /models/acme/chat budget 0"], 120_000]);
  begin("a").end();
  assert.deepEqual(listed(), []);
  fail();
  pass(waitingReaderLimits.failedMs);
  assert.deepEqual(listed(), []);
});

test("the answer for a client that keeps failing does not change while it tries again", () => {
  const { state, begin, pass, listed } = setUp();
  state.cause = spent;
  Object.assign(begin("a"), { error: spent }).end();
  begin("a");
  for (let i = 0; i < 5; i++) {
    pass(1000);
    assert.deepEqual(listed(), ["10.1.0.7 /models/acme/chat budget 0"]);
  }
  state.cause = slow;
  pass(3000);
  assert.deepEqual(listed(), ["10.1.0.7 /models/acme/chat origin-slow 1"]);
});

test("a failed lookup is reported under the requested path, until the client reads that", () => {
  const { begin, listed } = setUp();
  const path = "/models/acme/chat/a";
  Object.assign(begin("a"), { path, file: undefined, error: { cause: "origin-error" } }).end();
  Object.assign(begin("b"), { path: "/models/acme/chat/b" }).end();
  assert.deepEqual(listed(), [`10.1.0.7 ${path} origin-error 0`]);
  Object.assign(begin("a"), { path }).end();
  assert.deepEqual(listed(), []);
});

test("a read that times out keeps the cause for which it waited", () => {
  const { begin, pass, listed } = setUp();
  const read = begin("a");
  pass(500);
  read.end(true);
  pass(10_000);
  assert.deepEqual(listed(), ["10.1.0.7 /models/acme/chat origin-slow 0"]);
});

test("the readers are bounded", () => {
  const { begin, pass, listed } = setUp();
  for (let i = 0; i < waitingReaderLimits.trackedMax + 5; i++) begin("a", `host-${i}:1`);
  pass(1250);
  assert.equal(listed().length, waitingReaderLimits.trackedMax);
});

test("onWait is called for each interval with a single cause", () => {
  const { state, begin, pass } = setUp();
  const ended: EndedWait[] = [];
  const read = Object.assign(begin("a"), { onWait: (wait: EndedWait) => ended.push(wait) });
  for (const cause of [slow, undefined, spent]) {
    state.cause = cause;
    pass(1000);
  }
  read.end();
  assert.deepEqual(
    ended.map(({ cause, startMs, endMs }) => `${cause} ${startMs}-${endMs}`),
    ["origin-slow 0-1250", "budget 2250-3000"],
  );
});
