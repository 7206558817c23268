/**
 * One pass over one workload: applies its plan, judges its pods, and deletes those that block its update. A name that
 * cannot be followed affects no other name.
 */

import type { V1Pod } from "@kubernetes/client-node";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { recordLimits, type WorkloadRecord } from "../../base/models/workload-record.ts";
import type { WorkloadReportRow } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import { annotatedNames, followLabel, modelAnnotation } from "../model-annotations.ts";
import type { PodEvent } from "../pod-events.ts";
import { progressAnnotation, storedProgress } from "./earlier-records.ts";
import { cannotFollow, checkMounted, checkRequests, type Finding, revertedFinding } from "./findings.ts";
import { commitAt, mapOperations, type Operation } from "./markers.ts";
import type { FollowingMetrics } from "./metrics.ts";
import type { Target, WorkloadNames } from "./names.ts";
import { isBuiltIn, type Owner } from "./objects.ts";
import { assignsRanks, type NamePlan, type Plan, planWorkload } from "./plan.ts";
import { deadlineAnnotation, deadlineSecondsOf, type Followed, observeWorkload } from "./progress.ts";
import { commitOf, isContradicted, leasesOf, type Mounts, ranksOf } from "./ranks.ts";
import type { Records } from "./records.ts";
import { type UnblockContext, unblock } from "./unblock.ts";
import { followedMarkers, followsByLabel, lacksEngines, membersUsing, replicasOf, type Workload } from "./workloads.ts";

/** On a workload with the label: why it does not follow. Operators would copy it to their pods, and so restart them. */
const problemAnnotation = "headpond.dev/follow-error";

/** Each throws `already-exists` if the object has changed since it was read. */
export interface WorkloadWriter {
  patchOwner(owner: Owner, operations: readonly Operation[]): Promise<void>;
  patchPod(pod: V1Pod, operations: readonly Operation[]): Promise<void>;
  deletePod(pod: V1Pod): Promise<void>;
  recordEvent(owner: Owner, event: PodEvent): void;
}

/** What all workloads of a pass share. */
export type StepContext = UnblockContext & {
  readonly objects: WorkloadWriter;
  readonly names: WorkloadNames;
  readonly mounts: Mounts;
  readonly arePodsOutdated: boolean;
  /** When the pods were last known to be current. */
  readonly observedMs: number;
  readonly records: Records;
  /** Notes an error that does not end the step. */
  readonly failed: (error: unknown) => void;
  readonly metrics: FollowingMetrics;
};

export type StepResult = {
  readonly rows: readonly WorkloadReportRow[];
  /** The rows of names that it may not read. Otherwise any namespace could hold up the rollouts of such a model. */
  readonly updates: readonly WorkloadReportRow[];
  readonly findings: readonly Finding[];
  /** No name was left out because of an outage. */
  readonly isComplete: boolean;
};

export async function followWorkload(workload: Workload, context: StepContext): Promise<StepResult> {
  const { objects, mounts, waiting, arePodsOutdated, observedMs, records, metrics, failed, clock } = context;
  const { owner } = workload;
  const targets = await resolveNames(workload, context.names);
  const leases = [...workload.members, ...workload.leaving].flatMap((member) => leasesOf(member, mounts));
  for (const name of targets.keys()) await context.names.translate(name, leases);
  for (const [name, { commit }] of targets)
    for (const { member } of ranksOf(workload.members, name, mounts, commit).filter(isContradicted))
      await context.names.findEquivalents(leasesOf(member, mounts));
  const outage = [...targets.values()].find(({ error }) => error?.retryable)?.error;
  if (outage !== undefined) failed(outage);
  const stored = records.get(workload.name);
  const record = stored?.uid === owner.metadata.uid ? stored : undefined;
  const nowMs = Math.floor(clock.wallMs());
  const plan = planWorkload({ workload, targets, mounts, record, nowMs });
  const names = plan.names.filter(({ written }) => written.length > 0);
  const before = storedProgress(owner, record);
  const remember = (progress: WorkloadRecord["progress"], patched: WorkloadRecord["patched"]): void => {
    const bases = names.flatMap(({ name, base, target, written, isStale }) => {
      if (base === undefined || target.error?.code === "invalid") return [];
      return { name, commit: base, ...(!isStale && written.some(Boolean) && { isWritten: true }) };
    });
    const next = {
      ...{ workload: workload.name, uid: owner.metadata.uid, bases, progress, ...defined({ patched }) },
      ...(names.some((each) => assignsRanks(workload, each)) && { needsController: true }),
    };
    records.set(workload.name, bases.length + progress.length === 0 ? undefined : next);
  };
  remember(before, record?.patched);
  for (const { name, base } of names.filter((each) => hasLostCommit(each, record))) {
    const message = `kubectl rollout undo or another edit has removed the commit of ${name}, but its pods still get ${base}; ${undoRemedy(owner, name)}`;
    objects.recordEvent(owner, { subject: `${name} ${base}`, type: "Warning", reason: "ModelCommitRestored", message });
  }

  const stopped = plan.patched?.isStopped === true ? [revertedFinding(workload)] : [];
  const findings = [...checkRequests(workload, plan.names, mounts), ...nameFindings(workload, plan), ...stopped];
  for (const { member, operations } of plan.assignments)
    await objects.patchPod(member.pod, operations).then(() => metrics.patched("pod"), failed);
  const refusal = await patchOwner(workload, plan, outage === undefined ? findings : undefined, context);
  if (refusal !== undefined) findings.push(cannotFollow(refusal.message));

  const followed = followedAliases(workload, names, mounts, refusal?.message ?? stopped[0]?.message);
  const judged = observeWorkload({ workload, waiting, arePodsOutdated, observedMs, nowMs }, followed, before);
  const unjudged = before.filter(({ alias }) => outage !== undefined && followed.every((each) => each.alias !== alias));
  remember([...judged.progress, ...unjudged], refusal === undefined ? plan.patched : record?.patched);
  for (const { problem, model, alias, commit } of judged.newlyFailed) {
    const why = [problem?.pod, problem?.message].filter(Boolean).join(": ");
    const message = `Keeps crashing or has missed its progress deadline on commit ${commit} of ${model}@${alias}: ${why}`;
    objects.recordEvent(owner, {
      subject: `${model} ${commit}`,
      type: "Warning",
      reason: "ModelDeadlineExceeded",
      message,
    });
  }
  // After a change, Kubernetes must first learn of the new template.
  if (!names.some(({ isStale }) => isStale)) await unblock(workload, followed, context).catch(failed);
  const { rows = [], updates = [] } = Object.groupBy(judged.rows, ({ model, alias }) =>
    names.some(({ target }) => target.alias === `${model}@${alias}` && target.error?.code === "denied")
      ? "updates"
      : "rows",
  );
  return {
    rows,
    updates,
    findings: [...findings, ...plan.names.flatMap(checkMounted)],
    isComplete: outage === undefined,
  };
}

async function resolveNames(workload: Workload, names: WorkloadNames): Promise<Map<string, Target>> {
  const { owner, members } = workload;
  const markers = followedMarkers(workload);
  const all = new Set([...markers.flatMap((marker) => marker.names), ...members.flatMap(({ follows }) => follows)]);
  if (all.size === 0) return new Map();
  const annotated = new Set([
    ...markers.flatMap((marker) => (marker.type === "volume" ? [] : marker.names)),
    ...members.flatMap(({ pod }) => annotatedNames(pod.metadata?.annotations)),
  ]);
  const accounts = new Set([...owner.serviceAccounts, ...members.map(({ pod }) => pod.spec?.serviceAccountName ?? "")]);
  const reader = { namespace: owner.metadata.namespace, accounts: accounts.size === 0 ? [""] : [...accounts] };
  await names.locate(members.flatMap(({ volumes }) => volumes.map(({ name }) => name)));
  const entries = [...all].map(async (name, index): Promise<[string, Target]> => {
    const isFollowed = markers.some((marker) => marker.names.includes(name) && commitAt(marker, name) !== undefined);
    if (index < recordLimits.namesMax)
      return [name, await names.targetOf({ name, isAnnotated: annotated.has(name), isFollowed }, reader)];
    return [
      name,
      { error: new HeadpondError("invalid", `a workload can follow at most ${recordLimits.namesMax} models`) },
    ];
  });
  return new Map(await Promise.all(entries));
}

function nameFindings({ isListed }: Workload, { names }: Plan): Finding[] {
  // Only pods that are being replaced have the other names.
  const current = names.filter(({ written }) => written.length > 0 || !isListed);
  return current.flatMap(({ target: { error } }) =>
    error === undefined || error.retryable ? [] : cannotFollow(error.message),
  );
}

/** Returns the API server's refusal of the commits, and throws an error that may pass. `findings` are undefined if unknown. */
async function patchOwner(
  { name: workload, owner }: Workload,
  { operations, names, patched }: Plan,
  findings: readonly Finding[] | undefined,
  { objects, metrics, logger, failed }: StepContext,
): Promise<HeadpondError | undefined> {
  const problems = findings?.map(({ message, remedy }) => (remedy === undefined ? message : `${message}. ${remedy}`));
  if (deadlineSecondsOf(owner) === undefined)
    problems?.push(`${deadlineAnnotation} is ignored: set it to a whole number of seconds`);
  const problem = followsByLabel(owner) ? problems?.join("; ") || undefined : undefined;
  const notes = isBuiltIn(owner) && problems ? { [problemAnnotation]: problem, [progressAnnotation]: undefined } : {};
  const all = [...operations, ...mapOperations("/metadata/annotations", owner.metadata.annotations, notes)];
  if (all.length === 0) return undefined;
  const refusal = await objects.patchOwner(owner, all).then(() => undefined, toHeadpondError);
  if (refusal !== undefined) failed(refusal);
  if (operations.length === 0) return undefined;
  if (refusal?.retryable || isHeadpondError(refusal, "already-exists", "not-found")) throw refusal;
  if (refusal !== undefined) return refusal;

  const isRepeated = (patched?.count ?? 0) > 1;
  metrics.patched(isRepeated ? "restore" : "template");
  logger.info("changed a workload that follows a model", { workload, operations });
  for (const {
    name,
    target: { commit },
  } of names.filter(({ isStale }) => isStale)) {
    const restored = `Restored commit ${commit} of ${name}, which kubectl rollout undo or another edit had replaced; ${undoRemedy(owner, name)}`;
    const event: Omit<PodEvent, "subject"> = isRepeated
      ? { type: "Warning", reason: "ModelCommitRestored", message: restored }
      : {
          type: "Normal",
          reason: "ModelCommitSet",
          message: `Set commit ${commit} for its pods, because ${name} leads to it`,
        };
    objects.recordEvent(owner, { subject: `${name} ${commit}`, ...event });
  }
  return undefined;
}

/** The template is again the one from before the first rollout. It needs no patch, because the base has moved too. */
function hasLostCommit({ name, written, isStale }: NamePlan, record: WorkloadRecord | undefined): boolean {
  const hadCommit = record?.bases.some((each) => each.name === name && each.isWritten) === true;
  return hadCommit && !isStale && !written.some(Boolean);
}

function undoRemedy(owner: Owner, name: string): string {
  const request = followsByLabel(owner) ? `label ${followLabel}` : `annotation ${modelAnnotation}`;
  return `to go back, run: ${shell`headpond rollback ${name}`}; to stop following, remove the ${request}`;
}

/** Leaves out a name whose lookup has met an outage. `obstacle` has kept the template from getting its new commits. */
function followedAliases(
  workload: Workload,
  names: readonly NamePlan[],
  mounts: Mounts,
  obstacle: string | undefined,
): Followed[] {
  const known = names.filter(({ target }) => target.alias !== undefined && target.error?.retryable !== true);
  return Array.from(
    Map.groupBy(known, ({ target }) => target.alias as Path),
    ([alias, spellings]) => {
      const first = spellings[0] as NamePlan;
      const failure = first.target.error?.message ?? (spellings.some(({ isStale }) => isStale) ? obstacle : undefined);
      const commit = failure === undefined ? first.target.commit : (first.written[0] ?? first.base);
      // No rollout replaces such a pod, which says nothing about the version.
      const [wrong] = checkMounted({ ...first, ranks: first.ranks.filter(({ declared }) => declared === commit) });
      const commits = new Map(
        spellings.flatMap(({ ranks, base }) =>
          ranks.map((rank) => [rank.member, rank.isAmbiguous ? undefined : (commitOf(rank) ?? base)] as const),
        ),
      );
      const all = spellings.map(({ name }) => name);
      const replicas = replicasOf(workload, all);
      // Its other pods do not try the commit.
      const isScaledToZero = replicas === undefined && lacksEngines(workload, all);
      const members = membersUsing(workload, all).filter((member) => !isScaledToZero || commits.get(member) !== commit);
      return {
        alias,
        // The author may have written anything.
        commit: commit?.slice(0, 64),
        error: failure ?? (wrong && `${wrong.message}: delete it`),
        leaving: ranksOf(workload.leaving, first.name, mounts, commit).flatMap((rank) =>
          commitOf(rank) === commit ? rank.member : [],
        ),
        replicas,
        pods: members.map((member) => ({
          pod: member.pod,
          group: member.group,
          commit: commits.get(member)?.slice(0, 64),
        })),
      };
    },
  );
}
