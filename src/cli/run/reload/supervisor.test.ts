import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import type { EngineReport } from "../../../base/models/engine-report.ts";
import { ManualClock } from "../../../testing/memory/manual-clock.ts";
import { Supervisor } from "./supervisor.ts";

/** An engine that serves. Its first `failures` fetches fail at once, and the others take an hour. */
async function start(failures: number, engine = {}) {
  const clock = new ManualClock();
  const seen = { notes: [] as string[], state: "", isEarly: false, exitCode: undefined as number | undefined };
  let onMove = (): void => {};
  let fetches = 0;
  const structure = { files: new Map(), tensors: new Map() };
  const held = { model: { name: "acme/chat" }, restore: async () => {}, release: async () => {} };
  const alias = {
    commit: "1",
    terms: { word: "acme/chat@prod" },
    watch: async (listener: () => void) => (onMove = listener),
    fetch: (_: unknown, signal: AbortSignal) =>
      fetches++ < failures ? Promise.reject(new Error("the store is down")) : clock.sleep(3_600_000, signal),
    report: async (_: unknown, { standing }: EngineReport) => {
      seen.state = standing?.state ?? "";
      seen.isEarly = standing?.isEarly === true;
      return { isCounted: true };
    },
  };
  const output = { note: (line: string) => seen.notes.push(line) };
  const parts = {
    context: { clock, output, signal: new AbortController().signal },
    engine: {
      deadlineMs: 1000,
      untilAddressIsFree() {},
      launch: () => new Promise(() => {}),
      untilReady: () => ({}),
      untilHung: () => new Promise(() => {}),
      ...engine,
    },
    launchOf: () => ({ models: [held.model] }),
  };
  void new Supervisor(parts as never, [{ alias, held, structure, commit: "1" } as never])
    .run()
    .then((code) => (seen.exitCode = code));
  await clock.advance(0);
  const move = (commit: number): Promise<void> => {
    alias.commit = String(commit);
    onMove();
    return clock.advance(120_000);
  };
  return { seen, move, clock };
}

test("a fetch that keeps failing stops the rollout, but a long one after a single failure does not", async () => {
  for (const [state, failures] of Object.entries({ blocked: 100, fetching: 1 })) {
    const { seen, move } = await start(failures);
    await move(2);
    assert.equal(seen.state, state);
  }
});

test("an alias that keeps moving before a fetch ends causes one warning", async () => {
  const { seen, move } = await start(0);
  const warnings = (): number => seen.notes.filter((line) => line.includes("policy set")).length;
  for (const commit of [2, 3, 4, 1, 5, 6]) await move(commit);
  assert.equal(warnings(), 0);
  for (const commit of [7, 8, 9, 10]) await move(commit);
  assert.equal(warnings(), 1);
});

test("an engine that exits before it has been ready ends the run with its code", async () => {
  const { seen } = await start(0, {
    launch: async () => ({ code: 7, reason: "it exited with code 7" }),
    untilReady: (_commit: string, _launched: object, signal: AbortSignal) => once(signal, "abort"),
  });
  assert.equal(seen.exitCode, 7);
});

test("an engine that keeps crashing has failed early, until a deadline has passed since its first crash", async () => {
  const first = Promise.withResolvers<object>();
  const crash = { code: 1, reason: "it exited with code 1" };
  let launches = 0;
  const { seen, clock } = await start(0, {
    deadlineMs: 600_000,
    launch: () => (launches++ === 0 ? first.promise : Promise.resolve(crash)),
    untilReady: (_commit: string, _launched: object, signal: AbortSignal) =>
      launches > 1 ? once(signal, "abort") : {},
  });
  await clock.advance(3_600_000);
  first.resolve(crash);
  const after = (ms: number) => clock.advance(ms).then(() => [seen.state, seen.isEarly]);
  assert.deepEqual(await after(590_000), ["failed", true]);
  assert.deepEqual(await after(20_000), ["failed", false]);
});
