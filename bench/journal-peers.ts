/**
 * The published comparison of both journals with etcd and Alluxio: durable creates, their latency, and failover.
 * `journals`, `meta-raft` and `failover` have more cases and peers, and describe the conditions.
 */

import { join } from "node:path";
import { type Benchmark, type BenchmarkContext, bySize, round, summary } from "./lib/benchmark.ts";
import { defaultTimings, type EtcdTimings, raftTimings, startEtcd, tunedTimings } from "./lib/etcd.ts";
import { type Fault, HeadpondMasters } from "./lib/headpond-masters.ts";
import type { Peer } from "./lib/peer.ts";
import { isAlluxio, withEachPeer } from "./lib/peers.ts";
import { withDirectory } from "./lib/processes.ts";
import { whyNoJournal, withJournal } from "./lib/two-journals.ts";

type Subject = Pick<Peer, "system" | "conditions" | "writes">;

export const journalPeers: Benchmark = {
  name: "journal-peers",
  description: "creates and failover of both journals in brief, vs. etcd and Alluxio",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

const outstanding = 256;
const alluxioWarmSeconds = 40;
const freeze: Fault = { strike: (leader) => leader.pause(), relieve: (leader) => leader.resume() };
const metrics = {
  creates_per_s: { unit: "1/s", fullRuns: 3 },
  create_latency_us: { unit: "us", fullRuns: 3 },
  kill_ms: { unit: "ms", fullRuns: 5 },
  // More runs, because both systems add a random part of up to one election timeout.
  freeze_ms: { unit: "ms", fullRuns: 9 },
} as const;

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const warmSeconds = bySize(context.size, { full: 10, quick: 4, smoke: 0.3 });
  for (const kind of ["raft", "zookeeper-directory"] as const) {
    const missing = await whyNoJournal(kind);
    if (missing !== undefined) {
      context.note(`${kind} skipped: ${missing}`);
      continue;
    }
    await withJournal(kind, join(directory, kind), async ({ options }) => {
      const masters = await HeadpondMasters.start(options);
      try {
        // Failovers come first, so that the log is as short as etcd's.
        await measure(context, masters, "kill_ms", async () => (await masters.killed()).ms);
        await measure(context, masters, "freeze_ms", async () => (await masters.disabled(freeze)).ms);
        await measureCreates(context, masters, warmSeconds);
      } finally {
        await masters.close();
      }
    });
  }
  // A frozen leader is noticed by a timeout, so etcd also runs with those of Raft and of the ZooKeeper session.
  for (const timings of [tunedTimings, raftTimings, defaultTimings]) {
    await measureEtcdFailovers(context, join(directory, "failovers"), timings);
  }
  await withEachPeer(context, directory, ["etcd", "alluxio-raft"], (peer, name) =>
    measureCreates(context, peer, isAlluxio(name) ? alluxioWarmSeconds : warmSeconds),
  );
}

async function measureEtcdFailovers(context: BenchmarkContext, directory: string, timings: EtcdTimings): Promise<void> {
  const etcd = await startEtcd(directory, 3, timings);
  if (etcd === undefined) return context.note(`${timings.name} skipped: it is not installed`);
  try {
    if (timings === tunedTimings) await measure(context, etcd, "kill_ms", async () => (await etcd.failover()).ms);
    await measure(context, etcd, "freeze_ms", async () => (await etcd.failover("SIGSTOP")).ms);
  } finally {
    await etcd.close();
  }
}

async function measureCreates(context: BenchmarkContext, subject: Subject, warmSeconds: number): Promise<void> {
  const seconds = bySize(context.size, { full: 4, quick: 2, smoke: 0.4 });
  await subject.writes(outstanding, warmSeconds);
  await measure(context, subject, "creates_per_s", async () => (await subject.writes(outstanding, seconds)).perSecond);
  await measure(context, subject, "create_latency_us", async () => (await subject.writes(1, seconds / 4)).medianUs);
}

async function measure(
  { size, emit, note }: BenchmarkContext,
  { system, conditions }: Subject,
  metric: keyof typeof metrics,
  once: () => Promise<number>,
): Promise<void> {
  const { unit, fullRuns } = metrics[metric];
  const runs = size === "full" ? fullRuns : 1;
  const values: number[] = [];
  while (values.length < runs) values.push(await once());
  note(`${metric} of ${system}: ${values.map(round).join(", ")}`);
  emit({ system, metric, ...summary(values), unit, conditions });
}
