/** Finds what `doctor` reports about workloads, with the remedies. No I/O. */

import type { WorkloadFinding } from "../../base/status/pods.ts";
import { annotatedNames, commitAnnotation, followLabel, modelAnnotation } from "../model-annotations.ts";
import { commitAt } from "./markers.ts";
import { isBuiltIn, kindName } from "./objects.ts";
import { type NamePlan, planLimits, retryAnnotation } from "./plan.ts";
import { commitOf, isContradicted, leasesOf, type Mounts, ranksOf, volumesOfModel } from "./ranks.ts";
import { followedMarkers, followsByLabel, hasLabel, hasLoneRanks, type Member, type Workload } from "./workloads.ts";

export type Finding = Omit<WorkloadFinding, "workload">;

const short = (commit = ""): string => commit.slice(0, 12);
const annotation = (name: string): string => `\`${modelAnnotation}: ${name}\``;

export function cannotFollow(why: string, remedy?: string): Finding {
  return { code: "workload-cannot-follow", message: why, ...(remedy && { remedy }) };
}

/** Requests to follow that lead to no marker, or that miss some pods or volumes. */
export function checkRequests(workload: Workload, names: readonly NamePlan[], mounts: Mounts): Finding[] {
  const followed = names.filter(({ written }) => written.length > 0);
  const findings = workload.isListed ? checkMarkers(workload, followed) : checkUnlisted(workload, names);
  return [...findings, ...followed.flatMap((plan) => checkRanks(workload, plan, mounts))];
}

export function checkFollowingOff({ members }: Workload): Finding[] {
  const [name] = members.flatMap(({ follows }) => follows);
  const remedy = `Set controller.followAliases=true in the Helm chart, or remove the annotation ${modelAnnotation}.`;
  return name === undefined ? [] : [cannotFollow(`it asks to follow ${name}, but following is off`, remedy)];
}

export function revertedFinding({ owner }: Workload): Finding {
  const { namespace, name } = owner.metadata;
  const retry = `kubectl annotate --overwrite -n ${namespace} ${kindName(owner).toLowerCase()}/${name} ${retryAnnotation}=$(date +%s)`;
  return cannotFollow(
    `another program has reverted its commit ${planLimits.patchesMax} times, so the controller has stopped writing it`,
    `Keep ${commitAnnotation} and the attribute commit out of its manifest, and apply it instead of replacing it. Then run: ${retry}`,
  );
}

/** The commits in the attributes of volumes that nothing keeps current, by name. */
export function fixedCommits(workload: Workload): Map<string, string> {
  const { owner, members, isListed } = workload;
  const followed = new Set(followedMarkers(workload).flatMap(({ names }) => names));
  // The template decides, because a pod may be of a revision that is being replaced.
  const inTemplates = owner.markers.flatMap((marker) =>
    marker.type === "volume" ? marker.names.map((name) => ({ name, commit: commitAt(marker, name) })) : [],
  );
  const volumes = isListed && inTemplates.length > 0 ? inTemplates : members.flatMap((member) => member.volumes);
  return new Map(
    volumes.flatMap(({ name, commit }) => (commit === undefined || followed.has(name) ? [] : [[name, commit]])),
  );
}

export function frozenFinding(name: string, commit: string): Finding {
  return {
    code: "workload-frozen",
    message: `its volume of ${name} is fixed at commit ${short(commit)}, and no longer follows that name`,
    remedy: `Add ${annotation(name)} to its pods' annotations in the manifest, or remove the volume's attributes commit and commitOf.`,
  };
}

/** A pod whose lease contradicts its commit. Only a replacement repairs that. */
export function checkMounted({ name, ranks }: NamePlan): Finding[] {
  const wrong = ranks.find(isContradicted);
  if (wrong === undefined) return [];
  const message = `pod ${wrong.member.name} has mounted commit ${short(wrong.mounted)} of ${name} instead of ${short(wrong.declared)}`;
  return [{ code: "workload-versions", message, remedy: "Delete that pod." }];
}

/** The groups whose pods have different leases, whether or not they follow a name. */
export function suspectGroups(workloads: readonly Workload[], mounts: Pick<Mounts, "leases">) {
  const all = workloads.flatMap((workload) => workload.members.map((member) => ({ workload, member })));
  const commitsOf = (member: Member) =>
    leasesOf(member, mounts)
      .map(({ commit }) => commit)
      .sort()
      .join();
  return [...Map.groupBy(all, ({ member }) => member.group).values()].flatMap(([first, ...others]) => {
    if (first === undefined || others.length === 0) return [];
    const members = [first, ...others].map(({ member }) => member);
    return new Set(members.map(commitsOf).filter(Boolean)).size > 1 ? { workload: first.workload, members } : [];
  });
}

export function checkGroup(members: readonly Member[], name: string, mounts: Mounts): Finding[] {
  const [first, ...others] = ranksOf(members, name, mounts).filter(({ mounted }) => mounted !== undefined);
  const other = others.find(({ mounted }) => mounted !== first?.mounted);
  if (first === undefined || other === undefined) return [];
  const pods = [first, other].map(({ member, mounted }) => `pod ${member.name} has ${short(mounted)}`).join(", and ");
  const follows = [first, other].every(({ member }) => member.follows.includes(name));
  const prevention = follows
    ? ""
    : ` To prevent this, name a fixed version, or add ${annotation(name)} to the annotations of all its pod templates.`;
  const message = `one group has two versions of ${name}: ${pods}`;
  return [{ code: "workload-versions", message, remedy: `Delete all pods of that group.${prevention}` }];
}

function checkMarkers({ owner, children, members }: Workload, followed: readonly NamePlan[]): Finding[] {
  const isFollowed = (name: string): boolean => followed.some((plan) => plan.name === name);
  const findings = owner.markers.flatMap(({ type, names }) =>
    names
      .filter((name) => !isFollowed(name))
      .flatMap((name) => {
        if (type === "template") {
          const remedy = `To follow it, remove ${commitAnnotation} from its pod template, or add the label ${followLabel}=true.`;
          return {
            ...cannotFollow(`its template has a fixed commit of ${name}`, remedy),
            code: "workload-frozen" as const,
          };
        }
        if (type === "listed") {
          const remedy = `Add ${annotation(name)} also to a template outside the list, such as that of a RayCluster's head.`;
          return cannotFollow(`it names ${name} only within a list, where an apply would erase the commit`, remedy);
        }
        if (type !== "metadata" || (members.length === 0 && !isBuiltIn(owner))) return [];
        return cannotFollow(
          `it names ${name} only in its own annotations`,
          `Move ${annotation(name)} to the annotations of its pod template.`,
        );
      }),
  );
  if (findings.length > 0) return findings;
  if (followed.length > 0) {
    const isIdle = followed.every(({ target }) => target.commit === undefined && target.error === undefined);
    const remedy = `Write org/name@alias, or remove the label ${followLabel}.`;
    return isIdle
      ? [cannotFollow("its volumes name only paths and Hub repositories, which are not followed", remedy)]
      : [];
  }
  const [name = "org/name@alias"] = members.flatMap(({ follows, volumes }) => [
    ...follows,
    ...volumes.map((each) => each.name),
  ]);
  const remedy = `Add ${annotation(name)} to the pod annotations in the manifest of this ${owner.kind}.`;
  if (followsByLabel(owner))
    return [cannotFollow(`it has the label ${followLabel}, but no inline model volume`, remedy)];
  if ([owner, ...children.filter(isBuiltIn)].some(hasLabel))
    return [
      cannotFollow(`the label ${followLabel} works only on a Deployment or StatefulSet without an owner`, remedy),
    ];
  // Older pods still have an annotation that the author has removed.
  const newest = annotatedNames(members.at(-1)?.pod.metadata?.annotations);
  const isInherited = newest.length > 0 && !isBuiltIn(owner);
  return isInherited
    ? [cannotFollow(`its pods ask to follow ${newest[0]}, but it has no such annotation itself`, remedy)]
    : [];
}

function checkUnlisted({ owner, children }: Workload, names: readonly NamePlan[]): Finding[] {
  // They run once, so they are only reported when they fall behind.
  if (/^(Pod|ReplicaSet|\w*Job)$/.test(owner.kind)) {
    const behind = names.filter(
      ({ ranks, target }) =>
        target.commit !== undefined && ranks.some((rank) => (commitOf(rank) ?? target.commit) !== target.commit),
    );
    const remedy = `Create it again, or name a fixed version and remove the annotation ${modelAnnotation}.`;
    return behind.map(({ name }) =>
      cannotFollow(`${name} has moved, and nothing replaces the pods of a ${owner.kind}`, remedy),
    );
  }
  const labelled = children.find(hasLabel);
  if (names.length === 0 && labelled === undefined) return [];
  const child = labelled ?? children.find(isBuiltIn);
  const owned = child === undefined ? "pods that ask" : `the ${child.kind} ${child.metadata.name}, which asks`;
  const remedy = `Add its resource to controller.workloadKinds in the Helm chart, and have ${annotation(names[0]?.name ?? "org/name@alias")} in its pod annotations.`;
  return [
    cannotFollow(`it owns ${owned} to follow, but the controller does not patch the kind ${kindName(owner)}`, remedy),
  ];
}

function checkRanks(workload: Workload, { name, ranks }: NamePlan, mounts: Mounts): Finding[] {
  const { owner } = workload;
  const isAnnotated = owner.markers.some(({ type, names }) => type === "template" && names.includes(name));
  if (hasLoneRanks(workload) && owner.kind === "Deployment") {
    const why = `its rolling update replaces one rank at a time, so their group can have two versions of ${name}`;
    return [cannotFollow(why, "Set its strategy to Recreate, or remove the group's label.")];
  }
  if (hasLoneRanks(workload) && (owner.readsCommit || !isAnnotated)) {
    const why = `a replaced rank gets its template's commit of ${name}, so it can get another version than its group`;
    const remedy = `Add ${annotation(name)} to its pod template, and read the model from a volume instead of ${commitAnnotation}.`;
    return [cannotFollow(why, remedy)];
  }
  const members = ranks.map(({ member }) => member);
  const groups = new Set(members.flatMap(({ follows, group }) => (follows.includes(name) ? group : [])));
  const omitted = members.find(({ follows, group }) => groups.has(group) && !follows.includes(name));
  if (omitted !== undefined) {
    const why = `pod ${omitted.name} mounts ${name} without the annotation, so it can get another version than its group`;
    return [cannotFollow(why, `Add ${annotation(name)} to the annotations of all its pod templates.`)];
  }
  const newest = members.at(-1);
  if (newest === undefined) return [];
  const ofModel = volumesOfModel(newest, name, mounts);
  // Nothing takes the commit, as after an edit that gave only the volume another model.
  const isUnused = !owner.readsCommit && members.every((member) => volumesOfModel(member, name, mounts).length === 0);
  const volumes = isUnused ? newest.volumes.map((volume) => volume.name) : ofModel;
  if (volumes.length === 0 || volumes.some((each) => newest.follows.includes(each) || each === name)) return [];
  return [cannotFollow(`its annotation names ${name}, but its volume names ${volumes[0]}`, `Write ${name} in both.`)];
}
