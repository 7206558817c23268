/**
 * A cluster in this process in which every cause of a wait can be staged. Stores, disks and peers really fail, throttle
 * or are slow; only the readings of a saturated CPU or network interface are made up. Each scene has its own mount, and
 * stays in effect until the cluster is closed.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { type ErrorCode, HeadpondError } from "../../base/errors.ts";
import { type Path, parentPath } from "../../base/path.ts";
import type { Wait, WaitCause } from "../../base/status/waits.ts";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { FilesGateway } from "../../gateway/files.ts";
import { GatewayCallers } from "../../gateway/gateway-callers.ts";
import { gatewayMetrics } from "../../gateway/measured.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { MachineLoad } from "../../io/system/machine-load.ts";
import { workerLimits } from "../../worker/limits.ts";
import type { Worker } from "../../worker/worker.ts";
import { nodeToken } from "../fixtures/master.ts";
import { MemoryCluster, type MemoryWorkerOptions } from "../memory/cluster.ts";
import { FaultyDisk } from "../memory/faulty-disk.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import type { FaultRule, UnderStoreFault } from "../under-stores/faulty.ts";
import { polling } from "../until.ts";

export type Scene = {
  readonly cause: WaitCause;
  readonly kind: Wait["kind"];
  /** Mount options. */
  readonly options?: Readonly<Record<string, string>>;
  /** Begins the wait for the model at `path`. A returned function ends it, for a scene that uses CPU time. */
  readonly stage: (troubles: Troubles, path: Path) => Promise<unknown>;
};

const clock = new NodeClock();
const hourMs = 3600_000;
/** A wait keeps its cause however slowly the test runs. */
const patient = {
  origin: { ...workerLimits.origin, stallTimeoutMs: hourMs, silenceNamedMs: hourMs, throttledMsMax: hourMs },
  peer: { ...workerLimits.peer, blockTimeoutMs: hourMs, heldQuietMs: hourMs },
};
const small = Buffer.alloc(200_000, 1);
const block = Buffer.alloc(4 * MiB, 2);
const large = Buffer.alloc(64 * MiB);
const hang = { kind: "hang" } as const;
const throttle = { kind: "throttle", retryAfterMs: 1000 } as const;
const failing = (code: ErrorCode, message: string): UnderStoreFault => ({
  kind: "error",
  error: new HeadpondError(code, message, { retryable: false }),
});
const unreadable = failing("under-store", "the bucket answered 500 InternalError");

export class Troubles {
  readonly cluster: MemoryCluster;
  readonly client: HeadpondClient;
  readonly slowDisk = new FaultyDisk({ disk: new MemoryDisk(), clock });
  machine: MachineLoad = { thread: 0, cpu: 0, network: 0 };
  readonly #closing = new AbortController();
  readonly #closers: (() => Promise<unknown>)[] = [];
  readonly #gateways = new Map<string, Promise<string>>();

  private constructor(cluster: MemoryCluster) {
    this.cluster = cluster;
    this.client = connect({ masters: cluster.masters });
  }

  static async start(all: readonly Scene[]): Promise<Troubles> {
    const stores = Object.fromEntries(all.map((scene) => [mountOf(scene), {}]));
    const troubles = new Troubles(await MemoryCluster.start({ workers: [], mounts: [], stores }));
    const broken = new FaultyDisk({ disk: new MemoryDisk(), clock });
    broken.inject({ operation: "open", path: "/nvme1", effect: { kind: "error", code: "EIO" } });
    const fewReads = { ...workerLimits.fetcher, originReadsMax: 4 };
    const workers: Readonly<Record<string, MemoryWorkerOptions>> = {
      "aws/us-east-1/a/plain": {},
      "aws/us-east-2/a/tiny": { capacityBytes: 100_000 },
      "aws/us-west-1/a/busy": {},
      "aws/us-west-2/a/lost": {},
      "gcp/us-east4/a/broken": { disk: broken, directories: ["/nvme0", "/nvme1"] },
      "gcp/us-west1/a/metered": {
        disk: troubles.slowDisk,
        machine: { read: () => troubles.machine },
        limits: { fetcher: fewReads },
      },
      "azure/westus2/1/sender": { peerRate: 20_000 },
      "azure/westus2/1/receiver": {},
      // A load between those two would wait behind their reader.
      "azure/westus3/1/holder": { peerRate: 20_000 },
      "azure/westus3/1/loader": {},
    };
    for (const [place, options] of Object.entries(workers)) {
      const id = place.split("/").at(-1) as string;
      await troubles.cluster.addWorker({ id, place, ...options, limits: { ...patient, ...options.limits } });
    }
    return troubles;
  }

  /** Returns the model's path, and the function that ends the scene if it has one. */
  async stage(scene: Scene): Promise<{ readonly path: Path; readonly end: () => unknown }> {
    const mount = mountOf(scene);
    await this.client.mount(mount, `memory:/${mount}`, { options: { place: "aws/eu-west-1", ...scene.options } });
    const path = `${mount}/model` as Path;
    const end = await scene.stage(this, path);
    return { path, end: typeof end === "function" ? (end as () => unknown) : () => {} };
  }

  worker(id: string): Worker {
    return (this.cluster.workers.find(({ worker }) => worker.id === id) as { worker: Worker }).worker;
  }

  /** Puts a model into its store, and optionally makes its reads misbehave. */
  put(
    path: string,
    bytes: Uint8Array = small,
    fault?: UnderStoreFault,
    operation: FaultRule["operation"] = "read",
  ): void {
    // Files with the same digest would be fetched only once.
    this.cluster.put(`${path}/model.bin`, bytes === small ? Buffer.alloc(small.length, path) : bytes, {
      sha256: bytes === small,
    });
    this.cluster.put(`${path}/config.json`, "{}");
    if (fault !== undefined) this.cluster.store(path).inject({ operation, fault });
  }

  /** Starts a load, which may fail at once or never finish its plan. */
  load(path: string, worker: string, priority = 5): void {
    this.client.load(path, { to: `worker=${worker}`, priority, signal: this.#closing.signal }).catch(() => {});
  }

  /** Loads the model again and again, until the returned function is called. */
  keepLoading(path: string, worker: string): () => Promise<void> {
    const stop = new AbortController();
    const signal = AbortSignal.any([stop.signal, this.#closing.signal]);
    const loop = (async () => {
      while (!signal.aborted) {
        const job = await this.client.load(path, { to: `worker=${worker}` });
        await job.done({ signal }).catch(() => job.cancel());
        await this.client.free(path);
      }
    })().catch(() => {});
    return () => {
      stop.abort();
      return loop;
    };
  }

  /** Reads the model through the worker's files gateway, and retries like a pod that restarts. */
  async keepReading(path: string, worker: string, name = "model.bin"): Promise<void> {
    if (!this.#gateways.has(worker)) this.#gateways.set(worker, this.#openGateway(this.worker(worker)));
    const url = `${await this.#gateways.get(worker)}${path}/${name}`;
    const { signal } = this.#closing;
    void (async () => {
      while (!signal.aborted) {
        await fetch(url, { signal })
          .then((response) => response.arrayBuffer())
          .catch(() => {});
        await sleep(3000, undefined, { signal }).catch(() => {});
      }
    })();
  }

  async budget(path: Path): Promise<void> {
    const terms = { from: "*", to: "*", per: "month", unit: "bytes", limit: 1, hard: true, readers: "refuse" } as const;
    await this.client.egress.setBudget({ name: path.split("/")[1] as string, path, ...terms });
  }

  /** Waits for a condition for as long as an overloaded machine may need. */
  readonly until = polling({ timeoutMs: 120_000, intervalMs: 250 });

  async close(): Promise<void> {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort();
    this.slowDisk.heal();
    for (const close of this.#closers) await close();
    await this.client.close();
    await this.cluster.close();
  }

  async #openGateway(worker: Worker): Promise<string> {
    const { masters } = this.cluster;
    const client = connect({
      masters,
      token: nodeToken,
      preferredWorker: worker.address(),
      localReader: worker.reader,
    });
    const { handle } = new FilesGateway({ callers: new GatewayCallers({ client, clock }), clock });
    const handler = gatewayMetrics(new Metrics(), clock, worker.waits)("files", handle);
    const server = new HttpServer({ handler, clock, logger: silentLogger });
    const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
    this.#closers.push(() => server.close(10).then(() => client.close()));
    return `http://127.0.0.1:${port}`;
  }
}

function mountOf({ kind, cause, options }: Scene): string {
  return `/${kind}-${cause}${options?.["sync"] === "never" ? "-relayed" : ""}`;
}

function load(cause: WaitCause, worker: string, fault?: UnderStoreFault, operation?: FaultRule["operation"]): Scene {
  const stage: Scene["stage"] = async (troubles, path) => {
    troubles.put(path, small, fault, operation);
    if (cause === "budget") await troubles.budget(path);
    troubles.load(path, worker, 0);
  };
  return { cause, kind: "load", stage };
}

function reader(cause: WaitCause, fault?: UnderStoreFault, operation?: FaultRule["operation"]): Scene {
  const stage: Scene["stage"] = async (troubles, path) => {
    troubles.put(path, small, fault, operation);
    if (cause === "budget") await troubles.budget(path);
    await troubles.keepReading(path, "plain");
  };
  return { cause, kind: "reader", stage };
}

function limited(cause: WaitCause, machine: Partial<MachineLoad>): Scene {
  const stage: Scene["stage"] = async (troubles, path) => {
    // No more blocks than a disk takes at once, so that none has to queue.
    troubles.put(path, cause === "disk" ? large.subarray(0, 32 * MiB) : large);
    troubles.machine = { thread: 0, cpu: 0, network: 0, ...machine };
    const effect = { kind: "slow", delayMs: 5000 } as const;
    if (cause === "disk") troubles.slowDisk.inject({ operation: "write", path: /\.data$/, effect });
    const stop = troubles.keepLoading(path, "metered");
    return () => {
      troubles.slowDisk.heal();
      return stop();
    };
  };
  return { cause, kind: "load", options: cause === "disk" ? {} : { originRate: "4MB/s" }, stage };
}

function slowPeer(kind: "load" | "reader"): Scene {
  const stage: Scene["stage"] = async (troubles, path) => {
    // A smaller file would come through the owners of its blocks, at the sender's peer rate.
    troubles.put(path, Buffer.alloc(16 * MiB, kind));
    await (await troubles.client.load(path, { to: `worker=${kind === "load" ? "holder" : "sender"}` })).done();
    if (kind === "load") troubles.load(path, "loader");
    else await troubles.keepReading(path, "receiver");
  };
  return { cause: "peer-slow", kind, stage };
}

function rollout(cause: WaitCause, policy: object, prepare: (troubles: Troubles, path: Path) => unknown): Scene {
  const stage: Scene["stage"] = async (troubles, path) => {
    await prepare(troubles, path);
    await troubles.client.policies.set(cause, { match: [path], to: "worker=plain", ...policy });
    if (cause !== "alias-held") return;
    const { aliases } = troubles.client;
    await troubles.until("the alias exists", async () =>
      (await aliases.list()).some((each) => each.path === `${path}@prod`),
    );
    await aliases.set(`${path}@prod`, `${path}/v1`, { check: false });
  };
  return { cause, kind: "rollout", stage };
}

const versions =
  (...names: string[]) =>
  (troubles: Troubles, path: Path): void => {
    for (const name of names) troubles.put(`${path}/${name}`, Buffer.from(`weights of ${path}/${name}`));
  };
const inspected = (fault: UnderStoreFault) => (troubles: Troubles, path: Path) => {
  troubles.put(path, small, fault);
  troubles.cluster.put(`${path}/model.safetensors`, path.repeat(10));
};

/** A reader whose block comes through a peer, which waits for a store that throttles. */
const relayedScene: Scene = {
  cause: "origin-throttled",
  kind: "reader",
  options: { sync: "never" },
  stage: async (troubles, path) => {
    troubles.put(path, block, throttle);
    const { id } = (await troubles.client.open(`${path}/model.bin`)).descriptor;
    const [, other] = troubles.worker("sender").members.order(id, 0 as never);
    await troubles.keepReading(path, other as string);
  },
};

const readerScenes: readonly Scene[] = [
  reader("budget"),
  reader("origin-error", unreadable),
  reader("origin-slow", hang),
  reader("metadata-slow", hang, "head"),
  slowPeer("reader"),
  relayedScene,
];

/** All causes but `no-leader`, which needs several masters. The last ones end before the next begins. */
export const scenes: readonly Scene[] = [
  ...readerScenes,
  {
    cause: "not-requested",
    kind: "model",
    stage: async (troubles, path) => {
      troubles.put(path);
      for await (const _ of troubles.client.sync(path, { recursive: true }));
    },
  },
  { ...load("transferring", "plain"), cause: "ready", kind: "model" },
  load("no-space", "tiny"),
  load("denied", "plain", failing("denied", "the bucket answered 403 AccessDenied")),
  load("origin-error", "plain", unreadable),
  load("changed", "plain", { kind: "change", afterBytes: 0 }),
  load("corrupt", "plain", { kind: "flip", atByte: 100 }),
  load("error", "plain", failing("invalid", "the object is in an archive tier")),
  load("budget", "plain"),
  load("planning", "plain", hang, "list"),
  load("stalled", "plain", hang),
  load("origin-throttled", "plain", throttle),
  load("worker-problem", "broken", hang),
  load("queued", "busy", hang),
  {
    cause: "transferring",
    kind: "load",
    options: { originRate: "100KB/s" },
    stage: async (troubles, path) => {
      troubles.put(path, large);
      troubles.load(path, "busy", 9);
    },
  },
  {
    cause: "worker-lost",
    kind: "load",
    stage: async (troubles, path) => {
      troubles.put(path, small, hang);
      await troubles.client.load(path, { to: "worker=lost" });
      await troubles.worker("lost").close();
    },
  },
  slowPeer("load"),
  rollout("no-workers", { to: "region=mars-1" }, versions("v1")),
  rollout("upload-incomplete", { marker: "_SUCCESS" }, versions("v1")),
  rollout("version-name", {}, versions("v1", "step-400")),
  rollout("alias-held", { alias: "prod" }, versions("v1", "v2")),
  rollout("alias-error", { alias: "prod" }, async (troubles, path) => {
    versions("v1")(troubles, path);
    troubles.cluster.put(`${path}@prod/notes.txt`, "in the alias's way");
    for await (const _ of troubles.client.sync(parentPath(path) as Path, { recursive: true }));
  }),
  rollout("unreadable", {}, inspected(unreadable)),
  rollout("verifying", {}, inspected(hang)),
];

/** They share a worker and its meter, so each must end before the next begins. */
export const bottleneckScenes: readonly Scene[] = [
  limited("origin-slow", {}),
  limited("cpu", { cpu: 1 }),
  limited("network", { network: 1 }),
  limited("disk", {}),
];
