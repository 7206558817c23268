import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { pausesMs, SilentStores, silenceLimits } from "./silent-stores.ts";

const id = 1 as MountId;
const [chat, other] = ["/models/chat", "/models/other"] as [Path, Path];
const hourMs = 3_600_000;

function setUp() {
  const clock = new ManualClock();
  const silence = new SilentStores({ clock, logger: silentLogger });
  /** A request takes the latency that the store had when it was sent. */
  const store = { latencyMs: 10, error: undefined as Error | undefined, requests: 0 };
  const request = async (signal: AbortSignal | undefined): Promise<void> => {
    store.requests++;
    const { error } = store;
    await clock.sleep(store.latencyMs, signal);
    if (error !== undefined) throw error;
  };
  /** Waits as a start does, whose deadline is noted after `patienceMs`. */
  const start = async ({ path = chat, patienceMs = hourMs, waitMsMax = Infinity } = {}) => {
    const beganMs = clock.monotonicMs();
    const timer = clock.timer(patienceMs, () => silence.noteDeadline(id, path, patienceMs));
    let outcome: { isFresh: boolean; afterMs: number } | undefined;
    const end = (isFresh: boolean): void => {
      outcome = { isFresh, afterMs: clock.monotonicMs() - beganMs };
    };
    silence.wait(id, path, silence.ask(id, request), waitMsMax).then(end, () => end(false));
    while (outcome === undefined) await clock.advance(10);
    timer.clear();
    return outcome;
  };
  return { clock, silence, store, request, start };
}

test("only the first start waits for a silent store, however long the outage lasts", async () => {
  const { clock, silence, store, start } = setUp();
  store.latencyMs = hourMs;
  assert.deepEqual(await start(), { isFresh: false, afterMs: silenceLimits.silentAfterMs });
  for (const pauseMs of [0, 600_000]) {
    await clock.advance(pauseMs);
    const waits = [await start(), await start({ path: other }), await start()];
    assert.ok(waits.every(({ isFresh }) => !isFresh));
    assert.ok(waits.reduce((sum, { afterMs }) => sum + afterMs, 0) <= silenceLimits.graceMsMin + 20);
  }
  assert.equal(silence.count, 1);
});

test("a short timeout ends the waits for its own path, and only a longer one makes the store silent", async () => {
  const { silence, store, start } = setUp();
  store.latencyMs = 900;
  assert.deepEqual(await start({ patienceMs: 100 }), { isFresh: true, afterMs: 900 });
  store.latencyMs = hourMs;
  assert.deepEqual(await start({ patienceMs: 2000 }), { isFresh: false, afterMs: 2000 });
  assert.deepEqual([silence.isSilent(id, chat), silence.isSilent(id, other)], [true, false]);
  assert.deepEqual(await start({ path: other, patienceMs: 4000 }), { isFresh: false, afterMs: 4000 });
  assert.ok(silence.isSilent(id));
});

test("neither another caller's timeout nor another path's failure takes a slow store's answer from a start", async () => {
  for (const disturbance of ["timeout", "failure"]) {
    const { clock, silence, store, start } = setUp();
    store.latencyMs = 8000;
    const fail = () => Promise.reject(new HeadpondError("under-store", "500"));
    clock.timer(2000, () => {
      if (disturbance === "timeout") silence.noteDeadline(id, other, 2000);
      else silence.ask(id, fail).catch(() => {});
    });
    assert.deepEqual(await start(), { isFresh: true, afterMs: 8000 }, disturbance);
  }
});

test("the mounts of one server are silent together", async () => {
  const { silence, store, start } = setUp();
  const [second, unrelated] = [2, 3] as [MountId, MountId];
  for (const each of [id, second, unrelated]) silence.shareWith(each, each === unrelated ? "other" : "home");
  store.latencyMs = hourMs;
  await start();
  assert.deepEqual([silence.isSilent(second), silence.isSilent(unrelated)], [true, false]);
  silence.forget(id);
  assert.ok(!silence.isSilent(second));
});

test("a slow store is waited for, and once it is known as slow, another caller's timeout changes nothing", async () => {
  const { clock, silence, store, start } = setUp();
  store.latencyMs = 8000;
  assert.deepEqual(await start(), { isFresh: true, afterMs: 8000 });
  clock.timer(3000, () => silence.noteDeadline(id, other, 3000));
  assert.deepEqual(await start(), { isFresh: true, afterMs: 8000 });
});

test("a failure without an answer makes a store silent, and a refusal or throttling does not", async () => {
  for (const [code, isSilent] of [
    ["under-store", true],
    ["denied", false],
    ["overloaded", false],
    ["cancelled", false],
  ] as const) {
    const { silence, store, start } = setUp();
    store.error = new HeadpondError(code, code);
    await start();
    assert.equal(silence.isSilent(id), isSilent, code);
  }
});

test("the probe ends the silence of an idle store", async () => {
  const { clock, silence, store, start } = setUp();
  store.latencyMs = hourMs;
  await start();
  await clock.advance(60_000);
  store.latencyMs = 3000;
  await clock.advance(silenceLimits.silentAfterMs + silenceLimits.probeEveryMs + 3000);
  assert.ok(!silence.isSilent(id));
  assert.deepEqual(await start({ path: other }), { isFresh: true, afterMs: 3000 });
});

test("a start gets the newest files from a store that has just returned, before any probe", async () => {
  const { clock, store, start } = setUp();
  store.error = new HeadpondError("under-store", "connection refused");
  await start();
  store.error = undefined;
  assert.deepEqual(await start(), { isFresh: true, afterMs: 10 });
  const { requests } = store;
  await clock.advance(60_000);
  assert.equal(store.requests, requests);
});

test("a request that hangs while others are answered holds up only its own path, and only once", async () => {
  const { clock, silence, store, request, start } = setUp();
  store.latencyMs = hourMs;
  clock.timer(4000, () => {
    store.latencyMs = 10;
    void silence.ask(id, request);
  });
  assert.deepEqual(await start({ patienceMs: 5000 }), { isFresh: false, afterMs: 5000 });
  assert.deepEqual([silence.isSilent(id, chat), silence.isSilent(id, other)], [true, false]);
  store.latencyMs = 2000;
  assert.equal((await start({ path: other })).isFresh, true);
  assert.equal((await start()).afterMs, silenceLimits.graceMsMax);
});

test("the brief waits of one start do not add up", async () => {
  const { store, start } = setUp();
  store.latencyMs = hourMs;
  const waits = [await start({ waitMsMax: 2500 }), await start({ path: other, waitMsMax: 2500 })];
  assert.deepEqual(
    waits.map(({ afterMs }) => afterMs),
    [2500, silenceLimits.graceMsMin],
  );
});

test("an unmounted store is no longer probed", async () => {
  const { clock, silence, store, start } = setUp();
  store.error = new HeadpondError("under-store", "connection refused");
  await start();
  silence.forget(id);
  await clock.advance(0);
  assert.deepEqual([silence.count, clock.pendingCount], [0, 0]);
});

test("what a store's client answers from memory ends no silence, also as a probe", async () => {
  const { clock, silence, store, start } = setUp();
  let responses = 0;
  silence.countResponses(id, () => responses);
  store.error = new HeadpondError("under-store", "connection refused");
  await start();
  store.error = undefined;
  await start();
  await clock.advance(60_000);
  assert.ok(silence.isSilent(id));
  responses++;
  await clock.advance(2 * silenceLimits.probeEveryMs);
  assert.ok(!silence.isSilent(id));
});

test("a pause is for one mount and one kind of request, and ends with its time or with a silence", async () => {
  const clock = new ManualClock();
  const silence = new SilentStores({ clock, logger: silentLogger });
  const sibling = 2 as MountId;
  for (const each of [id, sibling]) silence.shareWith(each, "home");
  const paused = () => [
    silence.isPaused(id, "digests"),
    silence.isPaused(id, "root"),
    silence.isPaused(sibling, "digests"),
  ];
  silence.pause(id, "digests");
  await silence.ask(id, async () => {});
  assert.deepEqual(paused(), [true, false, false]);
  await clock.advance(pausesMs.digests);
  assert.deepEqual(paused(), [false, false, false]);
  await assert.rejects(silence.ask(id, () => Promise.reject(new HeadpondError("unavailable", "down"))));
  silence.pause(id, "digests");
  await silence.ask(sibling, async () => {});
  assert.deepEqual(paused(), [false, false, false]);
});
