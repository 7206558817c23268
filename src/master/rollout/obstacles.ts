/** Gives each version of a policy at most one obstacle. That of a version which a name waits for is the name's own wait. */

import { retryAdvice } from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { isTemporaryName } from "../../base/models/version-names.ts";
import { baseName } from "../../base/path.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import type { Decision } from "./decisions.ts";
import { isManual, isNewer } from "./holds.ts";
import { checkWait, loadWait, problemOf } from "./load-waits.ts";
import type { NameLoads } from "./name-loads.ts";
import { type NameState, pathOf } from "./state.ts";
import { modifiedMsOf } from "./version-order.ts";
import { stageOf, type Version } from "./versions.ts";
import { type Cause, meanings, type Step, type VersionCause } from "./waits.ts";

export type Problem = {
  readonly cause: VersionCause;
  readonly reason: string;
  /** Narrows a lack of room. */
  readonly code?: ProblemCode;
  /** The wait behind it. Absent for a version that no name is to move to. */
  readonly wait?: Cause["cause"];
  /** The name leads to the version, and the rollout has not ended. */
  readonly isFinishing?: boolean;
};
export type Obstacle = Problem & { readonly version: Version };

/** The most relevant first. `name`: the journaled state of the name that the policy drives, with its waits. */
export function obstaclesOf(decision: Decision, name: Step, loads: NameLoads): Obstacle[] {
  const { versions, latest, newest, candidate } = decision;
  const obstacles: Obstacle[] = [];
  const add = (version: Version | undefined, problem: (version: Version) => Problem | undefined): void => {
    const found = version !== undefined && !obstacles.some((each) => each.version === version) && problem(version);
    if (version !== undefined && found) obstacles.push({ version, ...found });
  };
  add(versions.at(-1), ({ waits, ignored }) =>
    waits !== undefined && ignored === undefined ? { cause: "incomplete", reason: waits } : undefined,
  );
  if (candidate !== latest) add(candidate, (version) => fromWait(checkWait(version, loads.facts)));
  const { ending } = name;
  if (ending !== undefined && isAwaited(name)) {
    const served = versions.find((each) => isSameVersion(each, ending.to, decision.series));
    add(served, () => ({ ...fromWait(ending), isFinishing: true }));
  }
  add(newest, (version) => ofNewest(decision, version, name, loads));
  if (latest !== newest) add(latest, (version) => ofLatest(version, newest, name));
  for (const kind of ["ambiguous", "stray"]) {
    const overlooked = versions.findLast((each) => each.ignored === kind && isOverlooked(each, newest, name.state));
    add(overlooked, ({ waits = "" }) => ({ cause: "name", reason: waits }));
  }
  return obstacles;
}

function fromWait({ cause, problem, reason, code }: Cause): Problem {
  return { cause: problem ?? meanings[cause].version, reason, wait: cause, ...(code && { code }) };
}

/** Without waves or `--wait-for-sites`, sites without workloads follow at their own pace, and report their own obstacles. */
function isAwaited({ state, ending }: Step): boolean {
  const { waves = [], waitForSitesMs } = state.finishing?.gates ?? {};
  if (ending?.cause === "workload-paused") return false;
  const isForWorkloads = ending?.detail !== undefined || ending?.cause === "workloads";
  return isForWorkloads || waves.length > 0 || waitForSitesMs !== undefined;
}

function ofNewest(decision: Decision, version: Version, { state, wait }: Step, loads: NameLoads): Problem | undefined {
  const { facts } = loads;
  const { serving, next, heldAt, history, series } = state;
  const own = isSameVersion(wait?.to, version, series) ? wait : undefined;
  if (stageOf(version) === "checking") return fromWait(checkWait(version, facts));
  const isAboutLoads = own === undefined || (["loading", "failed"].includes(own.cause) && own.problem !== "alias");
  if (!isAboutLoads) return fromWait(own);
  // Several policies may drive the name. Each version shows the load of its own.
  const view = { decision, version };
  if (version.readyMs === undefined && decision.governing?.rule.spread !== undefined)
    return fromWait(loadWait(loads.ofPolicy(view), facts));
  // An owner also needs to know why a worker that joined later lacks the version.
  const problem =
    version.ownedPolicy !== undefined || decision.overQuota?.has(version) === true ? problemOf(view, facts) : undefined;
  if (problem !== undefined) return problem;
  if (own !== undefined) return { cause: "progress", reason: own.reason, wait: own.cause };
  if (serving === undefined || isSameVersion(serving, version, series)) return undefined;
  if (wait?.problem === "alias") return fromWait(wait);
  if (next?.kind === "manual")
    return { cause: "held", reason: `${next.by} has chosen another version, which is being loaded` };
  if (heldAt === undefined || isNewer(version, heldAt, series)) return undefined;
  const by = history.findLast(isManual)?.by ?? "a user";
  return { cause: "held", reason: `${by} set the alias by hand, so it moves again only for a newer version` };
}

/** The newest complete version, if the policy is at another one. */
function ofLatest({ rejection }: Version, newest: Version | undefined, { state, wait }: Step): Problem {
  if (rejection !== undefined) {
    if (wait?.problem === "alias") return fromWait(wait);
    const what = rejection.isAbort === true ? "aborted its rollout" : "set the alias by hand and rejected this version";
    return {
      cause: "held",
      reason: `${rejection.by} ${what}, so the alias moves again only for a newer one; ${retryAdvice(pathOf(state))}`,
      wait: "rejected",
    };
  }
  const ahead = newest === undefined || newest.path === newest.series ? "an earlier commit" : baseName(newest.path);
  const reason = `it waits for the rollout of ${ahead}`;
  if (wait === undefined) return { cause: "progress", reason, wait: "queued" };
  if (meanings[wait.cause].version === "held")
    return { cause: "held", reason: `${reason}: ${wait.reason}`, wait: wait.cause };
  return {
    cause: "progress",
    reason: wait.cause === "promotion" ? `${reason}: ${wait.reason}` : reason,
    wait: "queued",
  };
}

/** Whether an ignored version may have been meant as the next one. Setting the alias by hand settles that. */
function isOverlooked(version: Version, newest: Version | undefined, { history }: NameState): boolean {
  if (version.isAliased || isTemporaryName(baseName(version.path))) return false;
  const modifiedMs = modifiedMsOf(version);
  if (version.ignored === "stray" && newest !== undefined && modifiedMs < modifiedMsOf(newest)) return false;
  return !history.some((step) => step.timeMs > modifiedMs && isManual(step));
}
