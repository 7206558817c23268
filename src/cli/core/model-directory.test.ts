import assert from "node:assert/strict";
import { test } from "node:test";
import type { Context } from "./context.ts";
import { workerHere } from "./model-directory.ts";

/** The masters report these states of the local worker in turn, and then stay at the last. */
function contextWith(...reports: object[]): Context {
  let nowMs = 0;
  const worker = { id: "w0", place: "a/b/c/d", data: "127.0.0.1:7080", problems: [] };
  const cluster = async () => ({ workers: [{ ...worker, ...(reports.length > 1 ? reports.shift() : reports[0]) }] });
  return {
    clock: { monotonicMs: () => nowMs, sleep: async (ms: number) => void (nowMs += ms) },
    timeoutMs: 1000,
    client: () => ({ cluster }),
    loadConfig: () => ({ config: {} }),
    noteWait: () => {},
  } as unknown as Context;
}

test("a start waits for a restarted worker that has not yet said whether it exports models", async () => {
  const context = contextWith({ state: "lost" }, { state: "registering" }, { state: "live", showsModels: true });
  assert.equal(await workerHere(context), "w0");
});

test("a worker that has joined without exports is refused at once", async () => {
  const context = contextWith({ state: "live" });
  await assert.rejects(workerHere(context), { code: "unsupported", message: /set worker.files: ready/ });
  assert.equal(context.clock.monotonicMs(), 0);
});

test("a worker that never joins is named with its reason", async () => {
  const context = contextWith({
    state: "registering",
    problems: ["does not join this cluster: it has another's files"],
  });
  await assert.rejects(workerHere(context), { code: "unavailable", message: /w0 of this machine does not join/ });
});
