/** Schemas of rollouts (docs/guides/rollouts.md): waves, rejected versions, and the status that every interface shows. */

import { HeadpondError } from "../errors.ts";
import { type Path, relativePath } from "../path.ts";
import { Count, oneOf, PathSchema, type Static, TimeMs, Type, WorkerIdSchema } from "../schema.ts";
import { backticked } from "../shell.ts";
import { formatCount, formatDuration, parseDurationMs } from "../units.ts";
import { Contents, ModelVersion, splitAlias, versionProperties } from "./aliases.ts";
import { describeEngines, EngineCounts, Judgement } from "./engine-counts.ts";
import { snapshotOf } from "./hub-layout.ts";
import { modelLabel, versionLabel } from "./model-label.ts";

export const rolloutLimits = {
  /** Teams that a policy can name for its verdicts. */
  verdictTeamsMax: 100,
  /** Teams that a site reports for one name. Those that have yet to try the version come first. */
  siteTeamsMax: 16,
  /** For how long after a switch, or the start of a wave, a bad verdict waits for the engines of other teams. */
  otherTeamsMs: 3_600_000,
  wavesMax: 20,
  /** Rejected versions that each name remembers. Its hold still keeps policies from older ones. */
  rejectedMax: 100,
  /** Outdated versions per row, and lease holders that are named per version. */
  holdersMax: 5,
  /** Names that a site reports in detail, because they are loading, held or have outdated holders. */
  reportedMax: 100,
  /** Following workloads that a site reports per name, those that hold up the rollout first. */
  siteWorkloadsMax: 5,
  /** `doctor` fails if a site that has its orders neither loads nor switches for this long. */
  idleMs: 30_000,
  /** A newer version replaces one of which no byte has arrived for this long. */
  stalledMs: 300_000,
  /** The pause before the retry of a version whose return has started no engine. */
  retryPauseMs: 300_000,
} as const;

/** Sites that switch together. */
export const Wave = Type.Object({
  sites: Type.Array(Type.String({ minLength: 1, maxLength: 63 }), { minItems: 1, maxItems: 100 }),
  /** How long these sites serve a version before the next wave starts. Absent: until the rollout is promoted. */
  pauseMs: Type.Optional(Count),
});
export type Wave = Static<typeof Wave>;

/** A version that was rolled back. */
export const Rejection = Type.Object({
  ...versionProperties,
  by: Type.String(),
  timeMs: TimeMs,
  /** Its rollout was aborted. */
  isAbort: Type.Optional(Type.Boolean()),
  /** Why a policy has aborted it. Absent unless the caller administers the model. */
  reason: Type.Optional(Type.String()),
  contents: Contents,
  /** The name has stayed on earlier contents of the same directory. */
  isChange: Type.Optional(Type.Boolean()),
  /** Digests of its weights and configuration, and of their copies. Any version with one of them is rejected too. */
  weights: Type.Optional(Type.Array(Type.String({ maxLength: 64 }))),
});
export type Rejection = Static<typeof Rejection>;

/** The leases on a version that a name no longer serves. */
export const OutdatedUse = Type.Object({
  version: ModelVersion,
  isRejected: Type.Boolean(),
  leases: Count,
  /** Some of their holders, e.g. `pod team/chat-0`. Empty unless the caller administers the model. */
  holders: Type.Array(Type.String({ maxLength: 512 }), { maxItems: rolloutLimits.holdersMax }),
});
export type OutdatedUse = Static<typeof OutdatedUse>;

const Team = Type.String({ maxLength: 1024 });
export const VerdictTeams = Type.Array(Team, { maxItems: rolloutLimits.verdictTeamsMax });

/** Stands for engines of several teams that have not reported to a new leader. */
export const severalTeams = "*";

/** The engines of one team, which is empty for those without one. `isAwaited`: some have yet to try the version. */
export const TeamEngines = Type.Object({ team: Team, engines: EngineCounts, isAwaited: Type.Boolean() });
export type TeamEngines = Static<typeof TeamEngines>;

/** A Kubernetes workload that follows a name, judged against the version that its cluster serves. */
export const RolloutWorkload = Type.Object({
  /** `Deployment/namespace/name`. Empty unless the caller administers the model, and `reason` is then absent. */
  workload: Type.String({ maxLength: 400 }),
  /** `unknown`: its controller does not report, or cannot observe it. */
  state: oneOf("available", "progressing", "paused", "failed", "unknown"),
  /** In its pod template. */
  commit: Type.Optional(Type.String({ maxLength: 64 })),
  wantedPods: Count,
  /** Ready on the served version. */
  readyPods: Count,
  /** Its engines have missed their deadline on the served version, as have most in its cluster. */
  hasMissedDeadline: Type.Optional(Type.Boolean()),
  reason: Type.Optional(Type.String({ maxLength: 500 })),
  /** On the served version. */
  engines: Type.Optional(EngineCounts),
  /** False if a later version need not wait for it, e.g. because it was preempted. True: even if it has failed. */
  isAwaited: Type.Optional(Type.Boolean()),
  /** It failed before it got this version, and has never run it. */
  isBroken: Type.Optional(Type.Boolean()),
  /** Only for an engine under `run --reload`, which counts as one pod: e.g. `serves v12`. */
  activity: Type.Optional(Type.String({ maxLength: 300 })),
  /** It is progressing, and an engine has recently crashed on the served version. */
  hasCrashed: Type.Optional(Type.Boolean()),
  /** Only for an engine under `run --reload` whose caller has one. Absent unless the caller administers the model. */
  team: Type.Optional(Team),
  /** The policy's `verdictTeams` leave its team out, so it counts for no verdict or gate. */
  isIgnored: Type.Optional(Type.Boolean()),
});
export type RolloutWorkload = Static<typeof RolloutWorkload>;

/** One name in one cluster. */
export const RolloutRow = Type.Object({
  /** Absent for the cluster that responds. */
  site: Type.Optional(Type.String({ maxLength: 64 })),
  /**
   * `current`: serves what it should. `loading`, `blocked`: does not have its next version. `waiting`: has it, and waits
   * for its turn. `held`: paused, rolled back at the site, or held after a restore. `skipped`: has no workers, or the
   * policy leaves it out. `silent`: the row is from an old report.
   */
  state: oneOf("current", "loading", "blocked", "waiting", "held", "skipped", "silent"),
  /** Absent if the name does not exist there yet, or a site without a policy caches none of it. */
  serving: Type.Optional(ModelVersion),
  next: Type.Optional(ModelVersion),
  /** Of `next`, summed over the target workers. */
  bytesDone: Count,
  bytesTotal: Count,
  /** Whether `serving` has been rejected. */
  isRejected: Type.Boolean(),
  outdated: Type.Array(OutdatedUse, { maxItems: rolloutLimits.holdersMax }),
  reason: Type.Optional(Type.String({ maxLength: 500 })),
  /** Those that hold up the rollout come first. */
  workloads: Type.Optional(Type.Array(RolloutWorkload)),
  /** The cluster's wave, from 1, if the name has waves. */
  wave: Type.Optional(Count),
  /** When the cluster was told to switch to the version that it serves or is about to. */
  releasedMs: Type.Optional(TimeMs),
  /** Set once an operator has approved the site's wave in the running rollout. */
  approvedBy: Type.Optional(Type.String()),
  approvedMs: Type.Optional(TimeMs),
  /** The site has been told to switch, and has not confirmed that it holds still. */
  maySwitch: Type.Optional(Type.Boolean()),
  /** Of all its workloads that count, on `serving`. */
  engines: Type.Optional(EngineCounts),
  /** The same by team, if a site had no room for all workloads. Only for callers that administer the model. */
  teams: Type.Optional(Type.Array(TeamEngines, { maxItems: rolloutLimits.siteTeamsMax })),
  /** Engines under plain `run` that keep exiting on `serving`. One is on `worker`, and has served `good`. */
  exiting: Type.Optional(Type.Object({ engines: Count, worker: WorkerIdSchema, good: ModelVersion })),
});
export type RolloutRow = Static<typeof RolloutRow>;

export const rolloutStates = ["complete", "progressing", "awaiting-promotion", "paused", "restored", "failed"] as const;

/** The rollout of one name of a model: an alias, or `main`. */
export const RolloutStatus = Type.Object({
  /** `/models/acme/chat@prod`. */
  path: PathSchema,
  state: oneOf(...rolloutStates),
  reason: Type.Optional(Type.String()),
  serving: Type.Optional(ModelVersion),
  next: Type.Optional(ModelVersion),
  /** The version that a rollback returns to. */
  previous: Type.Optional(ModelVersion),
  /** The running wave, from 1, and the number of waves. The last one has this cluster and all remaining sites. */
  wave: Type.Optional(Count),
  waves: Type.Optional(Count),
  /** The rest of the running wave's pause. */
  pauseLeftMs: Type.Optional(Count),
  pausedBy: Type.Optional(Type.String()),
  /** Of the whole model. */
  rejected: Type.Array(Rejection),
  /** This cluster, and then its sites. */
  rows: Type.Array(RolloutRow),
  /** What it waits for, e.g. `promotion` or `workload-failed`. */
  cause: Type.Optional(Type.String()),
  /** The workload and pod behind `reason`. Absent unless the caller administers the model. */
  detail: Type.Optional(Type.String()),
  /** The version that an abort would reject, and when its rollout started. */
  rollingOut: Type.Optional(ModelVersion),
  startedMs: Type.Optional(TimeMs),
  /** Present if the last rollout was aborted. */
  aborted: Type.Optional(Rejection),
  /** For how long a cluster that may switch has neither loaded nor switched. */
  idleMs: Type.Optional(Count),
  /** The served version's weights or configuration have changed since it passed the waves. */
  isOverwritten: Type.Optional(Type.Boolean()),
  /** The name's version is damaged in its store, or the name has gone back for that reason. */
  defect: Type.Optional(Type.String()),
  /** Names the files of its version that were changed in the store. */
  warning: Type.Optional(Type.String()),
  /** On the version in the waves, or else on the served one, if workloads follow the name. */
  judgement: Type.Optional(Type.Object({ version: ModelVersion, ...Judgement.properties })),
  /** The last earlier version on which engines stayed ready. An automatic abort returns only to this. */
  lastGood: Type.Optional(ModelVersion),
  /** For how much longer engines must run the served version until its automatic abort is disarmed. */
  armedMs: Type.Optional(Count),
  /** With `--auto-abort`: describes the engines that keep exiting, and names the rollback. */
  exiting: Type.Optional(Type.String()),
  /** Names a version that was written last, but is not rolled out because of its name. */
  ignoredRun: Type.Optional(Type.String()),
});
export type RolloutStatus = Static<typeof RolloutStatus>;

export const RolloutAction = oneOf("promote", "pause", "resume", "abort", "retry");
export type RolloutAction = Static<typeof RolloutAction>;

/** Parses `eu,us:30m`. Without a duration, or with `approve`, the wave waits for promotion. Throws `invalid`. */
export function parseWave(text: string): Wave {
  const [names = "", gate = "approve", ...rest] = text.split(":").map((part) => part.trim());
  const sites = names.split(",").map((name) => name.trim());
  if (sites.includes("") || gate === "" || rest.length > 0) {
    throw new HeadpondError("invalid", `${JSON.stringify(text)} is not a wave: write e.g. canary:approve or eu,us:30m`);
  }
  return gate.toLowerCase() === "approve" ? { sites } : { sites, pauseMs: parseDurationMs(gate) };
}

export function describeWave({ sites, pauseMs }: Wave): string {
  return `${sites.join(" ")} (${pauseMs === undefined ? "approval" : formatDuration(pauseMs)})`;
}

/** The shortest name of a version relative to its alias. */
export function versionText(alias: Path, { path, commit = "" }: ModelVersion): string {
  const { series } = splitAlias(alias);
  if (path === series) return `@${commit.slice(0, 12)}`;
  const snapshot = snapshotOf(path);
  if (snapshot?.repository === series) return `@${snapshot.commit.slice(0, 12)}`;
  if (path.startsWith(`${series}/`)) return relativePath(path, series);
  return snapshot === undefined ? path : versionLabel(path);
}

export function describeUse(alias: Path, { version, isRejected, leases, holders }: OutdatedUse): string {
  const named = holders.length === 0 ? "" : `: ${holders.join(", ")}${leases > holders.length ? ", ..." : ""}`;
  const which = `the ${isRejected ? "rejected" : "older"} ${versionText(alias, version)}`;
  return `${which} is still in use by ${formatCount(leases, "lease")}${named}`;
}

/** An engine chooses its own name, so only the name from the controller gives a namespace. */
export function teamOfWorkload({ workload, activity, team }: RolloutWorkload): string | undefined {
  return activity === undefined ? workload.split("/")[1] : team;
}

export function isCounted({ isIgnored }: RolloutWorkload): boolean {
  return isIgnored !== true;
}

export function describeWorkload(workload: RolloutWorkload): string {
  const text = describeProgress(workload);
  if (isCounted(workload)) return text;
  const team = teamOfWorkload(workload);
  return `${text} (does not count: ${team === undefined ? "its team" : `team ${team}`} is not in --verdict-teams)`;
}

function describeProgress({ workload, state, readyPods, wantedPods, reason, activity }: RolloutWorkload): string {
  const why = reason === undefined ? "" : `: ${reason}`;
  if (activity !== undefined) return `${workload || "an engine"} ${activity}${why}`;
  const pods =
    state === "unknown" ? "" : `, ${readyPods} of ${formatCount(wantedPods, "pod")} ready on the served version`;
  return `${workload || "a workload"} is ${state}${pods}${why}`;
}

/** The reason for a rollout's state, with the workload behind it. */
export function describeState({ reason, detail }: Pick<RolloutStatus, "reason" | "detail">): string | undefined {
  return detail === undefined ? reason : `${reason}: ${detail}`;
}

export function describeAbort(alias: Path, { by, reason, ...version }: Rejection): string {
  const why = reason === undefined ? "" : `: ${reason}`;
  return `${by} aborted the rollout of ${versionText(alias, version)}${why}; ${retryAdvice(alias)}`;
}

export function retryAdvice(alias: Path): string {
  return `to try it again, run ${backticked`headpond rollout retry ${modelLabel(alias)}`}`;
}

export function describeJudgement({ path, judgement, lastGood, armedMs }: RolloutStatus): string | undefined {
  if (judgement === undefined) return undefined;
  const { version, verdict, engines, isDeferred } = judgement;
  const until = isDeferred === true ? " until another team has tried it" : "";
  const text = `the verdict on ${versionText(path, version)} is ${verdict}${until} (${describeEngines(engines)})`;
  if (armedMs === undefined) return text;
  if (lastGood === undefined) return `${text}; no earlier version is known to be good, so it cannot abort itself`;
  const rest = armedMs === 0 ? "" : ` for another ${formatDuration(armedMs)} of running engines`;
  return `${text}; the abort to ${versionText(path, lastGood)} is armed${rest}`;
}

/** The workloads that are not available on their cluster's version, one sentence for each. */
export function describeLaggards({ rows }: Pick<RolloutStatus, "rows">): string[] {
  return rows.flatMap(({ site, workloads = [] }) =>
    workloads.flatMap((each) =>
      each.state === "available" ? [] : `${site === undefined ? "" : `site ${site}: `}${describeWorkload(each)}`,
    ),
  );
}

/** Undefined unless the served version has changed in its store. */
export function describeOverwrite({
  path,
  serving,
  isOverwritten,
  warning,
  defect,
}: RolloutStatus): string | undefined {
  if (isOverwritten !== true || (defect ?? warning) !== undefined) return defect ?? warning;
  const version = serving === undefined ? "its version" : versionText(path, serving);
  return `${version} was overwritten after its rollout, so every site gets files that have passed no wave`;
}

/** Where a rejected version is still served or in use, one sentence for each. */
export function describeRejectedUses({ path, rows }: RolloutStatus): string[] {
  return rows.flatMap(({ site, serving, isRejected, outdated, reason }) => {
    const where = site === undefined ? "this cluster" : `site ${site}`;
    const uses = outdated.filter((use) => use.isRejected).map((use) => `in ${where}, ${describeUse(path, use)}`);
    if (!isRejected || serving === undefined) return uses;
    return [`${where} still serves the rejected ${versionText(path, serving)}${reason ? `: ${reason}` : ""}`, ...uses];
  });
}

/**
 * The cluster that a rollback still waits for, and why. The state of the whole rollout does not say that: the name may be
 * paused, another site may have failed, or the next version may be on its way.
 */
export function describeRollbackWait({ rows, next }: Pick<RolloutStatus, "rows" | "next">): string | undefined {
  const row = rows.find((each) =>
    each.state === "silent"
      ? each.isRejected || each.serving === undefined || each.next !== undefined
      : each.state === "loading" && (each.isRejected || next === undefined),
  );
  const at = ({ site }: RolloutRow): string => (site === undefined ? "" : `site ${site}: `);
  if (row !== undefined) return `${at(row)}${row.reason ?? "it is being loaded"}`;
  return rows.flatMap((each) =>
    (each.workloads ?? [])
      .filter(isCounted)
      .flatMap((workload) =>
        workload.state === "progressing" && workload.isBroken !== true
          ? `${at(each)}${describeWorkload(workload)}`
          : [],
      ),
  )[0];
}

/** Whether the cluster, or a workload there that counts, is not back yet. */
export function lacksRollback({ isRejected, workloads = [] }: Pick<RolloutRow, "isRejected" | "workloads">): boolean {
  const counted = workloads.filter(isCounted);
  return isRejected || counted.some(({ state, isBroken }) => state !== "available" && state !== "paused" && !isBroken);
}
