import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { leadingTerms } from "../../testing/fixtures/terms.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { BulkOptions } from "./bulk-listing.ts";
import { pollStores } from "./store-polling.ts";

test("a new leader takes up its directories in several turns of the event loop, and polls them all", async (t) => {
  const clock = new ManualClock();
  const terms = leadingTerms(clock);
  t.after(() => terms.end());
  const roots = new Set(Array.from({ length: 1000 }, (_, i) => `/m/c${i}` as Path));
  const polled = new Set<Path>();
  const mountsOf = t.mock.fn(() => "m");
  pollStores(terms.current, {
    files: { mountsOf, isPaused: () => false, maxAgeMs: () => 60_000, confirmListings: async () => false },
    namespace: { mountChanges: 0 },
    refresh: async (root) => polled.add(root),
    currentRoots: () => [roots],
    everyMs: 1,
    clock,
    logger: silentLogger,
  });
  await clock.advance(0);
  assert.ok(mountsOf.mock.callCount() < roots.size);
  await clock.advance(100);
  assert.equal(polled.size, roots.size);
});

const intervalMs = 60_000;

/** Polls `count` roots, each of which has these directories and entries. */
function start(t: TestContext, count: number, size = { directories: 1, entries: 1 }) {
  const clock = new ManualClock();
  const terms = leadingTerms(clock);
  t.after(() => terms.end());
  const roots = new Set(Array.from({ length: count }, (_, i) => `/m/c${i}` as Path));
  const store = { isPaused: false, isFailing: false, onPoll: () => {}, onListing: async (_: BulkOptions) => true };
  const polls: Path[] = [];
  pollStores(terms.current, {
    files: {
      mountsOf: () => "m",
      maxAgeMs: () => intervalMs,
      isPaused: () => store.isPaused,
      confirmListings: (_, options) => store.onListing(options),
    },
    namespace: { mountChanges: 0 },
    refresh: async (root, { onPolled }) => {
      polls.push(root);
      store.onPoll();
      onPolled?.({ ...size, isWhole: !store.isFailing });
    },
    currentRoots: () => [roots],
    everyMs: 250,
    clock,
    logger: silentLogger,
  });
  return { clock, roots, store, polls };
}

for (const [what, count, size, pages] of [
  ["a few small models", 4, { directories: 9, entries: 88 }, undefined],
  ["64 models with eight versions", 64, { directories: 9, entries: 88 }, 41],
  ["one pattern", 1, { directories: 193, entries: 832 }, 12],
  ["versions with many files", 8, { directories: 9, entries: 4000 }, 36],
] as const) {
  test(`the pages of a recursive listing follow from what the polls visit: ${what}`, async (t) => {
    const { clock, store } = start(t, count, size);
    await clock.advance(1000);
    const asked: number[] = [];
    store.onListing = async ({ pagesMax }) => asked.push(pagesMax) > 0;
    await clock.advance(intervalMs);
    assert.deepEqual(asked, pages === undefined ? [] : [pages]);
  });
}

test("a change below a wide pattern is polled when the recursive listing has ended", async (t) => {
  const { clock, store, polls } = start(t, 1, { directories: 1000, entries: 1000 });
  const ended = Promise.withResolvers<boolean>();
  store.onListing = ({ onChanged }) => {
    onChanged("/m/c0/chat" as Path);
    return ended.promise;
  };
  await clock.advance(intervalMs + 2000);
  assert.equal(polls.length, 1);
  ended.resolve(true);
  await clock.advance(1000);
  assert.equal(polls.length, 2);
});

test("the polls that a pause has held back follow as soon as it ends", async (t) => {
  const { clock, roots, store, polls } = start(t, 20);
  store.onPoll = () => {
    store.isPaused = polls.length === 1;
  };
  await clock.advance(5000);
  assert.equal(polls.length, 1);
  store.isPaused = false;
  await clock.advance(2000);
  assert.deepEqual(polls, [...roots]);
});

test("a failed poll is repeated soon, and then less and less often", async (t) => {
  const { clock, store, polls } = start(t, 1);
  store.isFailing = true;
  await clock.advance(6000);
  assert.equal(polls.length, 2);
  await clock.advance(3 * intervalMs);
  const before = polls.length;
  await clock.advance(3 * intervalMs);
  assert.equal(polls.length - before, 3);
});
