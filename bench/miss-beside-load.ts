/**
 * Benchmark of the priority of readers: the latency of a miss on a 128 KiB file, first alone and then while a load from
 * the same mount has all that it can get. Like an object store, the origin limits each connection, so the load is bound
 * by its slots or by the mount's rate limit, and not by this machine.
 */

import { fileURLToPath } from "node:url";
import { GiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { NodeClock } from "../src/io/node-clock.ts";
import { ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, percentile, round } from "./lib/benchmark.ts";
import { firstLine, startMaster, startWorker, withDirectory } from "./lib/processes.ts";

type Setup = {
  readonly name: string;
  readonly workers: number;
  readonly options: Readonly<Record<string, string>>;
};

const setups: readonly Setup[] = [
  { name: "one_worker", workers: 1, options: {} },
  { name: "two_workers", workers: 2, options: {} },
  { name: "rate_limit", workers: 1, options: { originRate: "20MB/s" } },
];
const loadBytes = 8 * GiB;
/** Readers, each of which reads one file after the other. */
const readers = 4;
const clock = new NodeClock();

export const missBesideLoad: Benchmark = {
  name: "miss-beside-load",
  description: "99th percentile of a reader's miss beside a load, vs. the same miss without one",
  async run(context) {
    const script = fileURLToPath(new URL("lib/limited-origin.ts", import.meta.url));
    const origin = new ServerProcess("origin", process.execPath, [script, String(loadBytes), "Infinity"]);
    try {
      const url = `http://127.0.0.1:${await firstLine(origin)}/`;
      for (const setup of context.size === "smoke" ? setups.slice(0, 1) : setups) {
        await withDirectory((directory) => runSetup(context, setup, url, directory));
      }
    } finally {
      await origin.stop();
    }
  },
};

async function runSetup(context: BenchmarkContext, setup: Setup, url: string, directory: string): Promise<void> {
  const count = bySize(context.size, { full: 600, quick: 200, smoke: 8 });
  const master = await startMaster(directory);
  const processes = [master.process];
  const client = connect({ masters: [master.address] });
  try {
    for (let i = 1; i <= setup.workers; i++) {
      processes.unshift((await startWorker(directory, master.address, {}, `w${i}`)).process);
    }
    await client.mount("/origin", url, { readOnly: true, options: setup.options });
    await missLatenciesMs(client, "warm-up", count / 4);
    context.note(`${setup.name}: without a load`);
    const alone = await missLatenciesMs(client, "alone", count);
    context.note(`${setup.name}: beside a load`);
    const job = await client.load("/origin/paced-load", { to: "all" });
    while ((await job.status()).bytesDone === 0) await clock.sleep(100);
    const beside = await missLatenciesMs(client, "beside", count);
    const { state, rate } = await job.status();
    if (state !== "running") throw new Error(`the load is ${state}, so the misses were not measured beside it`);
    await job.cancel();
    for (const percent of [50, 99]) {
      const aloneMs = percentile(alone, percent / 100);
      const besideMs = percentile(beside, percent / 100);
      context.emit({
        system: "headpond",
        metric: `miss_p${percent}_ms_${setup.name}`,
        value: round(besideMs),
        unit: "ms",
        ratio: round(besideMs / aloneMs),
        against: "no load",
        runs: 1,
        conditions: `${count} misses of 128 KiB by ${readers} readers; 2 MB/s per connection; load at ${Math.round(rate / 1e6)} MB/s`,
      });
    }
  } finally {
    await client.close();
    for (const each of processes) await each.stop();
  }
}

/** Reads `count` new files. Opening them is not timed. */
async function missLatenciesMs(client: HeadpondClient, name: string, count: number): Promise<number[]> {
  const numbers = Array.from({ length: count }, (_, i) => i).values();
  const latenciesMs: number[] = [];
  const read = async (): Promise<void> => {
    for (const number of numbers) {
      const file = await client.open(`/origin/paced-${name}-${number}.small`);
      const beganMs = performance.now();
      for await (const _ of file.stream());
      latenciesMs.push(performance.now() - beganMs);
    }
  };
  await Promise.all(Array.from({ length: readers }, read));
  return latenciesMs;
}
