/** Says which commit of a model each pod was given, and which one its leases show. No I/O. */

import type { LeaseStatus } from "../../base/models/leases.ts";
import { podHolderPrefix } from "../../base/status/pods.ts";
import { annotatedCommit, assignedNames } from "../model-annotations.ts";
import { timeOf } from "./pod-health.ts";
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
  /** `declared` came with its template. */
  readonly isPinned: boolean;
  /** Unknown before the load has ended, and while its worker is not attached. */
  readonly mounted: string | undefined;
};

/** `target` is what the name means now. It stands for all commits that are equivalent to it. */
export function ranksOf(members: readonly Member[], name: string, mounts: Mounts, target?: string): Rank[] {
  const standard = (commit: string | undefined): string | undefined =>
    originalOf(commit, mounts) === originalOf(target, mounts) ? target : originalOf(commit, mounts);
  return members
    .filter((member) => uses(member, name))
    .map((member) => {
      const { annotations } = member.pod.metadata ?? {};
      const declared =
        annotatedCommit(annotations, name) ?? member.volumes.find((volume) => volume.name === name)?.commit;
      const isPinned = declared !== undefined && !assignedNames(annotations).includes(name);
      const mounted = mountedCommit(member, name, declared ?? target, mounts);
      return { member, declared: standard(declared), isPinned, mounted: standard(mounted) };
    });
}

export function originalOf(commit: string | undefined, { originals }: Mounts): string | undefined {
  return commit && (originals.get(commit) ?? commit);
}

export function commitOf({ mounted, declared }: Rank): string | undefined {
  return mounted ?? declared;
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

/** A lease does not name its volume, and the pod's mirror acquires further ones. In doubt, the commit is unknown. */
function mountedCommit(member: Member, name: string, expected: string | undefined, mounts: Mounts) {
  const leases = leasesOf(member, mounts).map(({ path, commit }) => {
    const key = `${name} ${commit}`;
    return { path, commit: mounts.leasedCommits.has(key) ? mounts.leasedCommits.get(key) : commit };
  });
  const volumes = volumesOfModel(member, name, mounts);
  if (volumes.length === 0) return undefined;
  const first = leases.find(({ path }) => isVersionOf(path, mounts.directories.get(name)));
  if (volumes.length === 1 && first !== undefined) return first.commit;
  if (leases.some(({ commit }) => commit === expected)) return expected;
  // An alias can lead into another directory.
  return member.volumes.length === 1 && member.volumes[0]?.isEager === true ? leases[0]?.commit : undefined;
}

function isVersionOf(path: string | undefined, directory: string | undefined): boolean {
  return (
    directory !== undefined && path?.startsWith(directory) === true && /^($|[/@])/.test(path.slice(directory.length))
  );
}
