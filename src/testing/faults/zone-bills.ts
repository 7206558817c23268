/**
 * Loads a model from a bucket in `aws/us-east-1` onto two workers in each of three zones, once with each routing
 * preference, and prints one JSON line per load: its planned price, the ledger's, and the bytes that the kernel counted
 * on the links. Runs inside `runInNamespaces`; zone-bills.system.test.ts judges the lines.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Path } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import { say } from "../processes/narrated.ts";
import { RegionCounters } from "../processes/region-counters.ts";
import { mountMemory, mountPath, ShapedCluster } from "../processes/shaped-cluster.ts";
import { polling } from "../until.ts";

const until = polling({ timeoutMs: 120_000, intervalMs: 500 });

const region = "aws/us-east-1";
const zones = ["a", "b", "c"].map((zone) => `${region}/${zone}`);
const modelBytes = 96 * MiB;
const bytesPerSecond = 50e6;
const path = mountPath as Path;

const [directory = ""] = process.argv.slice(2);
mountMemory(directory, "2G");
const cluster = await ShapedCluster.start({
  directory,
  regions: ["store/network", ...zones],
  workers: zones.flatMap((_, index) => [{ region: index + 1 }, { region: index + 1 }]),
  origin: { fileBytes: [modelBytes] },
  regionLinkBytesPerSecond: bytesPerSecond,
  linkBytesPerSecond: bytesPerSecond,
  originBytesPerSecond: bytesPerSecond,
  mountOptions: { place: region },
});
try {
  const { client, network } = cluster;
  const counters = RegionCounters.start(
    network,
    [
      { name: "store", host: "origin", port: 80 },
      ...zones.map((name, index) => ({ name, region: index + 1, port: 7080 })),
    ],
    zones.map((_, index) => index + 1),
  );
  const counted = (isStore: boolean): number =>
    counters.read().reduce((sum, { from, bytes }) => ((from === "store") === isStore ? sum + bytes : sum), 0);
  for (const routing of ["cost", "speed"] as const) {
    await client.prices.change({ routing });
    await client.free(path);
    // Workers get prices with their heartbeats, and report freed files soon after.
    await sleep(5000);
    const before = { store: counted(true), zones: counted(false), ledger: (await client.egress.report()).total };
    const plan = await client.planLoad(path, { to: "all" });
    await (await client.load(path, { to: "all" })).done();
    const ledger = await until("the ledger has recorded the load", async () => {
      const { total } = await client.egress.report();
      return total.copyBytes - before.ledger.copyBytes >= 2 * zones.length * modelBytes ? total : undefined;
    });
    say(
      JSON.stringify({
        routing,
        modelBytes,
        plannedDollars: plan.egress?.dollars ?? 0,
        ledgerDollars: ledger.dollars - before.ledger.dollars,
        storeBytes: counted(true) - before.store,
        zoneBytes: counted(false) - before.zones,
        wrong: await cluster.wrongCopies(cluster.workerNames),
      }),
    );
  }
} finally {
  await cluster.close();
}
process.exit(0);
