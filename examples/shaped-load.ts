/**
 * Example of a network-bound load: six workers and an origin on separate hosts with 10 MB/s links. `load` shows its
 * plan and its progress against the minimum load time, `jobs watch` follows it, and the origin reports its traffic.
 * Then a worker is drained without losing data. Needs Linux and root (network namespaces), and cleans up after itself.
 * The cluster is open (`cluster.open`), on a network that nothing else can reach.
 *
 * Usage: `node scripts/run.mjs examples/shaped-load.ts`
 */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { say, show, step } from "../src/testing/processes/narrated.ts";
import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { mountMemory, mountPath, ShapedCluster } from "../src/testing/processes/shaped-cluster.ts";

const workers = 6;
const bytesPerSecond = 10e6;
const fileBytes = 64 * 1024 * 1024;

/** Outside: makes the room in which it happens. */
async function main(): Promise<number> {
  const why = whyNoNamespaces();
  if (why !== false) throw new Error(`${why}: this example makes hosts of its own`);
  const directory = await mkdtemp(join(tmpdir(), "headpond-shaped-load-"));
  try {
    const script = new URL(import.meta.url);
    const { code, log } = await runInNamespaces(script, [directory], { onLine: say });
    if (code !== 0) say(log);
    return code === 0 ? 0 : 1;
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

async function inside(directory: string): Promise<void> {
  mountMemory(directory, "3G");
  step(`${workers} workers, a master and an origin, each on a host of its own; links of ${bytesPerSecond / 1e6} MB/s`);
  const cluster = await ShapedCluster.start({
    directory,
    workers: Array.from({ length: workers }, () => ({ bytesPerSecond })),
    origin: { bytesPerSecond, fileBytes: [fileBytes] },
    linkBytesPerSecond: bytesPerSecond,
    originBytesPerSecond: bytesPerSecond,
  });
  try {
    const [model] = await cluster.files();
    if (model === undefined) throw new Error("the origin has no file");
    const masters = cluster.masters.addresses;
    await show(masters, "load", mountPath, "--to", "all", "--plan");
    step("Start the load, and watch it from another client");
    await show(masters, "load", mountPath, "--to", "all", "--detach");
    await show(masters, "jobs", "watch", "1");
    const { payloadBytes } = await cluster.origin.count();
    const wrong = await cluster.wrongCopies(cluster.workerNames);
    if (wrong.length > 0) throw new Error(`wrong copies: ${wrong.join("; ")}`);
    say(
      `  the origin sent ${(payloadBytes / fileBytes).toFixed(2)} times the model; ${workers} copies, all with its SHA-256`,
    );
    step("A worker is drained");
    await show(masters, "cluster", "drain", "n6");
    await show(masters, "models", "ls");
  } finally {
    await cluster.close();
  }
}

const [directory] = process.argv.slice(2);
if (directory === undefined) {
  process.exitCode = await main();
} else {
  await inside(directory);
  process.exit();
}
