import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { KeyedMutex, Mutex } from "./mutex.ts";

test("tasks run one at a time in order, and a failure blocks no later task", async () => {
  const mutex = new Mutex();
  const steps: string[] = [];
  const failed = mutex.run(async () => {
    steps.push("first begins");
    await setImmediate();
    steps.push("first fails");
    throw new Error("planted");
  });
  const second = mutex.run(() => steps.push("second"));
  await assert.rejects(failed, /planted/);
  assert.equal(await second, 3);
  assert.deepEqual(steps, ["first begins", "first fails", "second"]);
});

test("drained waits for tasks that are submitted meanwhile", async () => {
  const mutex = new Mutex();
  let hasRun = false;
  void mutex.run(async () => {
    await setImmediate();
    void mutex.run(async () => {
      await setImmediate();
      hasRun = true;
    });
  });
  assert.equal(mutex.isIdle, false);
  await mutex.drained();
  assert.deepEqual([hasRun, mutex.isIdle], [true, true]);
});

test("a keyed mutex orders the tasks of one key, also after a failure, and does not delay other keys", async () => {
  const mutex = new KeyedMutex<string>();
  const [first, second] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const steps: string[] = [];
  const failed = mutex.run("a", () => first.promise);
  void mutex.run("a", () => second.promise.then(() => steps.push("second")));
  await mutex.run("b", () => steps.push("other"));
  first.reject(new Error("planted"));
  await assert.rejects(failed, /planted/);
  const third = mutex.run("a", () => steps.push("third"));
  await setImmediate();
  second.resolve();
  await third;
  assert.deepEqual(steps, ["other", "second", "third"]);
});
