/** Computes the status of a `CachedModel` from the masters' current state. Nothing but transition times carries over. Pure. */

import type { WorkerStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { type ErrorCode, HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { type Area, areasOf, parseSpread } from "../../base/models/placement.ts";
import type { Policy, VersionStatus } from "../../base/models/policies.ts";
import { describeState, type RolloutStatus } from "../../base/models/rollouts.ts";
import { isWithin } from "../../base/path.ts";
import type { Wait } from "../../base/status/waits.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import {
  type CachedModel,
  type CachedModelStatus,
  type Condition,
  nodeLabelOf,
  type PendingNode,
  policyNameOf,
} from "./cached-model.ts";
import { rolloutStatusOf } from "./model-rollouts.ts";

/** The slowest or failed nodes that a status lists. */
const pendingNodesMax = 10;

/** Condition reasons, by error code and by the cause that holds up a rollout. */
const errorReasons: Partial<Record<ErrorCode, string>> = {
  denied: "Forbidden",
  unauthenticated: "Forbidden",
  "not-found": "ModelNotFound",
  invalid: "InvalidSpec",
  unsupported: "Unsupported",
  "already-exists": "Conflict",
};
const failureReasons: Readonly<Record<string, string>> = {
  room: "NoSpace",
  load: "LoadFailed",
  budget: "BudgetExceeded",
  unreadable: "Unreadable",
  name: "AmbiguousVersion",
  alias: "AliasFailed",
  site: "SiteBlocked",
};

export type ClusterView = {
  readonly workers: readonly Pick<WorkerStatus, "id" | "place" | "labels" | "state">[];
  /** Those of the resource's policy, oldest first. */
  readonly versions: readonly VersionStatus[];
  /** Newest first. */
  readonly jobs: readonly Pick<JobStatus, "path" | "state" | "workers" | "failed" | "rate" | "etaSeconds">[];
  /** Most urgent first. */
  readonly waits: readonly Pick<Wait, "kind" | "path" | "cause" | "message" | "remedy">[];
  /** That of the resource's alias, if it names one model. */
  readonly rollout?: RolloutStatus | undefined;
  readonly nowMs: number;
};

export type Observation = {
  readonly status: CachedModelStatus;
  /** The nodes that get the resource's label, whether it selects them or not. */
  readonly holders: ReadonlySet<string>;
  /** The nodes that are going to get the model. */
  readonly awaited: ReadonlySet<string>;
};

/** `state` is the condition that is true, if any. */
type Verdict = { readonly state: Condition["type"] | undefined; readonly reason: string; readonly message: string };

export function observe(
  resource: CachedModel,
  policy: (Policy & { readonly to: string }) | HeadpondError,
  { workers, versions, jobs, waits, rollout, nowMs }: ClusterView,
): Observation {
  const none = new Set<string>();
  if (policy instanceof HeadpondError) {
    const verdict = {
      state: "Degraded",
      reason: errorReasons[policy.code] ?? "Unavailable",
      message: policy.message,
    } as const;
    return { status: baseStatus(resource, verdict, nowMs), holders: none, awaited: none };
  }
  // A directory may contain several models. A node is ready when it has all of them.
  const newest = versions.filter(({ state }) => state === "loading" || state === "ready");
  const ready = holdersOf(newest);
  const live = workers.filter(({ state }) => state === "live");
  const areas = areasOf(parseSpread(policy.to), live);
  const { awaited, ...progress } = progressOf(newest, areas, ready, jobs);
  const found = withRollout(verdictOf(policy, { versions, newest, ...progress }), rollout);
  const concerned = newest.length > 0 ? newest : versions;
  const wait =
    found.state === "Ready"
      ? undefined
      : waits.find(({ kind, path }) => kind !== "reader" && concerned.some((version) => isWithin(path, version.path)));
  const explained = found.reason === "Loading" && wait?.remedy !== undefined;
  const verdict = explained ? { ...found, message: `${found.message}; ${wait.message}. ${wait.remedy}` } : found;
  const [only] = newest.length === 1 ? newest : [];
  const status = {
    ...baseStatus(resource, verdict, nowMs),
    policy: policyNameOf(resource),
    ...(only === undefined ? {} : { path: only.path, commit: only.commit }),
    ...progress,
    ...sitesOf(newest),
    ...(rollout && { rollout: rolloutStatusOf(rollout) }),
    ...(wait === undefined ? {} : { cause: wait.cause }),
  };
  const { alias } = policy;
  const holders = alias === undefined ? ready : holdersOf(versions.filter(({ aliases }) => aliases.includes(alias)));
  return { status, holders, awaited: verdict.state === "Progressing" ? awaited : none };
}

/** A failed load has the more exact reason. */
function withRollout(loading: Verdict, rollout: RolloutStatus | undefined): Verdict {
  const message = (rollout && describeState(rollout)) ?? "";
  if (rollout?.state === "awaiting-promotion") return { state: "Progressing", reason: "AwaitingPromotion", message };
  // The version that it has is served as before, and its loads must still be awaited.
  const hasFailed = rollout?.state === "failed" && rollout.cause !== "unlisted" && loading.state !== "Degraded";
  return hasFailed ? { state: "Degraded", reason: "RolloutFailed", message } : loading;
}

/** Each site's first version that is not ready, or else `ready`. */
function sitesOf(newest: readonly VersionStatus[]): Pick<CachedModelStatus, "sites"> {
  const bySite = Map.groupBy(
    newest.flatMap(({ sites = [] }) => sites),
    ({ site }) => site,
  );
  // The reason of a silent site has its age, which would change the status in every pass.
  const sites = Array.from(bySite, ([name, rows]) => {
    const { state = "ready", reason } = rows.find((row) => row.state !== "ready") ?? {};
    return { name, state, ...(state === "blocked" && reason !== undefined && { reason }) };
  });
  return sites.length === 0 ? {} : { sites };
}

function holdersOf(versions: readonly VersionStatus[]): ReadonlySet<WorkerId> {
  const [first = new Set<WorkerId>(), ...others] = versions.map(({ readyOn }) => new Set(readyOn));
  return new Set([...first].filter((id) => others.every((holders) => holders.has(id))));
}

function progressOf(
  newest: readonly VersionStatus[],
  areas: readonly Area[],
  ready: ReadonlySet<WorkerId>,
  allJobs: ClusterView["jobs"],
) {
  const sizeBytes = newest.reduce((sum, { bytes }) => sum + bytes, 0);
  const jobs = allJobs.filter((job) => newest.some(({ path }) => isWithin(job.path, path)));
  const running = jobs.filter(({ state }) => state === "running");
  const loaded = new Map<string, number>();
  for (const { worker, bytesDone, bytesTotal } of running.flatMap((job) => job.workers)) {
    loaded.set(worker, Math.max(loaded.get(worker) ?? 0, sizeBytes - (bytesTotal - bytesDone)));
  }
  const errors = new Map(
    jobs.toReversed().flatMap(({ failed }) => failed.map(({ worker, message }) => [worker, message])),
  );
  let wantedNodes = 0;
  let readyNodes = 0;
  const awaited = new Set<string>();
  for (const { workers, copies } of areas) {
    const others = [...workers].filter((id) => !ready.has(id));
    const done = Math.min(copies, workers.size - others.length);
    wantedNodes += copies;
    readyNodes += done;
    // With fewer copies than nodes, only the loads show which nodes the masters have chosen.
    const chosen = copies === workers.size ? others : others.filter((id) => loaded.has(id) || errors.has(id));
    chosen.sort((a, b) => (loaded.get(b) ?? -1) - (loaded.get(a) ?? -1));
    for (const id of chosen.slice(0, copies - done)) awaited.add(id);
  }
  const counts = { awaited, wantedNodes, readyNodes, nodes: `${readyNodes}/${wantedNodes}` };
  if (newest.length === 0) return counts;
  const loadedBytes = [...awaited].reduce((sum, id) => sum + (loaded.get(id) ?? 0), readyNodes * sizeBytes);
  const pendingNodes = Array.from(awaited, (name): PendingNode => {
    const error = loaded.has(name) ? undefined : errors.get(name);
    return { name, percent: percentOf(loaded.get(name) ?? 0, sizeBytes), ...defined({ error }) };
  }).sort((a, b) => Number("error" in b) - Number("error" in a) || a.percent - b.percent || (a.name < b.name ? -1 : 1));
  const active = running.filter((job) => job.workers.some(({ worker }) => awaited.has(worker)));
  const estimates = active.flatMap(({ etaSeconds }) => etaSeconds ?? []);
  const secondsLeft = Math.ceil(Math.max(...estimates));
  return {
    ...counts,
    sizeBytes,
    size: formatBytes(sizeBytes),
    loadedBytes,
    ...(wantedNodes === 0 ? {} : { progress: `${percentOf(loadedBytes, wantedNodes * sizeBytes)}%` }),
    ...(active.length === 0 ? {} : { bytesPerSecond: Math.round(active.reduce((sum, { rate }) => sum + rate, 0)) }),
    ...(estimates.length === 0 ? {} : { secondsLeft, timeLeft: formatDuration(secondsLeft * 1000) }),
    ...(pendingNodes.length === 0 ? {} : { pendingNodes: pendingNodes.slice(0, pendingNodesMax) }),
  };
}

function percentOf(part: number, whole: number): number {
  return whole === 0 ? 100 : Math.floor((100 * part) / whole);
}

type Facts = {
  readonly versions: readonly VersionStatus[];
  readonly newest: readonly VersionStatus[];
  readonly readyNodes: number;
  readonly wantedNodes: number;
};

function verdictOf({ match, to, alias }: Policy, { versions, newest, readyNodes, wantedNodes }: Facts): Verdict {
  const explain = ({ path, reason }: VersionStatus): string => `${path}: ${reason ?? "its files are being checked"}`;
  const last = versions.at(-1);
  if (last === undefined) {
    return { state: "Degraded", reason: "ModelNotFound", message: `there is no model at ${match.join()} yet` };
  }
  const isEverywhere = wantedNodes > 0 && readyNodes === wantedNodes;
  // An operator's rollback holds the alias, which is no reason to wait.
  const unswitched = newest.find(
    ({ aliases, cause }) => alias !== undefined && !aliases.includes(alias) && cause !== "held",
  );
  const awaited = newest
    .flatMap(({ sites = [] }) => sites)
    .filter(({ isAwaited, state }) => isAwaited && state !== "ready");
  const site = awaited.find(({ state }) => state === "blocked") ?? awaited[0];
  // After a rollback or a change of leader, the alias does not depend on the sites.
  if (isEverywhere && site !== undefined && (alias === undefined || unswitched !== undefined)) {
    return site.state === "blocked"
      ? { state: "Degraded", reason: "SiteBlocked", message: `site ${site.site}: ${site.reason}` }
      : { state: "Progressing", reason: "WaitingForSites", message: `site ${site.site} is ${site.state}` };
  }
  if (isEverywhere && unswitched === undefined) {
    return { state: "Ready", reason: "Cached", message: `cached on ${readyNodes} of ${wantedNodes} nodes` };
  }
  for (const version of newest.length > 0 ? newest : versions) {
    const reason = failureReasons[version.cause ?? ""];
    if (reason !== undefined) return { state: "Degraded", reason, message: explain(version) };
  }
  if (newest.length === 0) return { state: "Progressing", reason: "WaitingForVersion", message: explain(last) };
  if (wantedNodes === 0) {
    return { state: undefined, reason: "NoNodes", message: `no schedulable node with a running worker matches ${to}` };
  }
  if (isEverywhere)
    return { state: "Progressing", reason: "SwitchingAlias", message: `the alias ${alias} has yet to switch` };
  return { state: "Progressing", reason: "Loading", message: `cached on ${readyNodes} of ${wantedNodes} nodes` };
}

function baseStatus(resource: CachedModel, { state, reason, message }: Verdict, nowMs: number): CachedModelStatus {
  const observedGeneration = resource.metadata.generation;
  const conditions = (["Ready", "Progressing", "Degraded"] as const).map((type): Condition => {
    const status = type === state ? "True" : "False";
    const before = resource.status?.conditions.find((each) => each.type === type && each.status === status);
    const lastTransitionTime = before?.lastTransitionTime ?? new Date(nowMs).toISOString().replace(/\.\d+/, "");
    return { type, status, reason, message, observedGeneration, lastTransitionTime };
  });
  return { observedGeneration, conditions, nodeLabel: nodeLabelOf(resource) };
}
