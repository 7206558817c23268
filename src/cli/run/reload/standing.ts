/** Says how an engine fares on one of its aliases, for the leader. Pure. */

import type { EngineStanding } from "../../../base/models/engine-report.ts";
import { crashesMax, standingIn } from "../../../base/models/standings.ts";
import { reportedText } from "../../../base/status/site-reports.ts";
import { awaitedGrant, awaitsSoundModel, isTested, missing, plannedRestart, refusalOf, type State } from "./machine.ts";

/** `hasTimeLeft`: less than its deadline has passed since the first of its `crashes`. */
export function standingOf(state: State, index: number, hasTimeLeft = false): EngineStanding {
  const { phase, current, wanted, baseline, grant, crashes, isOverdue, started } = state;
  // The engines of the first alias share the turns.
  const awaited = index === 0 ? awaitedGrant(state) : undefined;
  // Its test says nothing about a version that may have another structure.
  const isProof = index === 0 && isTested(state) && !missing(state) && !plannedRestart(state);
  const reload: EngineStanding["reload"] = awaited === "test" ? "untested" : isProof ? "tested" : undefined;
  const turns = { turn: grant === "turn" ? "held" : awaited ? "wanted" : "none", ...(reload && { reload }) } as const;
  const refusal = refusalOf(state, index);
  const isBehind = current[index]?.commit !== wanted[index];
  // An engine that has started on the refused version cannot tell whether an earlier one would work.
  if (refusal !== undefined)
    return { state: "failed", isExcused: !isBehind, ...turns, problem: reportedText(refusal.reason) };
  // It may only be busy, and it has answered on this version.
  const isSilent = phase === "serving" && isOverdue;
  const progress = isSilent || awaitsSoundModel(state) ? "failed" : progressOf(state, isBehind);
  const isTroubled = progress === "failed" || (progress === "starting" && crashes > 0);
  const problem = (phase === "serving" && !isSilent && started.defect) || state.reason;
  const standing = standingIn({
    previous: baseline === undefined ? "unknown" : "worked",
    hasLaterMove: baseline?.[index] === current[index]?.commit,
    isInconclusive: isBehind || isSilent,
  });
  // One that serves again keeps its count of crashes for a while.
  const mayRecover = (hasTimeLeft || phase === "serving") && !isOverdue && started.defect === undefined;
  return {
    state: progress,
    ...(progress === "failed" && mayRecover && { isEarly: true }),
    isExcused: standing !== "on-trial",
    ...turns,
    ...(isTroubled && problem !== undefined && { problem: reportedText(problem) }),
  };
}

function progressOf(state: State, isBehind: boolean): EngineStanding["state"] {
  const { phase, next, crashes, isOverdue, started } = state;
  const isLoading = phase === "testing" || phase === "reloading" || phase === "resuming";
  const waitsForStart = (phase === "starting" || phase === "attaching") && next !== undefined;
  if (isBehind && !waitsForStart) {
    if (isLoading) return "reloading";
    return phase === "draining" ? phase : awaitedGrant(state) ? "queued" : "fetching";
  }
  if (crashes >= crashesMax || isOverdue) return "failed";
  if (isLoading) return "reloading";
  if (phase !== "serving" && phase !== "draining" && phase !== "drained") return "starting";
  return started.defect === undefined ? "ready" : "failed";
}
