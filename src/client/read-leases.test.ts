import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { silentLogger } from "../io/logger.ts";
import { ManualClock } from "../testing/memory/manual-clock.ts";
import type { MasterCalls } from "./master-calls.ts";
import { LeasedCache, leasedCacheLimits } from "./read-leases.ts";

test("an idle holder whose leader dies tells the next one, which would otherwise delay all changes", async () => {
  const clock = new ManualClock();
  const requests: object[] = [];
  let breakStream = (): void => {};
  async function* openStream(_: unknown, request: object, { signal }: { readonly signal: AbortSignal }) {
    yield { holder: `h${requests.push(request)}`, sequence: 0, paths: [] };
    await new Promise((_resolve, reject) => {
      breakStream = () => reject(new HeadpondError("unavailable", "the connection broke"));
      signal.addEventListener("abort", breakStream);
    });
  }
  const cache = new LeasedCache({ masters: { openStream } as unknown as MasterCalls, clock, logger: silentLogger });
  const open = () => cache.fill("/a", async () => ({ value: 1, leaseMs: undefined }));
  await open();
  await open();
  await clock.advance(1000);
  await open();
  await clock.advance(leasedCacheLimits.idleMs + 1000);
  breakStream();
  await clock.advance(4 * leasedCacheLimits.idleMs);
  assert.deepEqual(requests, [{}, { replaces: "h1" }]);
  await cache.close();
});
