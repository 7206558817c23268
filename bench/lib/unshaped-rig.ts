/** The processes of `load-unshaped`, all on loopback: origins, a cluster, and a chain of plain relays. */

import { readdir, truncate } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { connect, type HeadpondClient, type TlsOptions } from "../../src/client/connect.ts";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { tlsEnvironment } from "./certificates.ts";
import { usageOf } from "./process-usage.ts";
import { firstLine, startMaster, startWorker, withDirectory } from "./processes.ts";
import { takeFromRelay } from "./take-from-relay.ts";

export type ClusterOptions = {
  readonly workers: number;
  /** `worker.threads`. */
  readonly threads: number;
  readonly tls?: TlsOptions | undefined;
  readonly environment?: NodeJS.ProcessEnv;
};

export type Cluster = {
  readonly client: HeadpondClient;
  readonly workers: readonly ServerProcess[];
  /** A counter without labels, summed over the workers. */
  total(metric: string): Promise<number>;
  /** Loads a path onto all workers. */
  load(path: string): Promise<void>;
  /** Threads start on demand. This makes the demand, with readers of a large cached file that read nothing. */
  startAllThreads(path: string): Promise<void>;
  /** Frees a path, and waits until the workers have deleted their files. */
  free(path: string): Promise<void>;
};

export type Relays = {
  readonly processes: readonly ServerProcess[];
  /** Resolves when the last relay has stored the bytes. */
  relay(bytes: number): Promise<void>;
  free(): Promise<void>;
};

/** Runs `use` with a rig in a temporary directory on disk, and stops everything that it started. */
export function withRig<T>(use: (rig: Rig) => Promise<T>): Promise<T> {
  return withDirectory(async (directory) => {
    const rig = new Rig(directory);
    try {
      return await use(rig);
    } finally {
      await rig.stop();
    }
  });
}

export class Rig {
  readonly directory: string;
  readonly #started: { stop(): Promise<void> }[] = [];

  constructor(directory: string) {
    this.directory = directory;
  }

  /** Starts a script of this folder that prints its port. */
  async server(script: string, args: readonly (string | number)[]): Promise<{ process: ServerProcess; port: number }> {
    const path = fileURLToPath(new URL(script, import.meta.url));
    const started = new ServerProcess(script, process.execPath, [path, ...args.map(String)]);
    this.#started.push(started);
    return { process: started, port: Number(await firstLine(started)) };
  }

  async cluster({ workers: count, threads, tls, environment: more }: ClusterOptions): Promise<Cluster> {
    const environment = {
      ...process.env,
      HEADPOND_WORKER_THREADS: String(threads),
      // Reading ahead does the engine's read early: it is not a cost of the load, and would count as read back.
      HEADPOND_WORKER_READ_AHEAD: "off",
      ...(tls === undefined ? {} : tlsEnvironment(tls)),
      ...more,
    };
    const master = await startMaster(this.directory, environment);
    this.#started.push(master.process);
    const workers: ServerProcess[] = [];
    for (let i = 1; i <= count; i++) {
      const worker = await startWorker(this.directory, master.address, {}, `w${i}`, environment);
      this.#started.push(worker.process);
      workers.push(worker.process);
    }
    const client = connect({ masters: [master.address], ...(tls === undefined ? {} : { tls }) });
    this.#started.push({ stop: () => client.close() });
    // A worker is ready a moment before it has registered.
    while ((await client.workers()).workers.length < count) await sleep(20);
    const hasData = async (): Promise<boolean> =>
      (await readdir(this.directory, { recursive: true })).some((name) => name.endsWith(".data"));
    return {
      client,
      workers,
      total: async (metric) => {
        let total = 0;
        for (const { http } of (await client.workers()).workers) {
          const text = await (await fetch(`http://${http}/metrics`)).text();
          total += Number(new RegExp(`^${metric} (.+)$`, "m").exec(text)?.[1] ?? 0);
        }
        return total;
      },
      load: async (path) => {
        const done = await (await client.load(path, { to: "all" })).done();
        if (done.state !== "succeeded") throw new Error(`load ${done.state}: ${JSON.stringify(done.failed)}`);
      },
      startAllThreads: async (path) => {
        const { id } = (await client.open(path)).descriptor;
        const addresses = (await client.workers()).workers.map(({ data }) => data);
        const stop = new AbortController();
        const responses: Response[] = [];
        while ((await usageOf(workers, () => sleep(100))).some((usage) => usage.ioThreadSeconds.length < threads)) {
          if (responses.length > 100 * threads) throw new Error(`the workers do not start ${threads} threads named io`);
          for (const data of addresses) {
            responses.push(await fetch(`http://${data}/v1/files/${id}`, { signal: stop.signal }));
          }
        }
        stop.abort();
      },
      free: async (path) => {
        await client.free(path);
        while (await hasData()) await sleep(100);
      },
    };
  }

  /** A chain from the origin. Only the first relay computes the digest, and only links between relays use TLS. */
  async relays(count: number, originPort: number, digest?: string, tls?: TlsOptions): Promise<Relays> {
    const processes: ServerProcess[] = [];
    const files = Array.from({ length: count }, (_, i) => join(this.directory, `relay-${i}`));
    let port = originPort;
    for (const [i, file] of files.entries()) {
      const started = await this.server("plain-relay.ts", [
        ...["127.0.0.1", port, file],
        ...(digest !== undefined && i === 0 ? ["--digest", digest] : []),
        ...(tls !== undefined && i > 0 ? ["--ca", tls.ca] : []),
        ...(tls !== undefined && i < count - 1 ? [`--certificate=${tls.certificate}`, `--key=${tls.key}`] : []),
      ]);
      processes.push(started.process);
      port = started.port;
    }
    return {
      processes,
      relay: (bytes) => takeFromRelay({ host: "127.0.0.1", port }, "/plain", bytes),
      free: async () => {
        for (const file of files) await truncate(file);
      },
    };
  }

  async stop(): Promise<void> {
    for (const started of this.#started.reverse()) await started.stop();
  }
}
