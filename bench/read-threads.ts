/**
 * Benchmark of the worker's main-thread CPU time per GB read, which is the limit on a machine with enough CPUs: with
 * I/O threads (`worker.threads: 2`), and without. A file is read three times through
 * the gateway: cold, from disk with verification, and again.
 */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import { ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { firstLine, freePort, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { rangeRequests, readRanges } from "./lib/range-readers.ts";
import { type ThreadSeconds, threadSeconds } from "./lib/thread-seconds.ts";

export const readThreads: Benchmark = {
  name: "read-threads",
  description: "main-thread CPU time per GB for cold, verified and warm reads, with and without I/O threads",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const readings = ["cold", "checked", "again"] as const;
const withThreads = "headpond, two threads";
const withoutThreads = "headpond, no threads";

type System = {
  readonly worker: ServerProcess;
  readonly port: number;
  readonly free: (path: string) => Promise<unknown>;
  /** For one GB. */
  readonly samples: Readonly<Record<(typeof readings)[number], ThreadSeconds[]>>;
};
type Parts = { stop(): Promise<void> }[];

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const fileBytes = bySize(size, { full: 1024, quick: 512, smoke: 16 }) * MiB;
  const warmUps = bySize(size, { full: 3, quick: 1, smoke: 0 });
  const runs = bySize(size, { full: 5, quick: 2, smoke: 1 });
  const script = fileURLToPath(new URL("lib/limited-origin.ts", import.meta.url));
  const origin = new ServerProcess("origin", process.execPath, [script, String(fileBytes), "Infinity"]);
  const parts: Parts = [origin];
  try {
    const url = `http://127.0.0.1:${await firstLine(origin)}/`;
    const systems = new Map([
      [withThreads, await start(join(directory, "two"), 2, url, parts)],
      [withoutThreads, await start(join(directory, "none"), 0, url, parts)],
    ]);
    for (let i = 1 - warmUps; i <= runs; i++) {
      note(`run ${i} of ${runs}`);
      for (const system of systems.values()) {
        for (const reading of readings) {
          const sample = await read(system, `/origin/file-${i}`, fileBytes);
          if (i > 0) system.samples[reading].push(sample);
        }
        await system.free(`/origin/file-${i}`);
      }
    }
    const conditions = `one stream of ${fileBytes / MiB} MiB, origin in memory, cache on disk; all processes share the machine`;
    const tell = (name: string, pick: (sample: ThreadSeconds) => number): void => {
      for (const reading of readings) {
        const values = new Map(
          [...systems].map(([system, { samples }]) => [system, median(samples[reading].map(pick))]),
        );
        for (const [system, value] of values) {
          const ratio = round(value / (values.get(withoutThreads) as number));
          const beside = system === withThreads ? { ratio, against: withoutThreads } : {};
          emit({
            system,
            metric: `${name}_${reading}`,
            value: round(value),
            unit: "s/GB",
            ...beside,
            runs,
            conditions,
          });
        }
      }
    };
    tell("main_thread_s_per_gb", ({ main }) => main);
    tell("cpu_s_per_gb", ({ main, others }) => main + others);
  } finally {
    for (const part of parts.reverse()) await part.stop();
  }
}

/** A cluster of one worker. */
async function start(directory: string, threads: number, origin: string, parts: Parts): Promise<System> {
  await mkdir(directory);
  const master = await startMaster(directory);
  parts.push(master.process);
  const port = await freePort();
  const gateways = { files: `127.0.0.1:${port}` };
  const { process: worker } = await startWorker(directory, master.address, gateways, "w1", process.env, { threads });
  const client = connect({ masters: [master.address] });
  parts.push(worker, { stop: () => client.close() });
  await client.mount("/origin", origin, { readOnly: true });
  return { worker, port, free: (path) => client.free(path), samples: { cold: [], checked: [], again: [] } };
}

async function read({ worker, port }: System, path: string, bytes: number): Promise<ThreadSeconds> {
  const head = (first: number, last: number): string =>
    `GET ${path} HTTP/1.1\r\nhost: bench\r\nrange: bytes=${first}-${last}\r\n\r\n`;
  const before = threadSeconds(worker);
  await readRanges(port, 1, rangeRequests(head, 1, bytes, bytes));
  const { main, others } = threadSeconds(worker);
  return { main: (main - before.main) / (bytes / 1e9), others: (others - before.others) / (bytes / 1e9) };
}
