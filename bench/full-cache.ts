/**
 * Benchmark of eviction: the worker's CPU time for a miss in a cache of many small files, first with free space and then
 * when every miss evicts a file. A warm-up before each part excludes JIT compilation.
 */

import { mkdir, open } from "node:fs/promises";
import { join } from "node:path";
import { connect } from "../src/client/connect.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, runOutstanding } from "./lib/benchmark.ts";
import { cpuSeconds, freePort, startMaster, startWorker, withDirectory } from "./lib/processes.ts";

const fileBytes = 4096;
const filesPerDirectory = 5000;
/** An upper bound of what a file takes in the cache, with its share of a pack's table: when loaded, and when read. */
const loadedBytes = fileBytes + 512;
const readBytes = 2 * fileBytes;

export const fullCache: Benchmark = {
  name: "full-cache",
  description: "CPU time of a miss that evicts one of 200,000 cached files, vs. a miss with free space",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const files = bySize(size, { full: 200_000, quick: 20_000, smoke: 200 });
  const misses = bySize(size, { full: 500, quick: 200, smoke: 20 });
  const runs = bySize(size, { full: 5, quick: 3, smoke: 1 });
  const missesPerPart = (runs + 1) * misses;
  const capacityBytes = files * loadedBytes + missesPerPart * readBytes;
  const fillers = Math.ceil(capacityBytes / fileBytes) - files - missesPerPart;
  const store = join(directory, "store");
  note(`writing ${files} files`);
  for (const [name, count] of Object.entries({ files, fillers, free: missesPerPart, full: missesPerPart })) {
    await writeFiles(join(store, name), count);
  }
  const master = await startMaster(directory);
  const gateway = `127.0.0.1:${await freePort()}`;
  const http = `127.0.0.1:${await freePort()}`;
  const dirs = [{ path: join(directory, "cache"), capacity: `${Math.ceil(capacityBytes / 1024)}KiB` }];
  const worker = await startWorker(directory, master.address, { files: gateway }, "w1", process.env, { dirs, http });
  const client = connect({ masters: [master.address] });
  try {
    await client.mount("/m", `file://${store}`, { readOnly: true });
    await load("files", files);
    const free = await measure("free", false);
    await load("fillers", fillers);
    const full = await measure("full", true);
    const common = { system: "headpond", unit: "ms", runs };
    const conditions = `the worker's CPU time per GET of a new file, beside ${files} cached files of ${fileBytes} bytes`;
    emit({ ...common, metric: "cpu_ms_per_miss", value: round(free), conditions: `with free space; ${conditions}` });
    emit({
      ...common,
      metric: "cpu_ms_per_evicting_miss",
      value: round(full),
      ratio: round(full / free),
      against: "headpond, with free space",
      conditions: `in a full cache; ${conditions}`,
    });
  } finally {
    await client.close();
    await worker.process.stop();
    await master.process.stop();
  }

  async function load(name: string, count: number): Promise<void> {
    note(`loading ${count} ${name}`);
    for (let at = 0; at < count; at += filesPerDirectory) {
      const { state } = await (await client.load(`/m/${name}/${at / filesPerDirectory}`, { to: "all" })).done();
      if (state !== "succeeded") throw new Error(`a load of ${name} ended as ${state}`);
    }
  }

  /** The median CPU time per miss, in milliseconds. */
  async function measure(name: string, evicts: boolean): Promise<number> {
    const costs: number[] = [];
    for (let i = 0; i <= runs; i++) {
      const evictedBefore = await evictions();
      const cpuBefore = cpuSeconds(worker.process);
      for (let n = i * misses; n < (i + 1) * misses; n++) {
        const response = await fetch(pathOf(`http://${gateway}/m/${name}`, n));
        const { byteLength } = await response.arrayBuffer();
        if (!response.ok || byteLength !== fileBytes) throw new Error(`${response.url}: status ${response.status}`);
      }
      const costMs = ((cpuSeconds(worker.process) - cpuBefore) * 1000) / misses;
      const evicted = (await evictions()) - evictedBefore;
      note(
        `${name} cache, ${i === 0 ? "warm-up" : `run ${i}`}: ${round(costMs)} ms per miss, ${evicted} files evicted`,
      );
      if (i === 0) continue;
      if (evicts !== evicted > 0) throw new Error(`${misses} misses in the ${name} cache evicted ${evicted} files`);
      costs.push(costMs);
    }
    return median(costs);
  }

  async function evictions(): Promise<number> {
    const text = await (await fetch(`http://${http}/metrics`)).text();
    return Number(/^headpond_worker_evictions_total\S* (\d+)/m.exec(text)?.[1] ?? 0);
  }
}

function pathOf(root: string, index: number): string {
  return `${root}/${Math.floor(index / filesPerDirectory)}/${index}.jpg`;
}

/** The files are sparse, so that the store takes no disk space. */
async function writeFiles(root: string, count: number): Promise<void> {
  for (let at = 0; at < count; at += filesPerDirectory) {
    await mkdir(join(root, String(at / filesPerDirectory)), { recursive: true });
  }
  await runOutstanding(count, 64, async (index) => {
    await using file = await open(pathOf(root, index), "wx");
    await file.truncate(fileBytes);
  });
}
