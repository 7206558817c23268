/**
 * Measures how long a new file under a replica target takes to reach each worker, without any reader. The file appears
 * in the origin (found by polling or notification), or is written through the first worker. In that case timing starts
 * when the write is acknowledged, and workers may have copied it by then.
 */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { JobStatus } from "../../src/client/connect.ts";
import { digestHex } from "../../src/io/hash/hash.ts";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { mountPath, type ShapedCluster, until } from "../../src/testing/processes/shaped-cluster.ts";
import { linesUntilEnd } from "./processes.ts";
import type { Publisher, ShapedCase } from "./shaped-case.ts";

const timeoutMs = 300_000;
const writtenPath = "/written";
const hook = { name: "published", secret: "hpw_shown-by-whoever-publishes-in-a-benchmark" };

export type Published = {
  /** Wall time from which on it counts. */
  readonly beganMs: number;
  readonly path: string;
  readonly sha256: string;
  /** When each worker had it; absent: it wrote it. */
  readonly readyMs: ReadonlyMap<string, number>;
  /** When the first load of it began, or a worker had it without one. */
  readonly noticedMs: number;
  /** Bytes that workers read from the under store. */
  readonly originBytes: number;
};

/** The origin's first file is not to be seen until it is published; everything else under the target is on all workers first. */
export async function preparePublish(cluster: ShapedCluster, directory: string, publisher: Publisher): Promise<void> {
  const { client, origin, workerNames } = cluster;
  const [file, warm] = await origin.files();
  if (file === undefined) throw new Error("the origin has no file");
  await origin.hide(file.name, true);
  const count = workerNames.length;
  await client.replicas(mountPath, { min: count, max: count });
  if (warm !== undefined) {
    await until("the file before", timeoutMs, async () => (await client.jobs()).some(isDone));
  }
  if (publisher === "origin") return;
  if (publisher === "hook") {
    const hash = digestHex("sha256", hook.secret);
    await client.hooks.add(hook.name, { direction: "in", kind: "generic", path: mountPath, hash });
    return;
  }
  const store = join(directory, "written");
  mkdirSync(store);
  await client.mount(writtenPath, `file://${store}`);
  await client.replicas(writtenPath, { min: count, max: count });
}

export async function publish(
  cluster: ShapedCluster,
  {
    publisher,
    fileBytes: sizeBytes,
    writerBytesPerSecond,
  }: Pick<ShapedCase, "fileBytes" | "writerBytesPerSecond"> & {
    readonly publisher: Publisher;
  },
): Promise<Published> {
  const { client, origin, workerNames } = cluster;
  const before = new Set((await client.jobs()).map(({ id }) => id));
  let made: Pick<Published, "beganMs" | "path" | "sha256">;
  if (publisher !== "worker") {
    const [file] = await origin.files();
    if (file === undefined) throw new Error("the origin has no file");
    await origin.hide(file.name, false);
    made = { beganMs: Date.now(), path: `${mountPath}/${file.name}`, sha256: file.sha256 };
    if (publisher === "hook") await notify((await client.serverInfo()).http, made.path);
  } else {
    const [writer = ""] = workerNames;
    made = await writeOn(cluster, writer, sizeBytes, writerBytesPerSecond);
    const readyMs = await copiesOf(cluster, made.path, writer);
    const jobs = (await client.jobs()).filter(({ id }) => !before.has(id));
    const noticedMs = Math.min(...readyMs.values(), ...jobs.map(({ createdMs }) => createdMs));
    return { ...made, readyMs, noticedMs, originBytes: jobs.reduce((sum, job) => sum + job.originBytes, 0) };
  }
  // A request for the path would make the masters sync it.
  let jobs: readonly JobStatus[] = [];
  await until("copies on all workers", timeoutMs, async () => {
    jobs = (await client.jobs()).filter(({ id }) => !before.has(id));
    return jobs.length > 0 && jobs.every(isDone);
  });
  const readyMs = new Map(
    jobs.flatMap(({ workers }) => workers.map(({ worker, readyMs: ms }) => [String(worker), ms ?? Number.NaN])),
  );
  const noticedMs = Math.min(...jobs.map(({ createdMs }) => createdMs));
  return { ...made, readyMs, noticedMs, originBytes: jobs.reduce((sum, job) => sum + job.originBytes, 0) };
}

/** When each worker but the writer's had all of it, as the masters know. */
async function copiesOf(
  { client, workerNames }: ShapedCluster,
  path: string,
  writer: string,
): Promise<Map<string, number>> {
  const readyMs = new Map<string, number>();
  await until("copies on all workers", timeoutMs, async () => {
    const { holders } = await client.location(path);
    for (const { worker, complete } of holders) {
      if (complete && worker.id !== writer && !readyMs.has(worker.id)) readyMs.set(worker.id, Date.now());
    }
    return readyMs.size === workerNames.length - 1;
  });
  return readyMs;
}

async function notify(http: string, path: string): Promise<void> {
  const answer = await fetch(`http://${http}/hooks/${hook.name}`, {
    method: "POST",
    headers: { "content-type": "application/json", "x-webhook-secret": hook.secret },
    body: JSON.stringify({ paths: [path] }),
  });
  if (!answer.ok) throw new Error(`the webhook answered ${answer.status}: ${await answer.text()}`);
}

function isDone({ state, failed }: JobStatus): boolean {
  if (failed.length > 0) throw new Error(`a load failed: ${JSON.stringify(failed)}`);
  return state === "succeeded";
}

async function writeOn(
  cluster: ShapedCluster,
  name: string,
  sizeBytes: number,
  bytesPerSecond = 0,
): ReturnType<typeof parseWritten> {
  const script = fileURLToPath(new URL("shaped-writer.ts", import.meta.url));
  const [command, ...words] = [...cluster.network.prefix(name), process.execPath, script];
  const path = `${writtenPath}/new.safetensors`;
  const place = `shaped/region-0/zone/${name}`;
  const args = [...words, cluster.masters.addresses.join(","), place, path, String(sizeBytes), String(bytesPerSecond)];
  return parseWritten(path, await linesUntilEnd(new ServerProcess(`writer on ${name}`, command, args)));
}

async function parseWritten(path: string, [line = "{}"]: readonly string[]) {
  const { beganMs, sha256 } = JSON.parse(line) as { readonly beganMs: number; readonly sha256: string };
  return { beganMs, path, sha256 };
}
