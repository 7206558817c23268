import assert from "node:assert/strict";
import { test } from "node:test";
import { findS3Suite } from "../../testing/processes/s3-server.ts";
import { conformanceTests, runConformanceTests } from "../../testing/s3-conformance.ts";

test("every applicable test of a public S3 suite passes", async (context) => {
  const suite = await findS3Suite();
  if ("missing" in suite) return context.skip(suite.missing);
  assert.deepEqual(await runConformanceTests(suite.binary, conformanceTests("all")), []);
});
