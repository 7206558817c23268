/**
 * The latency of a change after the leader's disk has become slow, once the cluster has settled, against the latency
 * just before. Also the time until the leader has handed over. With each journal.
 *
 * Conditions: three masters on loopback, one create at a time. Every flush of the slow master takes 400 ms longer.
 */

import { join } from "node:path";
import { SlowDisks } from "../src/testing/processes/slow-disks.ts";
import { type Benchmark, type BenchmarkContext, bySize, median, round } from "./lib/benchmark.ts";
import { chartTiming, HeadpondMasters } from "./lib/headpond-masters.ts";
import { emitTurns } from "./lib/in-turns.ts";
import { withDirectory } from "./lib/processes.ts";
import { whyNoJournal, withJournal } from "./lib/two-journals.ts";

export const slowMaster: Benchmark = {
  name: "slow-master",
  description: "latency of a change with one slow disk among three masters, vs. none",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const slowFlushMs = 400;
/** If the leader has not handed over by then, the latency is measured all the same. */
const settleMsMax = 30_000;

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  for (const kind of ["raft", "zookeeper-directory"] as const) {
    const missing = await whyNoJournal(kind);
    if (missing !== undefined) {
      context.note(`${kind} skipped: ${missing}`);
      continue;
    }
    await withJournal(kind, join(directory, kind), async ({ options }) => {
      const disks = new SlowDisks(options.directory);
      const masters = await HeadpondMasters.start({ ...options, raft: chartTiming, prefix: disks.prefix });
      try {
        await measure(context, masters, disks);
      } finally {
        await masters.close();
      }
    });
  }
}

async function measure({ size, emit }: BenchmarkContext, masters: HeadpondMasters, disks: SlowDisks): Promise<void> {
  const [rounds, seconds] = bySize(size, { full: [3, 4], quick: [1, 2], smoke: [1, 0.3] } as const);
  const latencyUs = async (): Promise<number> => {
    // A master that has just been elected has not compiled its code yet.
    await masters.writes(1, seconds);
    return (await masters.writes(1, seconds)).medianUs;
  };
  const healthy: number[] = [];
  const slow: number[] = [];
  const settledMs: number[] = [];
  for (let turn = 0; turn < rounds; turn++) {
    healthy.push(await latencyUs());
    const leader = await masters.group.leader();
    await disks.delay(leader, slowFlushMs);
    const beganMs = performance.now();
    while ((await masters.group.leader()) === leader && performance.now() - beganMs < settleMsMax) {
      await masters.create();
    }
    settledMs.push(performance.now() - beganMs);
    slow.push(await latencyUs());
    await disks.delay(leader, 0);
    await masters.level();
  }
  const { system } = masters;
  const conditions = `${masters.conditions}; ${slowFlushMs} ms more for each flush of the first leader`;
  const peer = `${system}-healthy`;
  const turns = new Map([
    [peer, healthy],
    [system, slow],
  ]);
  emitTurns(emit, { metric: "create_latency_us", unit: "us", conditions }, turns, [peer]);
  emit({ system, metric: "handover_after_ms", value: round(median(settledMs)), unit: "ms", runs: rounds, conditions });
}
