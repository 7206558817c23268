/**
 * The published comparison of both journals with etcd and Alluxio: the rate and latency of switching an alias and of
 * committing a small file, and failover. Headpond is driven through its SDK, and the peers through their own clients.
 * `journals` and `failover` have more cases and peers.
 */

import { join } from "node:path";
import { untilRegistered } from "../src/testing/processes/registration.ts";
import type { StartedRole } from "../src/testing/processes/role-process.ts";
import { type Benchmark, type BenchmarkContext, bySize, concurrencyOf, round, summary } from "./lib/benchmark.ts";
import { buildEtcdDriver, defaultTimings, type EtcdTimings, raftTimings, startEtcd, tunedTimings } from "./lib/etcd.ts";
import { type Fault, HeadpondMasters } from "./lib/headpond-masters.ts";
import type { LoadedPeer } from "./lib/peer.ts";
import { isAlluxio, withEachPeer } from "./lib/peers.ts";
import { startWorker, withDirectory } from "./lib/processes.ts";
import { whyNoJournal, withJournal } from "./lib/two-journals.ts";

type Subject = Pick<LoadedPeer, "system" | "conditions" | "changes">;

export const journalPeers: Benchmark = {
  name: "journal-peers",
  description: "alias switches, small files and failover on both journals, vs. etcd and Alluxio",
  run: (context) => withDirectory((directory) => run(context, directory)),
};

/** Requests in flight. A worker refuses more than 32 writes at once, whereas the peers gain from more. */
const outstandings = { headpond: concurrencyOf(32), peers: concurrencyOf(256) };
/** Its JVMs need this many times longer to reach their speed. */
const alluxioWarmFactor = 5;
const freeze: Fault = { strike: (leader) => leader.pause(), relieve: (leader) => leader.resume() };
const metrics = {
  alias_per_s: { unit: "1/s", fullRuns: 3 },
  alias_latency_us: { unit: "us", fullRuns: 3 },
  file_per_s: { unit: "1/s", fullRuns: 3 },
  file_latency_us: { unit: "us", fullRuns: 3 },
  kill_ms: { unit: "ms", fullRuns: 5 },
  // More runs, because both systems add a random part of up to one election timeout.
  freeze_ms: { unit: "ms", fullRuns: 9 },
} as const;

async function run(context: BenchmarkContext, directory: string): Promise<void> {
  const warmSeconds = bySize(context.size, { full: 8, quick: 2, smoke: 0.3 });
  for (const kind of ["raft", "zookeeper-directory"] as const) {
    const missing = await whyNoJournal(kind);
    if (missing !== undefined) {
      context.note(`${kind} skipped: ${missing}`);
      continue;
    }
    await withJournal(kind, join(directory, kind), async ({ options }) => {
      const masters = await HeadpondMasters.start(options);
      const { addresses, nodes } = masters.group;
      let worker: StartedRole | undefined;
      try {
        worker = await startWorker(options.directory, addresses.join(","));
        await untilRegistered(
          nodes.flatMap(({ role }) => role ?? []),
          [worker],
        );
        // Failovers come first, so that the log is as short as etcd's.
        await measure(context, masters, "kill_ms", async () => (await masters.killed()).ms);
        await measure(context, masters, "freeze_ms", async () => (await masters.disabled(freeze)).ms);
        await measureChanges(context, masters, outstandings.headpond, warmSeconds);
      } finally {
        await worker?.process.stop("SIGKILL");
        await masters.close();
      }
    });
  }
  // A frozen leader is noticed by a timeout, so etcd also runs with those of Raft and of the ZooKeeper session.
  for (const timings of [tunedTimings, raftTimings, defaultTimings]) {
    await measureEtcdFailovers(context, join(directory, "failovers"), timings);
  }
  const noDriver = await buildEtcdDriver();
  if (noDriver !== undefined) context.note(`etcd skipped: ${noDriver}`);
  await withEachPeer(
    context,
    directory,
    noDriver === undefined ? ["etcd", "alluxio-raft"] : ["alluxio-raft"],
    (peer, name) =>
      measureChanges(context, peer, outstandings.peers, warmSeconds * (isAlluxio(name) ? alluxioWarmFactor : 1)),
  );
}

async function measureEtcdFailovers(context: BenchmarkContext, directory: string, timings: EtcdTimings): Promise<void> {
  const etcd = await startEtcd(directory, timings);
  if (etcd === undefined) return context.note(`${timings.name} skipped: it is not installed`);
  try {
    if (timings === tunedTimings) await measure(context, etcd, "kill_ms", async () => (await etcd.failover()).ms);
    await measure(context, etcd, "freeze_ms", async () => (await etcd.failover("SIGSTOP")).ms);
  } finally {
    await etcd.close();
  }
}

async function measureChanges(
  context: BenchmarkContext,
  subject: Subject,
  outstanding: number,
  warmSeconds: number,
): Promise<void> {
  const seconds = bySize(context.size, { full: 4, quick: 2, smoke: 0.4 });
  for (const change of ["alias", "file"] as const) {
    await subject.changes(change, outstanding, warmSeconds);
    const rate = async () => (await subject.changes(change, outstanding, seconds)).perSecond;
    await measure(context, subject, `${change}_per_s`, rate);
    const latency = async () => (await subject.changes(change, 1, seconds / 4)).medianUs;
    await measure(context, subject, `${change}_latency_us`, latency);
  }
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
