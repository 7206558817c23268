/** Groups the pods that have models by their topmost owner, which is their workload, and says what each follows. No I/O. */

import type { V1PersistentVolume, V1Pod } from "@kubernetes/client-node";
import { annotatedNames, followLabel, hasEarlierCommit } from "../model-annotations.ts";
import { declaredGroup } from "../pod-groups.ts";
import { commitAt, type Marker, modelVolume } from "./markers.ts";
import {
  controllerOf,
  isBuiltIn,
  type Kind,
  kindName,
  type Metadata,
  type Owner,
  ownerOf,
  volumesByClaim,
} from "./objects.ts";
import { timeOf } from "./pod-health.ts";

/** Bounds a cycle of owner references. */
const ownersMax = 16;

export type ClusterObjects = {
  readonly pods: readonly V1Pod[];
  /** Their watch has failed, so `pods` are the last known ones. */
  readonly arePodsOutdated: boolean;
  /** The time since `pods` were last known to be current. Default: 0. */
  readonly podsAgeMs?: number;
  readonly owners: readonly Owner[];
  readonly volumes: readonly V1PersistentVolume[];
  /** By `kindName`: whether the objects of a watched kind are known yet. */
  readonly kinds: ReadonlyMap<string, boolean>;
  /** Pods with the same value of such a label are the ranks of one engine. */
  readonly groupLabels: readonly string[];
};

export type Member = {
  readonly pod: V1Pod;
  /** `namespace/name` */
  readonly name: string;
  /** Equal for the ranks of one engine. */
  readonly group: string;
  /** It has a declared group, or descends from a pod. Otherwise its driver may resolve its names without the controller. */
  readonly isRank: boolean;
  /** Inline volumes and claims, with the commits in their attributes. */
  readonly volumes: readonly {
    readonly name: string;
    readonly commit: string | undefined;
    readonly isEager: boolean;
  }[];
  /** The names for which the driver expects a commit from the controller. */
  readonly follows: readonly string[];
};

export type Workload = {
  /** `Kind/namespace/name` */
  readonly name: string;
  /** Unless `isListed`, only its kind and its name are known. */
  readonly owner: Owner;
  /** The controller may patch its kind. */
  readonly isListed: boolean;
  /** The objects between it and its pods that name a model or have the label. */
  readonly children: Owner[];
  /** Oldest first. */
  readonly members: Member[];
  /** Pods that are terminating or have finished. */
  readonly leaving: Member[];
  /** The members of all workloads, by their group. */
  readonly groups: ReadonlyMap<string, readonly Member[]>;
};

type Link = Kind & { readonly metadata: Metadata };

/** Leaves out a pod whose owner is being deleted, or has not been seen yet. */
export function workloadsOf({ pods, owners, volumes, kinds, groupLabels }: ClusterObjects): Workload[] {
  const ownersByUid = new Map(owners.map((owner) => [owner.metadata.uid, owner]));
  const podsByUid = new Map(pods.map((pod) => [pod.metadata?.uid, pod]));
  const linkOf = (pod: V1Pod): Link => ({ apiVersion: "v1", kind: "Pod", metadata: pod.metadata as Metadata });
  const chainOf = (first: Link): Link[] | undefined => {
    const chain = [first];
    for (let reference = controllerOf(first); reference !== undefined;) {
      const { uid, name, kind, apiVersion } = reference;
      if (kind !== "Pod" && !kinds.has(kindName(reference)))
        return [...chain, { apiVersion, kind, metadata: { uid, name, namespace: first.metadata.namespace } }];
      const pod = podsByUid.get(uid);
      const next = pod === undefined ? ownersByUid.get(uid) : linkOf(pod);
      if (next?.metadata.namespace !== first.metadata.namespace || chain.push(next) > ownersMax) return undefined;
      reference = controllerOf(next);
    }
    return chain;
  };
  const workloads = new Map<string, Workload>();
  const groups = new Map<string, Member[]>();
  const workloadOf = (chain: readonly Link[] | undefined): Workload | undefined => {
    const top = chain?.at(-1);
    if (top === undefined || top.metadata.deletionTimestamp !== undefined) return undefined;
    const { namespace, name, uid } = top.metadata;
    return workloads.getOrInsertComputed(`${namespace} ${uid}`, () => {
      // These kinds do not replace their pods.
      const isListed = top === ownersByUid.get(uid) && top.kind !== "ReplicaSet" && top.kind !== "Job";
      const owner = isListed ? (top as Owner) : ownerOf(top, { metadata: { namespace, name, uid } });
      return {
        name: `${top.kind}/${namespace}/${name}`.slice(0, 400),
        owner,
        isListed,
        children: [],
        members: [],
        leaving: [],
        groups,
      };
    });
  };

  for (const owner of owners.filter((each) => each.markers.length > 0 || hasLabel(each))) {
    const workload = workloadOf(chainOf(owner));
    if (workload?.owner !== owner) workload?.children.push(owner);
  }
  const claims = volumesByClaim(volumes);
  for (const pod of pods.filter(({ spec }) => spec !== undefined)) {
    const { namespace, name, annotations } = pod.metadata as Metadata;
    const all = pod.spec?.volumes ?? [];
    const own = all.flatMap(
      ({ csi, persistentVolumeClaim: claim }) =>
        modelVolume(claim ? claims.get(`${namespace}/${claim.claimName}`)?.spec?.csi : csi) ?? [],
    );
    const annotated = annotatedNames(annotations);
    const chain = own.length + annotated.length > 0 ? chainOf(linkOf(pod)) : undefined;
    const workload = workloadOf(chain);
    if (chain === undefined || workload === undefined) continue;
    const declared = declaredGroup(pod.metadata as Metadata, groupLabels);
    const leader = chain.findLast(({ kind }) => kind === "Pod");
    const inline = followsByLabel(workload.owner) ? all.flatMap(({ csi }) => modelVolume(csi)?.name ?? []) : [];
    const follows = [...new Set([...annotated, ...inline.filter((each) => !/^(\/|hf:\/\/)/.test(each))])];
    const isLeaving =
      /Failed|Succeeded/.test(pod.status?.phase ?? "") ||
      chain.some(({ metadata }) => metadata.deletionTimestamp !== undefined);
    (isLeaving ? workload.leaving : workload.members).push({
      pod,
      name: `${namespace}/${name}`,
      group: declared ?? `${leader?.metadata.uid}`,
      isRank: declared !== undefined || leader !== chain[0],
      volumes: own,
      follows,
    });
  }
  const createdMs = ({ pod }: Member): number => timeOf(pod.metadata?.creationTimestamp);
  for (const { members } of workloads.values()) members.sort((a, b) => createdMs(a) - createdMs(b));
  for (const member of [...workloads.values()].flatMap(({ members }) => members))
    groups.getOrInsertComputed(member.group, () => []).push(member);
  return [...workloads.values()];
}

/** The markers beside which the controller writes commits. */
export function followedMarkers({ owner, children, members }: Workload): Marker[] {
  // Removing the label was the way to keep such a workload on its commit, so an upgrade must not move it.
  if (isBuiltIn(owner) && !followsByLabel(owner) && owner.markers.some(({ values }) => hasEarlierCommit(values)))
    return [];
  const inTemplates = owner.markers.flatMap(({ type, names }) => (type === "template" ? names : []));
  return owner.markers.filter((marker) => {
    const {
      type,
      names: [name = ""],
    } = marker;
    if (type === "template" || type === "listed") return type === "template";
    if (type === "metadata") {
      // A commit shows that it was copied before, although there may be no pod now.
      const isCopied =
        commitAt(marker, name) !== undefined ||
        members.some(({ follows }) => follows.includes(name)) ||
        children.some((child) => hasInTemplate(child, name));
      return (
        !isBuiltIn(owner) &&
        owner.markers.every((other) => other.type !== "template" && other.type !== "listed") &&
        isCopied
      );
    }
    // A workload that has changed from the label to the annotation still has the attributes.
    return (
      followsByLabel(owner) || (isBuiltIn(owner) && inTemplates.includes(name) && commitAt(marker, name) !== undefined)
    );
  });
}

/** Those that use one of `names`. All pods of a built-in kind come from one template, so all of them count. */
export function membersUsing({ owner, members }: Workload, names: readonly string[]): readonly Member[] {
  return isBuiltIn(owner) ? members : members.filter((member) => names.some((name) => uses(member, name)));
}

/** Its templates have a volume of one of `names`, but none of its pods does, as when only a Ray head runs. */
export function lacksEngines({ owner, members }: Workload, names: readonly string[]): boolean {
  return (
    owner.markers.some(({ type, names: [name = ""] }) => type === "volume" && names.includes(name)) &&
    !members.some(({ volumes }) => volumes.some(({ name }) => names.includes(name)))
  );
}

/** A Deployment or StatefulSet of ranks, each of which Kubernetes may replace alone from the present template. */
export function hasLoneRanks({ owner, members }: Workload): boolean {
  const { replicas = 1, strategy } = owner.spec;
  return isBuiltIn(owner) && replicas > 1 && strategy?.type !== "Recreate" && members.some(({ isRank }) => isRank);
}

export function uses({ follows, volumes }: Member, name: string): boolean {
  return follows.includes(name) || volumes.some((volume) => volume.name === name);
}

/** The pods with one of `names` that the workload and its children ask for, as far as they say. */
export function replicasOf({ owner, children }: Workload, names: readonly string[]): number | undefined {
  if (isBuiltIn(owner)) return owner.spec.replicas ?? 1;
  const sets = children.filter(
    (child) =>
      isBuiltIn(child) &&
      child.metadata.deletionTimestamp === undefined &&
      names.some((name) => hasInTemplate(child, name)),
  );
  return sets.length === 0 ? owner.spec.replicas : sets.reduce((sum, { spec }) => sum + (spec.replicas ?? 1), 0);
}

export function hasLabel({ metadata }: Owner): boolean {
  return metadata.labels?.[followLabel] === "true";
}

/** An apply erases a volume's added attributes in all other kinds. */
export function followsByLabel(owner: Owner): boolean {
  return isBuiltIn(owner) && hasLabel(owner);
}

function hasInTemplate({ markers }: Owner, name: string): boolean {
  return markers.some(({ type, names }) => type === "template" && names.includes(name));
}
