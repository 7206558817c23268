/**
 * Benchmark of a cluster mounted over another: the cost of the second hop for a cold file, and the origin traffic. One
 * reader loads cold files through one cluster and through both (one worker each) from a rate-limited origin. Then 50
 * readers load one file through all workers of the second cluster. Warm-up reads exclude JIT compilation.
 */

import { once } from "node:events";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { HttpClient } from "../src/io/http/client.ts";
import { NodeClock } from "../src/io/node-clock.ts";
import { ServerProcess, type StartedRole } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { startMaster, startWorker, withDirectory } from "./lib/processes.ts";

const readers = 50;
/** Little enough for the machine not to be what is measured. */
const originBytesPerSecond = 50e6;

export const chain: Benchmark = {
  name: "chain",
  description: "cold read through a cluster mounted over another, vs. a single cluster",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

type Cluster = {
  readonly address: string;
  readonly client: HeadpondClient;
  grow(workerCount: number): Promise<void>;
  stop(): Promise<void>;
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { size, emit, note } = context;
  const fileBytes = bySize(size, { full: 256, quick: 64, smoke: 8 }) * MiB;

  /** Of the file that all readers want. */
  const manyBytes = bySize(size, { full: 64, quick: 16, smoke: 8 }) * MiB;
  const runs = bySize(size, { full: 5, quick: 2, smoke: 1 });
  const nearWorkers = bySize(size, { full: 4, quick: 4, smoke: 2 });
  const script = fileURLToPath(new URL("lib/limited-origin.ts", import.meta.url));
  const origin = new ServerProcess("origin", process.execPath, [
    script,
    String(fileBytes),
    String(originBytesPerSecond),
  ]);
  const clusters: Cluster[] = [];
  const http = new HttpClient({ clock: new NodeClock(), limits: { connectionsPerOriginMax: readers } });
  try {
    const [line] = (await once(origin.stdout, "data")) as [Buffer];
    const originUrl = `http://127.0.0.1:${Number(line.toString())}`;
    const far = await startCluster(join(directory, "far"), 1);
    clusters.push(far);
    const near = await startCluster(join(directory, "near"), 1);
    clusters.push(near);
    await far.client.mount("/origin", `${originUrl}/`, { readOnly: true });
    await near.client.mount("/far", `headpond://${far.address}/origin`, { readOnly: true });
    const one: number[] = [];
    const both: number[] = [];
    await readThrough(http, far, "/origin/before", 0, fileBytes);
    await readThrough(http, near, "/far/before-both", 0, fileBytes);
    for (let i = 0; i < runs; i++) {
      note(`one reader, run ${i + 1} of ${runs}`);
      one.push(await readThrough(http, far, `/origin/one-${i}`, 0, fileBytes));
      both.push(await readThrough(http, near, `/far/both-${i}`, 0, fileBytes));
    }
    const conditions = `cold, ${fileBytes / MiB} MiB, origin limited to ${originBytesPerSecond / 1e6} MB/s, all processes on one machine`;
    emit({
      system: "headpond",
      metric: "seconds_two_clusters",
      value: round(median(both)),
      unit: "s",
      ratio: round(median(both) / median(one)),
      against: "one cluster",
      runs,
      conditions: `one reader, ${conditions}`,
    });
    note(`${readers} readers at once`);
    await near.grow(nearWorkers);
    const before = await originCount(originUrl);
    await Promise.all(
      Array.from({ length: readers }, (_, i) => readThrough(http, near, "/far/many", i % nearWorkers, manyBytes)),
    );
    emit({
      system: "headpond",
      metric: "origin_amplification_two_clusters",
      value: round(((await originCount(originUrl)) - before) / manyBytes),
      unit: "1",
      runs: 1,
      conditions: `${readers} readers of ${nearWorkers} workers over another cluster, ${manyBytes / MiB} MiB; counted by the origin`,
    });
  } finally {
    await http.close();
    for (const cluster of clusters) await cluster.stop();
    await origin.stop();
  }
}

async function startCluster(directory: string, workerCount: number): Promise<Cluster> {
  await mkdir(directory);
  const master = await startMaster(directory);
  const client = connect({ masters: [master.address] });
  const workers: StartedRole[] = [];
  const grow = async (count: number): Promise<void> => {
    while (workers.length < count) {
      workers.push(await startWorker(directory, master.address, {}, `w${workers.length + 1}`));
    }
    // A worker is ready a moment before its master has heard of it.
    while ((await client.workers()).workers.length < count) await sleep(20);
  };
  await grow(workerCount);
  return {
    address: master.address,
    client,
    grow,
    stop: async () => {
      await client.close();
      await Promise.all(workers.map((worker) => worker.process.stop()));
      await master.process.stop();
    },
  };
}

/** Seconds to read the given number of bytes of a file from one worker of the cluster. */
async function readThrough(
  http: HttpClient,
  { client }: Cluster,
  path: string,
  workerIndex: number,
  bytes: number,
): Promise<number> {
  const { id } = (await client.open(path)).descriptor;
  const url = `http://${(await client.workers()).workers[workerIndex]?.data}/v1/files/${id}`;
  const began = performance.now();
  const response = await http.request({ method: "GET", url, headers: { range: `bytes=0-${bytes - 1}` } });
  let count = 0;
  await response.consume((chunk) => {
    count += chunk.length;
  });
  if (count !== bytes) throw new Error(`${path}: status ${response.status}, ${count} bytes, not ${bytes}`);
  return (performance.now() - began) / 1000;
}

async function originCount(url: string): Promise<number> {
  const response = await fetch(`${url}/count`);
  return ((await response.json()) as { sentBytes: number }).sentBytes;
}
