/** The stream of `read-cached`, in turns with release 0.8.2 on the same Node. That release wrote its cache with direct I/O. */

import { join } from "node:path";
import { MiB } from "../src/base/units.ts";
import { connect } from "../src/client/connect.ts";
import { buildRelease, whyNoRelease } from "../src/testing/processes/earlier-release.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";
import { writeRandomFile } from "./lib/random-file.ts";
import { startNode, timeScript } from "./lib/start-rig.ts";
import { measure } from "./lib/timed-download.ts";

export const readRelease: Benchmark = {
  name: "read-release",
  description: "one stream of a cached file from a worker, vs. release 0.8.2",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const reference = { name: "0.8.2", commit: "677c1850" };

async function run({ size, emit }: BenchmarkContext, directory: string): Promise<void> {
  const fileBytes = bySize(size, { full: 1024, quick: 1024, smoke: 16 }) * MiB;
  const store = join(directory, "store");
  await writeRandomFile(store, "model.safetensors", fileBytes);
  const prefixes = new Map<string, readonly string[]>([
    ["headpond", []],
    ["headpond, direct writes", ["env", "HEADPOND_WORKER_BUFFERED_WRITES=off"]],
  ]);
  if (whyNoRelease(reference.commit) === false) {
    prefixes.set(reference.name, (await buildRelease(reference.commit, process.execPath)).prefix ?? []);
  }
  await using started = new AsyncDisposableStack();
  const systems = new Map<string, () => Promise<number>>();
  for (const [name, prefix] of prefixes) {
    const node = started.use(
      await startNode(join(directory, `node-${systems.size}`), undefined, { prefix, idleWorkers: 0 }),
    );
    await using client = connect({ masters: node.environment.HEADPOND_MASTERS });
    await client.mount("/store", `file://${store}`, { readOnly: true });
    await (await client.load("/store/model.safetensors")).done();
    const { file, holders } = await client.location("/store/model.safetensors");
    const [host = "", port] = (holders[0]?.worker.data ?? "").split(":");
    systems.set(name, async () => (await measure(Number(port), host, `/v1/files/${file.id}`, fileBytes, () => 0)).rate);
  }
  await timeScript(`sync -f '${directory}'`, process.env);
  for (const read of systems.values()) await read();
  const turns = new Map(Array.from(systems.keys(), (name) => [name, [] as number[]]));
  for (let turn = 0; turn < bySize(size, { full: 18, quick: 6, smoke: 1 }); turn++) {
    for (const [name, read] of inTurn(systems, turn)) turns.get(name)?.push(await read());
  }
  const conditions = `one HTTP stream, ${fileBytes / MiB} MiB in the page cache and synced`;
  emitTurns(emit, { metric: "bytes_per_s", unit: "B/s", conditions }, turns, [reference.name]);
}
