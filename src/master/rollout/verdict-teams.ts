/** Decides whose pods and engines count for the verdicts and gates of a name. Those without a team always do. */

import { defined } from "../../base/defined.ts";
import { sumEngines, withoutEngines } from "../../base/models/engine-counts.ts";
import {
  isCounted,
  type RolloutRow,
  type RolloutWorkload,
  severalTeams,
  teamOfWorkload,
} from "../../base/models/rollouts.ts";
import type { NameLoads } from "./name-loads.ts";
import type { NameState } from "./state.ts";

/** Undefined: all. */
export type VerdictTeams = readonly string[] | undefined;

/** Those that any policy of the name has now, also during a rollout. */
export function verdictTeamsOf(state: NameState, loads: NameLoads): VerdictTeams {
  const atHome = state.isFromHome === true ? loads.facts.home.model(state.series) : undefined;
  const named =
    atHome === undefined
      ? loads.driving(state).flatMap(({ governing }) => governing?.rule.policy.verdictTeams ?? [])
      : (atHome.verdictTeams ?? []).flatMap(({ alias, teams }) => (alias === state.name ? teams : []));
  return named.length === 0 ? undefined : named;
}

export function marked(workload: RolloutWorkload, teams: VerdictTeams): RolloutWorkload {
  return counts(teamOfWorkload(workload), teams) ? workload : { ...workload, isIgnored: true };
}

/** Home marks a site's workloads again, because the site may not have the teams yet. */
export function markedRow(row: RolloutRow | undefined, teams: VerdictTeams): RolloutRow | undefined {
  if (row?.workloads === undefined || teams === undefined) return row;
  const missed = row.workloads.filter((each) => isCounted(each) && !counts(teamOfWorkload(each), teams));
  return {
    ...row,
    workloads: row.workloads.map((each) => marked(each, teams)),
    ...defined({
      engines: row.engines && withoutEngines(row.engines, sumEngines(missed.flatMap(({ engines }) => engines ?? []))),
      teams: row.teams?.filter(({ team }) => counts(team, teams)),
    }),
  };
}

export function counts(team: string | undefined, teams: VerdictTeams): boolean {
  return teams === undefined || team === undefined || team === "" || team === severalTeams || teams.includes(team);
}
