/** Bytes that rot in a bucket are detected by the store's own checksum, and never served as the model. */

import assert from "node:assert/strict";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import type { FileStatus } from "../../base/file.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { sha256 } from "../processes/cluster.ts";
import { reusedCli } from "../processes/reused-cli.ts";
import { findS3Server, startS3Server } from "../processes/s3-server.ts";

const { withCluster } = reusedCli();

const found = await findS3Server();

test("listed objects get their bucket's checksums, and a corrupted byte fails the load", {
  timeout: 120_000,
  skip: "missing" in found ? found.missing : false,
}, async () => {
  const server = await startS3Server(found as Extract<typeof found, { binary: string }>);
  try {
    server.makeBucket("models");
    await withCluster(1, async (cluster) => {
      const { endpoint, accessKeyId, secretAccessKey } = server;
      const secrets = [`accessKeyId=${accessKeyId}`, `secretAccessKey=${secretAccessKey}`];
      const options = ["--option", `endpoint=${endpoint}`, ...secrets];
      const weights = new Random(1).bytes(9 * MiB);
      const write = async (name: string): Promise<void> => {
        const response = await fetch(`${cluster.workers[0]?.ready.endpoints["files"]}/first/${name}`, {
          method: "PUT",
          body: Uint8Array.from(weights),
        });
        assert.equal(response.status, 201, await response.text());
      };
      assert.equal((await cluster.run("mount", "/first", "s3://models", ...options)).code, 0);
      for (const name of ["a/good.bin", "b/rotten.bin"]) await write(name);
      // This mount has seen these objects only in listings.
      assert.equal((await cluster.run("mount", "/m", "s3://models", ...options)).code, 0);
      assert.equal((await cluster.run("fs", "ls", "-R", "/m")).code, 0);
      assert.equal((await cluster.json<JobStatus>("load", "/m/a")).state, "succeeded");
      const { digest } = await cluster.json<FileStatus>("fs", "stat", "/m/a/good.bin");
      assert.equal(digest?.algorithm, "crc64nvme");
      assert.equal(sha256((await cluster.run("fs", "cat", "/m/a/good.bin")).bytes), sha256(weights));

      const object = await open(join(server.directory, "models/b/rotten.bin"), "r+");
      await object.write(Buffer.of((weights[5 * MiB] ?? 0) ^ 1), 0, 1, 5 * MiB);
      await object.close();
      const job = await cluster.json<JobStatus>("load", "/m/b");
      assert.equal(job.state, "failed");
      assert.equal(job.failed[0]?.code, "corrupt");
      assert.match(job.failed[0]?.message ?? "", /rotten\.bin.*crc64nvme/);
      const copied = await cluster.run("fs", "cp", "/m/b/rotten.bin", "./copy.bin");
      assert.notEqual(copied.code, 0);
      await assert.rejects(open(join(cluster.directory, "copy.bin")), { code: "ENOENT" });
    });
  } finally {
    await server.close();
  }
});
