/**
 * Example of loading one model in three regions of three clouds: the estimated cost, the recorded cost, and the bytes
 * counted on the links. Exits with 0 only if the ledger and the links agree. The regions are network namespaces joined
 * by 20 MB/s links, with the under store in the first. Needs Linux and root, and cleans up after itself.
 * The cluster is open (`cluster.open`), on a network that nothing else can reach.
 *
 * Usage: `node scripts/run.mjs examples/three-regions.ts [MIB [MACHINES_IN_EACH_REGION]]`
 */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { formatBytes, MiB } from "../src/base/units.ts";
import { say, show, step } from "../src/testing/processes/narrated.ts";
import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { RegionCounters } from "../src/testing/processes/region-counters.ts";
import { mountMemory, mountPath, ShapedCluster } from "../src/testing/processes/shaped-cluster.ts";

/** The under store and the master are in a network of their own, from which each region has a link. */
const regions = ["store/network", "aws/us-east-1", "gcp/us-central1", "azure/westeurope"];
const linkBytesPerSecond = 20e6;
const sizesDefault = ["96", "2"];
/** The ledger counts payload, as clouds do; what the links carried beside it are heads of requests and answers. */
const differenceMax = 0.005;
const ledgerTimeoutMs = 60_000;

/** Outside: makes the room in which it happens. */
async function main(sizes: readonly string[]): Promise<number> {
  const why = whyNoNamespaces();
  if (why !== false) throw new Error(`${why}: this example makes networks of its own`);
  const directory = await mkdtemp(join(tmpdir(), "headpond-three-regions-"));
  try {
    const { code, log } = await runInNamespaces(new URL(import.meta.url), [directory, ...sizes], { onLine: say });
    if (code !== 0) say(log);
    return code === 0 ? 0 : 1;
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

async function inside(directory: string, mib: number, machines: number): Promise<boolean> {
  mountMemory(directory, "3G");
  const [, ...places] = regions;
  step(`${machines * places.length} machines in ${places.join(", ")}; a model of ${mib} MiB in ${places[0]}`);
  const cluster = await ShapedCluster.start({
    directory,
    regions,
    workers: places.flatMap((_, index) => Array.from({ length: machines }, () => ({ region: index + 1 }))),
    origin: { fileBytes: [mib * MiB] },
    regionLinkBytesPerSecond: linkBytesPerSecond,
    linkBytesPerSecond,
    originBytesPerSecond: linkBytesPerSecond,
    mountOptions: { place: places[0] ?? "" },
  });
  try {
    const masters = cluster.masters.addresses;
    const counters = RegionCounters.start(
      cluster.network,
      [
        { name: "store", host: "origin", port: 80 },
        ...places.map((name, index) => ({ name, region: index + 1, port: 7080 })),
      ],
      places.map((_, index) => index + 1),
    );
    await show(masters, "egress", "prices");
    await show(masters, "egress", "report");
    step("What the load is going to cost, and the load");
    await show(masters, "load", mountPath, "--to", "all");
    const wrong = await cluster.wrongCopies(cluster.workerNames);
    if (wrong.length > 0) throw new Error(`wrong copies: ${wrong.join("; ")}`);
    step("The ledger, and what the links between the regions have counted");
    const agrees = await compare(cluster, counters, places);
    await show(masters, "egress", "report", "--by", "place");
    return agrees;
  } finally {
    await cluster.close();
  }
}

type Compared = { readonly from: string; readonly to: string; readonly ledger: number; readonly link: number };

/** Workers tell the ledger after a moment: it is waited for. */
async function compare(cluster: ShapedCluster, counters: RegionCounters, places: readonly string[]): Promise<boolean> {
  const endMs = performance.now() + ledgerTimeoutMs;
  for (;;) {
    const { rows } = await cluster.client.egress.report({ by: ["place", "way"] });
    const compared = counters.read().flatMap(({ from, region, bytes }): Compared[] => {
      const to = places[region - 1] ?? "";
      // The under store stands where the first region is: its bytes are told apart by their way.
      const isStore = from === "store";
      const source = isStore ? places[0] : from;
      const same = rows.filter((row) => row.from === source && row.to === to && (row.way === "store") === isStore);
      const ledger = same.reduce((sum, row) => sum + row.bytes, 0);
      return source === to && !isStore ? [] : [{ from, to, ledger, link: bytes }];
    });
    const differ = compared.filter(({ ledger, link }) => Math.abs(ledger - link) > differenceMax * Math.max(link, MiB));
    if (differ.length > 0 && performance.now() < endMs) {
      await sleep(500);
      continue;
    }
    for (const { from, to, ledger, link } of compared) {
      const difference = link < MiB ? "" : `${(((ledger - link) / link) * 100).toFixed(2)} %`;
      say(
        `  ${from.padEnd(18)} > ${to.padEnd(18)} ledger ${formatBytes(ledger).padStart(9)}  link ${formatBytes(link).padStart(9)}  ${difference}`,
      );
    }
    say(differ.length === 0 ? "  they agree" : "  THEY DIFFER");
    return differ.length === 0;
  }
}

const [first, ...rest] = process.argv.slice(2);
if (first?.startsWith("/") === true) {
  const [mib = 0, machines = 0] = rest.map(Number);
  process.exit((await inside(first, mib, machines)) ? 0 : 1);
}
const sizes = sizesDefault.map((size, i) => process.argv[2 + i] ?? size);
if (sizes.some((size) => !/^[1-9][0-9]{0,3}$/.test(size)))
  throw new Error(`${sizes.join(" ")}: give whole numbers, MiB and machines`);
process.exitCode = await main(sizes);
