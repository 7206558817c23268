/**
 * Nodes on shaped links read a cold, sharded model through their mounts at once. The baseline is the longer of loading
 * the model and reading it when it is cached. Usage: `fuse-cold-start.ts PART_JSON`
 */

import { join } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { mountMemory, mountPath, ShapedCluster, until } from "../../src/testing/processes/shaped-cluster.ts";
import { bySize, round } from "./benchmark.ts";
import { emit, type FusePart, mountHeadpond, program, slowLinksMetric, timed } from "./fuse-part.ts";

const { size, metrics, directory } = JSON.parse(process.argv[2] ?? "") as FusePart;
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

const began = performance.now();
const { state } = await (await client.load(mountPath)).done();
if (state !== "succeeded") throw new Error(`the load has ${state}`);
const loadSeconds = (performance.now() - began) / 1000;

for (const metric of metrics) {
  const model = await unseenModel(metric);
  const engineBytesPerSecond = metric === "cold_start_ratio_slow_engine" ? 0.8 * bytesPerSecond : 0;
  const mounts = workerNames.map((name) => join(directory, `${metric}-${name}`));
  await Promise.all(workerNames.map((name, i) => mountHeadpond(mounts[i] ?? "", model, join(directory, name), "ro")));
  const readAll = async (): Promise<number> => {
    const startTime = (Date.now() + startMs) / 1000;
    return Math.max(
      ...(await Promise.all(mounts.map((mount) => timed("load_model", mount, startTime, engineBytesPerSecond)))),
    );
  };
  const before = await originBytes();
  const coldSeconds = await readAll();
  const copies = ((await originBytes()) - before) / modelBytes;
  const readSeconds = await readAll();
  await program("umount", ...mounts);
  const engine = engineBytesPerSecond === 0 ? "" : `, an engine of ${engineBytesPerSecond / 1e6} MB/s`;
  const conditions = `${nodes} nodes and an origin of ${bytesPerSecond / 1e6} MB/s, ${shards} shards of ${shardBytes / MiB} MiB${engine}`;
  const common = { runs: 1, conditions };
  const ratio = round(coldSeconds / Math.max(loadSeconds, readSeconds));
  const against = loadSeconds > readSeconds ? "load alone" : "read alone";
  emit({ system: "headpond", metric, value: round(coldSeconds), unit: "s", ratio, against, ...common });
  emit({ system: "load alone", metric, value: round(loadSeconds), unit: "s", ...common });
  emit({ system: "read alone", metric, value: round(readSeconds), unit: "s", ...common });
  emit({ system: "headpond", metric: `${metric}_origin_copies`, value: round(copies), unit: "copies", ...common });
}
process.exit();
