/** What a master shows to Prometheus beside what its RPC server, journal and namespace show themselves. */

import type { WorkerState } from "../base/cluster.ts";
import type { OriginRateName } from "../base/origin-lease.ts";
import type { MasterContext } from "./options.ts";
import type { Components } from "./services/make-services.ts";

const states: readonly WorkerState[] = ["registering", "live", "draining", "lost"];

export function addMasterMetrics(context: MasterContext, parts: Components): void {
  const { metrics, namespace, journal, life } = context;
  const { jobs, automation, originLimits } = parts;
  const { events, leaderClock, clocks } = parts.state;
  const { sync, intents } = parts.leader;
  const { blockMap, registry } = parts.workers;
  metrics.gauge("headpond_master_leader", "1 while this master leads", () => (life.isLeading() ? 1 : 0));
  metrics.gauge("headpond_master_ready", "1 while this master does its part, as /readyz says", () =>
    life.notReady() === undefined ? 1 : 0,
  );
  metrics.gauge(
    "headpond_master_members_unreachable",
    "Other masters that are not heard of, or are refused",
    () => journal.cluster?.members().filter(({ reachable }) => !reachable).length ?? 0,
  );
  metrics.gaugeVector(
    "headpond_master_clock_off_ms",
    "How far the clocks of machines are off that of most machines, of those that are",
    ["machine"],
    () => clocks.off.map(({ host, offMs }) => ({ labels: { machine: host }, value: offMs })),
  );
  metrics.gauge("headpond_master_files", "Files in the namespace", () => namespace.counters.files);
  metrics.gauge("headpond_master_directories", "Directories in the namespace", () => namespace.counters.directories);
  metrics.gauge("headpond_master_sessions", "Open sessions of clients", () => namespace.counters.sessions);
  metrics.gauge(
    "headpond_master_open_intents",
    "Changes that wait for an under store",
    () => namespace.counters.openIntents,
  );
  metrics.gauge(
    "headpond_master_driven_intents",
    "Changes that are being made in an under store",
    () => intents.drivenCount,
  );
  metrics.total(
    "headpond_master_inode_cache_hits_total",
    "Inodes that were found in memory",
    () => namespace.cache.hits,
  );
  metrics.total(
    "headpond_master_inode_cache_misses_total",
    "Inodes and names that were looked up in the state's file",
    () => namespace.cache.misses,
  );
  metrics.gauge("headpond_master_inode_cache_bytes", "Memory of cached inodes", () => namespace.cache.rowBytes);
  metrics.gauge(
    "headpond_master_unflushed_rows",
    "Rows of the state that are not in its file yet",
    () => namespace.cache.unflushedRows,
  );
  metrics.gaugeVector("headpond_master_workers", "Workers by state", ["state"], () => {
    const counts = new Map<WorkerState, number>(states.map((state) => [state, 0]));
    for (const { state } of registry.all()) counts.set(state, (counts.get(state) ?? 0) + 1);
    return [...counts].map(([state, value]) => ({ labels: { state }, value }));
  });
  metrics.total(
    "headpond_master_worker_lists_total",
    "Lists of workers that this master told all workers as leader",
    () => parts.orders.listCounts.told,
  );
  metrics.totalVector(
    "headpond_master_worker_list_questions_total",
    "Workers that asked for what they lacked of a list: some of it, or the whole",
    ["lacked"],
    () =>
      (["some", "whole"] as const).map((lacked) => ({ labels: { lacked }, value: parts.orders.listCounts[lacked] })),
  );
  metrics.gauge("headpond_master_block_map_bytes", "Memory of the block map, estimated", () => blockMap.memoryBytes);
  metrics.gauge("headpond_master_block_map_versions", "File versions that workers hold", () => blockMap.versionCount);
  metrics.gauge(
    "headpond_master_block_map_parked",
    "Versions reported that the namespace did not know",
    () => blockMap.parkedCount,
  );
  metrics.total("headpond_master_block_map_refused_total", "Reports that found no room", () => blockMap.refusedCount);
  metrics.total("headpond_master_sync_rows_total", "Rows of under stores that were journaled", () => sync.rowCount);
  metrics.total(
    "headpond_master_sync_listings_total",
    "Listings of under stores that were begun",
    () => sync.listingCount,
  );
  metrics.gauge(
    "headpond_master_lost_files",
    "Files that are nowhere but on workers, and that no live worker has whole, as the leader sees it",
    () => (life.isLeading() ? parts.replication.kept.lost.files : 0),
  );
  metrics.gauge(
    "headpond_master_lacking_files",
    "Files that are nowhere but on workers, and have fewer copies than they should",
    () => (life.isLeading() ? parts.replication.kept.lackingCount : 0),
  );
  metrics.gauge("headpond_master_running_jobs", "Load jobs that run", () => jobs.runningCount);
  metrics.totalVector(
    "headpond_master_origin_throttles_total",
    "Times that an under store asked for less, and all workers together were given half of their requests",
    ["mount"],
    () => originLimits.states().map(({ mount, episodes }) => ({ labels: { mount }, value: episodes })),
  );
  const limit = (name: string, help: string, of: OriginRateName): void =>
    metrics.gaugeVector(name, help, ["mount"], () =>
      originLimits.states().flatMap(({ mount, rates }) => {
        const value = rates[of];
        return value === undefined ? [] : [{ labels: { mount }, value }];
      }),
    );
  limit("headpond_master_origin_limit_bytes_per_second", "What workers may read together", "bytesPerSecond");
  limit("headpond_master_origin_limit_requests", "Reads that workers may have under way together", "requests");
  addEgressMetrics(context, parts);
  metrics.gauge("headpond_master_policies", "Policies of models", () => automation.policies.rules().length);
  metrics.totalVector(
    "headpond_master_versions_total",
    "Versions of models that policies have seen published, READY at all places, and fail on their way there",
    ["state"],
    () => Object.entries(automation.counts).map(([state, value]) => ({ labels: { state }, value })),
  );
  metrics.gauge("headpond_master_watchers", "Watchers of namespace changes", () => events.watcherCount);
  metrics.gauge(
    "headpond_master_clock_held_back_ms",
    "How far the wall clock is off what is stamped",
    () => leaderClock.heldBackMs,
  );
}

/** Only a leader has them. */
function addEgressMetrics({ metrics, life }: MasterContext, { egress }: Components): void {
  const labels = ["mount", "from", "to", "way"];
  metrics.totalVector(
    "headpond_master_egress_bytes_total",
    "Bytes that moved between places, out of stores and into them, as workers told this master",
    labels,
    () => egress.totals.all().map((total) => ({ labels: total.labels, value: total.bytes })),
  );
  metrics.totalVector("headpond_master_egress_dollars_total", "What they cost by the prices of the time", labels, () =>
    egress.totals.all().map((total) => ({ labels: total.labels, value: total.microDollars / 1e6 })),
  );
  metrics.gaugeVector(
    "headpond_master_egress_budget_spent_ratio",
    "Part of a budget that is spent in its present day or month",
    ["budget"],
    () =>
      life.isLeading()
        ? egress.budgets
            .statuses()
            .map(({ name, spent, limit }) => ({ labels: { budget: name }, value: spent / limit }))
        : [],
  );
}
