/**
 * The leader's background checks of Hub repositories. Each new repository is checked once, and pinned or
 * individually mounted ones regularly, so that records exist before an outage and deletions are noticed without a
 * reader. It also tells workers when refs may have moved.
 */

import { isHubMount } from "../../base/models/hub-uri.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MountRow } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { EventLog } from "../state/events.ts";
import { type HubAccess, missingWarning } from "./access.ts";
import { type HubRecords, mountedRepositories } from "./records.ts";

export type HubMonitorLimits = {
  /** Interval of the search for repositories that are due. */
  readonly sweepMs: number;
  /** Interval between checks of one pinned repository. */
  readonly checkMs: number;
  /** Checks per sweep. The Hub allows an address 500 anonymous API requests in five minutes. */
  readonly checksMax: number;
};

export const hubMonitorLimits: HubMonitorLimits = { sweepMs: 15_000, checkMs: 600_000, checksMax: 10 };

/** Repositories named in the cluster's status. */
const warningsMax = 20;

type HubMonitorDependencies = {
  readonly access: HubAccess;
  readonly records: HubRecords;
  readonly leadership: Pick<Leadership, "namespace" | "mounts" | "mountById" | "leads">;
  readonly events: Pick<EventLog, "changes">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<HubMonitorLimits> | undefined;
};

export class HubMonitor {
  readonly #deps: HubMonitorDependencies;
  readonly #limits: HubMonitorLimits;
  /** Monotonic times when the repositories of the last sweep were last considered. */
  #checkedMs = new Map<Path, number>();
  /** Repositories that were missing and had no pinned file at the last sweep. */
  #unpinned = new Set<Path>();
  /** Records that had no directory at the last sweep. */
  #absent = new Set<Path>();
  #sweptMs: number;
  #isSweeping = false;
  #seenIndex = 0;
  #changedIndex = 0;

  constructor(dependencies: HubMonitorDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...hubMonitorLimits, ...dependencies.limits };
    this.#sweptMs = dependencies.clock.monotonicMs();
  }

  /** Changes after any change below a mount of the whole Hub. */
  get tag(): number {
    return this.#changedIndex;
  }

  /** One message per pinned repository that the Hub no longer has. */
  missing(): string[] {
    const { records, leadership } = this.#deps;
    if (!leadership.leads) return [];
    const missing = records.all().filter(({ isReported, path }) => isReported === true && !this.#unpinned.has(path));
    return missing.map(missingWarning);
  }

  warnings(): string[] {
    const all = this.missing();
    const more = all.length - warningsMax;
    return more > 0 ? [...all.slice(0, warningsMax), `${more} more pinned repositories are missing from the Hub`] : all;
  }

  /** The leader calls this every second. Sweeps run in the background. */
  tick(signal: AbortSignal): void {
    const { leadership, events, clock, logger } = this.#deps;
    const mounts = leadership.mounts().filter(isHubMount);
    const { index } = leadership.namespace.applied;
    const whole = mounts.filter(({ repositoryDepth }) => repositoryDepth === 1);
    if (!whole.every(({ path }) => events.changes.isUnchanged(path, this.#seenIndex))) this.#changedIndex = index;
    this.#seenIndex = index;
    if (this.#isSweeping || clock.monotonicMs() - this.#sweptMs < this.#limits.sweepMs) return;
    this.#isSweeping = true;
    this.#sweep(mounts, signal)
      .catch((error: unknown) => logger.debug("could not check the Hub repositories", { error }))
      .finally(() => {
        this.#isSweeping = false;
        this.#sweptMs = clock.monotonicMs();
      });
  }

  async #sweep(mounts: readonly MountRow[], signal: AbortSignal): Promise<void> {
    const { access, records, leadership, clock, logger } = this.#deps;
    const unpinned = new Set<Path>();
    const absent = new Set<Path>();
    for (const record of records.all()) {
      const isAbsent = leadership.namespace.find(record.path) === undefined;
      if (isAbsent) absent.add(record.path);
      // A record is made just before the lookup that creates its directory.
      const isGone = leadership.mountById(record.mountId) === undefined || (isAbsent && this.#absent.has(record.path));
      if (isGone) await records.change(record, () => undefined);
      else if (record.isReported === true && !(await access.isPinned(record.path))) unpinned.add(record.path);
    }
    this.#unpinned = unpinned;
    this.#absent = absent;
    const checkedMs = new Map<Path, number>();
    let checks = 0;
    for (const mount of mounts) {
      for (const repository of mountedRepositories(mount, leadership.namespace)) {
        signal.throwIfAborted();
        const { path } = repository;
        const lastMs = this.#checkedMs.get(path);
        if (lastMs !== undefined) checkedMs.set(path, lastMs);
        const isDue = lastMs === undefined || clock.monotonicMs() - lastMs >= this.#limits.checkMs;
        if (!isDue || checks >= this.#limits.checksMax) continue;
        checkedMs.set(path, clock.monotonicMs());
        const isNew = lastMs === undefined && records.get(repository) === undefined;
        if (!isNew && path !== mount.path && !(await access.isPinned(path))) continue;
        checks++;
        await access.check(mount, repository).catch((error: unknown) => {
          logger.debug("could not check a Hub repository", { path, error });
        });
      }
    }
    this.#checkedMs = checkedMs;
  }
}

export function addHubMetrics(metrics: Metrics, monitor: Pick<HubMonitor, "missing">): void {
  metrics.gauge(
    "headpond_master_hub_repositories_missing",
    "Pinned repositories that were deleted from the Hub and are served from the cache (leader only)",
    () => monitor.missing().length,
  );
}
