import assert from "node:assert/strict";
import { test } from "node:test";
import { retryAfterMs } from "./http-headers.ts";

test("a Retry-After date is interpreted by the sending server's clock", () => {
  const headers = { "retry-after": "Fri, 01 Jan 2027 10:00:30 GMT", date: "Fri, 01 Jan 2027 10:00:00 GMT" };
  const hoursBehind = Date.UTC(2027, 0, 1, 5);
  assert.equal(retryAfterMs(headers, hoursBehind), 30_000);
  assert.equal(retryAfterMs({ "retry-after": headers["retry-after"] }, Date.UTC(2027, 0, 1, 10)), 30_000);
  assert.equal(retryAfterMs({ "retry-after": "2" }, hoursBehind), 2000);
  assert.equal(retryAfterMs({}, 0), undefined);
});
