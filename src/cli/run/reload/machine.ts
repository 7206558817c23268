/**
 * Decides how an engine gets to the version that its aliases name. No I/O or clock.
 *
 *                                      testing (once)
 *                                         ↕
 *     starting → serving → draining → drained → reloading → resuming → serving
 *         ↑                    ↓ (a restart, or any failure)
 *         ├─────────────── stopping
 *         └─────────────── down (after a crash)
 *
 * A start with adapters reaches `serving` through `attaching`, which loads them as `reloading` does, and `resuming`.
 *
 * The shell does the work of `phase`, fetches `missing`, and keeps `previous`, `current` and `next` leased. It abandons
 * the work of a phase that has ended, so no event belongs to an earlier one. standing.ts reports a state.
 */

import { crashesMax } from "../../../base/models/standings.ts";
import { obstacleOfRelease, restartReason, type Structure } from "./structure.ts";

/** A leased version of the model, or of an adapter, which has no structure: vLLM takes it or refuses it. */
export type Part = {
  readonly commit: string;
  readonly structure?: Structure | undefined;
  /** Why no engine should switch to it. */
  readonly defect?: string | undefined;
};
/** One for each followed alias. */
export type Commits = readonly string[];
/** A version that has failed, instead of which the engine keeps the previous one. If it is in `current`, the engine has none. */
export type Refusal<P extends Part = Part> = { readonly index: number; readonly part: P; readonly reason: string };
/** The engine takes the first of `choices` that works. */
export type Load<P extends Part> = { readonly index: number; readonly choices: readonly P[] };

/** What a start has found. */
export type Started = {
  /** Why the engine cannot reload its model, and why it cannot replace an adapter. */
  readonly obstacle?: string | undefined;
  readonly adapterObstacle?: string | undefined;
  /** Of vLLM. */
  readonly release?: string;
  /** Why its answers are useless. It then refuses all requests. */
  readonly defect?: string | undefined;
  /** It was started without the followed adapters, because one that vLLM refuses would end a start. */
  readonly lacksAdapters?: boolean;
};

export type Phase =
  | "starting"
  | "attaching"
  | "serving"
  | "draining"
  | "drained"
  | "testing"
  | "reloading"
  | "resuming"
  | "stopping"
  | "down"
  | "ended";

export type State<P extends Part = Part> = {
  readonly phase: Phase;
  readonly wanted: Commits;
  /** What the engine has, is loading, or will start on. */
  readonly current: readonly P[];
  readonly next?: readonly P[] | undefined;
  /** Only while it is reloading or attaching: what it can return to. */
  readonly previous?: readonly P[] | undefined;
  /** Each lasts until both its alias and the engine have left it, or the model's structure changes. */
  readonly refusals: readonly Refusal<P>[];
  /** What it served before `current`, if that worked. */
  readonly baseline?: Commits | undefined;
  readonly started: Started;
  /** The result of `testing`: a model that it reloads correctly, or why it reloads none. */
  readonly tested?: Structure | string | undefined;
  /**
   * `turn`: it may go down. `test`: it needs no turn for its test, which another engine has passed. `paused`: it needs
   * none at all. Rollouts have stopped waiting for it, so it must not serve its old version while it waits for one.
   */
  readonly grant?: "turn" | "test" | "paused" | undefined;
  readonly hasServed: boolean;
  /** In a row, on `current`. */
  readonly crashes: number;
  /** Its start has taken too long, or it has stopped answering. */
  readonly isOverdue: boolean;
  readonly isEnding: boolean;
  /** Why it is being restarted. */
  readonly reason?: string | undefined;
};

export type Event<P extends Part = Part> =
  | { readonly kind: "moved"; readonly wanted: Commits }
  | { readonly kind: "fetched"; readonly parts: readonly P[] }
  /** The work of the phase has ended. For `serving`, the engine has stayed up; for `drained`, it has waited long enough. */
  | { readonly kind: "done"; readonly started?: Started | undefined; readonly refusals?: readonly Refusal<P>[] }
  /** `unfit`: its test has shown that it reloads wrongly. `exited`: all of its processes have ended. */
  | { readonly kind: "failed" | "unfit" | "exited"; readonly reason: string; readonly refusals?: readonly Refusal<P>[] }
  /** Of a drain. `paused`: it waits for another program. `withdrawn`: it has ended without emptying the engine. */
  | { readonly kind: "paused" | "withdrawn" }
  /** `granted` and `proven` are the leader's replies. `answered` ends an `overdue` of a serving engine. */
  | { readonly kind: "granted" | "proven" | "overdue" | "answered" | "interrupted" };

export function initial<P extends Part>(current: readonly P[]): State<P> {
  const flags = { hasServed: false, isOverdue: false, isEnding: false };
  return { phase: "starting", wanted: commitsOf(current), current, refusals: [], started: {}, crashes: 0, ...flags };
}

export function step<P extends Part>(state: State<P>, event: Event<P>): State<P> {
  return state.phase === "ended" ? state : advance(apply(state, event));
}

/** The versions to fetch. */
export function missing(state: State): Commits | undefined {
  const { current, next, isEnding, phase } = state;
  const target = targetOf(state);
  return isEnding || phase === "ended" || has(current, target) || has(next, target) ? undefined : target;
}

/** The work of `reloading` and `attaching`. */
export function loadsOf<P extends Part>(state: State<P>): Load<P>[] {
  const { phase, current, previous = current } = state;
  return current.flatMap((part, index) => {
    const before = previous[index] ?? part;
    const isAbsent = phase === "attaching" && part.structure === undefined;
    const parts = before.commit !== part.commit ? [part, before] : isAbsent ? [part] : [];
    const choices = parts.filter(({ commit }) => refusalOf(state, index, commit) === undefined);
    return choices.length === 0 ? [] : { index, choices };
  });
}

export function refusalOf<P extends Part>(state: State<P>, index: number, commit = state.wanted[index]) {
  return state.refusals.find((each) => each.index === index && each.part.commit === commit);
}

/** Why this engine cannot reload a model of this structure, if it cannot. */
export function obstacleOf({ obstacle, release }: Started, structure: Structure): string | undefined {
  return obstacle ?? obstacleOfRelease(structure, release) ?? structure.obstacle;
}

/** Why `next` needs a restart, if it does. */
export function plannedRestart({ current, next, started, tested }: State): string | undefined {
  const reasons = next?.map(({ commit, structure }, i) => {
    if (commit === current[i]?.commit) return undefined;
    if (structure === undefined) return started.adapterObstacle;
    const obstacle =
      obstacleOf(started, structure) ?? started.defect ?? (typeof tested === "string" ? tested : undefined);
    return obstacle ?? restartReason(current[i]?.structure ?? structure, structure);
  });
  return reasons?.find((reason) => reason !== undefined);
}

/** Whether the engine has passed its test with a model like its current one. The model's alias is the first. */
export function isTested({ tested, current: [model] }: State): boolean {
  return typeof tested === "object" && model?.structure !== undefined && !restartReason(tested, model.structure);
}

/** What it waits for the leader to allow. A test that fails ends in a restart. */
export function awaitedGrant(state: State): "restart" | "test" | undefined {
  const { phase, grant, isOverdue } = state;
  if ((phase !== "serving" && phase !== "drained") || grant === "turn" || isOverdue) return undefined;
  // Turns keep engines in service, and these are not.
  if (grant === "paused" || state.started.defect !== undefined) return undefined;
  if (plannedRestart(state) !== undefined) return "restart";
  return needsTest(state) && grant === undefined ? "test" : undefined;
}

/** New adapters cannot repair a defective model, and would get the blame for it. */
export function awaitsSoundModel(state: State): boolean {
  const { phase, started, next } = state;
  return (
    (phase === "serving" || phase === "drained") &&
    started.defect !== undefined &&
    next !== undefined &&
    !changesModel(state)
  );
}

function apply<P extends Part>(state: State<P>, event: Event<P>): State<P> {
  const { phase } = state;
  switch (event.kind) {
    case "moved":
      return { ...state, wanted: event.wanted };
    case "fetched": {
      const { parts } = event;
      const refusals = parts.flatMap((part, index) =>
        part.defect === undefined || part.commit === state.current[index]?.commit
          ? []
          : { index, part, reason: part.defect },
      );
      return has(parts, targetOf(state))
        ? { ...state, next: parts, refusals: [...state.refusals, ...refusals] }
        : state;
    }
    case "granted":
      return awaitedGrant(state) === undefined ? state : { ...state, grant: "turn" };
    case "proven":
      return awaitedGrant(state) === "test" ? { ...state, grant: "test" } : state;
    case "done":
      return finished(state, event);
    case "overdue":
      // An idle engine should go first instead.
      if (phase === "draining")
        return state.grant === "turn" && !plannedRestart(state) ? { ...state, grant: undefined } : state;
      return {
        ...state,
        isOverdue: true,
        reason: phase === "serving" ? "it has stopped answering" : "it is not ready at its deadline",
      };
    case "paused":
      return { ...state, grant: "paused" };
    case "withdrawn":
      return { ...state, phase: "resuming" };
    case "answered":
      return { ...state, isOverdue: false };
    case "unfit":
      return { ...restarted(state), phase: "stopping", tested: event.reason, reason: event.reason };
    case "failed": {
      // Without a refusal, the next start may fail in the same way.
      const isCrash = (phase === "starting" || phase === "attaching") && event.refusals === undefined;
      return {
        ...abandoned(state, event.reason, event.refusals),
        phase: "stopping",
        crashes: state.crashes + Number(isCrash),
      };
    }
    case "interrupted":
      return { ...state, isEnding: true, phase: phase === "down" ? "ended" : "stopping" };
    case "exited":
      if (state.isEnding) return { ...state, phase: "ended" };
      if (phase === "stopping") return { ...state, phase: "starting" };
      // Probably its command is wrong. Later, even the exit code 0 is a crash: vLLM has it after its core has died.
      if (!state.hasServed) return { ...state, phase: "ended" };
      return { ...abandoned(state, event.reason), phase: "down", crashes: state.crashes + 1 };
  }
}

function finished<P extends Part>(
  state: State<P>,
  { started = state.started, refusals = [] }: Event<P> & { kind: "done" },
): State<P> {
  switch (state.phase) {
    case "starting":
    case "resuming": {
      if (state.phase === "starting" && started.lacksAdapters === true && started.defect === undefined)
        return attaching({ ...state, started });
      // A defective version goes no further than one that cannot start.
      const grant = started.defect !== undefined && state.grant === "turn" ? "turn" : undefined;
      return { ...state, phase: "serving", started, grant, hasServed: true, isOverdue: false };
    }
    case "serving":
      return { ...state, crashes: 0 };
    case "draining":
      return { ...state, phase: "drained" };
    case "testing":
      return { ...state, phase: "drained", tested: state.current[0]?.structure };
    case "drained":
    case "attaching":
    case "reloading":
      return { ...reverted(state, refusals), refusals: [...state.refusals, ...refusals], phase: "resuming" };
    case "down":
      return { ...state, phase: "starting" };
    case "stopping":
    case "ended":
      return state;
  }
}

/** It tries the newest adapters, unless they come with another model. */
function attaching<P extends Part>(state: State<P>): State<P> {
  const { current, next, started } = state;
  // The next start has them on its command line.
  if (started.adapterObstacle !== undefined) return { ...state, phase: "stopping", reason: started.adapterObstacle };
  return {
    ...(next === undefined || changesModel(state) ? state : adopted(state, next)),
    phase: "attaching",
    previous: current,
  };
}

/** Begins or continues the switch to `next`, if the phase allows it. */
function advance<P extends Part>(given: State<P>): State<P> {
  const refusals = given.refusals.filter(({ index, part }) =>
    [given.wanted[index], given.current[index]?.commit, given.previous?.[index]?.commit].includes(part.commit),
  );
  const target = targetOf({ ...given, refusals });
  // A version that its alias has left may have been rolled back, so it is never loaded.
  const next = given.isEnding || !has(given.next, target) || has(given.current, target) ? undefined : given.next;
  const state = { ...given, refusals, next };
  const { phase, baseline = [] } = state;
  if (phase === "drained") return afterDrain(state);
  if (next === undefined || awaitsSoundModel(state)) return state;
  if (phase === "serving") return awaitedGrant(state) || state.isOverdue ? state : { ...state, phase: "draining" };
  const starting = restarted(state);
  if (starting === state) return state;
  // Not `starting`, which may be the phase that has just crashed. The shell acts only on a change.
  if (phase === "stopping" || phase === "down") return { ...starting, phase: "stopping" };
  // A slow start is not interrupted, or frequent versions would keep the engine from ever serving.
  const isHopeless = state.crashes > 0 || (state.isOverdue && state.hasServed) || has(next, baseline);
  if (phase !== "starting" || !isHopeless) return state;
  return { ...starting, phase: "stopping", reason: "the alias has left the version that it was starting on" };
}

/** An alias may have moved during the drain. Another drain could take as long, so the engine waits for that version. */
function afterDrain<P extends Part>(state: State<P>): State<P> {
  const { current, next } = state;
  const awaited = awaitedGrant(state);
  if (awaited === "test" || missing(state) !== undefined) return state;
  if (awaited === "restart" || next === undefined || awaitsSoundModel(state)) return { ...state, phase: "resuming" };
  const reason = plannedRestart(state);
  if (reason !== undefined) return { ...restarted(state), phase: "stopping", reason };
  return needsTest(state)
    ? { ...state, phase: "testing" }
    : { ...adopted(state, next), phase: "reloading", previous: current };
}

/** The old adapters stay until `attaching`, which can return to them. */
function restarted<P extends Part>(state: State<P>): State<P> {
  const { current, next = current, started } = state;
  const takesAdapters = started.adapterObstacle !== undefined;
  const parts = next.map((part, i) => (takesAdapters || part.structure !== undefined ? part : (current[i] ?? part)));
  return has(parts, commitsOf(current)) ? state : adopted(state, parts);
}

function adopted<P extends Part>(state: State<P>, parts: readonly P[]): State<P> {
  const { current, next, phase, crashes, started } = state;
  const hasWorked =
    (phase === "drained" || phase === "testing") && crashes < crashesMax && started.defect === undefined;
  // The versions that are on trial stay so when further aliases join them.
  const tried = current.flatMap(({ commit }, i) => (commit === state.baseline?.[i] ? [] : commit === parts[i]?.commit));
  const continues = phase !== "drained" && phase !== "testing" && tried.length > 0 && tried.every(Boolean);
  const baseline = hasWorked ? commitsOf(current) : continues ? state.baseline : undefined;
  // An adapter may have been published before the model that it was trained for.
  const [from, to] = [current[0]?.structure, parts[0]?.structure];
  const isOtherModel = from && to && from !== to && restartReason(from, to) !== undefined;
  return {
    ...state,
    current: parts,
    next: has(next, commitsOf(parts)) ? undefined : next,
    refusals: isOtherModel ? [] : state.refusals,
    baseline,
    crashes: 0,
    isOverdue: false,
  };
}

/** After a failure, the engine starts with the adapters that it had. New ones are at fault if nothing else can be. */
function abandoned<P extends Part>(state: State<P>, reason: string, known?: readonly Refusal<P>[]): State<P> {
  const { current, previous = current } = state;
  const changed = current.flatMap((part, index) =>
    part.commit === previous[index]?.commit ? [] : { index, part, reason },
  );
  const adapters = changed.filter(({ part }) => part.structure === undefined);
  const refusals = known ?? (adapters.length < changed.length ? [] : adapters);
  // A silence ends with its process, whereas a start stays late.
  const isOverdue = state.isOverdue && state.phase !== "serving";
  return {
    ...reverted(state, [...adapters, ...refusals]),
    refusals: [...state.refusals, ...refusals],
    reason,
    isOverdue,
  };
}

function reverted<P extends Part>(state: State<P>, parts: readonly Refusal<P>[]): State<P> {
  const { current, previous = current } = state;
  const kept = current.map((part, i) => (parts.some(({ index }) => index === i) ? (previous[i] ?? part) : part));
  return { ...state, current: parts.length === 0 ? current : kept, previous: undefined };
}

function needsTest(state: State): boolean {
  return changesModel(state) && !isTested(state);
}

function changesModel(state: State): boolean {
  const [model] = state.next ?? [];
  return model?.structure !== undefined && model.commit !== state.current[0]?.commit;
}

/** What its aliases name, apart from what it has refused. */
function targetOf(state: State): Commits {
  return state.wanted.map((commit, i) => (refusalOf(state, i) ? (state.current[i]?.commit ?? commit) : commit));
}

function commitsOf(parts: readonly Part[]): Commits {
  return parts.map(({ commit }) => commit);
}

function has(parts: readonly Part[] | undefined, commits: Commits): boolean {
  return parts?.every(({ commit }, i) => commit === commits[i]) === true;
}
