/**
 * An hour of the cluster's throughput, hit rate and pod waits, and its latest events, in this master's memory. Events
 * are found by comparing successive samples, so no other component has to report them.
 * Longer history is Prometheus's job.
 */

import type { WorkerState } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { rootPath } from "../../base/path.ts";
import type { ClusterEvent, ThroughputSample } from "../../base/status/summaries.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Jobs } from "../jobs/jobs.ts";
import { describeRollout, type NewestNotices, type Notice } from "../state/notices.ts";
import { isServing, type WorkerRegistry } from "../workers/worker-registry.ts";
import type { KubernetesReports } from "./kubernetes-reports.ts";

export const activityLimits = {
  sampleMs: 2000,
  samplesMax: 1800,
  eventsMax: 1000,
  /** More workers with the same change in one sample make one event. */
  workersNamedMax: 3,
  /** Workers that an eviction lists, and evicted models per sample. */
  evictedOnMax: 100,
  evictionsMax: 10,
} as const;

type Event = Omit<ClusterEvent, "timeMs">;

export type ActivityDependencies = {
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly jobs: Pick<Jobs, "ended">;
  readonly notices: Pick<NewestNotices, "newest">;
  readonly kubernetes: Pick<KubernetesReports, "longestWaitMs">;
  /** The id or address of the current leader. */
  readonly leader: () => string | undefined;
  readonly clock: Clock;
};

const workerChanges: Readonly<Record<WorkerState, readonly [ClusterEvent["level"], string] | undefined>> = {
  registering: undefined,
  live: ["good", "went live"],
  draining: ["warning", "began to drain"],
  lost: ["error", "stopped responding"],
};

export class Activity {
  readonly #deps: ActivityDependencies;
  readonly #samples: ThroughputSample[] = [];
  readonly #events: ClusterEvent[] = [];
  #sampledMs = Number.NEGATIVE_INFINITY;
  #leader: string | undefined;
  #workers = new Map<WorkerId, WorkerState>();
  /** Undefined until this master has seen the stored jobs, whose ends need no event. */
  #endedJobs: ReadonlySet<JobId> | undefined;
  #evictions = new Set<string>();
  #lastNotice: Notice | undefined;

  constructor(dependencies: ActivityDependencies) {
    this.#deps = dependencies;
  }

  /** Samples oldest first, events newest first. */
  read(): { samples: ThroughputSample[]; events: ClusterEvent[] } {
    return { samples: [...this.#samples], events: this.#events.toReversed() };
  }

  /** Call at least once per `sampleMs`. */
  tick(isLeading: boolean): void {
    const { clock } = this.#deps;
    if (clock.monotonicMs() - this.#sampledMs < activityLimits.sampleMs) return;
    this.#sampledMs = clock.monotonicMs();
    const sample = this.#sample();
    if (this.#samples.push(sample) > activityLimits.samplesMax) this.#samples.shift();
    const events = [
      ...this.#leaderEvents(),
      ...this.#workerEvents(),
      ...this.#jobEvents(isLeading),
      ...this.#noticeEvents(),
      ...this.#evictionEvents(),
    ];
    this.#events.push(...events.map((event) => ({ ...event, timeMs: sample.timeMs })));
    this.#events.splice(0, Math.max(0, this.#events.length - activityLimits.eventsMax));
  }

  #sample(): ThroughputSample {
    const { registry, kubernetes, clock } = this.#deps;
    const serving = [...registry.all()].filter(({ state }) => isServing(state));
    const total = (rate: "originRate" | "peerRate" | "readRate" | "hitRate"): number =>
      serving.reduce((sum, worker) => sum + (worker[rate] ?? 0), 0);
    const readRate = total("readRate");
    const podWaitMs = kubernetes.longestWaitMs();
    return {
      timeMs: clock.wallMs(),
      originRate: total("originRate"),
      peerRate: total("peerRate"),
      ...(readRate === 0 ? {} : { hitRatio: Math.min(1, total("hitRate") / readRate) }),
      ...defined({ podWaitMs }),
    };
  }

  #leaderEvents(): Event[] {
    const leader = this.#deps.leader();
    if (leader === this.#leader) return [];
    this.#leader = leader;
    return [
      leader === undefined
        ? { kind: "leader", level: "error", message: "the cluster has no leader" }
        : { kind: "leader", level: "info", message: `master ${leader} leads` },
    ];
  }

  #workerEvents(): Event[] {
    const now = new Map(Array.from(this.#deps.registry.all(), ({ id, state }) => [id, state]));
    const changed = [...now].filter(([id, state]) => this.#workers.get(id) !== state);
    this.#workers = now;
    return [...Map.groupBy(changed, ([, state]) => state)].flatMap(([state, workers]): Event[] => {
      const change = workerChanges[state];
      const who = nameWorkers(workers.map(([id]) => id));
      return change === undefined ? [] : [{ kind: "worker", level: change[0], message: `${who} ${change[1]}` }];
    });
  }

  #jobEvents(isLeading: boolean): Event[] {
    const known = this.#endedJobs;
    const ended = isLeading ? [...this.#deps.jobs.ended()] : [];
    this.#endedJobs = isLeading ? new Set(ended.map(({ id }) => id)) : undefined;
    return known === undefined ? [] : ended.filter(({ id }) => !known.has(id)).map(jobEvent);
  }

  #evictionEvents(): Event[] {
    const reported = [...this.#deps.registry.all()].flatMap(({ id, evictions }) =>
      evictions.map((eviction) => ({ ...eviction, worker: id, key: `${id} ${eviction.timeMs} ${eviction.path}` })),
    );
    const fresh = reported.filter(({ key }) => !this.#evictions.has(key));
    this.#evictions = new Set(reported.map(({ key }) => key));
    return [...Map.groupBy(fresh, ({ path }) => path)].slice(0, activityLimits.evictionsMax).map(([path, all]) => {
      const workers = all.map(({ worker }) => worker);
      const bytes = formatBytes(all.reduce((sum, each) => sum + each.bytes, 0));
      const idle = formatDuration(all.reduce((least, { idleMs }) => Math.min(least, idleMs), Number.MAX_SAFE_INTEGER));
      const message = `${path} was evicted from ${nameWorkers(workers)} to free ${bytes}, ${idle} after its last use`;
      return { kind: "model", level: "info", message, path, evictedOn: workers.slice(0, activityLimits.evictedOnMax) };
    });
  }

  #noticeEvents(): Event[] {
    const { newest } = this.#deps.notices;
    const first = this.#lastNotice === undefined ? 0 : newest.lastIndexOf(this.#lastNotice) + 1;
    this.#lastNotice = newest.at(-1);
    return newest.slice(first).map(noticeEvent);
  }
}

function nameWorkers(ids: readonly WorkerId[]): string {
  if (ids.length > activityLimits.workersNamedMax) return `${ids.length} workers`;
  return `${ids.length === 1 ? "worker" : "workers"} ${ids.join(", ")}`;
}

function jobEvent({ id, path, state, workers, reason }: JobStatus): Event {
  const about = { kind: "load", path, ...defined({ detail: reason }) } as const;
  const name = `load ${id} of ${path}`;
  if (state === "succeeded")
    return { ...about, level: "good", message: `${name} finished on ${formatCount(workers.length, "worker")}` };
  if (state === "cancelled") return { ...about, level: "info", message: `${name} was cancelled` };
  return { ...about, level: "error", message: `${name} failed${state === "partial" ? " in part" : ""}` };
}

function noticeEvent(notice: Notice): Event {
  if (notice.kind === "budget") {
    const message = `budget ${notice.budget} is ${notice.state === "near" ? "nearly " : ""}spent`;
    return { kind: "budget", level: notice.state === "near" ? "warning" : "error", message, path: rootPath };
  }
  const { path } = notice;
  if (notice.kind === "rollout") {
    return {
      kind: "model",
      level: notice.event === "rejected" ? "warning" : "info",
      message: describeRollout(notice),
      path,
    };
  }
  if (notice.kind === "failed")
    return { kind: "model", level: "error", message: `${path} has a problem`, path, detail: notice.reason };
  const [level, what] =
    notice.kind === "ready" ? (["good", "is ready"] as const) : (["info", "was published"] as const);
  return { kind: "model", level, message: `${path} ${what} at commit ${notice.commit.slice(0, 12)}`, path };
}
