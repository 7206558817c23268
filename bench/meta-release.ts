/**
 * Creates and linearizable stats per second of three Raft masters, against those of the last release, in turns. Both
 * are built from Git and run on the same Node, so changes that are not committed do not count.
 *
 * Conditions: both clusters run all the time, and one is idle. They have the chart's timing, under which only the
 * reads themselves renew the leader's lease.
 */

import { execFileSync } from "node:child_process";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { buildRelease, earlierReleases } from "../src/testing/processes/earlier-release.ts";
import { type Benchmark, type BenchmarkContext, bySize } from "./lib/benchmark.ts";
import { chartTiming, HeadpondMasters } from "./lib/headpond-masters.ts";
import { emitTurns, inTurn } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";

export const metaRelease: Benchmark = {
  name: "meta-release",
  description: "creates and stats of three masters with the Raft journal, vs. the last release",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const outstanding = 256;

async function run({ size, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const last = earlierReleases().at(-1);
  if (last?.skip !== false) return note(`skipped: ${last?.skip}`);
  const sizes = { full: [10, 2, 10], quick: [3, 1, 4], smoke: [1, 0.3, 0.3] } as const;
  const [turns, seconds, warmSeconds] = bySize<readonly [number, number, number]>(size, sizes);
  const head = execFileSync("git", ["rev-parse", "--short", "HEAD"], { cwd: import.meta.dirname, encoding: "utf8" });
  const peer = `headpond-${last.release}`;
  await using started = new AsyncDisposableStack();
  const systems = new Map<string, HeadpondMasters>();
  for (const [system, commit] of Object.entries({ [peer]: last.commit, headpond: head.trim() })) {
    note(`${system}: starting`);
    const { prefix = [] } = await buildRelease(commit);
    const options = { directory: join(directory, system), raft: chartTiming, formatsByCommand: true };
    await mkdir(options.directory);
    const masters = await HeadpondMasters.start({ ...options, prefix: () => prefix });
    started.defer(() => masters.close());
    systems.set(system, masters);
  }
  for (const [metric, load] of [
    ["creates_per_s", "writes"],
    ["stats_per_s", "reads"],
  ] as const) {
    const results = new Map([...systems.keys()].map((system) => [system, [] as number[]]));
    for (const masters of systems.values()) await masters[load](outstanding, warmSeconds);
    for (let turn = 0; turn < turns; turn++) {
      for (const [system, masters] of inTurn(systems, turn)) {
        results.get(system)?.push((await masters[load](outstanding, seconds)).perSecond);
      }
    }
    const conditions = `${systems.get(peer)?.conditions}; ${outstanding} outstanding`;
    emitTurns(emit, { metric, unit: "1/s", conditions }, results, [peer]);
  }
}
