/**
 * Finds engines under plain `run` that keep exiting on the served version. Nobody learns their exit codes, so an exit
 * counts only if the same command got further on that worker with another version. Nothing reacts to it. Pure.
 */

import type { ModelVersion } from "../../base/models/aliases.ts";
import { engineLimits, type StartReport, startStages } from "../../base/models/engine-report.ts";
import { type RolloutRow, versionText } from "../../base/models/rollouts.ts";
import { crashesMax } from "../../base/models/standings.ts";
import { isSameOrChanged } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import type { EngineStarts } from "./facts.ts";
import type { NameLoads } from "./name-loads.ts";
import { labelOf, type NameState, pathOf } from "./state.ts";
import { counts, verdictTeamsOf } from "./verdict-teams.ts";

type Start = Pick<StartReport, "worker" | "stage" | "hasExited"> & {
  readonly version: ModelVersion;
  readonly team: string | undefined;
};

/** Undefined unless the engine has answered in its last start that counts as no exit. */
export function afterStart(
  before: EngineStarts | undefined,
  { worker, team, version, stage, hasExited }: Start,
  series: Path,
  nowMs: number,
): EngineStarts | undefined {
  const isWorse = before !== undefined && startStages.indexOf(stage) < startStages.indexOf(before.stage);
  if (!isWorse || isSameOrChanged(before.good, version, series))
    return stage === "started" ? undefined : { worker, team, good: version, stage };
  if (!hasExited) return before;
  const earlier = isSameOrChanged(before.exits?.version, version, series) ? (before.exits?.count ?? 0) : 0;
  return { ...before, exits: { version, count: earlier + 1, timeMs: nowMs } };
}

export function keepsExiting({ exits }: EngineStarts, nowMs: number): boolean {
  return exits !== undefined && exits.count >= crashesMax && nowMs - exits.timeMs < engineLimits.exitsShownMs;
}

/** Undefined unless they outnumber the engines of this cluster that work on the version. */
export function exitingEngines(state: NameState, loads: NameLoads): RolloutRow["exiting"] {
  const { facts } = loads;
  const isServed = (version: ModelVersion | undefined): boolean =>
    version !== undefined && isSameOrChanged(version, state.serving, state.series);
  const all = facts.startsOf?.(pathOf(state)) ?? [];
  const teams = all.length === 0 ? undefined : verdictTeamsOf(state, loads);
  const counted = all.filter(({ team }) => counts(team, teams));
  const exiting = counted.filter((each) => keepsExiting(each, facts.nowMs) && isServed(each.exits?.version));
  const [first] = exiting;
  if (first === undefined) return undefined;
  // These include the engines that have started under an earlier leader, and pods.
  const lasting = facts
    .leasesOf(state.series)
    .filter((lease) => lease.kind !== "timed" && isServed(lease) && counts(lease.team, teams))
    .filter(({ createdMs }) => facts.nowMs - createdMs >= engineLimits.exitsShownMs);
  const working = Math.max(lasting.length, counted.filter(({ good }) => isServed(good)).length);
  return exiting.length > working ? { engines: exiting.length, worker: first.worker, good: first.good } : undefined;
}

export function describeExiting(state: NameState, rows: readonly RolloutRow[]): string | undefined {
  const isOn = (row: RolloutRow, version: ModelVersion | undefined): boolean =>
    row.exiting !== undefined && isSameOrChanged(row.serving, version, state.series);
  const inWave = rows.find((row) => isOn(row, state.next?.to));
  const { site, serving, exiting } = inWave ?? rows.find((row) => isOn(row, state.serving)) ?? {};
  if (exiting === undefined || serving === undefined) return undefined;
  const [version, good] = [versionText(pathOf(state), serving), versionText(pathOf(state), exiting.good)];
  const engines = `engines under \`headpond run\` that served ${good} keep exiting on ${version}`;
  const where = `worker ${exiting.worker}${site === undefined ? "" : ` of site ${site}`}`;
  const rollback = inWave
    ? backticked`headpond rollout abort ${labelOf(state)}`
    : backticked`headpond rollback ${labelOf(state)} --to ${good}`;
  return `${engines} (${exiting.engines}, e.g. on ${where}): to go back, run ${rollback}`;
}
