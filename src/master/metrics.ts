/** Prometheus metrics of the master. The RPC server, journal and namespace register their own. */

import type { WorkerState } from "../base/cluster.ts";
import type { OriginRateName } from "../base/origin-lease.ts";
import type { MasterContext } from "./options.ts";
import type { Components } from "./services/make-services.ts";

const loadBuckets = [1, 5, 15, 60, 300, 900, 3600];
const states: readonly WorkerState[] = ["registering", "live", "draining", "lost"];

export function addMasterMetrics(context: MasterContext, parts: Components): void {
  const { metrics, namespace, journal, lifecycle: life } = context;
  const { jobs, rollouts, originLimits } = parts;
  const { events, leaderClock, clocks } = parts.state;
  const { sync, intents } = parts.leader;
  const { blockMap, registry } = parts.workers;
  metrics.total(
    "headpond_master_model_files_scanned_total",
    "Files read from the namespace to find models; it grows only when models change or are first used",
    () => parts.models.finder.scannedCount,
  );
  metrics.gauge("headpond_master_leader", "1 while this master leads", () => (life.isLeading() ? 1 : 0));
  metrics.gauge("headpond_master_ready", "1 while this master is ready, as reported by /readyz", () =>
    life.notReady() === undefined ? 1 : 0,
  );
  metrics.gauge(
    "headpond_master_members_unreachable",
    "Other masters that are unreachable or refused",
    () => journal.cluster?.members().filter(({ reachable }) => !reachable).length ?? 0,
  );
  metrics.gaugeVector(
    "headpond_master_clock_off_ms",
    "The same as `headpond_master_clock_offset_seconds`, in milliseconds",
    ["machine"],
    () => clocks.off.map(({ host, offMs }) => ({ labels: { machine: host }, value: offMs })),
  );
  metrics.gauge("headpond_master_feature_level", "The cluster's feature level", () => namespace.featureLevel);
  metrics.gauge(
    "headpond_master_layer_unindexed_bytes",
    "Bytes of layers in registries that must still be read to list their files",
    () => parts.layers.layerIndexes.pendingBytes,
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
  const countLoad = metrics.counter("headpond_master_loads_total", "Loads that have ended, by their final state", [
    "state",
  ]);
  const observeLoad = metrics.histogram("headpond_master_load_seconds", "Duration of successful loads", loadBuckets);
  for (const state of ["succeeded", "partial", "failed", "cancelled"]) countLoad(0, { state });
  jobs.onEnded(({ state, createdMs, finishedMs = createdMs }) => {
    countLoad(1, { state });
    if (state === "succeeded") observeLoad((finishedMs - createdMs) / 1000);
  });
  metrics.gauge("headpond_master_stores_silent", "Mounts whose under store does not respond", () => sync.silence.count);
  metrics.gauge("headpond_master_loads_stalled", "Running loads that receive no data", () => jobs.stalledCount);
  metrics.gaugeVector(
    "headpond_master_clock_offset_seconds",
    "Offset from the majority clock, for each machine whose clock is skewed",
    ["machine"],
    () => clocks.off.map(({ host, offMs }) => ({ labels: { machine: host }, value: offMs / 1000 })),
  );
  const { readLeases } = parts.state;
  metrics.gauge(
    "headpond_master_read_leases",
    "Opened files that gateways may serve without asking",
    () => readLeases.size,
  );
  metrics.total("headpond_master_read_leases_granted_total", "Read leases granted", () => readLeases.counts.granted);
  metrics.total(
    "headpond_master_read_leases_recalled_total",
    "Read leases recalled before a change",
    () => readLeases.counts.recalled,
  );
  metrics.total(
    "headpond_master_read_lease_recalls_expired_total",
    "Recalls that a gateway did not confirm, so that a change waited for the lease to expire",
    () => readLeases.counts.expired,
  );
  const { writeCounts } = events;
  metrics.gauge(
    "headpond_master_open_writes",
    "Staged writes that have not ended, or whose space is not freed yet",
    () => namespace.stagedWrites().length,
  );
  metrics.total("headpond_master_writes_staged_total", "Staged writes that have begun", () => writeCounts.staged);
  metrics.total(
    "headpond_master_writes_committed_total",
    "Staged writes that were committed",
    () => writeCounts.committed,
  );
  metrics.total(
    "headpond_master_writes_aborted_total",
    "Staged writes that were aborted, expired or refused, other than by a condition",
    () => writeCounts.aborted,
  );
  metrics.total(
    "headpond_master_writes_condition_failed_total",
    "Writes whose If-Match or If-None-Match condition failed, at the start or at the commit",
    () => writeCounts.conditionFailed,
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
    "Worker list updates that this master broadcast as leader",
    () => parts.orders.listCounts.broadcast,
  );
  metrics.totalVector(
    "headpond_master_worker_list_questions_total",
    "Requests from workers for part or all of the worker list",
    ["lacked"],
    () =>
      (["some", "whole"] as const).map((lacked) => ({ labels: { lacked }, value: parts.orders.listCounts[lacked] })),
  );
  metrics.gauge("headpond_master_block_map_bytes", "Memory of the block map, estimated", () => blockMap.memoryBytes);
  metrics.gauge("headpond_master_block_map_versions", "File versions cached on workers", () => blockMap.versionCount);
  metrics.gauge(
    "headpond_master_block_map_parked",
    "Versions reported that the namespace did not know",
    () => blockMap.parkedCount,
  );
  metrics.total(
    "headpond_master_block_map_refused_total",
    "Cache reports refused because the block map was full",
    () => blockMap.refusedCount,
  );
  metrics.total("headpond_master_sync_rows_total", "Rows of under stores that were journaled", () => sync.rowCount);
  metrics.total(
    "headpond_master_sync_listings_total",
    "Listings of under stores that were begun",
    () => sync.listingCount,
  );
  metrics.gauge(
    "headpond_master_lost_files",
    "workers:// files without a complete replica on a live worker (leader only)",
    () => (life.isLeading() ? parts.replication.kept.lost.files : 0),
  );
  metrics.gauge(
    "headpond_master_archive_only_files",
    "workers:// files without a replica on a live worker, which are read from their archive (leader only)",
    () => (life.isLeading() ? parts.replication.kept.lost.archivedFiles : 0),
  );
  metrics.gauge("headpond_master_lacking_files", "Under-replicated workers:// files (leader only)", () =>
    life.isLeading() ? parts.replication.kept.lackingCount : 0,
  );
  metrics.gauge("headpond_master_running_jobs", "Running load jobs", () => jobs.runningCount);
  metrics.gauge("headpond_master_queued_jobs", "Load jobs that wait for other loads to end", () => jobs.queuedCount);
  metrics.totalVector(
    "headpond_master_origin_throttles_total",
    "Times that an under store throttled requests and the cluster halved its concurrency",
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
  limit("headpond_master_origin_limit_bytes_per_second", "Cluster-wide origin bandwidth limit", "bytesPerSecond");
  limit("headpond_master_origin_limit_requests", "Cluster-wide limit of concurrent origin reads", "requests");
  addEgressMetrics(context, parts);
  metrics.gauge("headpond_master_policies", "Policies of models", () => rollouts.policies.rules.size);
  metrics.totalVector(
    "headpond_master_versions_total",
    "Model versions under a policy that were published, became READY on all targets, or failed to load",
    ["state"],
    () => Object.entries(rollouts.controller.counts).map(([state, value]) => ({ labels: { state }, value })),
  );
  metrics.gauge("headpond_master_watchers", "Watchers of namespace changes", () => events.watcherCount);
  metrics.gauge(
    "headpond_master_clock_held_back_ms",
    "Difference between the wall clock and cluster time",
    () => leaderClock.heldBackMs,
  );
  metrics.gauge(
    "headpond_master_clock_held_back_seconds",
    "Difference between the wall clock and cluster time",
    () => leaderClock.heldBackMs / 1000,
  );
}

/** Only the leader has these values. */
function addEgressMetrics({ metrics, lifecycle: life }: MasterContext, { egress }: Components): void {
  const labels = ["mount", "from", "to", "way"];
  metrics.totalVector(
    "headpond_master_egress_bytes_total",
    "Bytes transferred between locations and to or from under stores, as reported to this master",
    labels,
    () => egress.totals.all().map((total) => ({ labels: total.labels, value: total.bytes })),
  );
  metrics.totalVector(
    "headpond_master_egress_dollars_total",
    "Cost of the transferred bytes, at the prices then in effect",
    labels,
    () => egress.totals.all().map((total) => ({ labels: total.labels, value: total.microDollars / 1e6 })),
  );
  metrics.totalVector(
    "headpond_master_egress_encoding_saved_bytes_total",
    "Bytes that compression and deltas kept off the links",
    labels,
    () => egress.totals.all().map((total) => ({ labels: total.labels, value: total.savedBytes })),
  );
  metrics.totalVector(
    "headpond_master_egress_encoding_saved_dollars_total",
    "Cost that compression and deltas avoided",
    labels,
    () => egress.totals.all().map((total) => ({ labels: total.labels, value: total.savedMicroDollars / 1e6 })),
  );
  metrics.gaugeVector(
    "headpond_master_egress_budget_spent_ratio",
    "Fraction of a budget spent in its current day or month",
    ["budget"],
    () =>
      life.isLeading()
        ? egress.budgets
            .checkAndNotify()
            .map(({ name, spent, limit }) => ({ labels: { budget: name }, value: spent / limit }))
        : [],
  );
}
