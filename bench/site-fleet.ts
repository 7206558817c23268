/** Benchmark of a home with four sites. `--only` takes `threads`, `relay` or `apart`. */

import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { type Benchmark, type BenchmarkContext, bySize, type Result } from "./lib/benchmark.ts";
import { downloadWeights } from "./lib/checkpoints.ts";
import { withDirectory } from "./lib/processes.ts";
import type { FleetRun } from "./lib/site-fleet-in-namespaces.ts";

export const siteFleet: Benchmark = {
  name: "site-fleet",
  description:
    "four sites with and without a relay: home's bytes, time, encodings and main thread, vs. one site and a peer",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const reason = whyNoNamespaces();
  if (reason !== false) return note(`skipped: ${reason}`);
  const given: FleetRun = {
    directory,
    weights: size === "smoke" ? undefined : await downloadWeights("HuggingFaceTB/SmolLM2-135M"),
    parts: only?.split(",") ?? (size === "smoke" ? ["relay"] : ["threads", "relay", "apart"]),
    siteCount: only === "threads" ? 1 : size === "smoke" ? 2 : 4,
    threadRuns: bySize(size, { full: 3, quick: 1, smoke: 1 }),
    apartSeconds: bySize(size, { full: 90, quick: 0, smoke: 0 }),
  };
  const script = new URL("lib/site-fleet-in-namespaces.ts", import.meta.url);
  const onLine = (line: string): void => emit(JSON.parse(line) as Result);
  const { code, log } = await runInNamespaces(script, [JSON.stringify(given)], { onLine });
  if (code !== 0) throw new Error(`the clusters ended with ${code}: ${log}`);
}
