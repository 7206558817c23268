import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { type TestCluster, withCluster } from "../testing/processes/cluster.ts";
import { startKeyedBucket } from "../testing/under-stores/keyed-bucket.ts";

test("an update removes a secret option only by its name, and a reference's value is not journaled", async () => {
  const secret = "the-value-of-the-key";
  await using bucket = await startKeyedBucket({}, { id: "A", secret });
  const options = [`endpoint=${bucket.endpoint}`, "region=us-east-1", "accessKeyId=A", "secretAccessKey=env:KEY"];
  const use = async ({ run, directory }: TestCluster): Promise<void> => {
    const update = async (...more: readonly string[]): Promise<string> => {
      const { stdout, stderr } = await run("mount", "/s3", "s3://weights", "--update", "--option", ...options, ...more);
      return stdout + stderr;
    };
    assert.match(await update("sessionToken=old"), /^\/s3 shows/);
    assert.match(await update("--read-only"), /with writes refused/);
    assert.match(await update(), /already shows/);
    assert.match(await update("sessionToken=", "--read-write"), /with sessionToken removed, writes allowed/);
    assert.match(await update("sessionToken="), /already shows/);
    const stored = readdirSync(join(directory, "master"), { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map(({ parentPath, name }) => readFileSync(join(parentPath, name)));
    const isStored = (text: string): boolean => stored.some((bytes) => bytes.includes(text));
    assert.deepEqual([isStored("env:KEY"), isStored(secret)], [true, false]);
  };
  await withCluster(0, use, { environment: { KEY: secret } });
});
