/** The processes of `load-unshaped`, all on loopback: origins, a cluster, and a chain of plain relays. */

import { once } from "node:events";
import { mkdtemp, readdir, readFile, truncate } from "node:fs/promises";
import http, { type IncomingMessage } from "node:http";
import https from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import type { NodeTlsOptions } from "../../src/io/tls/options.ts";
import { ServerProcess } from "../../src/testing/processes/role-process.ts";
import { tlsEnvironment } from "./certificates.ts";
import { usageOf } from "./process-usage.ts";
import { firstLine, startMaster, startWorker, withDirectory } from "./processes.ts";
import { takeFromRelay } from "./take-from-relay.ts";

const readAheadTimeoutMs = 120_000;

export type ClusterOptions = {
  readonly workers: number;
  /** `worker.threads`. */
  readonly threads: number;
  readonly tls?: NodeTlsOptions | undefined;
  /** `worker.readAhead`. Default: `auto`, as in the product. */
  readonly readAhead?: "auto" | "off";
  readonly environment?: NodeJS.ProcessEnv;
};

export type Cluster = {
  readonly client: HeadpondClient;
  readonly workers: readonly ServerProcess[];
  /** The counters whose names match a pattern, summed over their labels and the workers. */
  total(metric: string): Promise<number>;
  /** Loads a path onto all workers. With its size in `bytes`, also waits until they have read it ahead. */
  load(path: string, bytes?: number): Promise<void>;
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

async function metricsOf(address: string | undefined, tls: NodeTlsOptions | undefined): Promise<string> {
  const [ca, cert, key] = await Promise.all(
    (tls ? [tls.ca, tls.certificate, tls.key] : []).map((path) => readFile(path)),
  );
  const request = tls
    ? https.get(`https://${address}/metrics`, { ca, cert, key })
    : http.get(`http://${address}/metrics`);
  const [response] = (await once(request, "response")) as [IncomingMessage];
  if (response.statusCode !== 200) throw new Error(`the metrics of ${address} have the status ${response.statusCode}`);
  return text(response);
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

  async cluster({
    workers: count,
    threads,
    tls,
    readAhead = "auto",
    environment: more,
  }: ClusterOptions): Promise<Cluster> {
    const directory = await mkdtemp(join(this.directory, "cluster-"));
    const environment = {
      ...process.env,
      HEADPOND_WORKER_THREADS: String(threads),
      HEADPOND_WORKER_READ_AHEAD: readAhead,
      ...(tls === undefined ? {} : { ...tlsEnvironment(tls), NODE_EXTRA_CA_CERTS: tls.ca }),
      ...more,
    };
    const master = await startMaster(directory, environment);
    this.#started.push(master.process);
    const workers: ServerProcess[] = [];
    for (let i = 1; i <= count; i++) {
      const worker = await startWorker(directory, master.address, {}, `w${i}`, environment);
      this.#started.push(worker.process);
      workers.push(worker.process);
    }
    const client = connect({ masters: [master.address], ...(tls === undefined ? {} : { tls }) });
    this.#started.push({ stop: () => client.close() });
    // A worker is ready a moment before it has registered.
    while ((await client.workers()).workers.length < count) await sleep(20);
    const hasData = async (): Promise<boolean> =>
      (await readdir(directory, { recursive: true })).some((name) => name.endsWith(".data"));
    const total = async (metric: string): Promise<number> => {
      const pages = await Promise.all((await client.workers()).workers.map((worker) => metricsOf(worker.http, tls)));
      const samples = pages.join("\n").matchAll(new RegExp(`^${metric}(?:\\{.*\\})? (.+)$`, "gm"));
      return [...samples].reduce((sum, [, value]) => sum + Number(value), 0);
    };
    let dueBytes = 0;
    return {
      client,
      workers,
      total,
      load: async (path, bytes = 0) => {
        const done = await (await client.load(path, { to: "all" })).done();
        if (done.state !== "succeeded") throw new Error(`load ${done.state}: ${JSON.stringify(done.failed)}`);
        if (readAhead === "off") return;
        dueBytes += count * bytes;
        const deadlineMs = performance.now() + readAheadTimeoutMs;
        // Seldom, because the workers' CPU time for these requests is measured too.
        while ((await total("headpond_worker_read_ahead_bytes_total")) < dueBytes) {
          if (performance.now() > deadlineMs) throw new Error(`the workers have not read ${path} ahead`);
          await sleep(Math.min(500, bytes / 1e6));
        }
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

  /** A chain from the origin. Only the first relay computes the digest, and `tls` applies to the origin too. */
  async relays(count: number, originPort: number, digest?: string, tls?: NodeTlsOptions): Promise<Relays> {
    const processes: ServerProcess[] = [];
    const files = Array.from({ length: count }, (_, i) => join(this.directory, `relay-${i}`));
    let port = originPort;
    for (const [i, file] of files.entries()) {
      const started = await this.server("plain-relay.ts", [
        ...["127.0.0.1", port, file],
        ...(digest !== undefined && i === 0 ? ["--digest", digest] : []),
        ...(tls !== undefined ? ["--ca", tls.ca] : []),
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
