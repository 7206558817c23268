/** Benchmark of `estimate`: its forecast beside the time that the load then takes, on shaped links. */

import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside } from "./lib/benchmark.ts";
import { withDirectory } from "./lib/processes.ts";

export const estimate: Benchmark = {
  name: "estimate",
  description: "estimated time until READY vs. the real load, on shaped links",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

type Comparison = { name: string; conditions: string; estimated: number; real: number };

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const reason = whyNoNamespaces();
  if (reason !== false) return note(`skipped: ${reason}`);
  const mib = bySize(size, { full: 192, quick: 96, smoke: 4 });
  const onLine = (line: string): void => {
    const { name, conditions, estimated, real } = JSON.parse(line) as Comparison;
    const result = { system: "headpond", metric: `seconds_${name}`, value: estimated, unit: "s", runs: 1, conditions };
    emitBeside(emit, result, new Map([["load", real]]));
  };
  const script = new URL("lib/estimate-in-namespaces.ts", import.meta.url);
  const { code, log } = await runInNamespaces(script, [directory, String(mib)], { onLine });
  if (code !== 0) throw new Error(`the cluster ended with ${code}: ${log}`);
}
