/**
 * Benchmark of loading many small files from a directory durably onto two workers, compared with one thread that copies
 * and fsyncs them one by one.
 */

import { closeSync, fsyncSync, mkdirSync, openSync, readFileSync, writeSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { connect } from "../src/client/connect.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, runOutstanding } from "./lib/benchmark.ts";
import { cpuSeconds, startMaster, startWorker, withDirectory } from "./lib/processes.ts";

const fileBytes = 2000;
const filesPerDirectory = 1000;
const outstanding = 64;

export const loadSmall: Benchmark = {
  name: "load-small",
  description: "load of 20,000 files of 2 KB onto two workers, vs. copying them with one fsync each",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const files = bySize(size, { full: 20_000, quick: 3000, smoke: 100 });
  const runs = bySize(size, { full: 3, quick: 1, smoke: 1 });
  const store = join(directory, "store");
  note(`writing ${runs} times ${files} files`);
  for (let i = 0; i < runs; i++) await writeFiles(join(store, String(i)), files);
  const master = await startMaster(directory);
  const workers = [
    await startWorker(directory, master.address),
    await startWorker(directory, master.address, {}, "w2"),
  ];
  const client = connect({ masters: [master.address] });
  try {
    await client.mount("/m", `file://${store}`, { readOnly: true });
    const loaded: number[] = [];
    const copied: number[] = [];
    const processes = [master, ...workers].map(({ process }) => process);
    const cpu = (): number => processes.reduce((sum, process) => sum + cpuSeconds(process), 0);
    const cpuBegan = cpu();
    for (let i = 0; i < runs; i++) {
      const began = performance.now();
      const job = await client.load(`/m/${i}`, { to: "all" });
      const { state } = await job.done();
      if (state !== "succeeded") throw new Error(`the load ended as ${state}`);
      loaded.push((files * 1000) / (performance.now() - began));
      copied.push(copyOneByOne(join(store, String(i)), join(directory, `copy-${i}`), files));
      note(`${round(loaded[i] as number)} files/s loaded, ${round(copied[i] as number)} copied`);
    }
    note(`${round(((cpu() - cpuBegan) / runs / files) * 1e6)} us of CPU time per file, master and workers`);
    const conditions = `${files} files of ${fileBytes} bytes from a local directory; store, master, workers and copies share disk and machine`;
    const common = { metric: "files_per_s", unit: "1/s", runs };
    emit({
      ...common,
      system: "headpond",
      value: round(median(loaded)),
      ratio: round(median(loaded) / median(copied)),
      against: "cp",
      conditions: `onto 2 workers, durable on both; ${conditions}`,
    });
    emit({
      ...common,
      system: "cp",
      value: round(median(copied)),
      conditions: `one copy, an fsync each; ${conditions}`,
    });
  } finally {
    await client.close();
    for (const { process } of [...workers, master]) await process.stop();
  }
}

function pathOf(root: string, index: number): string {
  return join(root, String(Math.floor(index / filesPerDirectory)), `${index}.json`);
}

async function writeFiles(root: string, count: number): Promise<void> {
  for (let at = 0; at < count; at += filesPerDirectory) {
    await mkdir(join(root, String(at / filesPerDirectory)), { recursive: true });
  }
  await runOutstanding(count, outstanding, (i) => writeFile(pathOf(root, i), Buffer.alloc(fileBytes, `${i} `)));
}

/** Returns files per second. */
function copyOneByOne(from: string, to: string, count: number): number {
  const began = performance.now();
  for (let i = 0; i < count; i++) {
    if (i % filesPerDirectory === 0) mkdirSync(join(to, String(i / filesPerDirectory)), { recursive: true });
    const file = openSync(pathOf(to, i), "wx");
    writeSync(file, readFileSync(pathOf(from, i)));
    fsyncSync(file);
    closeSync(file);
  }
  return (count * 1000) / (performance.now() - began);
}
