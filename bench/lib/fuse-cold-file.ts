/**
 * One thread reads a cold file from an origin that behaves like an object store: each connection is slow, and starts
 * late. The baseline is a load of the same file. Usage: `fuse-cold-file.ts PART_JSON`
 */

import { join } from "node:path";
import { MiB } from "../../src/base/units.ts";
import { mountMemory, mountPath, ShapedCluster, until } from "../../src/testing/processes/shaped-cluster.ts";
import { bySize } from "./benchmark.ts";
import { emit, type FusePart, mountHeadpond, timed } from "./fuse-part.ts";
import { emitTurns, inTurn } from "./in-turns.ts";

const { size, directory } = JSON.parse(process.argv[2] ?? "") as FusePart;
const fileBytes = bySize(size, { full: 512, quick: 256, smoke: 12 }) * MiB;
const turns = bySize(size, { full: 3, quick: 3, smoke: 1 });
const bytesPerSecond = 250e6;
const connection = { bytesPerSecond: 50e6, firstByteMs: 20 };

mountMemory(directory, `${fileBytes / MiB + 1024}M`);
const cluster = await ShapedCluster.start({
  directory,
  workers: [{ bytesPerSecond }],
  origin: { fileBytes: [fileBytes] },
});
const { client, origin } = cluster;
await origin.pace(connection);
const [{ name } = { name: "" }] = await origin.files();
const path = `${mountPath}/${name}`;
const mount = join(directory, "mount");
await client.stat(path);
await mountHeadpond(mount, mountPath, join(directory, "n1"), "live");

const seconds: Readonly<Record<string, () => Promise<number>>> = {
  headpond: () => timed("read", join(mount, name), "sequential", true),
  load: async () => {
    const began = performance.now();
    for await (const { state } of (await client.load(path)).progress({ intervalMs: 20 })) {
      if (state === "failed") throw new Error("the load failed");
    }
    return (performance.now() - began) / 1000;
  },
};
const rates = new Map(Object.keys(seconds).map((system) => [system, [] as number[]]));
// The first turn warms up, and is not counted.
for (let turn = size === "smoke" ? 1 : 0; turn <= turns; turn++) {
  for (const [system, measure] of inTurn(Object.entries(seconds), turn)) {
    await until("an empty cache", 60_000, async () => {
      await client.free(path);
      return (await client.cluster()).workers.every(({ usedBytes }) => usedBytes === 0);
    });
    const rate = fileBytes / (await measure());
    if (turn > 0) rates.get(system)?.push(rate);
  }
}
const link = `a link of ${bytesPerSecond / 1e6} MB/s`;
const conditions = `${fileBytes / MiB} MiB, one thread, ${link}, ${connection.bytesPerSecond / 1e6} MB/s and ${connection.firstByteMs} ms per connection`;
emitTurns(emit, { metric: "cold_file_object_store", unit: "B/s", conditions }, rates, ["load"]);
process.exit();
