import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { NodeClock } from "../io/node-clock.ts";
import { MetadataCache } from "./metadata-cache.ts";

const down = (): Promise<never> => Promise.reject(new HeadpondError("unavailable", "no master answers"));

function newCache(limits: ConstructorParameters<typeof MetadataCache>[0]["limits"] = {}): MetadataCache {
  return new MetadataCache({ clock: new NodeClock(), limits: { retryAfterMs: 0, ...limits } });
}

test("a master is always asked while one responds", async () => {
  const cache = newCache();
  for (let answer = 0; answer < 3; answer++) assert.equal(await cache.answer("k", async () => answer), answer);
});

test("without a master the last response is used, and an uncached request fails", async () => {
  const cache = newCache();
  await cache.answer("k", async () => 1);
  assert.equal(await cache.answer("k", down), 1);
  await assert.rejects(cache.answer("other", down), (error: unknown) => isHeadpondError(error, "unavailable"));
});

test("while the masters are down, two calls in a row do not both wait for them", async () => {
  const cache = newCache({ retryAfterMs: 60_000 });
  await cache.answer("k", async () => 1);
  await cache.answer("k", down);
  let asked = 0;
  assert.equal(
    await cache.answer("k", async () => {
      asked++;
      return 2;
    }),
    1,
  );
  assert.equal(asked, 0);
});

test("while masters are down, an uncached request fails at once with the last reason", async () => {
  const cache = newCache({ retryAfterMs: 60_000 });
  await assert.rejects(cache.answer("k", down));
  let asked = 0;
  const other = cache.answer("other", async () => asked++);
  await assert.rejects(other, (error: unknown) => isHeadpondError(error, "unavailable"));
  assert.equal(asked, 0);
});

test("a request to masters that were down is not waited for, and its late response counts", async () => {
  const cache = newCache({ retryAfterMs: 0, probeMs: 0 });
  await cache.answer("k", async () => 1);
  await cache.answer("k", down);
  const late = Promise.withResolvers<number>();
  assert.equal(await cache.answer("k", () => late.promise), 1);
  late.resolve(2);
  await late.promise;
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(await cache.answer("k", down), 2);
});

test("a master that is back answers the next request itself", async () => {
  const cache = newCache({ retryAfterMs: 0, probeMs: 60_000 });
  await cache.answer("k", async () => 1);
  await cache.answer("k", down);
  assert.equal(await cache.answer("k", async () => 2), 2);
});

test("not-found removes the cached entry, and other errors reach the caller", async () => {
  const cache = newCache();
  await cache.answer("k", async () => 1);
  const gone = (): Promise<never> => Promise.reject(new HeadpondError("not-found", "gone"));
  await assert.rejects(cache.answer("k", gone), (error: unknown) => isHeadpondError(error, "not-found"));
  await assert.rejects(cache.answer("k", down), (error: unknown) => isHeadpondError(error, "unavailable"));
});

test("the cache stays within its limits on entries and weight", async () => {
  const cache = newCache({ entriesMax: 3, weightMax: 10 });
  for (const key of ["a", "b", "c", "d"]) await cache.answer(key, async () => key);
  assert.equal(cache.size, 3);
  await assert.rejects(cache.answer("a", down));
  await cache.answer("heavy", async () => "x", { weigh: () => 9 });
  assert.equal(cache.size, 2);
  await cache.answer("too heavy", async () => "x", { weigh: () => 11 });
  await assert.rejects(cache.answer("too heavy", down));
  assert.equal(await cache.answer("heavy", down), "x");
});
