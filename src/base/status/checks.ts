/**
 * The one set of checks of a cluster's health. `doctor`, `status`, the console and the metric that alerts use all show
 * these findings, so none of them can give an all-clear that another contradicts. Pure: rpc/cluster-facts.ts collects
 * the facts. `doctor` adds what can be seen only from the machine that it runs on.
 */

import { describeOverflow, type QuotaStatus } from "../auth/quotas.ts";
import type { ClusterStatus, MasterStatus } from "../cluster.ts";
import { type BudgetStatus, formatAmount } from "../egress/budget.ts";
import { describeUnpricedMount } from "../egress/unpriced.ts";
import { describeFeatureLevel } from "../feature-level-status.ts";
import { isTooOld } from "../releases.ts";
import { type NoticeText, noticeTexts } from "../transfer-notices.ts";
import { formatBytes, formatCount, formatDuration } from "../units.ts";
import { checkArchive } from "./archives.ts";
import { checkDeclaredCopies } from "./declared-copies.ts";
import { checkLoops } from "./loops.ts";
import { checkProgress, storesEntries } from "./master-health.ts";
import { describeHidden, describePod, isBlocked, type KubernetesStatus, podLimits } from "./pods.ts";
import { knownProblems } from "./problem-codes.ts";
import { checkRollouts, type RolloutList } from "./rollouts.ts";
import { checkSharing } from "./sharing.ts";
import { checkSiteMembership, type SiteMembership } from "./site-membership.ts";
import { checkSiteReports, type SiteReports } from "./site-reports.ts";
import { describeMissingFeature } from "./store-features.ts";
import type { MountHealth } from "./store-requests.ts";
import { isStopped, type Wait, waitLimits } from "./waits.ts";

export type Finding = {
  /** Names the kind of check, for programs and alerts (docs/operations/monitoring.md). It never changes. */
  readonly code?: string;
  /** What was checked, e.g. `worker gpu-1`. */
  readonly check: string;
  readonly state: "ok" | "warning" | "problem";
  readonly message: string;
  /** A sentence. Absent if the message has the remedy. */
  readonly remedy?: string;
  readonly sinceMs?: number;
  readonly worker?: string;
};

type Maybe<T> = T | undefined;
type Hook = {
  readonly name: string;
  readonly state: string;
  readonly url?: string;
  readonly last?: string;
  readonly waiting?: number;
};

/** Absent facts are not checked. */
export type ClusterFacts = {
  readonly cluster: ClusterStatus;
  /** Wall time. */
  readonly nowMs: number;
  /** Why some of the following could not be had from the leader. */
  readonly leaderError?: Maybe<string>;
  readonly budgets?: Maybe<readonly BudgetStatus[]>;
  readonly policies?: Maybe<readonly { readonly name: string; readonly problems: readonly string[] }[]>;
  readonly hooks?: Maybe<readonly Hook[]>;
  readonly unpriced?: Maybe<readonly { readonly mount: string; readonly from: string }[]>;
  readonly waits?: Maybe<readonly Wait[]>;
  readonly quotas?: Maybe<readonly QuotaStatus[]>;
  readonly mounts?: Maybe<readonly MountHealth[]>;
  readonly kubernetes?: Maybe<KubernetesStatus>;
  readonly sites?: Maybe<SiteMembership>;
  readonly rollouts?: Maybe<RolloutList>;
  readonly siteReports?: Maybe<SiteReports>;
};

/** More lost workers, or more stuck pods, are one finding. */
const namedMax = 3;
const nodesNamedMax = 5;
/** A team that protects this part of its quota is unlikely to fit another model. */
const quotaFullRatio = 0.9;
/** Fewer failed requests may be one caller's mistake. */
const storeFailuresMin = 3;
/** A controller that has reported may have been removed on purpose, so its silence is a warning for this long only. */
const controllerMissedMs = 3_600_000;

export function checkCluster(facts: ClusterFacts): Finding[] {
  const { cluster, leaderError, budgets = [], policies = [], hooks = [], unpriced = [], waits = [] } = facts;
  const warning =
    (code: string, check: string) =>
    (message: string): Finding => ({ code, check, state: "warning", message });
  const unchecked = leaderError === undefined ? [] : [`loads, policies and pods could not be checked: ${leaderError}`];
  return [
    ...checkMasters(cluster),
    ...unchecked.map(warning("unchecked", "leader")),
    ...checkLoops(cluster.loops ?? []),
    ...checkDeclaredCopies(cluster.masters),
    ...checkWorkers(cluster),
    ...checkKubernetes(facts),
    ...checkSiteMembership(facts.sites ?? { sites: [] }),
    ...checkSiteReports(facts.siteReports ?? { sites: [] }),
    ...checkUpgrade(cluster),
    ...(cluster.sharing === undefined ? [] : checkSharing(cluster.sharing)),
    ...(cluster.archives ?? []).map((archive) => ({ code: "archive", ...checkArchive(archive) })),
    ...(facts.mounts ?? []).flatMap(checkMount),
    ...(facts.mounts ?? []).flatMap(checkStoreFeatures),
    ...(facts.quotas ?? []).flatMap(checkQuota),
    ...budgets.map(checkBudget),
    ...policies.flatMap(({ name, problems }) => problems.map(warning("policy", `policy ${name}`))),
    ...checkRollouts(facts.rollouts ?? { rollouts: [] }),
    ...checkUnlisted(waits),
    ...checkWaits(waits, facts.nowMs),
    ...checkHooks(hooks),
    ...unpriced.map(describeUnpricedMount).map(warning("unpriced", "prices")),
    ...(cluster.hubWarnings ?? []).map(warning("hub", "hub")),
    ...(cluster.warnings ?? []).map(warning("open-ports", "open ports")),
  ];
}

/** The problems that can stop a start or a save without a wait of their own. `why` shows them beside the waits. */
export function blockingFindings(findings: readonly Finding[]): Finding[] {
  const codes = ["worker", "declared", "mount-stalled", "archive", "home", "site-join", "site-revoked"];
  return findings.filter(({ code = "", state }) => state === "problem" && codes.includes(code));
}

/** The findings that are not `ok`, problems first. */
export function worstFindings(findings: readonly Finding[]): Finding[] {
  return ["problem", "warning"].flatMap((wanted) => findings.filter(({ state }) => state === wanted));
}

function checkMasters(cluster: ClusterStatus): Finding[] {
  const { masters, leader, journal } = cluster;
  const checkOf = (id: string): string => (masters.length === 1 ? "master" : `master ${id}`);
  const findings: Finding[] = [];
  if (leader === undefined) {
    const message = "there is no leader, so nothing can be changed or loaded";
    const remedy = "Start a majority of the masters. Cached models are still served.";
    findings.push({ code: "no-leader", check: "leader", state: "problem", message, remedy });
  }
  // A shared journal needs only one master; Raft needs a majority.
  if (masters.length > 1 && journal !== "zookeeper") findings.push({ code: "voters", ...checkVoters(cluster) });
  if (masters.length > 1) findings.push({ code: "states", ...checkStates(cluster) });
  for (const { id, address, version, reachable, notReady, problems = [] } of masters) {
    const about = { check: checkOf(id), state: "problem" } as const;
    const remedy = isTooOld(version ?? "")
      ? `It runs ${version}, which is too old for this cluster: upgrade it.`
      : "Start it, or replace it (docs/operations/high-availability.md).";
    if (reachable === false)
      findings.push({ code: "master-down", ...about, message: `${address} does not answer`, remedy });
    else if (notReady !== undefined)
      findings.push({ code: "master", ...about, message: `does not take part: ${notReady}` });
    findings.push(...problems.map((message) => ({ code: "master", ...about, message })));
  }
  const live = masters.filter(({ reachable }) => reachable !== false);
  return [...findings, ...checkProgress(live, journal === "zookeeper", checkOf)];
}

function checkWorkers({ workers }: ClusterStatus): Finding[] {
  const check = "workers";
  if (workers.length === 0) {
    const remedy = "Start one with `headpond worker --config FILE`.";
    return [{ code: "no-workers", check, state: "warning", message: "none is connected", remedy }];
  }
  const lost = workers.filter(({ state }) => state === "lost");
  const groups = lost.length > namedMax ? [lost] : lost.map((worker) => [worker]);
  const ofLost = groups.map(
    (group): Finding => ({
      code: "worker-lost",
      check,
      state: "problem",
      message: `lost: ${some(group.map(({ id }) => id))}`,
      remedy: `Check ${group.length === 1 ? "its process and its" : "their processes and their"} network.`,
      sinceMs: group.reduce((earliest, { lastSeenMs }) => Math.min(earliest, lastSeenMs), Number.POSITIVE_INFINITY),
      ...(group.length === 1 && group[0] !== undefined && { worker: group[0].id }),
    }),
  );
  const others = workers
    .filter(({ state }) => state !== "lost")
    .flatMap(({ id: worker, problems }) =>
      problems.map(
        (message): Finding => ({ code: "worker", check: `worker ${worker}`, state: "problem", message, worker }),
      ),
    );
  const joining = workers.filter(({ state }) => state === "registering").length;
  const counts = `${workers.length - joining} live${joining === 0 ? "" : `, ${joining} not joined`}`;
  const live: Finding = { code: "worker-lost", check, state: joining === 0 ? "ok" : "warning", message: counts };
  return [...(lost.length === 0 ? [live] : ofLost), ...others, ...checkDrives(workers), ...checkTransfers(workers)];
}

function checkTransfers(workers: ClusterStatus["workers"]): Finding[] {
  const all = workers.flatMap(({ id, state, notices = [] }) =>
    state === "lost" ? [] : notices.map((notice) => ({ id, ...notice })),
  );
  return Object.entries<NoticeText>(noticeTexts).flatMap(([reason, text]): Finding[] => {
    const noted = all.filter((notice) => notice.reason === reason);
    if (noted.length === 0) return [];
    const message = [some(noted.map(({ id }) => id)), noted[0]?.path, text.message, noted[0]?.detail]
      .filter(Boolean)
      .join(": ");
    return [{ ...text, check: "transfers", state: text.remedy === undefined ? "ok" : "warning", message }];
  });
}

/** A load prefers one cache directory for an exported model. */
function checkDrives(workers: ClusterStatus["workers"]): Finding[] {
  const unstriped = workers.filter(
    (each) => each.state !== "lost" && each.showsModels === true && each.directoryBytesMax !== undefined,
  );
  if (unstriped.length === 0) return [];
  const message = `most models use only one of the cache directories of ${some(unstriped.map(({ id }) => id))}, and so the bandwidth of one drive`;
  const remedy = "Stripe the drives as RAID 0, and give worker.dirs one directory on them.";
  return [{ code: "unstriped-drives", check: "drives", state: "warning", message, remedy }];
}

const workloadsNamedMax = 10;

function checkKubernetes({ kubernetes, policies = [], nowMs }: ClusterFacts): Finding[] {
  if (kubernetes === undefined) return [];
  const { pods, problem, silentMs, hasReported, hiddenBlockedCount = 0, workloadFindings = [] } = kubernetes;
  const controller = { code: "controller", check: "controller", state: "warning" } as const;
  if (silentMs >= podLimits.silentMs) {
    const { dependentWorkloads: dependents = [] } = kubernetes;
    // Each CachedModel is a policy with this prefix.
    const isExpected =
      dependents.length > 0 ||
      policies.some(({ name }) => name.startsWith("k8s.")) ||
      (hasReported && silentMs < controllerMissedMs);
    const named = dependents.length === 0 ? "" : `, as in ${some(dependents)}`;
    const message = `no report for ${formatDuration(silentMs)}, so CachedModel resources wait, and stuck pods go unnoticed. Where groups follow an alias, their new pods wait too${named}`;
    return isExpected ? [{ ...controller, message, remedy: "Check the controller's pod and its log." }] : [];
  }
  const stuck = pods.filter((pod) => isBlocked(pod) && nowMs - pod.sinceMs >= podLimits.stuckMs);
  const byCause = [...Map.groupBy(stuck, ({ cause }) => cause).values()];
  const findings = byCause
    .flatMap((group) => (group.length > namedMax ? [group] : group.map((pod) => [pod])))
    .flatMap(([first, ...others]): Finding[] => {
      if (first === undefined) return [];
      const { message, remedy } = describePod(first);
      const more = others.length === 0 ? "" : `, and ${formatCount(others.length, "other pod")} likewise`;
      const finding = { code: "pod-stuck", check: "pods", state: "problem", sinceMs: first.sinceMs } as const;
      return [{ ...finding, message: `${message}${more}: ${first.detail ?? first.cause}`, ...(remedy && { remedy }) }];
    });
  if (hiddenBlockedCount > 0) {
    findings.push({ code: "pod-stuck", check: "pods", state: "warning", message: describeHidden(hiddenBlockedCount) });
  }
  for (const [code, all] of Map.groupBy(workloadFindings, (each) => each.code)) {
    const about = { code, check: "workloads", state: "problem" } as const;
    for (const { workload, message, remedy } of all.slice(0, workloadsNamedMax))
      findings.push({ ...about, message: `${workload}: ${message}`, ...(remedy && { remedy }) });
    if (all.length > workloadsNamedMax)
      findings.push({
        ...about,
        message: `${formatCount(all.length - workloadsNamedMax, "further finding")} of this kind`,
      });
  }
  return problem === undefined ? findings : [...findings, { ...controller, message: problem }];
}

/** No warning, because it never passes and would keep an alert firing. */
function checkStoreFeatures({ path, missingFeatures = [] }: MountHealth): Finding[] {
  return missingFeatures.map((feature) => ({
    code: "store-feature",
    check: `mount ${path}`,
    state: "ok",
    message: `weaker guarantee: ${describeMissingFeature(feature)}`,
  }));
}

/** Masters and workers are judged apart, because they may have different credentials and routes. */
function checkMount({ path, lookups, reads, stalledMs }: MountHealth): Finding[] {
  if (stalledMs !== undefined) {
    const message = `its under store has not answered a listing or lookup for ${formatDuration(stalledMs)}`;
    const remedy = "Check the store, and that the leader can reach it.";
    return [{ code: "mount-stalled", check: `mount ${path}`, state: "problem", message, remedy }];
  }
  const sides = [["the leader's", lookups] as const, ["the workers'", reads] as const];
  const [who, requests] =
    sides.find(([, { succeeded, failed }]) => succeeded === 0 && failed >= storeFailuresMin) ?? [];
  if (requests === undefined) return [];
  const message = `all of ${who} recent requests to its under store have failed: ${requests.lastError}`;
  const remedy = "Check the store and the mount's credentials, which `headpond mount --update` changes.";
  return [{ code: "mount", check: `mount ${path}`, state: "warning", message, remedy }];
}

function checkQuota({ team, worker, protectedBytes, limitBytes, evictableBytes }: QuotaStatus): Finding[] {
  if (limitBytes === undefined || (protectedBytes < quotaFullRatio * limitBytes && evictableBytes === undefined))
    return [];
  const used = `protects ${formatBytes(protectedBytes)} on worker ${worker}, and its quota there is ${formatBytes(limitBytes)}`;
  const message = evictableBytes === undefined ? used : `${used}. It ${describeOverflow(evictableBytes)}`;
  return [
    { code: "quota", check: `team ${team}`, state: "warning", message, remedy: knownProblems["over-quota"].remedy },
  ];
}

function checkBudget(budget: BudgetStatus): Finding {
  const about = { code: "budget", check: `budget ${budget.name}` };
  const spent = `${formatAmount(budget, budget.spent)} of ${formatAmount(budget, budget.limit)} a ${budget.per} are spent`;
  if (budget.state === "ok") return { ...about, state: "ok", message: spent };
  const message = `${budget.state}: ${budget.reason ?? spent}`;
  if (budget.state !== "over" || !budget.hard) return { ...about, state: "warning", message };
  return { ...about, state: "problem", message, remedy: "Loads wait until it resets, or until you raise its limit." };
}

function checkUnlisted(waits: readonly Wait[]): Finding[] {
  const all = waits.filter(({ problem }) => problem === "unlisted");
  const [first] = all;
  if (first === undefined) return [];
  const message = `policies find no new versions in ${some(all.map(({ path }) => path))}: ${first.detail}`;
  const remedy = "Let the mount's credentials list the directory. `headpond why` has each one's error.";
  return [{ code: "unlisted", check: "polling", state: "problem", message, remedy }];
}

/** A blocked rollout is a finding of its policy. */
function checkWaits(waits: readonly Wait[], nowMs: number): Finding[] {
  const isStuck = ({ isBlocked: isWaiting, sinceMs = nowMs }: Wait): boolean =>
    isWaiting === true && nowMs - sinceMs >= waitLimits.stuckMs;
  const [first, ...others] = waits
    .filter((wait) => (wait.kind === "load" || wait.kind === "reader") && isStopped(wait))
    .sort((a, b) => Number(isStuck(b)) - Number(isStuck(a)));
  if (first === undefined) return [];
  // The error names the store.
  const error = first.cause === "origin-error" && first.detail !== undefined ? ` (${first.detail})` : "";
  const message = `${first.message}${error}${others.length === 0 ? "" : `; and ${others.length} more`}`;
  return [
    {
      code: "wait",
      check: "waits",
      state: isStuck(first) ? "problem" : "warning",
      message,
      remedy: "`headpond why` has the causes and remedies.",
    },
  ];
}

function checkHooks(hooks: readonly Hook[]): Finding[] {
  const about = { code: "webhook", check: "webhooks" };
  const bad = hooks.filter(({ state }) => state === "failing" || state === "gone");
  if (bad.length === 0) return hooks.length === 0 ? [] : [{ ...about, state: "ok", message: `${hooks.length}` }];
  return bad.map(({ name, state, url, last, waiting = 0 }) => {
    const remedy = state === "gone" ? "it wants no more messages: remove it" : `${waiting} messages wait`;
    return { ...about, state: "warning", message: `${name}: ${url} answers ${last}: ${remedy}` };
  });
}

function some(names: readonly string[]): string {
  const more = names.length - nodesNamedMax;
  return `${names.slice(0, nodesNamedMax).join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
}

/** Reports an unfinished upgrade: mixed versions, or a feature level that is not confirmed. */
export function checkUpgrade(status: ClusterStatus): Finding[] {
  const nodes = [...status.masters, ...status.workers.filter(({ state }) => state !== "lost")];
  const byVersion = Map.groupBy(
    nodes.filter((node) => node.version !== undefined),
    (node) => node.version,
  );
  const groups = Array.from(byVersion, ([release, members]) => `${release} on ${some(members.map(({ id }) => id))}`);
  const findings: Finding[] = [];
  if (groups.length > 1) {
    findings.push({
      code: "mixed-versions",
      check: "versions",
      state: "warning",
      message: `mixed: ${groups.join("; ")}: finish the upgrade`,
    });
  }
  const state = status.featureLevelAvailable === undefined ? "ok" : "warning";
  findings.push({ code: "feature-level", check: "feature level", state, message: describeFeatureLevel(status) });
  return findings;
}

/** Checks that a majority of voters makes progress, and would be after one more failure. */
function checkVoters({ masters }: ClusterStatus): Finding {
  const voters = masters.filter(({ voter }) => voter);
  const isLive = ({ reachable, role, health }: MasterStatus): boolean =>
    reachable !== false && storesEntries(health, role === "leader");
  const live = voters.filter(isLive).length;
  const majority = Math.floor(voters.length / 2) + 1;
  const message = `${live} of ${voters.length} live, ${majority} needed`;
  if (live < majority) return { check: "voters", state: "problem", message: `${message}: nothing can be changed` };
  if (live > majority) return { check: "voters", state: "ok", message };
  const advice = live < voters.length ? "bring back or replace the dead one" : "add one more master";
  return { check: "voters", state: "warning", message: `${message}: the loss of one more stops changes, ${advice}` };
}

/** Masters that have applied the same entries have the same state. */
export function checkStates({ masters }: Pick<ClusterStatus, "masters">): Finding {
  const known = masters.filter(({ digest, digestIndex, reachable }) => {
    return reachable !== false && digest !== "" && digestIndex !== undefined;
  });
  const byIndex = Map.groupBy(known, ({ digestIndex }) => digestIndex);
  for (const [index, rows] of byIndex) {
    if (new Set(rows.map(({ digest }) => digest)).size < 2) continue;
    const shown = rows.map(({ id, digest }) => `${id} ${digest}`).join(", ");
    return { check: "states", state: "problem", message: `they differ at entry ${index}: ${shown}` };
  }
  return { check: "states", state: "ok", message: "the same where the same entries are applied" };
}
