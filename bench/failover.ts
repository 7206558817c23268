/**
 * Benchmark of write unavailability when the leader of three masters dies, freezes, is partitioned, has a hung disk or
 * hands over: from the fault to the first acknowledged write that started after it. Compared with etcd, ZooKeeper and
 * Alluxio in the same run. Also counts stale reads from a returning leader, which must be zero.
 *
 * Conditions: all nodes and clients share this machine; one client switches aliases without a pause, and another every 5 ms.
 * Clients of the other systems contact only the survivors, whereas Headpond's client must find the new leader itself.
 */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, median, round } from "./lib/benchmark.ts";
import { chartTiming, type Fault, HeadpondMasters, restartedVoterMs } from "./lib/headpond-masters.ts";
import { failoverInNamespaces, type Round } from "./lib/namespaced-failover.ts";
import { isAlluxio, withEachPeer } from "./lib/peers.ts";
import { withDirectory } from "./lib/processes.ts";
import type { StaleReads } from "./lib/stale-reads.ts";
import { zookeeperFailover } from "./lib/zookeeper-failover.ts";

export const failover: Benchmark = {
  name: "failover",
  description: "failover time after a kill, freeze, partition, hung disk or handover, vs. etcd, ZooKeeper and Alluxio",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const { size, note, only } = context;
  if (only?.startsWith("zookeeper_") === true) return zookeeperFailover(context, join(directory, "zookeeper-journal"));
  const kills = bySize(size, { full: 20, quick: 5, smoke: 1 });
  const others = bySize(size, { full: 10, quick: 1, smoke: 1 });
  const peers = await killPeers(context, directory, bySize(size, { full: 10, quick: 3, smoke: 1 }));

  await killWithChartTiming(context, join(directory, "chart"), kills, peers);

  note("headpond-raft: starting");
  const home = join(directory, "headpond");
  await mkdir(home);
  const masters = await HeadpondMasters.start({ directory: home });
  const { conditions } = masters;
  const stale: StaleReads[] = [];
  const report = (name: string, rounds: readonly Round[]): void => {
    for (const { reads } of rounds) if (reads !== undefined) stale.push(reads);
    emitRounds(context, "headpond-raft", name, rounds, conditions, name === "kill" ? peers : new Map());
  };
  try {
    report("kill", await repeated(kills, () => masters.killed(), note, "killed"));
    if (only === "kill_median_ms") return;
    const pause: Fault = { strike: (leader) => leader.pause(), relieve: (leader) => leader.resume() };
    report("pause", await repeated(others, () => masters.disabled(pause), note, "frozen"));
    emitTransfers(context, await repeated(others, () => masters.transferred(), note, "handed over"), conditions);
  } finally {
    await masters.close();
  }
  for (const [name, kind] of [
    ["partition", "cut"],
    ["disk_hang", "hang"],
  ] as const) {
    const rounds = await failoverInNamespaces(context, kind, others, join(directory, kind));
    if (rounds !== undefined) report(name, rounds);
  }
  emitStale(context, stale, conditions);
  await zookeeperFailover(context, join(directory, "zookeeper-journal"));
}

async function killWithChartTiming(
  context: BenchmarkContext,
  directory: string,
  count: number,
  peers: ReadonlyMap<string, number>,
): Promise<void> {
  await mkdir(directory);
  const masters = await HeadpondMasters.start({ directory, raft: chartTiming });
  try {
    const kill = () => sleep(restartedVoterMs).then(() => masters.killed());
    const rounds = await repeated(count, kill, context.note, "killed with the chart's settings");
    const conditions = `${masters.conditions}; election timeout ${chartTiming.electionTimeout}`;
    emitRounds(context, "headpond-raft-chart", "kill", rounds, conditions, peers);
  } finally {
    await masters.close();
  }
}

/** The median of each system that could be had. */
async function killPeers(context: BenchmarkContext, directory: string, rounds: number): Promise<Map<string, number>> {
  const medians = new Map<string, number>();
  await withEachPeer(context, directory, ["etcd", "etcd-tuned", "zookeeper", "alluxio-raft"], async (peer, name) => {
    // A round takes Alluxio half a minute.
    const count = isAlluxio(name) ? Math.ceil(rounds / 4) : rounds;
    const results = await repeated(count, () => peer.failover(), context.note, `${name} killed`);
    medians.set(peer.system, median(results.map(({ ms }) => ms)));
    emitRounds(context, peer.system, "kill", results, peer.conditions, new Map());
  });
  return medians;
}

async function repeated<T extends Round>(
  count: number,
  once: () => Promise<T>,
  note: (text: string) => void,
  what: string,
): Promise<T[]> {
  const results: T[] = [];
  for (let n = 0; n < count; n++) {
    results.push(await once());
    note(`${what}, round ${n + 1} of ${count}: ${results.at(-1)?.ms.toFixed(0)} ms`);
  }
  return results;
}

function emitRounds(
  { emit }: BenchmarkContext,
  system: string,
  name: string,
  rounds: readonly Round[],
  conditions: string,
  peers: ReadonlyMap<string, number>,
): void {
  const times = rounds.map(({ ms }) => ms);
  const failed = rounds.reduce((sum, one) => sum + one.failed, 0);
  const result = {
    system,
    metric: `${name}_median_ms`,
    value: median(times),
    unit: "ms",
    runs: rounds.length,
    conditions: `${conditions}; ${failed} writes failed in all rounds`,
  };
  emitBeside(emit, result, peers);
  emit({ ...result, metric: `${name}_max_ms`, value: round(Math.max(...times)) });
}

function emitTransfers({ emit }: BenchmarkContext, rounds: readonly Round[], conditions: string): void {
  const times = rounds.map(({ ms }) => ms);
  const result = { system: "headpond-raft", unit: "ms", runs: rounds.length, conditions };
  emit({
    ...result,
    metric: "transfer_ms",
    value: round(median(times)),
    conditions: `${conditions}; the longest time without an acknowledgement, median; longest of all ${Math.max(...times).toFixed(0)} ms`,
  });
  const failed = rounds.reduce((sum, one) => sum + one.failed, 0);
  emit({ ...result, metric: "transfer_failed_requests", value: failed, unit: "1" });
}

function emitStale({ emit }: BenchmarkContext, stale: readonly StaleReads[], conditions: string): void {
  const sum = (of: (reads: StaleReads) => number): number => stale.reduce((total, reads) => total + of(reads), 0);
  emit({
    system: "headpond-raft",
    metric: "stale_reads",
    value: sum((reads) => reads.stale),
    unit: "1",
    runs: stale.length,
    conditions: `${conditions}; asked of a leader that was frozen, cut off or hung and came back: ${sum((reads) => reads.answered)} answers, ${sum((reads) => reads.answeredFollowing)} to clients that follow, ${sum((reads) => reads.refused)} refusals, ${sum((reads) => reads.acknowledged)} changes meanwhile`,
  });
}
