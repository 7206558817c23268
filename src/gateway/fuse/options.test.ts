import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { isHeadpondError } from "../../base/errors.ts";
import { testSeed } from "../../testing/seed.ts";
import { defaultOptions, parseMountOptions } from "./options.ts";

test("case, spaces and empty parts do not matter, and later options win", () => {
  assert.deepEqual(parseMountOptions(["", "ro,"]), defaultOptions);
  assert.deepEqual(parseMountOptions([" Passthrough = OFF ,,uid=1", "allow-other,live,uid=2,cache=0,ready=/a=b/"]), {
    ...defaultOptions,
    ...{ passthrough: false, allowOther: true, live: true, uid: 2, forcesUid: true, cacheMs: 0, ready: "/a=b" },
  });
});

test("a mount is read-only unless the last of ro and rw is rw, and a writable one is live", () => {
  for (const texts of [[], ["live"], ["rw", "ro"]]) assert.equal(parseMountOptions(texts).writable, false);
  assert.deepEqual(parseMountOptions(["ro,RW,live=off"]), { ...defaultOptions, writable: true, live: true });
});

test("a wrong option is refused with what to write instead", () => {
  const cases = {
    "rw=yes": /takes no value/,
    prefetch: /prefetch=model\|file\|off/,
    "timeout=soon": /such as timeout=30s/,
    "timeout=0": /above 0/,
    "uid=-1": /such as uid=1000/,
    "ready=files": /absolute path/,
    direct_io: /unknown option; the options are/,
  };
  for (const [text, message] of Object.entries(cases)) assert.throws(() => parseMountOptions([text]), { message });
});

test("any text is parsed or refused as invalid", async () => {
  const word = fc.oneof(fc.constantFrom("timeout", "cache", "uid", "live", "=", ",", "1", "s"), fc.string());
  const check = (parts: string[]): void => {
    try {
      assert.ok(parseMountOptions([parts.join("")]).timeoutMs > 0);
    } catch (error) {
      assert.ok(isHeadpondError(error, "invalid"), String(error));
    }
  };
  await fc.assert(fc.property(fc.array(word, { maxLength: 4 }), check), { seed: testSeed(37), numRuns: 500 });
});
