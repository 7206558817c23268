import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { leadingTerms } from "../../testing/fixtures/terms.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { pollStores } from "./store-polling.ts";

test("a new leader takes up its directories in several turns of the event loop, and polls them all", async (t) => {
  const clock = new ManualClock();
  const terms = leadingTerms(clock);
  t.after(() => terms.end());
  const roots = new Set(Array.from({ length: 1000 }, (_, i) => `/m/c${i}` as Path));
  const polled = new Set<Path>();
  const mountsOf = t.mock.fn(() => "m");
  pollStores(terms.current, {
    files: { mountsOf, maxAgeMs: () => 60_000, confirmListings: async () => false },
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
