/** Gives each worker of a load, and each rollout, one cause for its wait. Workers with one cause are grouped. Pure. */

import { blockSizeBytesDefault } from "../../base/blocks.ts";
import type { WorkerLimit } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import type { BudgetStatus } from "../../base/egress/budget.ts";
import { isErrorCode } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { JobFailure, JobStatus, JobWorkerProgress } from "../../base/jobs.ts";
import type { ExportProblem } from "../../base/models/export-problems.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { Path } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import { knownProblems, recognizeProblem } from "../../base/status/problem-codes.ts";
import {
  errorCauses,
  type LoadCause,
  limitCauses,
  type NamedReader,
  type Wait,
  type WaitCause,
  waitLimits,
} from "../../base/status/waits.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import type { Problem } from "../rollout/obstacles.ts";
import type { Unlisted } from "../sync/unlisted-directories.ts";

export const waitCauseLimits = {
  /** A refusing budget is a worker's cause after this long without data. It may cover only other workers' links. */
  budgetIdleMs: 3000,
  /** A slow relay is a worker's cause for this long without data. The worker gives it as long for a block. */
  relayIdleMs: 120_000,
  /** A worker's load counts as stopped after this long without data. */
  stalledMs: 10_000,
} as const;

export type WorkerFacts = {
  readonly isServing: boolean;
  readonly limit: WorkerLimit | undefined;
  /** The peer that holds back its loads. */
  readonly slowPeer?: WorkerId | undefined;
  /** Names the relay that has sent this load's files slowly, and its speed. */
  readonly slowRelay?: string | undefined;
  readonly hasProblems: boolean;
  /** Time since it last received data for this load. */
  readonly idleMs: number;
  /** It receives data for another load of at least the same priority. */
  readonly isBusy: boolean;
  /** This load is a prefetch, and the worker receives data for a start. */
  readonly isOvertaken?: boolean;
};

export type LoadFacts = {
  readonly job: JobStatus;
  readonly isQueued?: boolean;
  /** The pods that are known to wait for it. */
  readonly pods?: readonly NamedReader[];
  /** Errors after which a file is tried again. */
  readonly retries: readonly JobFailure[];
  /** The budget that refuses reads of the job's path. */
  readonly budget: Pick<BudgetStatus, "name" | "reason" | "untilMs"> | undefined;
  /** Whether the job's under store has throttled requests recently. */
  readonly isThrottled: boolean;
  /** The last error of a worker that reads one of the job's files from its store, and may still be trying. */
  readonly originError?: string | undefined;
  /** This cluster is a site, and home does not answer. */
  readonly isCutOff?: boolean;
  /** The lowest `originRate` of the job's mounts. */
  readonly originBytesPerSecond?: number;
  readonly worker: (id: WorkerId) => WorkerFacts;
  readonly nowMs: number;
};

type Explained = Exclude<WaitCause, "ready" | "not-requested">;

const explanations: Readonly<Record<Explained, readonly [why: string, remedy?: string]>> = {
  "no-leader": [
    "the masters have no leader",
    "Start a majority of the masters, and check their network. See `headpond doctor`.",
  ],
  "no-space": ["the cache has no room for it", "Unpin or free other models, or add capacity."],
  denied: ["access was denied", "Check the mount's credentials, or the Hub token."],
  "origin-error": [
    "the origin returns errors, or sends nothing",
    "Check the under store, and that the workers can reach it.",
  ],
  changed: ["its files are missing from the origin, or have changed", "Check the path, and let any upload finish."],
  corrupt: ["the data does not match its checksum", "Check the file in the origin, and the worker's disks."],
  error: ["an error occurred", "Resolve the error."],
  "worker-lost": ["the worker is not connected to the leader", "Check the worker's process and its network."],
  budget: [
    "a hard egress budget is spent",
    "Raise it with `headpond egress budget set --patch`, or wait until it resets.",
  ],
  "worker-problem": ["no data arrives, and the worker reports a problem", "See `headpond status`."],
  stalled: ["no data arrives, and no error is reported", "Run `headpond doctor`, and read the worker's log."],
  "origin-throttled": [
    "the origin throttles requests",
    "Raise the store's quota. For the Hub, set `hub.tokenFile` to get higher limits.",
  ],
  "origin-slow": [
    "the origin is slow, or its rate is limited",
    "Check the mount's rate limits. If each connection is slow, raise `worker.originConcurrency`.",
  ],
  "peer-slow": ["a peer sends too slowly", "Check that worker's disk, network and `worker.peerRate`, or drain it."],
  "metadata-slow": [
    "its files are still being looked up",
    "Check the leader's load, and how fast the under store lists files.",
  ],
  disk: ["the disk limits the rate", "Use a faster disk, or add disks to `worker.dirs`."],
  cpu: ["the CPU limits the rate", "Give the worker more cores, and check `worker.threads`."],
  network: ["the network interface is saturated", "List any further interfaces in `worker.cards`."],
  queued: [
    "it waits for its turn",
    "See `headpond jobs ls`. Starts go first. Cancel other loads, or use a higher `--priority`.",
  ],
  planning: ["its files are being listed, and its workers chosen"],
  transferring: ["data is arriving"],
  verifying: ["its files are being verified"],
  "no-workers": ["no worker matches its target", "Start a matching worker, or change `--to`."],
  unreadable: ["its files cannot be read", "Check the under store and the mount's credentials."],
  "version-name": ["its name has no place in the order of versions", "Rename it, or use `headpond alias set`."],
  "alias-error": ["the alias cannot be switched", "Resolve the error, or use `headpond alias set`."],
  "upload-incomplete": ["its upload is incomplete", "Finish the upload."],
  "alias-held": ["the alias was set by hand", "Use `headpond alias set` to move it."],
};

const cutOff = "this site has no connection to home";

/** The usual explanation of a cause, unless its `problem` or `detail` calls for another remedy. */
export function explain(
  cause: Explained,
  detail: string | undefined,
  problem: string | undefined,
): (typeof explanations)[Explained] {
  if (detail === cutOff)
    return ["home does not answer", "Check the link to home. `headpond sites` has its last error."];
  const code = recognizeProblem(problem, detail);
  const known = code && knownProblems[code];
  return known?.cause === cause ? [known.why, known.remedy] : explanations[cause];
}

const statusRemedy = "`headpond rollout status` names the workload and its pod.";

/** The waits that are not about a load. Their reason says it all, unless a remedy is given here. */
const rolloutRemedies: Partial<Record<NonNullable<Problem["wait"]>, string | undefined>> = {
  queued: undefined,
  sites: undefined,
  promotion: undefined,
  paused: undefined,
  "home-paused": "Run `headpond rollout resume` at home.",
  "no-policy": undefined,
  restored: undefined,
  rejected: "Publish a newer version, or send this one through its waves again with `headpond rollout retry`.",
  "site-failed": "Repair the site, or run `headpond rollout abort`.",
  workloads: statusRemedy,
  "workload-pending": statusRemedy,
  "workload-paused": statusRemedy,
  "workload-failed": `${statusRemedy} Repair it, or run \`headpond rollout abort\`.`,
};

const obstacleCauses: Readonly<Record<Problem["cause"], Explained>> = {
  incomplete: "upload-incomplete",
  unreadable: "unreadable",
  name: "version-name",
  "no-workers": "no-workers",
  room: "no-space",
  load: "error",
  budget: "budget",
  alias: "alias-error",
  held: "alias-held",
  site: "alias-error",
  workload: "alias-error",
  progress: "queued",
};

/** The causes under which the load's ETA applies. */
export const advancing: readonly WaitCause[] = [
  "transferring",
  "origin-throttled",
  "peer-slow",
  ...Object.values(limitCauses),
];

/** One wait per cause. None if the load has succeeded or was cancelled. Only a failed load gets `sinceMs` here. */
export function loadWaits(facts: LoadFacts): Wait[] {
  const { job, budget, nowMs, pods = [] } = facts;
  const { id, path, state, finishedMs } = job;
  if (state === "succeeded" || state === "cancelled") return [];
  const hasEnded = state === "failed" || state === "partial";
  const waitOf = (cause: LoadCause, where: string, detail: string | undefined, problem?: string): Wait => {
    const [why, advice] = explain(cause, detail, problem);
    const remedy = hasEnded ? `${advice} Then run ${backticked`headpond jobs retry ${id}`}.` : advice;
    const message = `load ${id} of ${path}${hasEnded ? " failed" : ""}${where}: ${why}`;
    return {
      kind: "load",
      path,
      cause,
      message,
      job: id,
      ...defined({ detail, problem, remedy, sinceMs: finishedMs }),
    };
  };
  if (state === "planning") return [{ ...waitOf("planning", "", undefined), ...naming(pods) }];
  if (job.workers.length === 0)
    return hasEnded ? [{ ...waitOf(causeOfError(job.errorCode), "", job.reason, job.problem), ...naming(pods) }] : [];
  const errors = new Map([...job.failed, ...facts.retries].toReversed().map((error) => [error.worker, error]));
  // A job lists a limited number of failures.
  const errorOf = (worker: WorkerId) => errors.get(worker) ?? (hasEnded ? job.failed[0] : undefined);
  const groups = Map.groupBy(
    job.workers.filter(({ ready }) => !ready),
    (part): LoadCause => {
      const worker = facts.worker(part.worker);
      const error = errorOf(part.worker);
      if (!worker.isServing && (error === undefined || error.code === "unavailable")) return "worker-lost";
      if (error?.code === "overloaded" && facts.isThrottled) return "origin-throttled";
      return error !== undefined || hasEnded ? causeOfError(error?.code) : causeOfProgress(part, worker, facts);
    },
  );
  return Array.from(groups, ([cause, parts]): Wait => {
    const workers = parts.slice(0, waitLimits.workersNamedMax).map(({ worker }) => worker);
    const bytesDone = parts.reduce((sum, part) => sum + part.bytesDone, 0);
    const bytesTotal = parts.reduce((sum, part) => sum + part.bytesTotal, 0);
    const who = parts.length === 1 ? workers.join() : formatCount(parts.length, "worker");
    const where = ` on ${who}, at ${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)}`;
    const stopping = cause === "budget" ? budget : undefined;
    const peer = cause === "peer-slow" ? facts.worker(parts[0]?.worker as WorkerId).slowPeer : undefined;
    const failure = workers.map(errorOf).find((error) => error !== undefined);
    const detail =
      stopping?.reason ??
      (cause === "stalled" && facts.isCutOff === true ? cutOff : undefined) ??
      (cause === "origin-slow" ? facts.worker(parts[0]?.worker as WorkerId).slowRelay : undefined) ??
      (peer && `the slow peer is ${peer}`) ??
      failure?.message ??
      (cause === "origin-error" ? facts.originError : undefined);
    const resetSeconds = stopping && Math.max(0, stopping.untilMs - nowMs) / 1000;
    const etaSeconds = advancing.includes(cause) ? job.etaSeconds : resetSeconds;
    const here = new Set(parts.map(({ worker }) => worker));
    const numbers = {
      workerCount: parts.length,
      workers,
      bytesDone,
      bytesTotal,
      ...naming(pods.filter(({ worker }) => here.has(worker))),
    };
    return {
      ...waitOf(cause, where, detail, failure?.problem),
      ...numbers,
      ...defined({ etaSeconds, budget: stopping?.name, peer }),
    };
  });
}

function naming(readers: readonly NamedReader[]): Pick<Wait, "readerCount" | "readers"> {
  if (readers.length === 0) return {};
  return { readerCount: readers.length, readers: readers.slice(0, waitLimits.workersNamedMax) };
}

function causeOfError(code: string | undefined): LoadCause {
  return (isErrorCode(code) ? errorCauses[code] : undefined) ?? "error";
}

function causeOfProgress(part: JobWorkerProgress, worker: WorkerFacts, facts: LoadFacts): LoadCause {
  const { job, budget, isThrottled, originBytesPerSecond = Number.POSITIVE_INFINITY } = facts;
  if (facts.isQueued === true) return "queued";
  // Bytes count as done when they arrive, before they are written.
  if (part.bytesDone >= part.bytesTotal) return worker.limit === "disk" ? "disk" : "verifying";
  if (budget !== undefined && (part.bytesDone === 0 || worker.idleMs >= waitCauseLimits.budgetIdleMs)) return "budget";
  if (worker.isOvertaken === true) return "queued";
  // A worker that is saturated itself finds every peer slow.
  if (worker.slowPeer !== undefined && (worker.limit ?? "origin") === "origin") return "peer-slow";
  // Reads that share a slow link complete their blocks rarely.
  if (worker.slowRelay !== undefined && worker.idleMs < waitCauseLimits.relayIdleMs) return "origin-slow";
  if (worker.idleMs < waitCauseLimits.stalledMs) {
    const cause = worker.limit === undefined ? "transferring" : limitCauses[worker.limit];
    return isThrottled && (cause === "transferring" || cause === "origin-slow") ? "origin-throttled" : cause;
  }
  if (facts.originError !== undefined && !isThrottled && facts.isCutOff !== true) return "origin-error";
  if (worker.isBusy) return "queued";
  if (isThrottled) return "origin-throttled";
  if (worker.hasProblems) return "worker-problem";
  if (worker.limit === "disk") return "disk";
  // The workers share a mount's rate limit, and each pauses after a block until its share has paid for it.
  const pauseMs = (1000 * job.workers.length * blockSizeBytesDefault) / originBytesPerSecond;
  return worker.idleMs < waitCauseLimits.stalledMs + pauseMs ? "origin-slow" : "stalled";
}

/** `load` is the most urgent wait among the version's loads. A rollout that depends on them has its cause. */
export function rolloutWait(
  obstacle: Problem & { readonly version: { readonly path: Path; readonly publishedMs?: number | undefined } },
  load: Wait | undefined,
): Wait {
  const { path, publishedMs } = obstacle.version;
  if (obstacle.wait !== undefined && obstacle.wait in rolloutRemedies) {
    const { reason, cause, wait } = obstacle;
    const message = `rollout of ${path}: ${reason}`;
    return {
      kind: "rollout",
      path,
      cause: obstacleCauses[cause],
      message,
      ...defined({ remedy: rolloutRemedies[wait] }),
    };
  }
  const isChecking = obstacle.cause === "progress" && publishedMs === undefined;
  const followed = !isChecking && (obstacle.cause === "progress" || obstacle.cause === "load") ? load : undefined;
  const cause = isChecking
    ? "verifying"
    : ((followed?.cause as LoadCause | undefined) ?? obstacleCauses[obstacle.cause]);
  const [why, remedy] = explain(cause, followed?.detail ?? obstacle.reason, followed?.problem ?? obstacle.code);
  const rest = defined({ remedy, job: followed?.job, etaSeconds: followed?.etaSeconds });
  return { kind: "rollout", path, cause, message: `rollout of ${path}: ${why}`, detail: obstacle.reason, ...rest };
}

export function unlistedWait({ directory: path, reason: detail, sinceMs }: Unlisted): Wait {
  const message = `policies find no new versions in ${path}: the directory cannot be listed`;
  const remedy = "Check the under store, and that the mount's credentials may list it.";
  return { kind: "rollout", path, cause: "unreadable", problem: "unlisted", message, detail, remedy, sinceMs };
}

/** Models whose starts wait because a worker verifies them. No load is involved, and a pinned one is even READY. */
export function verificationWaits(
  workers: readonly { readonly id: WorkerId; readonly exportProblems?: readonly ExportProblem[] | undefined }[],
): Wait[] {
  const passes = workers.flatMap(({ id, exportProblems = [] }) =>
    exportProblems.filter(({ code }) => code === "verifying").map((pass) => ({ id, ...pass })),
  );
  return Array.from(
    Map.groupBy(passes, ({ path }) => path as Path),
    ([path, group]) => ({
      kind: "model",
      path,
      cause: "verifying",
      message: `starts of ${path} wait on ${formatCount(group.length, "worker")}: ${explanations.verifying[0]}`,
      ...defined({ detail: group[0]?.progress }),
      workerCount: group.length,
      workers: group.slice(0, waitLimits.workersNamedMax).map(({ id }) => id),
    }),
  );
}

/** The answer for a model that no load is bringing. */
export function idleModel({ path, places }: Pick<ModelStatus, "path" | "places">): Wait {
  const ready = places.filter(({ state }) => state === "READY").length;
  if (ready === 0) {
    const message = `${path} is not READY, and no load of it is running`;
    return {
      kind: "model",
      path,
      cause: "not-requested",
      message,
      remedy: `Run ${backticked`headpond load ${path}`}.`,
    };
  }
  const message = `${path} is READY on ${ready} of ${formatCount(places.length, "worker")}`;
  const remedy =
    ready < places.length ? `To load it onto the others, run ${backticked`headpond load ${path}`}.` : undefined;
  return { kind: "model", path, cause: "ready", message, ...defined({ remedy }) };
}

/** The answer of a master that knows no leader. */
export function noLeader(master: string, path: Path, sinceMs: number | undefined): Wait {
  const [why, remedy] = explanations["no-leader"];
  const message = `nothing can be loaded or looked up: ${why}`;
  const detail = `master ${master} knows of no leader; cached models are still served`;
  return { kind: "cluster", path, cause: "no-leader", message, detail, ...defined({ remedy, sinceMs }) };
}
