/** Says which commit of a model each pod was given, and which one its leases show. No I/O. */

import type { LeaseStatus } from "../../base/models/leases.ts";
import { podHolderPrefix } from "../../base/status/pods.ts";
import { annotatedCommit, assignedNames, isProvisional, provisionalAnnotation } from "../model-annotations.ts";
import { hasStarted, timeOf } from "./pod-health.ts";
import { type Member, uses } from "./workloads.ts";

export type Mounts = {
  /** By holder, oldest first. */
  readonly leases: ReadonlyMap<string, readonly Pick<LeaseStatus, "worker" | "path" | "commit" | "createdMs">[]>;
  /** The directory with the versions of each name, as far as it is known. */
  readonly directories: ReadonlyMap<string, string>;
  /** For commits that differ only by housekeeping in their store: the first of them. */
  readonly originals: ReadonlyMap<string, string>;
  /** By a name and the commit of a lease, where they may differ: the id of those files under that name, if it is known. */
  readonly leasedCommits: ReadonlyMap<string, string | undefined>;
};

/** One pod, and one name that it uses. */
export type Rank = {
  readonly member: Member;
  /** From its annotations, or else from its volume's attributes. */
  readonly declared: string | undefined;
  /** From its template, while it waits for the controller's choice. */
  readonly proposed: string | undefined;
  /** Its template had a commit. */
  readonly isPinned: boolean;
  /** Unknown before the load has ended, and while its worker is not attached. */
  readonly mounted: string | undefined;
  /** It started without a commit, and its leases do not show which of them is this name's. Only a new pod settles that. */
  readonly isAmbiguous: boolean;
};

/** `target` is what the name means now. It stands for all commits that are equivalent to it. */
export function ranksOf(members: readonly Member[], name: string, mounts: Mounts, target?: string): Rank[] {
  const standard = (commit: string | undefined): string | undefined =>
    originalOf(commit, mounts) === originalOf(target, mounts) ? target : originalOf(commit, mounts);
  return members
    .filter((member) => uses(member, name))
    .map((member) => {
      const { annotations } = member.pod.metadata ?? {};
      const given = annotatedCommit(annotations, name) ?? member.volumes.find((volume) => volume.name === name)?.commit;
      const [declared, proposed] = isProvisional(annotations, name) ? [undefined, standard(given)] : [standard(given)];
      const isPinned =
        given !== undefined &&
        (annotations?.[provisionalAnnotation] !== undefined || !assignedNames(annotations).includes(name));
      const leases = leasesOf(member, mounts).map(({ path, commit }) => {
        const key = `${name} ${commit}`;
        return { path, commit: standard(mounts.leasedCommits.has(key) ? mounts.leasedCommits.get(key) : commit) };
      });
      const possible = new Set(possibleCommits(member, name, { leases, declared, target }, mounts));
      const [mounted] = possible.size === 1 ? possible : [];
      const isAmbiguous = given === undefined && possible.size > 1 && !possible.has(undefined);
      // Its driver had stopped waiting when the controller's choice arrived, or had already taken an earlier one.
      const isOverruled = !member.isRank && !isPinned && mounted !== undefined && mounted !== declared;
      return { member, declared: isOverruled ? undefined : declared, proposed, isPinned, mounted, isAmbiguous };
    });
}

export function originalOf(commit: string | undefined, { originals }: Mounts): string | undefined {
  return commit && (originals.get(commit) ?? commit);
}

export function commitOf({ mounted, declared }: Rank): string | undefined {
  return mounted ?? declared;
}

export function isContradicted({ declared, mounted = declared }: Rank): boolean {
  return declared !== undefined && mounted !== declared;
}

export function leasesOf({ name, pod }: Member, { leases }: Pick<Mounts, "leases">) {
  // An older lease belongs to an earlier pod of the same name.
  const sinceMs = timeOf(pod.metadata?.creationTimestamp);
  const all = leases.get(podHolderPrefix + name) ?? [];
  return all.filter(({ worker, createdMs }) => worker === pod.spec?.nodeName && createdMs >= sinceMs);
}

/** The names under which the pod mounts any version of the model. */
export function volumesOfModel({ volumes }: Member, name: string, { directories }: Mounts): string[] {
  const names = [...new Set(volumes.map((volume) => volume.name))];
  return names.filter((each) => each === name || isVersionOf(directories.get(each), directories.get(name)));
}

type Evidence = {
  readonly leases: readonly { readonly path: string; readonly commit: string | undefined }[];
  readonly declared: string | undefined;
  readonly target: string | undefined;
};

/** A lease does not name its volume, and the pod's mirror acquires further ones. Empty while leases are missing. */
function possibleCommits(member: Member, name: string, { leases, declared, target }: Evidence, mounts: Mounts) {
  const volumes = volumesOfModel(member, name, mounts);
  if (volumes.length === 0) return [];
  const ofModel = leases.filter(({ path }) => isVersionOf(path, mounts.directories.get(name)));
  if (volumes.length === 1 && ofModel.length > 0) return [ofModel[0]?.commit];
  // Another alias of the model may have led to the target.
  const expected = declared ?? (volumes.length === 1 ? target : undefined);
  if (expected !== undefined && leases.some(({ commit }) => commit === expected)) return [expected];
  const hasAll = member.volumes.length === 1 || hasStarted(member.pod);
  if (hasAll && ofModel.length >= volumes.length) return ofModel.map(({ commit }) => commit);
  // An alias can lead into another directory. Volumes are leased before the pod can use its mirror.
  const eager = member.volumes.filter(({ isEager }) => isEager);
  if (!hasAll || leases.length < eager.length || eager.length < member.volumes.length) return [];
  return leases.slice(0, eager.length).map(({ commit }) => commit);
}

function isVersionOf(path: string | undefined, directory: string | undefined): boolean {
  return (
    directory !== undefined && path?.startsWith(directory) === true && /^($|[/@])/.test(path.slice(directory.length))
  );
}
