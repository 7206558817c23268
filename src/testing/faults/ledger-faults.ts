/**
 * Fault test of the egress ledger, run inside `runInNamespaces`: random loads into two regions while workers and
 * leaders are killed. Exits with 1 and the reason if the ledger differs from the kernel's link counters.
 *
 * Usage: `ledger-faults.ts SECONDS SEED DIRECTORY`
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Random } from "../../base/random.ts";
import { formatBytes, MiB } from "../../base/units.ts";
import { RegionCounters } from "../processes/region-counters.ts";
import { mountMemory, ShapedCluster, until } from "../processes/shaped-cluster.ts";

const regions = ["store/network", "aws/us-east-1", "gcp/us-central1"];
const linkBytesPerSecond = 40e6;
const files = 4;
const fileBytes = 24 * MiB;
/** The fraction by which the ledger may exceed the links' traffic, in addition to what killed workers had requested. */
const surplusMax = 0.005;
/** A load has one file, so no worker has more than that in flight. */
const surplusBytesMaxPerKill = fileBytes;
const timeoutMs = 120_000;

type Kills = { workers: number; leaders: number };
type Stage = { readonly cluster: ShapedCluster; readonly random: Random; readonly paths: readonly string[] };

async function main(seconds: number, seed: number, directory: string): Promise<void> {
  mountMemory(directory, "3G");
  const [, ...places] = regions;
  const cluster = await ShapedCluster.start({
    directory,
    regions,
    masters: 3,
    workers: places.flatMap((_, index) => [{ region: index + 1 }, { region: index + 1 }]),
    origin: { fileBytes: Array.from({ length: files }, () => fileBytes) },
    regionLinkBytesPerSecond: linkBytesPerSecond,
    linkBytesPerSecond,
    originBytesPerSecond: linkBytesPerSecond,
    mountOptions: { place: places[0] ?? "" },
  });
  const counters = RegionCounters.start(
    cluster.network,
    [
      { name: "store", host: "origin", port: 80 },
      ...places.map((name, index) => ({ name, region: index + 1, port: 7080 })),
    ],
    places.map((_, index) => index + 1),
  );
  const paths = (await cluster.files()).map(({ path }) => path);
  for (const path of paths) await cluster.client.stat(path);
  const stage = { cluster, random: new Random(seed), paths };
  const kills = await disturb(stage, seconds);
  const linkBytes = (): number =>
    counters.read().reduce((sum, { from, region, bytes }) => sum + (from === places[region - 1] ? 0 : bytes), 0);
  const ledgerBytes = async (): Promise<number> => {
    const { rows } = await cluster.client.egress.report({ by: ["place", "way"] });
    return rows.reduce((sum, { from, to, way, bytes }) => sum + (way === "store" || from !== to ? bytes : 0), 0);
  };
  // All loads have ended, and the workers' counts arrive within some seconds.
  let ledger = 0;
  let link = linkBytes();
  await until("a ledger that stands still", timeoutMs, async () => {
    const before = [ledger, link];
    await sleep(8000);
    [ledger, link] = [await ledgerBytes(), linkBytes()];
    return ledger === before[0] && link === before[1];
  });
  const surplus = ledger / link - 1;
  const { rows } = await cluster.client.egress.report({ by: ["place", "way"] });
  for (const { from, region, bytes } of counters.read()) {
    const to = places[region - 1];
    const isStore = from === "store";
    const own = rows.filter(
      (row) => row.to === to && (isStore ? row.way === "store" : row.way === "region" && row.from === from),
    );
    const told = own.reduce((sum, row) => sum + row.bytes, 0);
    if (from !== to) say(`  ${from} > ${to}: links ${bytes}, ledger ${told}, ${told - bytes} more`);
  }
  say(
    `${kills.workers} workers and ${kills.leaders} leaders killed; links ${formatBytes(link)} (${link}), ledger ${formatBytes(ledger)} (${ledger}): ${(surplus * 100).toFixed(3)} %`,
  );
  assert.ok(surplus > -0.0001, "the ledger says less than the links have carried");
  const bytesMax = link * (1 + surplusMax) + kills.workers * surplusBytesMaxPerKill;
  assert.ok(ledger < bytesMax, `the ledger says ${ledger - link} bytes too much`);
  await cluster.close();
}

async function disturb({ cluster, random, paths }: Stage, seconds: number): Promise<Kills> {
  const endMs = performance.now() + seconds * 1000;
  const kills = { workers: 0, leaders: 0 };
  for (let round = 1; performance.now() < endMs; round++) {
    const path = random.pick(paths);
    // Some workers resume from their cache; otherwise everything is fetched again.
    if (random.chance(0.8)) await cluster.client.free(path);
    const load = await cluster.client.load(path, { to: "all" });
    await sleep(random.between(50, 1500));
    const what = random.between(0, 3);
    if (what === 0) {
      const name = random.pick(cluster.workerNames);
      await cluster.killWorker(name);
      await cluster.startWorker(name);
      await cluster.untilLive(cluster.workerNames);
      kills.workers++;
    } else if (what === 1 && round % 3 === 0) {
      const { group } = cluster.masters;
      assert.ok(group !== undefined);
      await group.restart(await group.leader());
      kills.leaders++;
    }
    const { state } = await load.done();
    if (round % 10 === 0) {
      say(`  ${round} loads, ${kills.workers + kills.leaders} kills; the last one has ${state}`);
    }
  }
  return kills;
}

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

const [seconds = "", seed = "", directory = ""] = process.argv.slice(2);
await main(Number(seconds), Number(seed), directory);
process.exit();
