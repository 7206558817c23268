/**
 * Benchmark of a cold start on a link that other work saturates. Two nodes prefetch a model of 30 times its size, or
 * another team starts that model on the same node. Each result is the start's time over its time alone.
 *
 * - `bucket`: the bucket's link is the limit. `s5cmd` downloads the same files under the same contention.
 * - `peer`: a third worker has the models, and its link is the limit.
 * - `site`: the two nodes are a site, and its link to home is the limit.
 * - `apart`: each node's own link is the limit, so a prefetch on one shares no bottleneck with a start on the other.
 * - `together`: both loads run to their end, from the bucket.
 */

import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { findS3Clients } from "../src/testing/processes/s3-clients.ts";
import { type Benchmark, type BenchmarkContext, bySize, type Result } from "./lib/benchmark.ts";
import { withDirectory } from "./lib/processes.ts";
import { nativeS5cmd } from "./lib/start-rig.ts";

export const startFirst: Benchmark = {
  name: "start-first",
  description: "a cold start beside a prefetch or another team's start on a limited link, vs. alone and s5cmd",
  isAlwaysSlow: true,
  run,
};

const parts = ["bucket", "peer", "site", "apart", "together", "s5cmd"];

async function run({ size, only, emit, note }: BenchmarkContext): Promise<void> {
  const reason = whyNoNamespaces();
  if (reason !== false) return note(`skipped: ${reason}`);
  const { tools } = await findS3Clients();
  if ("missing" in tools) throw new Error(tools.missing);
  const s5cmd = await nativeS5cmd(tools.bin);
  /** The start's MiB, and the link's bytes per second. */
  const numbers = bySize(size, { full: [96, 20e6], quick: [48, 10e6], smoke: [8, 20e6] });
  const script = new URL("lib/start-first-in-namespaces.ts", import.meta.url);
  const onLine = (line: string): void => emit(JSON.parse(line) as Result);
  for (const part of only?.split(",") ?? parts) {
    if (!parts.includes(part)) throw new Error(`--only takes ${parts.join(", ")}`);
    const { code, log } = await withDirectory((directory) =>
      runInNamespaces(script, [directory, part, s5cmd, ...numbers].map(String), { onLine }),
    );
    if (code !== 0) throw new Error(`${part} ended with ${code}: ${log}`);
  }
}
