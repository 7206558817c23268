import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { TicketKeys } from "./ticket-keys.ts";

test("a new key is announced before it signs, and one that a second revoked worker has seen never signs", async () => {
  const clock = new ManualClock();
  const keys = new TicketKeys(clock);
  const first = keys.current;
  keys.replace();
  const seen = keys.announced();
  await clock.advance(10_000);
  keys.replace();
  const { key, nextKey } = keys.announced();
  assert.equal(key, first);
  assert.notDeepEqual(nextKey, seen.nextKey);
  await clock.advance(10_000);
  assert.equal(keys.current, first);
  await clock.advance(10_000);
  assert.deepEqual(keys.announced(), { key: nextKey });
});
