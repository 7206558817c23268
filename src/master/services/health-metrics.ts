/** Metrics of the masters as a group, of this master's loops, disk and backups, and of the mounts' listings. */

import type { MasterStatus } from "../../base/cluster.ts";
import { checkStates } from "../../base/status/checks.ts";
import type { MasterHealth } from "../../base/status/master-health.ts";
import type { MountHealth } from "../../base/status/store-requests.ts";
import type { MasterContext } from "../options.ts";
import type { Terms } from "../state/term.ts";

export type HealthSources = {
  readonly terms: Terms;
  readonly masters: () => MasterStatus[];
  readonly mounts: () => readonly MountHealth[];
  readonly backups: { readonly lastWallMs: number | undefined };
};

export function addHealthMetrics(
  { metrics, disk, directory }: Pick<MasterContext, "metrics" | "disk" | "directory">,
  sources: HealthSources,
): void {
  metrics.totalVector("headpond_master_loop_failures_total", "Failed passes of each background loop", ["loop"], () =>
    Array.from(sources.terms.failures, ([loop, value]) => ({ labels: { loop }, value })),
  );
  metrics.gaugeVector(
    "headpond_master_loop_healthy",
    "1 for each background loop that is neither failing nor stuck, else 0 (leader only)",
    ["loop"],
    () =>
      sources.terms.current.loops.map(({ name, state }) => ({ labels: { loop: name }, value: Number(state === "ok") })),
  );
  metrics.gaugeVector(
    "headpond_master_loop_success_age_seconds",
    "Time since a pass of each background loop last succeeded; an idle loop runs once a minute (leader only)",
    ["loop"],
    () =>
      sources.terms.current.loops.flatMap(({ name, successAgeMs }) =>
        successAgeMs === undefined ? [] : { labels: { loop: name }, value: successAgeMs / 1000 },
      ),
  );
  metrics.gaugeVector(
    "headpond_master_member_lag_entries",
    "Committed journal entries that each master has not applied yet, as this master knows it",
    ["member"],
    () => sources.masters().map(({ id, lagEntries }) => ({ labels: { member: id }, value: lagEntries })),
  );
  const ofMembers = (name: string, help: string, valueOf: (health: MasterHealth) => number): void =>
    metrics.gaugeVector(name, `${help}, as this master knows it`, ["member"], () =>
      sources.masters().flatMap(({ id, health }) => (health ? { labels: { member: id }, value: valueOf(health) } : [])),
    );
  ofMembers(
    "headpond_master_member_unflushed_entries",
    "Journal entries that each master has received but not made durable",
    ({ receivedIndex, durableIndex }) => Math.max(0, receivedIndex - durableIndex),
  );
  ofMembers(
    "headpond_master_member_flush_seconds",
    "The shortest of each master's recent journal writes",
    ({ flushMs }) => flushMs / 1000,
  );
  ofMembers(
    "headpond_master_member_stalled_seconds",
    "Time for which each master has had a write pending, or entries to apply, without progress",
    ({ pendingMs, waitingMs }) => Math.max(pendingMs, waitingMs) / 1000,
  );
  metrics.gauge("headpond_master_states_differ", "1 while masters that have applied the same entries differ", () =>
    Number(checkStates({ masters: sources.masters() }).state !== "ok"),
  );
  metrics.gauge("headpond_master_disk_free_bytes", "Free space on the file system of this master's directory", () =>
    disk.space(directory).then(
      ({ freeBytes }) => freeBytes,
      () => Number.NaN,
    ),
  );
  metrics.gauge(
    "headpond_master_last_backup_timestamp_seconds",
    "When this master last sent a complete backup; 0 if it has sent none since it started",
    () => (sources.backups.lastWallMs ?? 0) / 1000,
  );
  metrics.gaugeVector(
    "headpond_master_store_feature_missing",
    "1 for each S3 feature that a mount's store has refused this master, which weakens a guarantee",
    ["mount", "feature"],
    () =>
      sources
        .mounts()
        .flatMap(({ path, missingFeatures = [] }) =>
          missingFeatures.map((feature) => ({ labels: { mount: path, feature }, value: 1 })),
        ),
  );
  metrics.gaugeVector(
    "headpond_master_last_listing_timestamp_seconds",
    "When this master last listed a directory of each mount's under store",
    ["mount"],
    () =>
      sources
        .mounts()
        .flatMap(({ path, listedMs }) =>
          listedMs === undefined ? [] : { labels: { mount: path }, value: listedMs / 1000 },
        ),
  );
}
