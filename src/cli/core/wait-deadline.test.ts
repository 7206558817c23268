import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { readWithDeadline, waitWithDeadline } from "./wait-deadline.ts";

/** Polls work that makes progress for 10 s, and then none until it ends after 100 s. Resolves with the time of the end. */
async function waited(flags: { readonly timeout?: string }): Promise<readonly [outcome: string, atMs: number]> {
  const clock = new ManualClock();
  const beganMs = clock.monotonicMs();
  const context = { clock, signal: new AbortController().signal, flags, timeoutMs: 3000 };
  const outcome = waitWithDeadline(context, { what: "job 1", remedy: "it continues" }, async (signal, onProgress) => {
    for (let second = 0; second < 100; second++) {
      onProgress(Math.min(second, 10));
      await clock.sleep(1000, signal);
    }
    return "done";
  })
    .catch((error: Error) => error.message)
    .then((text) => [text, clock.monotonicMs() - beganMs] as const);
  await clock.advance(100_000);
  return outcome;
}

test("with --timeout a wait continues while there is progress, and ends that long after the last", async () => {
  assert.deepEqual(await waited({ timeout: "3s" }), ["job 1: no progress for 3.0 s (--timeout): it continues", 13_000]);
});

test("without --timeout a wait lasts as long as the work", async () => {
  assert.deepEqual(await waited({}), ["done", 100_000]);
});

test("a read ends at the timeout if its chunks stop, but not while its output is blocked", async () => {
  const clock = new ManualClock();
  const beganMs = clock.monotonicMs();
  const context = { clock, signal: new AbortController().signal, flags: { timeout: "3s" }, timeoutMs: 3000 };
  const chunks = async function* (signal: AbortSignal): AsyncGenerator<Uint8Array> {
    yield new Uint8Array(1);
    await clock.sleep(60_000, signal);
  };
  const outcome = readWithDeadline(context, "/a", chunks, () => clock.sleep(10_000)).catch(
    (error: Error) => [error.message.split(" (")[0], clock.monotonicMs() - beganMs] as const,
  );
  await clock.advance(100_000);
  assert.deepEqual(await outcome, ["transfer of /a: no progress for 3.0 s", 13_000]);
});
