/**
 * Write-back to a real S3 server while the writer's worker and the leader are killed. A scenario for a running cluster
 * with three masters, and three workers that have S3 gateways.
 */

import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { ClusterStatus } from "../../base/cluster.ts";
import { Random } from "../../base/random.ts";
import type { Finding } from "../../base/status/checks.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import type { TestMasters } from "../processes/cluster.ts";
import type { S3Server } from "../processes/s3-server.ts";
import { startSlowStore } from "../processes/slow-store.ts";
import { signHead } from "../signed-s3-requests.ts";

const shards = ["shard-0", "shard-1", "shard-2"];
const marker = "_SUCCESS";

export async function archiveThroughCrashes(cluster: TestMasters, server: S3Server): Promise<void> {
  server.makeBucket("archive");
  const stored = (key: string): string => join(server.directory, "archive", key);
  const violations: string[] = [];
  const uploading = Promise.withResolvers<void>();
  const killed = Promise.withResolvers<void>();
  await using store = await startSlowStore({
    endpoint: server.endpoint,
    bytesPerSecond: 10e6,
    onRequest: async (method, { pathname, searchParams }) => {
      const [, , directory = "", name = ""] = pathname.split("/");
      const isShown = (file: string): boolean => existsSync(stored(`${directory}/${file}`));
      const isPublish = method === "POST" && searchParams.has("uploadId");
      const isDelete = method === "DELETE" && !searchParams.has("uploadId");
      if (isPublish && name === marker && !shards.every(isShown)) violations.push(`${pathname} came before its shards`);
      if (isDelete && shards.includes(name) && isShown(marker)) violations.push(`${pathname} went before its marker`);
      // One shard is held, so that both processes die in the middle of its upload, with a backlog behind it.
      if (method !== "PUT" || pathname !== "/archive/tmp/shard-1") return;
      uploading.resolve();
      await killed.promise;
    },
  });
  await using client = connect({ masters: cluster.masters.addresses });
  const { region, accessKeyId, secretAccessKey } = server;
  const options = { endpoint: store.endpoint, region, accessKeyId, secretAccessKey };
  await client.mount("/archive", "s3://archive", { options });
  await client.mount("/saves", "workers://", { options: { archive: "/archive" } });

  const random = new Random(1);
  const acknowledged = new Map<string, Buffer>();
  const put = async (worker: number, key: string, sizeBytes: number): Promise<void> => {
    const endpoint = cluster.workers[worker]?.ready.endpoints["s3"] ?? "";
    const body = Buffer.from(random.bytes(sizeBytes));
    const { headers } = signHead("PUT", endpoint, `/saves/${key}`, { body, headers: {} });
    const response = await fetch(`${endpoint}/saves/${key}`, { method: "PUT", headers, body });
    assert.equal(response.status, 200, await response.text());
    acknowledged.set(key.replace("tmp/", "step-1/"), body);
  };
  for (const directory of ["tmp", "step-2"]) {
    for (const shard of shards) await put(0, `${directory}/${shard}`, directory === "tmp" ? 2 * MiB : 1000);
    if (directory === "tmp") await put(1, `${directory}/${marker}`, 0);
  }
  await writeFile(join(cluster.directory, marker), "done");
  await cluster.ok("fs", "cp", `./${marker}`, `/saves/step-2/${marker}`);
  acknowledged.set(`step-2/${marker}`, Buffer.from("done"));

  await uploading.promise;
  const { archives = [] } = await cluster.json<ClusterStatus>("cluster", "status");
  assert.ok((archives[0]?.files ?? 0) >= 7, "the backlog is visible");
  await cluster.workers[0]?.process.stop("SIGKILL");
  await cluster.masters.restart(await cluster.masters.leader());
  killed.resolve();
  await client.persist("/saves/tmp");
  await client.rename("/saves/tmp", "/saves/step-1");
  await client.symlink("step-2", "/saves/last");
  const { uploadedBytes } = store;
  const result = await cluster.json("fs", "persist", "/saves");

  assert.deepEqual(result, { path: "/saves", files: 8, open: [], archive: "/archive", links: 1 });
  assert.deepEqual(violations, []);
  for (const [key, body] of acknowledged) assert.ok(readFileSync(stored(key)).equals(body), key);
  assert.deepEqual(existsSync(stored("tmp")) ? readdirSync(stored("tmp")) : [], []);
  assert.ok(store.uploadedBytes - uploadedBytes < MiB, "the renamed shards are copied inside the store");
  const findings = await cluster.json<Finding[]>("doctor");
  assert.equal(findings.find(({ check }) => check === "archive of /saves")?.message, "everything is in /archive");
}
