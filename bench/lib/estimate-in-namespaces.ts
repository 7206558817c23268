/**
 * The cluster of the `estimate` benchmark, run inside `runInNamespaces`. The masters are not told the link rates: they
 * measure them on a first model, and then estimate a model of twice the size. Prints one JSON line per estimate.
 *
 * Usage: `estimate-in-namespaces.ts DIRECTORY MIB`
 */

import { MiB } from "../../src/base/units.ts";
import { mountMemory, mountPath, ShapedCluster } from "../../src/testing/processes/shaped-cluster.ts";

const [directory = "", mib = ""] = process.argv.slice(2);
mountMemory(directory, "3G");
const cluster = await ShapedCluster.start({
  directory,
  workers: [20e6, 20e6, 20e6, 8e6].map((bytesPerSecond) => ({ bytesPerSecond })),
  origin: { bytesPerSecond: 12e6, fileBytes: [(Number(mib) / 2) * MiB, Number(mib) * MiB] },
});
try {
  const { client, workerNames } = cluster;
  const steps = [
    ["from_origin", "2 workers at 20 MB/s from an origin at 12 MB/s", workerNames.slice(0, 2)],
    ["from_peers", "1 worker at 20 MB/s from its peers", workerNames.slice(2, 3)],
    ["slow_worker", "1 worker at 8 MB/s from its peers", workerNames.slice(3)],
  ] as const;
  for (const number of [1, 2]) {
    const path = `${mountPath}/model-0000${number}-of-00002.safetensors`;
    for (const [name, what, workers] of steps) {
      const to = `worker=${workers.join("|")}`;
      const { regions } = await client.estimate(path, { to });
      const beganMs = performance.now();
      const { state } = await (await client.load(path, { to })).done();
      if (state !== "succeeded") throw new Error(`the load of ${path} ${state}`);
      const real = (performance.now() - beganMs) / 1000;
      const line = { name, conditions: `${mib} MiB, ${what}`, estimated: regions[0]?.seconds, real };
      if (number === 2) console.log(JSON.stringify(line));
    }
  }
} finally {
  await cluster.close();
}
process.exit(0);
