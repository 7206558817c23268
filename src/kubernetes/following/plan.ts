/**
 * Decides the commits of a workload's templates and pods. No I/O.
 *
 * A template gets a commit only when its pods must be replaced anyway. Until then the workload's record has one for it,
 * the *base*, which each pod gets as an annotation. All pods of one revision therefore have the same commit, unless
 * the controller was away when they started. The ranks of a group always do.
 */

import { defined } from "../../base/defined.ts";
import { commitPattern } from "../../base/models/name.ts";
import type { WorkloadRecord } from "../../base/models/workload-record.ts";
import { annotatedCommit, assignedAnnotation, assignedNames, commitAnnotations } from "../model-annotations.ts";
import { commitAt, commitOperations, type Marker, mapOperations, type Operation } from "./markers.ts";
import type { Target } from "./names.ts";
import { type Owner, rollsAllPods } from "./objects.ts";
import { hasStarted, timeOf } from "./pod-health.ts";
import { commitOf, type Mounts, originalOf, type Rank, ranksOf } from "./ranks.ts";
import { followedMarkers, hasLoneRanks, type Member, type Workload } from "./workloads.ts";

export const planLimits = {
  /** Patches with the same commits, after which the controller stops. */
  patchesMax: 3,
  /** Once a patch has lasted this long, those before it no longer count. */
  lastedMs: 3_600_000,
  /** How long a pod waits for the pod of its group that has the commit from its template. */
  headMs: 120_000,
};

/** On the workload, by its author: a new value lets the controller patch again. */
export const retryAnnotation = "headpond.dev/retry";

export type PlanFacts = {
  readonly workload: Workload;
  /** For each name that the workload or one of its pods follows. */
  readonly targets: ReadonlyMap<string, Target>;
  readonly mounts: Mounts;
  readonly record: WorkloadRecord | undefined;
  readonly nowMs: number;
};

export type NamePlan = {
  readonly name: string;
  readonly target: Target;
  readonly ranks: readonly Rank[];
  /** The commit at each of its markers. Empty if the controller can write it nowhere. */
  readonly written: readonly (string | undefined)[];
  readonly base: string | undefined;
  /** The pods must be replaced to get the target. */
  readonly isStale: boolean;
};

export type Plan = {
  readonly names: readonly NamePlan[];
  /** Of the workload. */
  readonly operations: readonly Operation[];
  /** For the record, once `operations` have succeeded. */
  readonly patched: WorkloadRecord["patched"];
  readonly assignments: readonly { readonly member: Member; readonly operations: readonly Operation[] }[];
};

/** By pod and name. An undefined commit leaves the choice to the driver. */
type Chosen = ReadonlyMap<Member, ReadonlyMap<string, string | undefined>>;

export function planWorkload(facts: PlanFacts): Plan {
  const markers = followedMarkers(facts.workload);
  const names = Array.from(facts.targets, ([name, target]) => planName(facts, markers, name, target));
  const template = planTemplate(facts, markers, names);
  const chosen = chooseCommits(facts, names, template.patched?.isStopped === true);
  // A pod is judged by the commit that it is about to get.
  const assigned = names.map((plan) => ({
    ...plan,
    ranks: plan.ranks.map((rank) => ({ ...rank, declared: chosen.get(rank.member)?.get(plan.name) ?? rank.declared })),
  }));
  return { names: assigned, ...template, assignments: assignmentsOf(chosen) };
}

function planName(facts: PlanFacts, markers: readonly Marker[], name: string, present: Target): NamePlan {
  const { workload, mounts, record } = facts;
  const written = markers.filter(({ names }) => names.includes(name)).map((marker) => commitAt(marker, name));
  const recorded = record?.bases.find((each) => each.name === name)?.commit;
  // Housekeeping in the store gives a version a new commit, for which no pod is replaced.
  const original = originalOf(present.commit, mounts);
  const commit = [...written, recorded].find((each) => originalOf(each, mounts) === original) ?? original;
  const target = { ...present, ...defined({ commit }) };
  const { alias } = target;
  const ranks = ranksOf(workload.members, name, mounts, commit);
  if (written.length === 0) return { name, target, ranks, written, base: undefined, isStale: false };
  const unpinned = unpinnedCommits(ranks);
  // The revision without a commit is gone then. If an edit erases the commit, its pods need not be replaced twice.
  const hasArrived =
    written.every((each) => each === commit) &&
    ranks.every((rank) => commitOf(rank) === commit) &&
    record?.progress.some((each) => each.alias === alias && each.wasAvailable && commit?.startsWith(each.commit));
  const base = hasArrived ? commit : (recorded ?? unpinned.find((each) => commitPattern.test(each)) ?? commit);
  // A volume's own attribute pins its pods unless the annotation overrides it.
  const inVolumes = markers.some(({ type }) => type === "volume")
    ? []
    : ranks.flatMap(({ member }) => member.volumes.find((volume) => volume.name === name)?.commit ?? []);
  const needsCommit =
    workload.owner.readsCommit ||
    ranks.some(({ isAmbiguous }) => isAmbiguous) ||
    [base, ...unpinned, ...inVolumes].some((each) => each !== commit);
  const isStale = commit !== undefined && written.some((each) => (each === undefined ? needsCommit : each !== commit));
  return { name, target, ranks, written, base, isStale };
}

function planTemplate(
  { workload, record, nowMs }: PlanFacts,
  markers: readonly Marker[],
  all: readonly NamePlan[],
): Pick<Plan, "operations" | "patched"> {
  const { owner } = workload;
  const followed = all.filter(({ written }) => written.length > 0);
  const names = followed.filter(({ target }) => target.commit !== undefined);
  const retry = owner.metadata.annotations?.[retryAnnotation]?.slice(0, 100);
  const before = record?.patched?.retry === retry ? record?.patched : undefined;
  if (!names.some(({ isStale }) => isStale)) {
    if (before === undefined || followed.some(({ target }) => target.error?.retryable))
      return { operations: [], patched: before };
    const count = nowMs - before.atMs >= planLimits.lastedMs ? 1 : before.count;
    return { operations: [], patched: { ...before, count, isStopped: false } };
  }
  const commits = names.map(({ target }) => target.commit?.slice(0, 12)).join();
  // Where patches have not lasted, a new commit gets one attempt.
  const count = before?.commits === commits ? before.count : before?.isStopped ? planLimits.patchesMax - 1 : 0;
  if (before !== undefined && count >= planLimits.patchesMax)
    return { operations: [], patched: { ...before, isStopped: true } };
  const areProvisional = !owner.readsCommit && names.some(({ name }) => replacesRanksAlone(workload, name));
  const operationsFor = (isRemoved: boolean): Operation[] => {
    const wanted = new Map(names.map(({ name, target }) => [name, isRemoved ? undefined : target.commit]));
    return markers.flatMap((marker) => commitOperations(marker, wanted, areProvisional));
  };
  const removals = !owner.readsCommit && names.every(isBackAtBase) ? operationsFor(true) : [];
  const operations = removals.length > 0 ? removals : operationsFor(false);
  return { operations, patched: { commits, count: count + 1, atMs: nowMs, isStopped: false, ...defined({ retry }) } };
}

/** The first rollout was rolled back. Without a commit, the template is again that of the pods that still serve. */
function isBackAtBase({ base, target, ranks }: NamePlan): boolean {
  const unpinned = unpinnedCommits(ranks);
  return (
    unpinned.length > 0 &&
    !ranks.some(({ isAmbiguous }) => isAmbiguous) &&
    [base, ...unpinned].every((each) => each === target.commit)
  );
}

/** Those of the groups that come from a revision without a commit. */
function unpinnedCommits(ranks: readonly Rank[]): string[] {
  const pinned = new Set(ranks.flatMap(({ isPinned, member }) => (isPinned ? member.group : [])));
  return ranks.flatMap((rank) => (pinned.has(rank.member.group) ? [] : (commitOf(rank) ?? [])));
}

function chooseCommits(facts: PlanFacts, names: readonly NamePlan[], isStopped: boolean): Chosen {
  const chosen = new Map<Member, Map<string, string | undefined>>();
  for (const plan of names) {
    const { name, target, ranks } = plan;
    for (const rank of ranks.filter((each) => each.member.follows.includes(name) && isOpen(facts, plan, each))) {
      const { member, mounted } = rank;
      const hasOwnChoice = hasStarted(member.pod) && member.volumes.some((volume) => volume.name === name);
      // Without a commit to follow, the driver resolves the name, and shows the pod why that fails.
      const isLeftToDriver = target.commit === undefined && target.error?.retryable !== true;
      const isFollowed = !isLeftToDriver || target.error !== undefined;
      const commit = !isFollowed
        ? undefined
        : hasOwnChoice
          ? mounted
          : (mounted ?? choose(facts, plan, member, isStopped));
      if (commit !== undefined || (isLeftToDriver && !hasOwnChoice))
        chosen.set(member, new Map(chosen.get(member)).set(name, commit));
    }
  }
  return chosen;
}

/** It has no commit, or has yet to start on one that the name has left, in a workload that nothing rolls. */
function isOpen({ workload }: PlanFacts, { target, base }: NamePlan, rank: Rank): boolean {
  const { member, declared, mounted, isPinned } = rank;
  if (declared === undefined) return true;
  const isAlone = !member.isRank && workload.groups.get(member.group)?.length === 1;
  const isOutdated = base === undefined && declared !== (target.commit ?? declared);
  return isAlone && isOutdated && !isPinned && mounted === undefined && !hasStarted(member.pod);
}

function assignmentsOf(chosen: Chosen): Plan["assignments"] {
  return [...chosen].flatMap(([member, commits]) => {
    const { annotations } = member.pod.metadata ?? {};
    const operations = mapOperations("/metadata/annotations", annotations, {
      ...commitAnnotations(member.follows, (name) => commits.get(name) ?? annotatedCommit(annotations, name)),
      [assignedAnnotation]: [...new Set([...assignedNames(annotations), ...commits.keys()])].join(","),
    });
    return operations.length === 0 ? [] : { member, operations };
  });
}

/** The commit for a pod that has none. Undefined while it must wait. */
function choose({ workload, nowMs }: PlanFacts, plan: NamePlan, member: Member, isStopped: boolean) {
  const { name, target, ranks, written, base } = plan;
  const { group, pod } = member;
  const peers = ranks.filter((rank) => rank.member.group === group);
  const others = peers.filter((rank) => rank.member !== member);
  // The update has reached its group, whose other ranks are about to be deleted (unblock.ts).
  const isLeaving = (rank: Rank): boolean => (commitOf(rank) ?? target.commit) !== target.commit;
  if (rollsAllPods(workload.owner) && target.commit !== undefined && !plan.isStale && others.some(isLeaving))
    return undefined;
  const mounted = others.find((rank) => rank.mounted)?.mounted;
  if (mounted !== undefined) return mounted;
  if (others.some((rank) => mayResolveItself(rank, name))) return undefined;
  const ofGroup = others.find(({ declared }) => declared)?.declared ?? peers.find(({ proposed }) => proposed)?.proposed;
  if (ofGroup !== undefined) return ofGroup;
  // The Jobs of one engine are separate workloads.
  const [ofOtherJob] = (workload.isListed ? [] : (workload.groups.get(group) ?? [])).flatMap((other) =>
    other === member ? [] : (annotatedCommit(other.pod.metadata?.annotations, name) ?? []),
  );
  if (ofOtherJob !== undefined) return ofOtherJob;
  // Nothing rolls such pods, so each new one gets the present version.
  if (base === undefined || isStopped) return target.commit;
  if (!hasListedTemplates(workload.owner, name) || written[0] === undefined) return base;
  return nowMs - timeOf(pod.metadata?.creationTimestamp) >= planLimits.headMs ? written[0] : undefined;
}

/** Only a pod's ownership of others makes it a leader, which its driver cannot see. Its lease will show its choice. */
function mayResolveItself({ member, isPinned }: Rank, name: string): boolean {
  const hasVolume = member.volumes.some((volume) => volume.name === name);
  return !member.isRank && !isPinned && hasVolume && !hasStarted(member.pod);
}

/** Whether new ranks would get their commit of the name from the controller, and not from their template. */
export function assignsRanks(workload: Workload, { name, written, ranks }: NamePlan): boolean {
  const hasRanks = ranks.some(({ member }) => member.isRank);
  return hasRanks && (written.includes(undefined) || replacesRanksAlone(workload, name));
}

/** Its template can change while the other ranks of a new pod's group stay, as when a Ray head is recreated alone. */
function replacesRanksAlone(workload: Workload, name: string): boolean {
  const { owner } = workload;
  // A Deployment would replace each pod for nothing, and create a deleted one from its old template.
  return (owner.kind === "StatefulSet" && hasLoneRanks(workload)) || hasListedTemplates(owner, name);
}

function hasListedTemplates({ markers }: Owner, name: string): boolean {
  return markers.some(({ type, names }) => type === "listed" && names.includes(name));
}
