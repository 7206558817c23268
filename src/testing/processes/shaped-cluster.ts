/**
 * A cluster of real processes on a `ShapedNetwork`: an origin with random files, mounted at `/models`, masters, and
 * workers `n1`, `n2`, ... on rate-limited hosts. Provides external measurements: link bytes, origin counters, CPU time,
 * and the SHA-256 of every worker's copy. Inside `runInNamespaces` only.
 */

import { spawn, spawnSync } from "node:child_process";
import { existsSync, mkdirSync } from "node:fs";
import type { FileDescriptor } from "../../base/file.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { polling } from "../until.ts";
import { MasterGroup } from "./master-group.ts";
import { ProcessCluster } from "./process-cluster.ts";
import { type StartedRole } from "./role-process.ts";
import { type ShapedHost, ShapedNetwork } from "./shaped-network.ts";
import { type OriginFile, ShapedOrigin } from "./shaped-origin.ts";

export type ShapedWorker = {
  readonly bytesPerSecond?: number;
  readonly region?: number;
  /** Its cache capacity. Default: as much as is needed. */
  readonly capacity?: string;
};

export type ShapedClusterOptions = {
  /** A directory of a file system that vanishes with the namespaces. */
  readonly directory: string;
  readonly workers: readonly ShapedWorker[];
  readonly origin: { readonly bytesPerSecond?: number; readonly fileBytes: readonly number[] };
  readonly masters?: number;
  readonly regionLinkBytesPerSecond?: number;
  /** `cloud/region` of each region, for prices; `shaped/region-N` if absent. */
  readonly regions?: readonly string[];
  /** The rates that the masters are given for computing the minimum load time. */
  readonly linkBytesPerSecond?: number;
  readonly originBytesPerSecond?: number;
  /** Workers that have a host and are not started. */
  readonly leaveOut?: readonly string[];
  /** Options of the origin's mount. */
  readonly mountOptions?: Readonly<Record<string, string>>;
  /** Sections of the workers' configuration, beside what every worker here has. */
  readonly worker?: Readonly<Record<string, unknown>>;
};

export type Copy = { readonly worker: string; readonly path: string; readonly sha256: string };

const dataPort = 7080;
const sections = { log: { level: "warn" } };
const liveTimeoutMs = 60_000;
export const mountPath = "/models";

export class ShapedCluster {
  readonly network: ShapedNetwork;
  readonly origin: ShapedOrigin;
  /** `group`: where there are several, on Raft; a single one has a local journal. */
  readonly masters: { readonly addresses: readonly string[]; readonly group: MasterGroup | undefined };
  readonly processes: ProcessCluster;
  readonly client: HeadpondClient;
  readonly #options: ShapedClusterOptions;
  readonly #workers = new Map<string, StartedRole>();

  private constructor(
    parts: Pick<ShapedCluster, "network" | "origin" | "masters" | "processes" | "client">,
    options: ShapedClusterOptions,
  ) {
    this.network = parts.network;
    this.origin = parts.origin;
    this.masters = parts.masters;
    this.processes = parts.processes;
    this.client = parts.client;
    this.#options = options;
  }

  /** Resolves when all workers are live and the origin is mounted; nothing has been read from it. */
  static async start(options: ShapedClusterOptions): Promise<ShapedCluster> {
    const {
      directory,
      workers,
      origin: sizes,
      masters: masterCount = 1,
      linkBytesPerSecond,
      originBytesPerSecond,
    } = options;
    mkdirSync(directory, { recursive: true });
    const masterHosts = Array.from({ length: masterCount }, (_, index): ShapedHost => ({ name: `m${index + 1}` }));
    const workerHosts = workers.map(
      ({ bytesPerSecond, region = 0 }, index): ShapedHost => ({
        name: `n${index + 1}`,
        region,
        ...(bytesPerSecond === undefined ? {} : { bytesPerSecond }),
      }),
    );
    const { bytesPerSecond, fileBytes } = sizes;
    const network = ShapedNetwork.create({
      hosts: [
        { name: "origin", ...(bytesPerSecond === undefined ? {} : { bytesPerSecond }) },
        ...masterHosts,
        ...workerHosts,
      ],
      ...(options.regionLinkBytesPerSecond === undefined
        ? {}
        : { regionLinkBytesPerSecond: options.regionLinkBytesPerSecond }),
    });
    const origin = await ShapedOrigin.start({
      address: network.address("origin"),
      prefix: network.prefix("origin"),
      fileBytes,
    });
    const rates = {
      HEADPOND_CLUSTER_LINK_RATE: linkBytesPerSecond,
      HEADPOND_CLUSTER_ORIGIN_RATE: originBytesPerSecond,
    };
    const environment = {
      ...process.env,
      ...Object.fromEntries(
        Object.entries(rates).flatMap(([key, rate]) => (rate === undefined ? [] : [[key, `${rate}B`]])),
      ),
    };
    const host = (index: number): string => network.address(`m${index + 1}`);
    const prefix = (index: number): readonly string[] => network.prefix(`m${index + 1}`);
    const group = masterCount > 1 ? new MasterGroup({ directory, host, prefix, environment }) : undefined;
    const processes = new ProcessCluster(directory, () => group?.addresses ?? []);
    const single = {
      name: "m1",
      host: host(0),
      prefix: prefix(0),
      environment,
      settings: { workerTimeout: "2s" },
      sections,
    };
    await (group?.found(masterCount) ?? processes.startMaster(single));
    const client = connect({ masters: processes.masters });
    const masters = { addresses: processes.masters, group };
    const cluster = new ShapedCluster({ network, origin, masters, processes, client }, options);
    const started = workerHosts.map(({ name }) => name).filter((name) => options.leaveOut?.includes(name) !== true);
    await Promise.all(started.map((name) => cluster.startWorker(name)));
    await cluster.untilLive(started);
    await client.mount(mountPath, origin.url, { readOnly: true, options: options.mountOptions ?? {} });
    return cluster;
  }

  get workerNames(): readonly string[] {
    return this.#options.workers.map((_, index) => `n${index + 1}`);
  }

  /** Starts a stopped worker from its disk. */
  async startWorker(name: string): Promise<void> {
    const { workers, worker, regions } = this.#options;
    const { region = 0, capacity = "1TiB" } = workers[Number(name.slice(1)) - 1] ?? {};
    const settings = { place: placeIn(regions?.[region] ?? `shaped/region-${region}`, name), ...worker };
    const onHost = { host: this.network.address(name), prefix: this.network.prefix(name) };
    this.#workers.set(name, await this.processes.startWorker(name, { ...onHost, capacity, settings, sections }));
  }

  worker(name: string): StartedRole {
    const role = this.#workers.get(name);
    if (role === undefined) throw new Error(`worker ${name} was not started`);
    return role;
  }

  /** The tail of the log of a worker's current process. */
  logOf(name: string): string {
    return this.processes.processes.get(name)?.log ?? "";
  }

  async killWorker(name: string): Promise<void> {
    await this.worker(name).process.stop("SIGKILL");
  }

  async untilLive(names: readonly string[], timeoutMs = liveTimeoutMs): Promise<void> {
    await until(`${names.length} live workers`, timeoutMs, async () => {
      const { workers } = await this.client.cluster();
      return names.every((name) => workers.some(({ id, state }) => id === name && state === "live"));
    });
  }

  async files(): Promise<readonly { readonly path: string; readonly file: OriginFile }[]> {
    return (await this.origin.files()).map((file) => ({ path: `${mountPath}/${file.name}`, file }));
  }

  /** The files that workers know by version, as the namespace has them now. */
  async descriptors(): Promise<readonly FileDescriptor[]> {
    const descriptors: FileDescriptor[] = [];
    for (const { path } of await this.files()) {
      descriptors.push((await this.client.open(path)).descriptor as FileDescriptor);
    }
    return descriptors;
  }

  /** The SHA-256 of a worker's copy, as it serves it to a reader on its own host: shaped links are not used. */
  async digestOf(worker: string, { id }: Pick<FileDescriptor, "id">): Promise<string> {
    const url = `http://${this.network.address(worker)}:${dataPort}/v1/files/${id}`;
    const script = `set -o pipefail; curl --silent --show-error --fail ${url} | sha256sum`;
    const [command, ...words] = [...this.network.prefix(worker), "bash", "-c", script];
    const child = spawn(command, words, { stdio: ["ignore", "pipe", "pipe"] });
    let output = "";
    let errors = "";
    child.stdout.on("data", (chunk: Buffer) => (output += chunk.toString()));
    child.stderr.on("data", (chunk: Buffer) => (errors += chunk.toString()));
    const code = await new Promise<number | null>((done) => child.once("close", done));
    if (code !== 0) throw new Error(`${worker} does not give ${id}: ${errors.trim()}`);
    return output.slice(0, 64);
  }

  /** The copies that differ from the origin's file. */
  async wrongCopies(workers: readonly string[]): Promise<string[]> {
    const wrong: string[] = [];
    for (const { path, file } of await this.files()) {
      const { descriptor } = await this.client.open(path);
      for (const worker of workers) {
        const sha256 = await this.digestOf(worker, descriptor as FileDescriptor);
        if (sha256 !== file.sha256) wrong.push(`${path} on ${worker}: ${sha256}, not ${file.sha256}`);
      }
    }
    return wrong;
  }

  async close(): Promise<void> {
    await this.client.close();
    await this.processes[Symbol.asyncDispose]();
    await this.masters.group?.close();
    await this.origin.stop();
  }
}

/** Mounts an in-memory file system, which disappears with this program's mount namespace. */
export function mountMemory(directory: string, size: string): void {
  if (!existsSync(directory)) mkdirSync(directory, { recursive: true });
  const done = spawnSync("mount", ["-t", "tmpfs", "-o", `size=${size}`, "tmpfs", directory], { encoding: "utf8" });
  if (done.status !== 0) throw new Error(`mount ${directory}: ${done.stderr.trim()}`);
}

/** Waits for a condition, and throws with its name on timeout. */
export async function until(what: string, timeoutMs: number, holds: () => Promise<boolean>): Promise<void> {
  await polling({ timeoutMs, intervalMs: 50 })(what, holds);
}

/** A network of the testbed can stand for a region, or for one zone: `aws/us-east-1/a`. */
function placeIn(network: string, host: string): string {
  return network.split("/").length === 3 ? `${network}/${host}` : `${network}/zone/${host}`;
}
