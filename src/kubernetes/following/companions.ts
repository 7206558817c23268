/** Finds what the other aliases in the same pods have to do with a workload's failures on one alias. No I/O. */

import type { V1Pod } from "@kubernetes/client-node";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import { type AliasRecord, firstRunMsOf } from "./baseline.ts";

type AliasState = AliasRecord & {
  /** From the previous pass. */
  readonly last: WorkloadProgress | undefined;
  readonly followed: { readonly pods: readonly { readonly pod: V1Pod; readonly commit: string | undefined }[] };
};

export type Companions = {
  /** One of them has moved since the previous pass. */
  readonly haveMoved: boolean;
  /** The workload has run the present commit of each for long. */
  readonly areStable: boolean;
  /** Those that have moved since the workload first ran this alias's commit. A return is no such move. */
  readonly laterMoves: readonly AliasRecord[];
  /** They have a commit that its alias has left, which may be why they fail. */
  readonly outdatedPods: ReadonlySet<V1Pod>;
  /** Those among them whose commit the workload has not run for long. */
  readonly unprovenPods: ReadonlySet<V1Pod>;
};

export function companionsOf(own: AliasState, all: readonly AliasState[]): Companions {
  const pods = new Set(own.followed.pods.map(({ pod }) => pod));
  const sharesPods = ({ followed }: AliasState): boolean =>
    pods.size === 0 || followed.pods.length === 0 || followed.pods.some(({ pod }) => pods.has(pod));
  const others = all.filter((other) => other !== own && sharesPods(other));
  const outdated = others.flatMap(({ followed, commit: present, baseline }) =>
    followed.pods.flatMap(({ pod, commit }) =>
      commit?.startsWith(present) === false ? { pod, isProven: commit.startsWith(baseline?.stableOn ?? present) } : [],
    ),
  );
  return {
    haveMoved: others.some(({ last, commit }) => last !== undefined && last.commit !== commit),
    areStable: others.every(({ commit, baseline }) => baseline?.stableOn === commit),
    laterMoves: others.filter((other) => firstRunMsOf(other) > firstRunMsOf(own)),
    outdatedPods: new Set(outdated.map(({ pod }) => pod)),
    unprovenPods: new Set(outdated.flatMap(({ pod, isProven }) => (isProven ? [] : pod))),
  };
}
