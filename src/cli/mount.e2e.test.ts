import assert from "node:assert/strict";
import { test } from "node:test";
import { type TestCluster, withCluster } from "../testing/processes/cluster.ts";
import { startKeyedBucket } from "../testing/under-stores/keyed-bucket.ts";

test("an update that only leaves out a secret option removes it", async () => {
  await using bucket = await startKeyedBucket({}, { id: "A", secret: "secret" });
  const options = [`endpoint=${bucket.endpoint}`, "region=us-east-1", "accessKeyId=A", "secretAccessKey=env:KEY"];
  const use = async ({ run }: TestCluster): Promise<void> => {
    const update = async (...more: readonly string[]): Promise<string> => {
      const { stdout, stderr } = await run("mount", "/s3", "s3://weights", "--update", "--option", ...options, ...more);
      return stdout + stderr;
    };
    assert.match(await update("sessionToken=old"), /^\/s3 shows/);
    assert.match(await update(), /with sessionToken removed/);
    assert.match(await update(), /already shows/);
  };
  await withCluster(0, use, { environment: { KEY: "secret" } });
});
