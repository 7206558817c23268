/**
 * Decides how an engine gets to the version that its aliases name. No I/O or clock.
 *
 *     starting → serving → draining → reloading → resuming → serving
 *         ↑                    ↓ (a restart, or any failure)
 *         ├─────────────── stopping
 *         └─────────────── down (after a crash)
 *
 * The shell does the work of `phase`, fetches `missing`, and keeps `current` and `next` leased. It abandons the work of
 * a phase that has ended, so no event belongs to an earlier one.
 */

import type { EngineStanding } from "../../../base/models/engine-report.ts";
import { restartReason, type Structure } from "./structure.ts";

/** A leased version of the model, or of an adapter. */
export type Part = { readonly commit: string; readonly structure: Structure };
/** One for each followed alias. */
export type Commits = readonly string[];

export type Phase = "starting" | "serving" | "draining" | "reloading" | "resuming" | "stopping" | "down" | "ended";

export type State<P extends Part = Part> = {
  readonly phase: Phase;
  readonly wanted: Commits;
  /** What the engine has, is loading, or will start on. */
  readonly current: readonly P[];
  readonly next?: readonly P[] | undefined;
  /** What it served before `current`, if that worked. */
  readonly baseline?: Commits | undefined;
  /** Why this engine cannot reload any version. */
  readonly obstacle?: string | undefined;
  readonly hasTurn: boolean;
  readonly hasServed: boolean;
  /** In a row, on `current`. */
  readonly crashes: number;
  /** Its start has taken too long. */
  readonly isOverdue: boolean;
  readonly isEnding: boolean;
  /** Why it is being restarted. */
  readonly reason?: string | undefined;
};

export type Event<P extends Part = Part> =
  | { readonly kind: "moved"; readonly wanted: Commits }
  | { readonly kind: "fetched"; readonly parts: readonly P[] }
  /** The work of the phase has succeeded. For `serving`, the engine has stayed up. A start may find an obstacle. */
  | { readonly kind: "done"; readonly obstacle?: string | undefined }
  | { readonly kind: "failed"; readonly reason: string }
  /** All processes of the engine have ended. */
  | { readonly kind: "exited"; readonly reason: string }
  | { readonly kind: "granted" | "overdue" | "interrupted" };

/** An engine that has crashed this often in a row has failed. */
const crashesMax = 3;

export function initial<P extends Part>(current: readonly P[]): State<P> {
  const flags = { hasTurn: false, hasServed: false, isOverdue: false, isEnding: false };
  return { phase: "starting", wanted: commitsOf(current), current, crashes: 0, ...flags };
}

export function step<P extends Part>(state: State<P>, event: Event<P>): State<P> {
  return state.phase === "ended" ? state : advance(apply(state, event));
}

/** The versions to fetch. */
export function missing({ wanted, current, next, isEnding, phase }: State): Commits | undefined {
  return isEnding || phase === "ended" || has(current, wanted) || has(next, wanted) ? undefined : wanted;
}

/** Why `next` needs a restart, if it does. */
export function plannedRestart({ current, next, obstacle }: State): string | undefined {
  const reasons = next?.map((part, i) => {
    const before = current[i] ?? part;
    return before.commit === part.commit ? undefined : (obstacle ?? restartReason(before.structure, part.structure));
  });
  return reasons?.find((reason) => reason !== undefined);
}

/** How the engine fares on the alias with this index. */
export function standingOf(state: State, index: number): EngineStanding {
  const { current, wanted, baseline, hasTurn } = state;
  const isOnlyChange = baseline?.every((commit, i) => (commit !== current[i]?.commit) === (i === index)) === true;
  const isBehind = current[index]?.commit !== wanted[index];
  // The engines of the first alias share the turns.
  const turn = hasTurn ? "held" : index === 0 && isQueued(state) ? "wanted" : "none";
  return { state: progressOf(state, isBehind), isExcused: isBehind || !isOnlyChange, turn };
}

function progressOf(state: State, isBehind: boolean): EngineStanding["state"] {
  const { phase, next, crashes, isOverdue } = state;
  const waitsForStart = phase === "starting" && next !== undefined;
  if (isBehind && !waitsForStart) return phase === "draining" ? phase : isQueued(state) ? "queued" : "fetching";
  if (crashes >= crashesMax || isOverdue) return "failed";
  if (phase === "reloading" || phase === "resuming") return "reloading";
  return phase === "serving" || phase === "draining" ? "ready" : "starting";
}

function apply<P extends Part>(state: State<P>, event: Event<P>): State<P> {
  const { phase } = state;
  switch (event.kind) {
    case "moved":
      return { ...state, wanted: event.wanted };
    case "fetched":
      return has(event.parts, state.wanted) ? { ...state, next: event.parts } : state;
    case "granted":
      return isQueued(state) ? { ...state, hasTurn: true } : state;
    case "done":
      return finished(phase === "starting" ? { ...state, obstacle: event.obstacle } : state);
    case "overdue":
      return { ...state, isOverdue: true, reason: "it is not ready at its deadline" };
    case "failed":
      return { ...state, phase: "stopping", reason: event.reason };
    case "interrupted":
      return { ...state, isEnding: true, phase: phase === "down" ? "ended" : "stopping" };
    case "exited":
      if (state.isEnding) return { ...state, phase: "ended" };
      if (phase === "stopping") return { ...state, phase: "starting" };
      // Probably its command is wrong. Later, even the exit code 0 is a crash: vLLM has it after its core has died.
      if (!state.hasServed) return { ...state, phase: "ended" };
      return { ...state, phase: "down", crashes: state.crashes + 1, reason: event.reason };
  }
}

function finished<P extends Part>(state: State<P>): State<P> {
  switch (state.phase) {
    case "starting":
    case "resuming":
      return { ...state, phase: "serving", hasServed: true, hasTurn: false, isOverdue: false };
    case "serving":
      return { ...state, crashes: 0 };
    case "draining": {
      // An alias may have moved during the drain. The weights are still untouched.
      const reason = plannedRestart(state);
      if (state.next === undefined || (reason !== undefined && !state.hasTurn)) return { ...state, phase: "resuming" };
      return { ...adopted(state), phase: reason === undefined ? "reloading" : "stopping", reason };
    }
    case "reloading":
      return { ...state, phase: "resuming" };
    case "down":
      return { ...state, phase: "starting" };
    case "stopping":
    case "ended":
      return state;
  }
}

/** Begins the switch to `next`, if the phase allows it. */
function advance<P extends Part>(state: State<P>): State<P> {
  const { phase, next, wanted, baseline } = state;
  if (next === undefined) return state;
  // A version that its alias has left may have been rolled back, so it is never loaded.
  if (state.isEnding || !has(next, wanted) || has(state.current, wanted)) return { ...state, next: undefined };
  if (phase === "serving") return isQueued(state) ? state : { ...state, phase: "draining" };
  if (phase === "stopping") return adopted(state);
  // Not `starting`, which may be the phase that has just crashed. The shell acts only on a change.
  if (phase === "down") return { ...adopted(state), phase: "stopping" };
  // A slow start is not interrupted, or frequent versions would keep the engine from ever serving.
  const isHopeless = state.crashes > 0 || (state.isOverdue && state.hasServed) || has(next, baseline ?? []);
  if (phase !== "starting" || !isHopeless) return state;
  return { ...adopted(state), phase: "stopping", reason: "the alias has left the version that it was starting on" };
}

function adopted<P extends Part>(state: State<P>): State<P> {
  const { current, next = current, phase, crashes } = state;
  const baseline = phase === "draining" && crashes < crashesMax ? commitsOf(current) : undefined;
  return { ...state, current: next, next: undefined, baseline, crashes: 0, isOverdue: false };
}

function isQueued(state: State): boolean {
  return state.phase === "serving" && !state.hasTurn && plannedRestart(state) !== undefined;
}

function commitsOf(parts: readonly Part[]): Commits {
  return parts.map(({ commit }) => commit);
}

function has(parts: readonly Part[] | undefined, commits: Commits): boolean {
  return parts?.every(({ commit }, i) => commit === commits[i]) === true;
}
