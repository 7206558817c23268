/**
 * Two regions joined by one rate-limited link, inside `runInNamespaces`. The first has a web server as the under store,
 * a master and workers; the second has workers of the same cluster, or a cluster of its own that mounts the first.
 */

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { ProcessCluster } from "../../src/testing/processes/process-cluster.ts";
import { RegionCounters } from "../../src/testing/processes/region-counters.ts";
import { until } from "../../src/testing/processes/shaped-cluster.ts";
import { ShapedNetwork } from "../../src/testing/processes/shaped-network.ts";
import { startNginx } from "./nginx.ts";

export type TwoRegionsOptions = {
  readonly directory: string;
  /** The directory that the web server serves, mounted at `/models`. */
  readonly store: string;
  readonly workersPerRegion: number;
  readonly linkBytesPerSecond: number;
  readonly isSite: boolean;
};

const regions = ["aws/us-east-1", "gcp/us-central1"] as const;
const dataPort = 7080;
const liveTimeoutMs = 120_000;

export type TwoRegions = Awaited<ReturnType<typeof startTwoRegions>>;

/** The processes end with the namespaces. */
export async function startTwoRegions(options: TwoRegionsOptions) {
  const { directory, workersPerRegion, isSite } = options;
  const workersOf = (region: number): string[] =>
    Array.from({ length: workersPerRegion }, (_, i) => `${region === 0 ? "near" : "far"}${i + 1}`);
  const network = ShapedNetwork.create({
    hosts: [0, 1].flatMap((region) => [`m${region}`, ...workersOf(region)].map((name) => ({ name, region }))),
    regionLinkBytesPerSecond: options.linkBytesPerSecond,
  });
  const nginx = await startNginx(directory, options.store, `listen ${network.ownAddress}:80; autoindex on;`);
  if (nginx === undefined) throw new Error("nginx is not installed");
  const onHost = (name: string) => ({
    name,
    host: network.address(name),
    prefix: network.prefix(name),
    sections: { log: { level: "warn" } },
    readyTimeoutMs: liveTimeoutMs,
  });
  const near = new ProcessCluster(directory);
  const startRegion = async (region: 0 | 1): Promise<HeadpondClient> => {
    const processes = region === 1 && isSite ? new ProcessCluster(directory) : near;
    if (region === 0 || isSite) await processes.startMaster(onHost(`m${region}`));
    const workers = workersOf(region).map((id) =>
      processes.startWorker(id, { ...onHost(id), capacity: "1TiB", settings: { place: `${regions[region]}/a/${id}` } }),
    );
    await Promise.all(workers);
    const client = connect({ masters: processes.masters });
    await until("live workers", liveTimeoutMs, async () => {
      const live = (await client.cluster()).workers.filter(({ state }) => state === "live");
      return workersOf(region).every((name) => live.some(({ id }) => id === name));
    });
    return client;
  };
  const home = await startRegion(0);
  const client = await startRegion(1);
  const mountOptions = { readOnly: true, options: { place: regions[0], sync: "1s" } };
  await home.mount("/models", `http://${network.ownAddress}/`, mountOptions);
  if (isSite) await client.mount("/models", `headpond://${network.address("near1")}:${dataPort}/models`, mountOptions);
  const sources = [80, dataPort].map((port) => ({ name: String(port), region: 0, port }));
  const counters = RegionCounters.start(network, sources, [1]);
  return {
    /** A client of the cluster that the far workers belong to. */
    client,
    farWorkers: workersOf(1),
    /** All TCP payload that has entered the far region, including the masters' messages. */
    paidBytes: (): number => network.regionPayload(1).in,
    /** The part that the store and the workers' data ports sent. */
    dataBytes: (): number => counters.read().reduce((sum, { bytes }) => sum + bytes, 0),
    async ledgerBytes(): Promise<number> {
      const { rows } = await client.egress.report({ by: ["place"], sinceMs: Date.now() - 86_400_000 });
      return rows.reduce((sum, { from, to, bytes }) => sum + (from === regions[0] && to === regions[1] ? bytes : 0), 0);
    },
    /** The time in which one far host gets a file of the store, and discards it. */
    async downloadSeconds(path: string): Promise<number> {
      const [command = "", ...words] = network.prefix("far1");
      const curl = ["curl", "-fsS", "-o", "/dev/null", "-w", "%{time_total}", `http://${network.ownAddress}/${path}`];
      return Number((await promisify(execFile)(command, [...words, ...curl])).stdout);
    },
    /** Reads a worker's copy on its own host. */
    async sha256(worker: string, path: string): Promise<string> {
      const { descriptor } = await client.open(path);
      const url = `http://${network.address(worker)}:${dataPort}/v1/files/${descriptor.id}`;
      const [command = "", ...words] = network.prefix(worker);
      const script = `set -o pipefail; curl -fsS ${url} | openssl dgst -sha256 -r`;
      return (await promisify(execFile)(command, [...words, "bash", "-c", script])).stdout.slice(0, 64);
    },
  };
}
