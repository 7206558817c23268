/** The shell around machine.ts. It does what each state asks for, and feeds the results back as events. */

import { present } from "../../../base/assert.ts";
import { HeadpondError, toHeadpondError } from "../../../base/errors.ts";
import { engineLimits, type PhaseTiming } from "../../../base/models/engine-report.ts";
import { reportedText } from "../../../base/status/site-reports.ts";
import { formatDuration } from "../../../base/units.ts";
import type { Context } from "../../core/context.ts";
import type { Launch } from "./engine-child.ts";
import type { EngineControl } from "./engine-control.ts";
import type { FollowedAlias, HeldVersion, Timed } from "./followed-alias.ts";
import {
  awaitedGrant,
  type Commits,
  type Event,
  initial,
  loadsOf,
  missing,
  obstacleOf,
  plannedRestart,
  refusalOf,
  type Started,
  type State,
  step,
} from "./machine.ts";
import { standingOf } from "./standing.ts";

type Parts = {
  readonly context: Context;
  readonly engine: EngineControl;
  /** In `rollout status`. */
  readonly name: string;
  readonly launchOf: (versions: readonly HeldVersion[]) => Launch;
};

type TimedPhase = PhaseTiming["phase"] | "test";

/** An engine whose drain takes longer lets another one be the first to test. */
const quickDrainMs = 5000;
/** How long requests wait after a drain, for a newer version or for the first engine's test. */
const drainedMsMax = 60_000;
const retryMs = 1000;
const backoffMsMax = 30_000;
/** An engine that has served for this long is not in a crash loop. */
const stableMs = 60_000;
/** A fetch that fails for this long stops the rollout. A worker's restart is shorter. */
const blockedMs = 60_000;
const overtakenFetchesToWarn = 3;
const lastReportMs = 2000;
const timedPhases: Partial<Record<State["phase"], TimedPhase>> = {
  testing: "test",
  starting: "start",
  attaching: "reload",
  draining: "drain",
  reloading: "reload",
  resuming: "resume",
  stopping: "stop",
};

export class Supervisor {
  readonly #parts: Parts;
  readonly #aliases: readonly FollowedAlias[];
  #state: State<HeldVersion>;
  readonly #held: Set<HeldVersion>;
  readonly #tasks = new Set<Promise<unknown>>();
  readonly #timings: PhaseTiming[] = [];
  /** Those of the running switch, for the log. */
  readonly #durationsMs = new Map<string, number>();
  readonly #ended = Promise.withResolvers<void>();
  #phase = new AbortController();
  #phaseBeganMs = 0;
  /** When the first of the state's `crashes` happened. */
  #firstCrashMs = 0;
  #fetching = new AbortController();
  #fetchProblem: { readonly message: string; readonly isBlocked: boolean } | undefined;
  /** Across versions, which may come more often than `blockedMs`. */
  #fetchesFailSinceMs: number | undefined;
  /** In a row: fetches that were working when their alias moved on. */
  #overtakenFetches = 0;
  /** Fires when there is something to report. */
  #changed = new AbortController();
  #exitCode = 0;

  constructor(parts: Parts, first: readonly HeldVersion[]) {
    this.#parts = parts;
    this.#aliases = first.map(({ alias }) => alias);
    this.#state = initial(first);
    this.#held = new Set(first);
  }

  /** Returns the engine's exit code, after it has released all versions. */
  async run(): Promise<number> {
    const { signal } = this.#parts.context;
    const ending = new AbortController();
    const onMove = (): void => this.#dispatch({ kind: "moved", wanted: this.#aliases.map(({ commit }) => commit) });
    const interrupt = (): void => this.#dispatch({ kind: "interrupted" });
    this.#enter(this.#state);
    signal.addEventListener("abort", interrupt);
    if (signal.aborted) interrupt();
    onMove();
    for (const [index, alias] of this.#aliases.entries()) {
      this.#track(alias.watch(onMove, ending.signal));
      this.#track(this.#keepReporting(index, ending.signal));
    }
    await this.#ended.promise;
    ending.abort();
    while (this.#tasks.size > 0) await Promise.all(this.#tasks);
    await Promise.all(Array.from(this.#held, ({ held }) => held.release()));
    return this.#exitCode;
  }

  #dispatch(event: Event<HeldVersion>): void {
    const before = this.#state;
    const state = step(before, event);
    this.#state = state;
    if (state.crashes === 1 && before.crashes !== 1) this.#firstCrashMs = this.#parts.context.clock.monotonicMs();
    if (state.next !== before.next && awaitedGrant(state) === "restart")
      this.#note(`waiting for a turn to restart on ${describe(state.next ?? [])}: ${plannedRestart(state)}`);
    const refusals = state.refusals.filter((each) => !before.refusals.includes(each));
    for (const { index, part, reason } of refusals) {
      const outcome = refusalOf(state, index, state.current[index]?.commit) ? "serves without it" : "keeps its version";
      this.#note(`${describe([part])} has failed, so the engine ${outcome}: ${reason}`);
    }
    if (state.phase !== before.phase) {
      const hasCrashed = event.kind === "exited" && before.phase !== "stopping";
      const hasFailed = event.kind === "failed" || event.kind === "unfit" || hasCrashed || refusals.length > 0;
      const phase = timedPhases[before.phase];
      if (phase !== undefined) this.#record(phase, this.#phaseBeganMs, hasFailed);
      const isOpen = phase === "resume" || (phase === "start" && state.started.lacksAdapters !== true);
      if (event.kind === "done" && isOpen && state.started.defect === undefined) this.#noteServing();
      this.#enter(before);
    }
    const wanted = missing(state);
    if (wanted?.join() !== missing(before)?.join()) {
      this.#countOvertaken(wanted !== undefined && missing(before) !== undefined && this.#fetchProblem === undefined);
      this.#fetching = renewed(this.#fetching);
      this.#fetchProblem = undefined;
      if (wanted === undefined) this.#fetchesFailSinceMs = undefined;
      else this.#track(this.#fetch(wanted, this.#fetching.signal));
    }
    this.#releaseUnused();
    this.#changed = renewed(this.#changed);
  }

  #countOvertaken(isOvertaken: boolean): void {
    this.#overtakenFetches = isOvertaken ? this.#overtakenFetches + 1 : 0;
    if (this.#overtakenFetches !== overtakenFetchesToWarn) return;
    const remedy = "let a policy move it, which waits for engines (`headpond policy set --alias`)";
    this.#note(`an alias moves faster than its versions load, so the engine keeps its version: ${remedy}`);
  }

  #enter(before: State<HeldVersion>): void {
    this.#phase = renewed(this.#phase);
    this.#phaseBeganMs = this.#parts.context.clock.monotonicMs();
    const { signal } = this.#phase;
    const what = timedPhases[this.#state.phase];
    const result = this.#work(before, signal).catch(
      (error: unknown) =>
        ({ kind: "failed", reason: `the ${what} failed: ${toHeadpondError(error).message}` }) as const,
    );
    this.#track(result.then((event) => event && !signal.aborted && this.#dispatch(event)));
  }

  async #work(before: State<HeldVersion>, signal: AbortSignal): Promise<Event<HeldVersion> | undefined> {
    const { engine, context } = this.#parts;
    const { phase, current, grant, reason, crashes, isEnding } = this.#state;
    switch (phase) {
      case "starting":
        return { kind: "done", started: await this.#start(signal) };
      case "serving":
        this.#dispatchAfter(stableMs, { kind: "done" });
        return {
          kind: "failed",
          reason: await engine.untilHung((is) => signal.aborted || this.#onSilence(is), signal),
        };
      case "draining": {
        this.#dispatchAfter(quickDrainMs, { kind: "overdue" });
        const isNeeded = (): boolean => (this.#state.next ?? missing(this.#state)) !== undefined;
        const onPaused = (): void => void (signal.aborted || this.#dispatch({ kind: "paused" }));
        return (await engine.switch.drain({ isNeeded, onPaused }, signal)) ? { kind: "done" } : { kind: "withdrawn" };
      }
      case "drained":
        if (this.#fetchProblem === undefined)
          await context.clock.sleep(Math.max(drainedMsMax, grant === "paused" ? engine.deadlineMs : 0), signal);
        break;
      case "testing": {
        const unfit = await engine.switch.test(present(current[0], "the model"), signal);
        return unfit === undefined ? { kind: "done" } : { kind: "unfit", reason: unfit };
      }
      case "attaching":
      case "reloading":
        return engine.switch.load(loadsOf(this.#state), phase === "attaching", signal);
      case "resuming":
        await engine.switch.resume(signal);
        break;
      case "stopping":
        if (!isEnding) this.#note(`restarting the engine on ${describe(current)}: ${reason}`);
        return (await engine.stop(!isEnding || before.phase !== "serving" || before.isOverdue))
          ? undefined
          : { kind: "exited", reason: "it had not started" };
      case "down":
        this.#note(`restarting the engine in ${formatDuration(backoffMs(crashes))}: ${reason}`);
        await context.clock.sleep(backoffMs(crashes), signal);
        break;
      case "ended":
        this.#ended.resolve();
    }
    return { kind: "done" };
  }

  async #start(signal: AbortSignal): Promise<Started> {
    const { engine, launchOf } = this.#parts;
    const { current, hasServed } = this.#state;
    this.#dispatchAfter(engine.deadlineMs, { kind: "overdue" });
    // The files may still be there. If not, the engine says so.
    await Promise.allSettled(current.map(({ held }) => held.restore(signal)));
    await engine.untilAddressIsFree(signal);
    signal.throwIfAborted();
    const loadsAdapters = engine.loadsAdapters && this.#state.started.adapterObstacle === undefined;
    const laterAdapters = loadsAdapters
      ? this.#aliases.flatMap(({ terms }) => terms.adapters.map(({ name }) => name))
      : [];
    const launch = { ...launchOf(current), laterAdapters };
    void engine.launch(launch).then(({ code, reason }) => {
      this.#exitCode = code;
      this.#dispatch({ kind: "exited", reason });
    });
    const launched = { suspected: current[0]?.structure && current[0].defect, lacksAdapters: laterAdapters.length > 0 };
    const started = await engine.untilReady(launch.models[0].commit, launched, signal);
    if (started.defect !== undefined) this.#note(`${describe(current)} has failed: ${started.defect}`);
    for (const { alias, structure } of hasServed ? [] : current) {
      const obstacle = structure === undefined ? started.adapterObstacle : obstacleOf(started, structure);
      if (obstacle) this.#note(`each new version of ${alias.terms.word} will restart the engine: ${obstacle}`);
    }
    return started;
  }

  /** Unless the phase ends first. */
  #dispatchAfter(delayMs: number, event: Event<HeldVersion>): void {
    const timer = this.#parts.context.clock.timer(delayMs, () => this.#dispatch(event));
    this.#phase.signal.addEventListener("abort", () => timer.clear());
  }

  #onSilence(isSilent: boolean): void {
    if (isSilent === this.#state.isOverdue) return;
    const restart = `it is restarted after ${formatDuration(this.#parts.engine.deadlineMs)} (--reload-timeout), unless another program's call is open`;
    this.#note(isSilent ? `the engine has stopped answering: ${restart}` : "the engine answers again");
    this.#dispatch({ kind: isSilent ? "overdue" : "answered" });
  }

  async #fetch(wanted: Commits, signal: AbortSignal): Promise<void> {
    const { clock } = this.#parts.context;
    const timed: Timed = async (phase, work) => {
      const beganMs = clock.monotonicMs();
      const [{ status }] = await Promise.allSettled([work]);
      if (!signal.aborted) this.#record(phase, beganMs, status === "rejected");
      return work;
    };
    const find = (alias: FollowedAlias, i: number): HeldVersion | undefined =>
      [...this.#state.current, ...this.#held].find((each) => each.alias === alias && each.commit === wanted[i]);
    // The event must not arrive within the dispatch that has started this.
    await Promise.resolve();
    for (let failures = 1; !signal.aborted; failures++) {
      try {
        for (const [i, alias] of this.#aliases.entries())
          if (find(alias, i) === undefined) this.#held.add(await alias.fetch(timed, signal));
        const parts = this.#aliases.flatMap((alias, i) => find(alias, i) ?? []);
        if (parts.length < wanted.length) throw new HeadpondError("unavailable", "the worker has leased another one");
        return this.#dispatch({ kind: "fetched", parts });
      } catch (error) {
        this.#releaseUnused();
        if (signal.aborted) return;
        const { message } = toHeadpondError(error);
        if (message !== this.#fetchProblem?.message) this.#note(`cannot fetch the next version yet: ${message}`);
        this.#fetchesFailSinceMs ??= clock.monotonicMs();
        // Only a further failure blocks it, because a retry that works can take hours.
        this.#fetchProblem = { message, isBlocked: clock.monotonicMs() - this.#fetchesFailSinceMs >= blockedMs };
        this.#changed = renewed(this.#changed);
        if (this.#state.phase === "drained") this.#dispatch({ kind: "done" });
        await clock.sleep(backoffMs(failures), signal).catch(() => {});
      }
    }
  }

  #releaseUnused(): void {
    const { current, next = [], previous = [] } = this.#state;
    const used = [...current, ...next, ...previous];
    const wanted = missing(this.#state) ?? [];
    for (const version of this.#held) {
      if (used.includes(version) || version.commit === wanted[this.#aliases.indexOf(version.alias)]) continue;
      this.#held.delete(version);
      this.#track(version.held.release());
    }
  }

  /** An engine that is shutting down leaves its rollouts at once, because it may be killed before it has finished. */
  async #keepReporting(index: number, signal: AbortSignal): Promise<void> {
    const { context, name } = this.#parts;
    const version = (): HeldVersion => {
      const { phase, current, next } = this.#state;
      const own = present(current[index], "a version of each alias");
      const tried = phase === "testing" ? next?.[index] : refusalOf(this.#state, index)?.part;
      return { ...own, label: (tried ?? own).label };
    };
    const news = () => ({ engine: name, commit: this.#state.wanted[index] ?? "", timings: this.#timings.splice(0) });
    let hasWarned = false;
    while (this.#state.phase !== "ended" && !this.#state.isEnding) {
      const changed = this.#changed.signal;
      const standing = this.#standing(index);
      let waitMs = retryMs;
      try {
        const call = { signal, timeoutMs: engineLimits.reportMs };
        const { isCounted, mayRestart, mayTest } = await version().alias.report(
          version(),
          { ...news(), standing },
          call,
        );
        hasWarned = false;
        if (!isCounted) await version().held.restore(changed);
        else if (standing.turn !== "wanted") waitMs = engineLimits.reportMs;
        else if (mayRestart) this.#dispatch({ kind: "granted" });
        else if (mayTest === true) this.#dispatch({ kind: "proven" });
      } catch (error) {
        if (!hasWarned && !changed.aborted)
          this.#note(`cannot report to the masters: ${toHeadpondError(error).message}`);
        hasWarned = true;
      }
      await context.clock.sleep(waitMs, changed).catch(() => {});
    }
    // Otherwise the leader notices the silence.
    await Promise.allSettled([version().alias.report(version(), news(), { timeoutMs: lastReportMs })]);
  }

  #standing(index: number): ReturnType<typeof standingOf> {
    const { context, engine } = this.#parts;
    let standing = standingOf(this.#state, index, context.clock.monotonicMs() - this.#firstCrashMs < engine.deadlineMs);
    // Rollouts do not wait for a paused engine, so it first fetches and checks their version.
    if (standing.state === "draining" && engine.switch.isPausedByOthers)
      standing = { ...standing, state: missing(this.#state) ? "fetching" : "paused" };
    if (standing.state === "fetching" && this.#fetchProblem !== undefined) {
      const { isBlocked, message } = this.#fetchProblem;
      return { ...standing, state: isBlocked ? "blocked" : "fetching", problem: reportedText(message) };
    }
    return standing;
  }

  #record(phase: TimedPhase, beganMs: number, hasFailed: boolean): void {
    const durationMs = Math.round(this.#parts.context.clock.monotonicMs() - beganMs);
    // Reports have no phase of its own for the test.
    if (this.#timings.length < engineLimits.timingsMax)
      this.#timings.push({ phase: phase === "test" ? "compare" : phase, durationMs, hasFailed });
    this.#durationsMs.set(phase, durationMs);
  }

  #noteServing(): void {
    const phases = Array.from(this.#durationsMs, ([phase, durationMs]) => `${phase} ${formatDuration(durationMs)}`);
    const served = this.#state.current.filter(({ commit }, i) => refusalOf(this.#state, i, commit) === undefined);
    this.#note(`serving ${describe(served) || "the base model"} (${phases.join(", ")})`);
    this.#durationsMs.clear();
  }

  #note(message: string): void {
    this.#parts.context.output.note(`headpond: ${message}`);
  }

  #track(task: Promise<unknown>): void {
    const tracked = task.finally(() => this.#tasks.delete(tracked));
    this.#tasks.add(tracked);
  }
}

function describe(versions: readonly HeldVersion[]): string {
  return versions.map(({ held, label }) => `${held.model.name} ${label}`).join(" and ");
}

function backoffMs(failures: number): number {
  return Math.min(backoffMsMax, retryMs * 2 ** (failures - 1));
}

function renewed(controller: AbortController): AbortController {
  controller.abort();
  return new AbortController();
}
