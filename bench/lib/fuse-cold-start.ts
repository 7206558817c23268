/**
 * Nodes on shaped links read a cold, sharded model through their mounts at once. The baseline is the longer of loading
 * the model and reading it when it is cached. Usage: `fuse-cold-start.ts PART_JSON`
 */

import { join } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { mountMemory, ShapedCluster, until } from "../../src/testing/processes/shaped-cluster.ts";
import { bySize, round, summary } from "./benchmark.ts";
import { emit, type FusePart, mountHeadpond, program, slowLinksMetric, timed } from "./fuse-part.ts";

const { size, runs = 1, metrics, directory } = JSON.parse(process.argv[2] ?? "") as FusePart;
/** So slow that two cores keep up with eight nodes. */
const hasSlowLinks = metrics.includes(slowLinksMetric);
const nodes = bySize(size, { full: 8, quick: hasSlowLinks ? 8 : 4, smoke: 2 });
const shards = bySize(size, { full: 4, quick: 3, smoke: 2 });
const shardBytes = bySize(size, { full: 128, quick: hasSlowLinks ? 64 : 96, smoke: 8 }) * MiB;
const bytesPerSecond = hasSlowLinks ? 5e6 : 20e6;
const modelBytes = shards * shardBytes;
/** Time for all readers to start. */
const startMs = size === "smoke" ? 0 : 2000;

mountMemory(directory, `${Math.ceil((nodes * modelBytes) / MiB) + 1024}M`);
const cluster = await ShapedCluster.start({
  directory,
  workers: Array.from({ length: nodes }, () => ({ bytesPerSecond })),
  origin: { bytesPerSecond, fileBytes: Array.from({ length: shards }, () => shardBytes) },
});
const { client, workerNames } = cluster;
const originBytes = async (): Promise<number> => (await cluster.origin.count()).payloadBytes;
/** The same files under a path that no worker has seen. The caches are emptied to save memory. */
const unseenModel = async (name: string): Promise<string> => {
  await until("empty caches", 60_000, async () => {
    await client.free("/");
    return (await client.cluster()).workers.every(({ usedBytes }) => usedBytes === 0);
  });
  return (await client.mount(`/${name}`, cluster.origin.url, { readOnly: true })).path;
};

async function timeLoad(name: string): Promise<number> {
  const model = await unseenModel(name);
  const began = performance.now();
  const { state } = await (await client.load(model)).done();
  if (state !== "succeeded") throw new Error(`the load has ${state}`);
  return (performance.now() - began) / 1000;
}

async function timeReads(name: string, engineBytesPerSecond: number) {
  const model = await unseenModel(name);
  const mounts = workerNames.map((worker) => join(directory, `${name}-${worker}`));
  await Promise.all(
    workerNames.map((worker, i) => mountHeadpond(mounts[i] ?? "", model, join(directory, worker), "ro")),
  );
  const readAll = async (): Promise<number> => {
    const startTime = (Date.now() + startMs) / 1000;
    return Math.max(
      ...(await Promise.all(mounts.map((mount) => timed("load_model", mount, startTime, engineBytesPerSecond)))),
    );
  };
  const before = await originBytes();
  const coldSeconds = await readAll();
  const copies = ((await originBytes()) - before) / modelBytes;
  const cachedSeconds = await readAll();
  await program("umount", ...mounts);
  return { coldSeconds, cachedSeconds, copies };
}

const loads: number[] = [];
for (let run = 0; run < runs; run++) loads.push(await timeLoad(`load-${run}`));

for (const metric of metrics) {
  const engineBytesPerSecond = metric === "cold_start_ratio_slow_engine" ? 0.8 * bytesPerSecond : 0;
  const reads = [];
  for (let run = 0; run < runs; run++) reads.push(await timeReads(`${metric}-${run}`, engineBytesPerSecond));
  const engine = engineBytesPerSecond === 0 ? "" : `, an engine of ${engineBytesPerSecond / 1e6} MB/s`;
  const conditions = `${nodes} nodes and an origin of ${bytesPerSecond / 1e6} MB/s, ${shards} shards of ${shardBytes / MiB} MiB${engine}`;
  const cold = summary(reads.map(({ coldSeconds }) => coldSeconds));
  const [load, read] = [summary(loads), summary(reads.map(({ cachedSeconds }) => cachedSeconds))];
  const ratio = round(cold.value / Math.max(load.value, read.value));
  const against = load.value > read.value ? "load alone" : "read alone";
  emit({ system: "headpond", metric, ...cold, unit: "s", ratio, against, conditions });
  emit({ system: "load alone", metric, ...load, unit: "s", conditions });
  emit({ system: "read alone", metric, ...read, unit: "s", conditions });
  const copies = summary(reads.map((each) => each.copies));
  emit({ system: "headpond", metric: `${metric}_origin_copies`, ...copies, unit: "copies", conditions });
}
process.exit();
