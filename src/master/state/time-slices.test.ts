import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeClock } from "../../io/node-clock.ts";
import { TimeSlices, timeSliceMs } from "./time-slices.ts";

/** Time passes only by `work`. `turns` has the names of the tasks that have worked, for each turn of the event loop. */
function open() {
  let nowMs = 0;
  const clock = Object.assign(new NodeClock(), { monotonicMs: () => nowMs });
  const slices = new TimeSlices({ clock });
  const turns: string[][] = [[]];
  const count = () => {
    turns.push([]);
    counter = setImmediate(count);
  };
  let counter = setImmediate(count);
  return {
    slices,
    turns,
    work: async (name: string, steps: number, stepMs: number) => {
      for (let step = 0; step < steps; step++) {
        await slices.pause();
        nowMs += stepMs;
        turns.at(-1)?.push(name);
      }
    },
    [Symbol.dispose]: () => clearImmediate(counter),
  };
}

test("long tasks take turns, with one slice in each turn of the event loop", async () => {
  using world = open();
  await Promise.all(["a", "b", "c"].map((name) => world.work(name, 3, timeSliceMs)));
  assert.deepEqual(
    world.turns.filter((names) => names.length > 0),
    [..."abcabcabc"].map((name) => [name]),
  );
});

test("short tasks share a slice", async () => {
  using world = open();
  await Promise.all(Array.from({ length: 1024 }, () => world.work("short", 1, timeSliceMs / 256)));
  assert.deepEqual(
    world.turns.map(({ length }) => length).filter((length) => length > 0),
    [256, 256, 256, 256],
  );
});

test("tasks that arrive in every turn do not overtake those that wait", async () => {
  using world = open();
  const tasks = ["a", "b"].map((name) => world.work(name, 3, timeSliceMs));
  // A listing's replies arrive like messages: between the turns.
  const { port1, port2 } = new MessageChannel();
  port2.on("message", () => tasks.push(world.work("new", 1, timeSliceMs)));
  for (let turn = 0; turn < 100; turn++) {
    port1.postMessage(turn);
    await new Promise(setImmediate);
  }
  port1.close();
  await Promise.all(tasks);
  const order = world.turns.flat();
  assert.ok(order.length > 100 && order.findLastIndex((name) => name !== "new") < 20, order.join(" "));
});

test("a pause rejects with its signal's reason, and the other tasks go on", async () => {
  using world = open();
  const stop = new AbortController();
  const [stopped, other] = [world.slices.pause(stop.signal), world.work("other", 2, timeSliceMs)];
  stop.abort(new Error("stopped"));
  await assert.rejects(stopped, /stopped/);
  await other;
  assert.deepEqual(world.turns.flat(), ["other", "other"]);
});
