/**
 * Evaluates the models in one directory (../rollout/), and applies the verdicts: it journals publications, READY states and
 * the moves of names, retains and frees versions, and records the demands for the replication manager. Every step derives
 * from the journal and the workers' caches, so a new leader resumes where the last one stopped.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Revisions } from "../models/revisions.ts";
import type { Decision } from "../rollout/decisions.ts";
import { demandsOfName, demandsOfPolicy } from "../rollout/demands.ts";
import type { Verdict } from "../rollout/evaluate.ts";
import type { NameLoads } from "../rollout/name-loads.ts";
import { type Rule, type Version, wantedFiles } from "../rollout/versions.ts";
import { never } from "../state/loop.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { AliasStore } from "./alias-store.ts";
import type { LoadProblems } from "./load-problems.ts";
import type { NameDriver } from "./name-driver.ts";
import type { PolicyDecider } from "./policy-decider.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { Publishing } from "./publishing.ts";
import type { Readiness } from "./readiness.ts";
import type { ReadyNotices } from "./ready-notices.ts";
import type { Retention, RetentionDependencies } from "./retention.ts";
import type { RolloutReports } from "./rollout-reports.ts";
import type { VersionStore } from "./version-store.ts";

const searchMs = 30_000;
/** The pause between evaluations while a served version is watched. Sites report as often. */
const watchMs = 5000;
const remembersMax = 100_000;
/** A version becomes READY, its name switches, and then nothing is left to do. What remains waits for another turn. */
const roundsMax = 3;

/** Home's description of its models for its sites. */
export type SiteOffers = {
  /** The directories that sites were invited to. */
  paths(): readonly Path[];
  /** Reads what sites must know of the models in a directory. They get it after `commit`. */
  prepare(directory: Path, decisions: readonly Decision[], signal: AbortSignal): Promise<PreparedOffers>;
  /** Every model in these directories has been prepared and committed since they became `paths`. */
  markComplete(paths: readonly Path[]): void;
};

export type PreparedOffers = { readonly models: readonly Path[]; commit(isAfterEvent: boolean): void };

export type ModelEvaluatorDependencies = Pick<RetentionDependencies, "terms" | "held" | "clock"> & {
  readonly retention: Retention;
  readonly policies: PolicyStore;
  readonly aliases: AliasStore;
  readonly versions: VersionStore;
  readonly decider: PolicyDecider;
  readonly driver: NameDriver;
  readonly publishing: Publishing;
  readonly ready: ReadyNotices;
  readonly readiness: Readiness;
  readonly problems: LoadProblems;
  readonly reports: RolloutReports;
  readonly offers: SiteOffers;
  /** Counts what a model's decisions protect toward the teams' quotas. */
  readonly chargeQuotas: (series: Path, decisions: readonly Decision[]) => void;
  readonly revisions: Pick<Revisions, "renew">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly proposer: Pick<Proposer, "nowMs">;
};

/** The loop's side of one evaluation. */
export type Turn = {
  readonly directory: Path;
  readonly isAfterEvent: boolean;
  readonly signal: AbortSignal;
  /** The state is about to be read, so earlier events need no further turn. */
  begin(): void;
  /** Whether a policy or a name of these models has changed since `begin`. */
  isOutdated(): boolean;
  /** For a wait on the journal, which is no cost. */
  waitFor<Result>(wait: () => Promise<Result>): Promise<Result>;
  /** The model needs another evaluation after this time, even without an event. */
  repeat(series: Path, afterMs: number): void;
};

export class ModelEvaluator {
  readonly #deps: ModelEvaluatorDependencies;
  readonly #searchedMs: () => BoundedMap<Path, number>;
  /** Per model: its commits when the older ones were last renewed. */
  readonly #renewedAt: () => BoundedMap<Path, string>;
  /** Since this master started. */
  readyCount = 0;

  constructor(dependencies: ModelEvaluatorDependencies) {
    this.#deps = dependencies;
    this.#searchedMs = dependencies.terms.local(() => new BoundedMap({ entriesMax: remembersMax }));
    this.#renewedAt = dependencies.terms.local(() => new BoundedMap({ entriesMax: remembersMax }));
  }

  /**
   * Returns the directory to evaluate instead, if there is no result yet: this one if its names keep changing, or that of a
   * model which extends beyond it.
   */
  async evaluate(turn: Turn): Promise<Path | undefined> {
    const { decider, offers } = this.#deps;
    const { directory, signal } = turn;
    for (let round = 1; round <= roundsMax; round++) {
      turn.begin();
      const decisions = await decider.decide(signal, { within: directory });
      const outer = decisions.find(({ series }) => !isWithin(series, directory));
      if (outer !== undefined) return outer.series;
      const evaluation = await decider.evaluation(decisions, directory, signal);
      if (turn.isOutdated()) continue;
      const verdicts = await decider.verdicts(evaluation, signal);
      const hasArrivals = await turn.waitFor(() => this.#apply(verdicts, evaluation.loads, signal));
      if (turn.isOutdated() || (hasArrivals && round < roundsMax)) continue;
      const offered = await offers.prepare(directory, decisions, signal);
      // A name that has moved must retain its new version before anything is freed.
      if (turn.isOutdated()) continue;
      signal.throwIfAborted();
      this.#conclude(turn, verdicts, evaluation.loads, offered);
      return undefined;
    }
    return directory;
  }

  /** Starts the checks of new versions, and journals what is due. Returns whether a version became READY. */
  async #apply(verdicts: readonly Verdict[], loads: NameLoads, signal: AbortSignal): Promise<boolean> {
    const { publishing, driver, slices } = this.#deps;
    for (const verdict of verdicts) {
      const { series, policies, unchecked, defective, arrived } = verdict;
      for (const { decision } of policies) {
        if (decision.versions.some(({ isCurrent }) => !isCurrent)) await this.#renewCommits(decision);
      }
      for (const version of defective) publishing.recheck(version, series, signal);
      if (verdict.names.some(hasGoneBack)) this.#lookForLost(series, signal);
      for (const version of unchecked) publishing.confirm(version, series, signal);
      for (const { decision, version } of arrived) await this.#markReady(version, decision.governing?.rule as Rule);
      await driver.apply(verdict, loads, signal);
      await slices.pauseIfDue();
    }
    return verdicts.some(({ arrived }) => arrived.length > 0);
  }

  /** A deleted version may be restored, which the mount's sync would find only minutes later. */
  #lookForLost(series: Path, signal: AbortSignal): void {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs - (this.#searchedMs().get(series) ?? -Infinity) < searchMs) return;
    this.#searchedMs().set(series, nowMs);
    // The next search follows soon, and the mount's health shows the failure.
    this.#deps.decider.poll(series, { maxAgeMs: searchMs / 2 }, signal).catch(() => {});
  }

  #conclude(turn: Turn, verdicts: readonly Verdict[], loads: NameLoads, offered: PreparedOffers): void {
    const { reports, retention, held, proposer } = this.#deps;
    const bySeries = new Map(verdicts.map((verdict) => [verdict.series, verdict]));
    const present = new Set([...bySeries.keys(), ...offered.models]);
    const models = [...new Set([...present, ...reports.models.within(turn.directory)])];
    for (const series of models) retention.hold(series, loads.ofModel(series));
    offered.commit(turn.isAfterEvent);
    for (const series of models) {
      const [verdict, decisions] = [bySeries.get(series), loads.ofModel(series)];
      const isLoading = this.#record(series, verdict, loads, present.has(series));
      // Until every model has been evaluated, another may retain the same content.
      const isFreeing = held.isKnown
        ? retention.free(series, decisions)
        : decisions.some(({ leaving }) => leaving.length > 0);
      if (verdict === undefined) continue;
      const nextMs = Math.min(...decisions.map(({ againMs = never }) => againMs)) - proposer.nowMs();
      const isWatching = verdict.names.some(({ due }) => (due.watch ?? due.doubt) !== undefined);
      if (isLoading || isFreeing || isWaiting(verdict)) turn.repeat(series, 0);
      else if (isWatching || nextMs < never) turn.repeat(series, Math.min(nextMs, isWatching ? watchMs : never));
    }
  }

  /** Returns whether a version lacks copies, or has yet to be marked READY. */
  #record(series: Path, verdict: Verdict | undefined, loads: NameLoads, isPresent: boolean): boolean {
    const { reports, readiness, problems, driver, chargeQuotas } = this.#deps;
    const { names = [], policies = [] } = verdict ?? {};
    const decisions = loads.ofModel(series);
    const demands = [
      ...decisions.flatMap((decision) => demandsOfPolicy(decision, loads)),
      ...names.flatMap(({ state }) => demandsOfName(state, loads)),
    ];
    const open = demands.filter((demand) => readiness.copiesFor(demand) < demand.copies);
    const before = reports.of(series)?.demands ?? [];
    const obstacles = policies.flatMap((each) => each.obstacles);
    chargeQuotas(series, decisions);
    reports.record(series, isPresent ? { decisions, obstacles, demands, open } : undefined);
    const isUnmet = (name: string): boolean =>
      [...reports.modelsDemanding(name)].some((each) => reports.of(each)?.open.some((demand) => demand.name === name));
    problems.forget([...before, ...demands].map(({ name }) => name).filter((name) => !isUnmet(name)));
    driver.recordWaits(series, names);
    return open.length > 0 || demands.some(({ isNew }) => isNew);
  }

  async #markReady(version: Version, { policy, spread }: Rule): Promise<void> {
    const { versions, ready, policies } = this.#deps;
    const { path, commit } = version;
    if (policy.owner === undefined) {
      if (spread !== undefined) await ready.announce({ path, commit, files: wantedFiles(version) });
      await versions.ready(version);
    } else {
      // The retained versions, and one for a rollback.
      const marksMax = (policy.keep ?? 1) + 1;
      const exists = (name: string): boolean => policies.get(name) !== undefined;
      await versions.readyFor(version, { policy: policy.name, marksMax, exists });
    }
    this.readyCount++;
    this.#deps.problems.onReady(version);
  }

  /** Only a directory's last few commits are stored, and reads during an upload can record one per file. */
  async #renewCommits({ series, versions, held }: Decision): Promise<void> {
    const now = versions.map(({ commit }) => commit).join();
    const overwritten = versions.filter((each) => !each.isCurrent && (each.isRollback === true || held.includes(each)));
    if (overwritten.length === 0 || this.#renewedAt().get(series) === now) return;
    for (const { path, commit } of overwritten) await this.#deps.revisions.renew(path, commit);
    // The core compares with these.
    for (const { heldAt } of this.#deps.aliases.of(series)) {
      if (heldAt?.path === series && heldAt.commit !== undefined)
        await this.#deps.revisions.renew(series, heldAt.commit);
    }
    this.#renewedAt().set(series, now);
  }
}

/** Whether a model may advance with time, with free space, or with a report of a site or a workload. */
function isWaiting({ names, policies, unchecked, defective, arrived }: Verdict): boolean {
  return (
    unchecked.length + defective.length + arrived.length > 0 ||
    policies.some(({ decision }) => decision.overQuota !== undefined) ||
    names.some(
      (name) =>
        hasGoneBack(name) ||
        name.due !== name.state ||
        name.state.finishing !== undefined ||
        (name.state.next !== undefined && name.state.pausedBy === undefined),
    )
  );
}

function hasGoneBack({ state }: Verdict["names"][number]): boolean {
  return state.notice?.isDefect === true;
}
