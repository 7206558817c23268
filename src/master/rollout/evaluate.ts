/**
 * The core of rollouts (docs/reference/rollouts.md) has two entries, without I/O or a clock. `decideModel` chooses what
 * each policy loads and retains. After the quotas, which span models, `evaluate` gives the model's verdict. The leader
 * applies it (policies/rollout-controller.ts), every status only formats it, and the simulator runs the same code.
 */

import { defined } from "../../base/defined.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import type { Decision } from "./decisions.ts";
import { checkWait } from "./load-waits.ts";
import type { NameLoads, View } from "./name-loads.ts";
import { placementOf, stepOf } from "./names.ts";
import { type Obstacle, obstaclesOf } from "./obstacles.ts";
import { emptyName, type NameState, nameOfPolicy, pathOf } from "./state.ts";
import { changedVersions } from "./store-changes.ts";
import { hasLoaded } from "./targets.ts";
import { stageOf, type Version } from "./versions.ts";
import type { Step, Wait } from "./waits.ts";

/** `state` is the journaled state, with what it waits for now. */
export type NameVerdict = Step & {
  /** The state to journal. It is `state` itself if no transition is due. */
  readonly due: NameState;
};

export type PolicyVerdict = {
  readonly decision: Decision;
  /** At most one for each version, the most relevant first. */
  readonly obstacles: readonly Obstacle[];
};

export type Verdict = {
  readonly series: Path;
  /** The stored names, and those that a policy is to create. */
  readonly names: readonly NameVerdict[];
  readonly policies: readonly PolicyVerdict[];
  /** To be checked in their store, and then published. */
  readonly unchecked: readonly Version[];
  /** To be listed again, because their upload may go on or their defect be repaired. */
  readonly defective: readonly Version[];
  /** To be journaled as READY. */
  readonly arrived: readonly View[];
};

/** `stored`: the model's journaled names. */
export function evaluate(series: Path, stored: readonly NameState[], loads: NameLoads): Verdict {
  const decisions = loads.ofModel(series);
  const driven = new Set(decisions.flatMap(({ governing }) => (governing ? nameOfPolicy(governing.rule.policy) : [])));
  for (const { name } of stored) driven.delete(name);
  const states = [...stored, ...Array.from(driven, (name) => emptyName(series, name))];
  const names = states.map((state) => verdictOf(state, stepOf(state, states, loads), loads));
  const nameOf = ({ governing }: Decision): NameVerdict | undefined =>
    governing && names.find(({ state }) => state.name === nameOfPolicy(governing.rule.policy));
  const changed = stored.flatMap((state) => (state.isFromHome === true ? [] : changedVersions(state, loads)));
  return {
    series,
    names,
    policies: decisions.map((decision) => {
      const name = nameOf(decision);
      return { decision, obstacles: name === undefined ? [] : obstaclesOf(decision, name, loads) };
    }),
    unchecked: [
      ...new Set([
        ...decisions.flatMap(({ candidate, latest, newest }) =>
          [candidate, latest, newest].flatMap((each) => each ?? []),
        ),
        ...changed.filter(({ waits }) => waits === undefined),
      ]),
    ].filter(({ publishedMs, isCurrent }) => publishedMs === undefined && isCurrent),
    defective: [...decisions.flatMap(({ versions }) => versions.slice(-1)), ...changed].filter(
      ({ waits, ignored }) => waits !== undefined && ignored === undefined,
    ),
    arrived: decisions.flatMap((decision) => arrivalOf(decision, nameOf(decision)?.state, loads) ?? []),
  };
}

/** Users see the journal's state, so a transition that is due appears as a wait. */
function verdictOf(state: NameState, { state: due, wait, ending }: Step, loads: NameLoads): NameVerdict {
  const to = due.next?.to ?? due.serving;
  const error = loads.facts.errorOf(pathOf(state));
  const waiting = (shown: Wait | undefined): NameVerdict => ({ state, due, wait: shown, ending });
  if (error !== undefined && to !== undefined) return waiting({ to, cause: "failed", problem: "alias", reason: error });
  // A promotion acts on the journaled wave, and follows its `waiting` event.
  if (wait?.cause === "promotion" && due.next !== state.next)
    return waiting({ ...wait, cause: "sites", reason: "a wave is about to await promotion" });
  if (wait !== undefined) return waiting(wait);
  if (to !== undefined && !isSameVersion(to, state.serving, state.series))
    return waiting({ to, cause: "loading", reason: "it is about to switch" });
  if (state.next !== undefined && due.rejected !== state.rejected)
    return waiting({ to: state.next.to, cause: "sites", reason: "it is about to be aborted" });
  const unchecked = loads
    .driving(state)
    .find(({ candidate }) => candidate !== undefined && candidate.publishedMs === undefined)?.candidate;
  return waiting(
    unchecked && {
      to: { path: unchecked.path, commit: unchecked.commit, ...defined({ contents: unchecked.contents }) },
      ...checkWait(unchecked, loads.facts),
    },
  );
}

/** The policy's newest version, if it has just reached the workers that its rollout waits for. */
function arrivalOf(decision: Decision, name: NameState | undefined, loads: NameLoads): View | undefined {
  const { newest: version, series, overQuota } = decision;
  if (name === undefined || version === undefined || stageOf(version) !== "published") return undefined;
  const targets =
    name.next?.kind !== "home" && isSameVersion(name.next?.to, version, series) ? name.next?.targets : undefined;
  const view = { decision, version };
  const hasArrived = loads.ofPolicy(view).every((load) => hasLoaded(placementOf(load, loads), targets));
  return hasArrived && overQuota?.has(version) !== true ? view : undefined;
}
