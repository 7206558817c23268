/**
 * Benchmark of listing a very large repository through the Hub mirror, cold and warm. It makes the requests of
 * `hf download`: the commit of `main`, then its whole tree.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { connect } from "../src/client/connect.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round, runOutstanding } from "./lib/benchmark.ts";
import { freePort, startMaster, startWorker, withDirectory } from "./lib/processes.ts";

const filesPerDirectory = 1000;
const outstanding = 64;

export const hubListing: Benchmark = {
  name: "hub-listing",
  description: "cold and warm listing of a 100,000-file repository through the Hub mirror",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const files = bySize(size, { full: 100_000, quick: 20_000, smoke: 300 });
  const runs = bySize(size, { full: 5, quick: 3, smoke: 1 });
  const store = join(directory, "store");
  note(`writing ${files} files`);
  await writeFiles(join(store, "acme", "many"), files);
  const master = await startMaster(directory);
  const hubPort = await freePort();
  const worker = await startWorker(directory, master.address, { hf: `127.0.0.1:${hubPort}` });
  const client = connect({ masters: [master.address] });
  try {
    await client.mount("/models", `file://${store}`);
    const seconds: number[] = [];
    for (let i = 0; i <= runs; i++) {
      seconds.push(await list(`http://127.0.0.1:${hubPort}`, files));
      note(`listing ${i + 1}: ${round(seconds[i] as number)} s`);
    }
    const [first, ...again] = seconds;
    const common = { system: "headpond", unit: "s" };
    const conditions = `${files} files in directories of ${filesPerDirectory}, on a local disk; master, worker and client share the machine`;
    emit({ ...common, metric: "first_s", value: round(first as number), runs: 1, conditions });
    emit({ ...common, metric: "second_s", value: round(median(again)), runs, conditions });
  } finally {
    await client.close();
    await worker.process.stop();
    await master.process.stop();
  }
}

async function writeFiles(repository: string, count: number): Promise<void> {
  for (let at = 0; at < count; at += filesPerDirectory) {
    await mkdir(join(repository, String(at / filesPerDirectory)), { recursive: true });
  }
  await runOutstanding(count, outstanding, (i) =>
    writeFile(join(repository, String(Math.floor(i / filesPerDirectory)), `${i}.json`), "{}"),
  );
}

/** As `hf download` does before the first byte. Returns seconds. */
async function list(hub: string, expected: number): Promise<number> {
  const began = performance.now();
  const { sha } = (await answer(`${hub}/api/models/acme/many/revision/main`)).body as { sha: string };
  let url: string | undefined = `${hub}/api/models/acme/many/tree/${sha}?recursive=true&expand=false`;
  let found = 0;
  while (url !== undefined) {
    const { body, link } = await answer(url);
    found += (body as { type: string }[]).filter(({ type }) => type === "file").length;
    url = /<([^>]+)>; rel="next"/.exec(link)?.[1];
  }
  if (found !== expected) throw new Error(`${found} files are listed, not ${expected}`);
  return (performance.now() - began) / 1000;
}

async function answer(url: string): Promise<{ readonly body: unknown; readonly link: string }> {
  const response = await fetch(url);
  if (!response.ok) throw new Error(`${url}: ${response.status} ${await response.text()}`);
  return { body: await response.json(), link: response.headers.get("link") ?? "" };
}
