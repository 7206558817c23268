/**
 * Benchmark of reading a READY model through its path (`worker.files: ready`), compared with a copy on the same disk:
 * large reads, mmap, direct I/O and random 4 KiB reads. Only the on-disk layout can differ.
 */

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { MiB } from "../src/base/units.ts";
import { connect, type HeadpondClient } from "../src/client/connect.ts";
import { ServerProcess } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { linesUntilEnd, startMaster, startWorker, withDirectory } from "./lib/processes.ts";
import { writeRandomFile } from "./lib/random-file.ts";

export const filesRead: Benchmark = {
  name: "files-read",
  description: "read throughput of a READY model by path, vs. a copy on the same disk",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const script = fileURLToPath(new URL("lib/read-file.py", import.meta.url));
const name = "model.safetensors";
const randomReads = 2000;

/** By the names of `read-file.py`. */
const ways: Readonly<Record<string, string>> = {
  read_cold: "pieces of 4 MiB, not in the page cache",
  read_warm: "pieces of 4 MiB, in the page cache",
  mmap_cold: "mapped, not in the page cache",
  mmap_warm: "mapped, in the page cache",
  direct: "pieces of 4 MiB past the page cache (O_DIRECT)",
  random: "4 KiB at random places, one after the other, not in the page cache",
};

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const fileBytes = bySize(size, { full: 1024, quick: 512, smoke: 16 }) * MiB;
  const runs = bySize(size, { full: 15, quick: 9, smoke: 1 });
  const store = join(directory, "store/acme/tiny");
  await writeRandomFile(store, name, fileBytes);
  const master = await startMaster(directory);
  const worker = await startWorker(directory, master.address, {}, "w1", process.env, { files: "ready" });
  const client = connect({ masters: [master.address] });
  try {
    await client.mount("/models", `file://${join(directory, "store")}`, { readOnly: true });
    const { state, failed } = await (await client.load("/models/acme/tiny", { to: "all" })).done();
    if (state !== "succeeded") throw new Error(`load ${state}: ${JSON.stringify(failed)}`);
    const shown = join(await directoryOf(client, "/models/acme/tiny"), name);
    const copy = join(directory, "copy.safetensors");
    // Without sharing blocks, where the file system could.
    await program("cp", "--reflink=never", shown, copy);
    await program("cmp", shown, copy);
    const spent = { headpond: [] as Seconds[], copy: [] as Seconds[] };
    for (let i = 0; i < runs; i++) {
      note(`run ${i + 1} of ${runs}`);
      // The first reader finds the disk in the state that the other left.
      for (const system of i % 2 === 0 ? (["headpond", "copy"] as const) : (["copy", "headpond"] as const)) {
        const [line = ""] = await program("python3", script, system === "copy" ? copy : shown, String(i));
        spent[system].push(JSON.parse(line) as Seconds);
      }
    }
    for (const [way, what] of Object.entries(ways)) {
      const isRandom = way === "random";
      const metric = isRandom ? "random_reads_per_s" : `${way}_bytes_per_s`;
      if (only !== undefined && only !== metric) continue;
      const rate = (of: readonly Seconds[]): number =>
        (isRandom ? randomReads : fileBytes) / median(of.map((seconds) => seconds[way] ?? Number.NaN));
      const value = rate(spent.headpond);
      const against = rate(spent.copy);
      const common = { metric, unit: isRandom ? "1/s" : "B/s", runs, conditions: `${fileBytes / MiB} MiB, ${what}` };
      emit({ ...common, system: "headpond", value: round(value), ratio: round(value / against), against: "copy" });
      emit({ ...common, system: "copy", value: round(against) });
    }
  } finally {
    await client.close();
    await worker.process.stop();
    await master.process.stop();
  }
}

type Seconds = Readonly<Record<string, number>>;

async function directoryOf(client: HeadpondClient, path: string): Promise<string> {
  for (let tries = 0; tries < 300; tries++) {
    const [model] = await client.models({ path });
    const found = model?.places[0]?.directory;
    if (found !== undefined) return found;
    await sleep(100);
  }
  throw new Error(`${path} was never shown as files`);
}

function program(command: string, ...args: readonly string[]): Promise<string[]> {
  return linesUntilEnd(new ServerProcess(command, command, args));
}
