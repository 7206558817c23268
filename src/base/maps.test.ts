import assert from "node:assert/strict";
import { test } from "node:test";
import { getOrRequest } from "./maps.ts";

test("callers share a cached request, and a failed request is made again", async () => {
  const cache = new Map<string, Promise<number>>();
  let requests = 0;
  const request = async (): Promise<number> => {
    if (++requests === 1) throw new Error("planted");
    return requests;
  };
  const failed = getOrRequest(cache, "key", request);
  assert.equal(getOrRequest(cache, "key", request), failed);
  await assert.rejects(failed, /planted/);
  assert.equal(await getOrRequest(cache, "key", request), 2);
  assert.equal(await getOrRequest(cache, "key", request), 2);
});
