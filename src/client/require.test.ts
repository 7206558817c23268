/** CommonJS programs load the SDK with `require`, which fails if any of its modules uses top-level await. */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

test("the SDK can be loaded with require", () => {
  const sdk = createRequire(import.meta.url)("./connect.ts") as { connect: unknown };
  assert.equal(typeof sdk.connect, "function");
});
