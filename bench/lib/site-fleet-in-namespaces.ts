/**
 * The clusters of the `site-fleet` benchmark, run inside `runInNamespaces`, each with TLS and access control. Prints one
 * JSON line per result, and fails unless every site's copy has the SHA-256 of the store's file.
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { mkdir, readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { sha256 } from "../../src/testing/processes/cluster.ts";
import { type HostedCluster, startHostedCluster } from "../../src/testing/processes/hosted-cluster.ts";
import { HostNetwork } from "../../src/testing/processes/network-namespaces.ts";
import { type Result, summary } from "./benchmark.ts";
import { readTensors, stepped, syntheticTensors, writeModel } from "./checkpoints.ts";

export type FleetRun = {
  readonly directory: string;
  /** A safetensors file. Without one, the model is small and synthetic. */
  readonly weights: string | undefined;
  readonly parts: readonly string[];
  readonly siteCount: number;
  readonly threadRuns: number;
  readonly apartSeconds: number;
};

const { directory, weights, parts, siteCount, threadRuns, apartSeconds } = JSON.parse(
  process.argv[2] ?? "",
) as FleetRun;
/** Low enough that the uplink is the limit, and not the CPU that all clusters share. */
const uplinkKilobits = 40_000;
const names = [..."abcd"].slice(0, siteCount);
const network = HostNetwork.create(["home", ...names]);
const store = join(directory, "store");
let tensors = weights === undefined ? syntheticTensors(2, 2 ** 19) : readTensors(await readFile(weights));
const modelBytes = tensors.reduce((sum, { bytes }) => sum + bytes.length, 0);

await mkdir(store);
const home = await startHostedCluster(network, "home", directory, {
  sites: { address: `${network.address("home")}:7080` },
});
await home.client.mount("/models", `file://${store}`);
const sites = await Promise.all(names.map((name) => startHostedCluster(network, name, directory)));
for (const [i, name] of names.entries())
  await sites[i]?.client.sites.join((await home.client.sites.invite(name, ["/models"])).invitation);
const [first] = sites as [HostedCluster];

if (parts.includes("threads")) await measureMainThreads();
if (parts.includes("apart")) await measureEncodings();
if (parts.includes("relay")) await measureRelay();
process.exit(0);

/** Home has the models cached, as a peer has. The first round lets V8 compile the code, and is not counted. */
async function measureMainThreads(): Promise<void> {
  const pids = [first.workerPid, home.workerPid, await first.addWorker("peer")];
  const timed = async (work: () => Promise<void>): Promise<number[]> => {
    const read = (pid: number): number =>
      Number.parseInt(readFileSync(`/proc/${pid}/task/${pid}/schedstat`, "utf8"), 10);
    const before = pids.map(read);
    await work();
    return pids.map((pid, i) => read(pid) - (before[i] ?? 0));
  };
  const ratios = new Map<string, number[]>();
  const add = (metric: string, ratio: number) => ratios.set(metric, [...(ratios.get(metric) ?? []), ratio]);
  for (let run = 0; run <= threadRuns; run++) {
    const cold = await publish();
    const next = await publish();
    for (const model of [cold, next]) await load(home, model);
    const times = {
      cold: await timed(() => load(first, cold, { to: "worker=a" })),
      delta: await timed(() => load(first, next, { to: "worker=a", base: `/models/${cold}` })),
    };
    const [, , peerNs = 0] = await timed(() => load(first, cold, { to: "worker=peer" }));
    for (const model of [cold, next]) {
      await verify([first], model);
      for (const { client } of [home, first]) await client.free(`/models/${model}`);
    }
    if (run === 0) continue;
    for (const [name, [siteNs = 0, homeNs = 0]] of Object.entries(times)) {
      add(`main_thread_over_peer_${name}_site`, siteNs / peerNs);
      add(`main_thread_over_peer_${name}_home`, homeNs / peerNs);
    }
  }
  for (const [metric, values] of ratios) emit(metric, ...values);
}

async function measureEncodings(): Promise<void> {
  await home.addWorker("second");
  const encodedBytes = () => home.metric("headpond_worker_encoder_input_bytes_total");
  const model = await publish();
  const before = await encodedBytes();
  await Promise.all(sites.map((site, i) => sleep(i * apartSeconds * 1000).then(() => load(site, model))));
  await verify(sites, model);
  emit(`encodings_per_block_${apartSeconds}s_apart`, ((await encodedBytes()) - before) / modelBytes);
}

async function measureRelay(): Promise<void> {
  network.slow("home", uplinkKilobits);
  await home.client.sites.set("a", { relay: `${network.address("a")}:7080` });
  for (const name of names.slice(1)) await home.client.sites.set(name, { via: "a" });
  const rollOut = async (to: readonly HostedCluster[]) => {
    const model = await publish();
    const beganMs = performance.now();
    const before = bytesOutOfHome();
    await Promise.all(to.map((site) => load(site, model)));
    const result = { ms: performance.now() - beganMs, bytes: bytesOutOfHome() - before };
    await verify(to, model);
    return result;
  };
  const one = await rollOut([first]);
  const all = await rollOut(sites);
  emit("home_bytes_over_model_one_site", one.bytes / modelBytes);
  emit("home_bytes_over_model_with_relay", all.bytes / modelBytes);
  emit("time_over_one_site_with_relay", all.ms / one.ms);
}

/** Writes the next checkpoint, in which 2 % of the weights have changed, and returns its name. */
async function publish(): Promise<string> {
  const name = `step${(await readdir(store)).length}`;
  tensors = stepped(tensors, 0.02);
  await writeModel(join(store, name), tensors);
  for (const { client } of [home, ...sites]) for await (const _ of client.sync("/models"));
  return name;
}

async function load(
  { client }: HostedCluster,
  model: string,
  options: { to?: string; base?: string } = {},
): Promise<void> {
  const job = await (await client.load(`/models/${model}`, options)).done();
  assert.equal(job.state, "succeeded", JSON.stringify(job));
}

async function verify(clusters: readonly HostedCluster[], model: string): Promise<void> {
  for (const name of await readdir(join(store, model))) {
    const expected = sha256(await readFile(join(store, model, name)));
    for (const { client } of clusters) {
      const file = await client.open(`/models/${model}/${name}`);
      assert.equal(sha256(await file.read({ position: 0, length: file.sizeBytes })), expected);
    }
  }
}

/** With the headers of all protocols, and retransmissions. */
function bytesOutOfHome(): number {
  const text = execFileSync("ip", ["-n", "home", "-j", "-s", "link", "show", "eth0"], { encoding: "utf8" });
  return (JSON.parse(text) as [{ stats64: { tx: { bytes: number } } }])[0].stats64.tx.bytes;
}

function emit(metric: string, ...values: readonly number[]): void {
  const conditions = `${Math.round(modelBytes / 1e6)} MB of BF16, ${siteCount} sites, TLS`;
  const result: Result = { system: "headpond", metric, ...summary(values), unit: "1", conditions };
  console.log(JSON.stringify(result));
}
