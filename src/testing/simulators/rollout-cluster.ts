/** One cluster of the rollout simulator: its journal, its caches, and a workload. It gathers facts as the leader does. */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { noEngines } from "../../base/models/engine-counts.ts";
import { parseSpread } from "../../base/models/placement.ts";
import type { StoredPolicy } from "../../base/models/policies.ts";
import type { RolloutStatus } from "../../base/models/rollouts.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import type { WorkloadReportRow } from "../../base/models/workload-report.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import type { Place } from "../../base/place.ts";
import { aliasOf } from "../../master/policies/name-store.ts";
import type { Decision } from "../../master/rollout/decisions.ts";
import type { Evaluation } from "../../master/rollout/evaluation.ts";
import { eventsOf } from "../../master/rollout/events.ts";
import type { HomeFacts, RolloutFacts, SiteFacts } from "../../master/rollout/facts.ts";
import { emptyName, type NameState } from "../../master/rollout/state.ts";
import type { ModelVersions, Rule, Version } from "../../master/rollout/versions.ts";
import { SimulatedCaches } from "./rollout-caches.ts";
import type { RolloutCore } from "./rollout-core.ts";

export const series = "/m" as Path;
export const tickMs = 5000;
/** A workload replaces its pods in this many ticks, and misses its deadline after the second number. */
const startTicks = 2;
const deadlineTicks = 6;
/** As in a long series, only the newest versions and those that a name needs are visited. */
const visitedMax = 4;
const recordedMax = 50;

const patterns = [PathPattern.parse(series, rootPath)];
const spread = parseSpread("all");

export function versionOf(number: number): { readonly path: Path; readonly commit: string } {
  return { path: `${series}/v${number}` as Path, commit: String(number) };
}

/** 0 for none. */
export function numberOf(version: ModelVersion | undefined): number {
  return Number(version?.path.slice(series.length + 2) ?? 0);
}

export function ruleOf(policy: StoredPolicy): Rule {
  return { policy, patterns, spread };
}

/** What all clusters share. */
export type Surroundings = {
  readonly core: RolloutCore;
  nowMs: number;
  /** The versions in the store, oldest first. */
  readonly store: number[];
  /** The file of each version that was ever uploaded. */
  readonly files: Map<number, readonly FileDescriptor[]>;
  /** Versions on which engines crash. */
  readonly crashing: Set<number>;
};

export function upload({ store, files }: Surroundings, version: number, modifiedMs: number): void {
  const id = String(version);
  files.set(version, [{ id, path: `${series}/v${id}/model.safetensors`, modifiedMs } as FileDescriptor]);
  store.push(version);
}

export type Journal = {
  readonly names: ReadonlyMap<string, NameState>;
  /** When each published version became READY, or undefined. */
  readonly published: ReadonlyMap<number, number | undefined>;
};

export type ClusterOptions = {
  readonly name: string;
  readonly alias: string;
  readonly loadTicks: number;
  readonly capacity: number;
  readonly hasWorkload: boolean;
};

export abstract class SimulatedCluster {
  readonly name: string;
  readonly alias: string;
  readonly caches: SimulatedCaches;
  readonly world: Surroundings;
  journal: Journal = { names: new Map(), published: new Map() };
  restore: RolloutFacts["restore"];
  electionEndMs = 0;
  /** The version in its template and since when, and the one that its ready pods run. */
  readonly workload: { template: number; sinceMs: number; running: number } | undefined;
  /** The last report of a controller, in place of `workload`. */
  reported: { readonly rows: readonly WorkloadReportRow[]; readonly atMs: number } = { rows: [], atMs: 0 };
  /** Versions that cannot be loaded here. */
  readonly unloadable = new Set<number>();
  /** Of the last pass. */
  decisions: readonly Decision[] = [];
  readonly #freedMs = new Map<number, number>();
  #wanted: readonly number[] = [];
  #idleSinceMs = new Map<string, number>();

  constructor(world: Surroundings, { name, alias, loadTicks, capacity, hasWorkload }: ClusterOptions) {
    this.world = world;
    this.name = name;
    this.alias = alias;
    this.caches = new SimulatedCaches(loadTicks, capacity);
    this.workload = hasWorkload ? { template: 0, sinceMs: 0, running: 0 } : undefined;
  }

  abstract get rule(): Rule | undefined;
  /** The versions that the cluster has listed, oldest first. */
  protected abstract get listed(): readonly number[];
  protected abstract get links(): { readonly sites: SiteFacts; readonly home: HomeFacts };
  protected abstract isReachable(version: number): boolean;

  get state(): NameState {
    return this.stateOf(this.alias);
  }

  /** What a new reader of the alias gets. */
  get serving(): number {
    return numberOf(this.state.serving);
  }

  get isLeading(): boolean {
    return this.electionEndMs <= this.world.nowMs;
  }

  stateOf(name: string): NameState {
    return this.journal.names.get(name) ?? emptyName(series, name);
  }

  /** Returns the events that webhooks would get. */
  write(state: NameState): ReturnType<typeof eventsOf> {
    this.world.core.assertInvariants(state);
    const events = eventsOf(this.stateOf(state.name), state);
    this.journal = { ...this.journal, names: new Map(this.journal.names).set(state.name, state) };
    return events;
  }

  /** Only the journal survives. */
  elect(untilMs: number): void {
    for (const state of this.journal.names.values()) this.write(JSON.parse(JSON.stringify(state)) as NameState);
    const blank = { wantedPods: 0, readyPods: 0, otherPods: 0, state: "progressing" } as const;
    const rows = this.reported.rows.map(({ workload, model, alias }) => ({ workload, model, alias, ...blank }));
    this.reported = { rows, atMs: untilMs };
    this.electionEndMs = untilMs;
    this.#idleSinceMs.clear();
  }

  evaluate(): Evaluation {
    const { core } = this.world;
    const facts = this.#facts();
    const names = [...this.journal.names.values()];
    return new core.Evaluation(core.decideModel(this.#lines(names), names, facts), names, facts);
  }

  status(evaluation = this.evaluate()): RolloutStatus | undefined {
    const { names } = evaluation.of(series);
    const own = names.find(({ state }) => state.name === this.alias);
    return (
      own &&
      this.world.core.statusOf(
        own,
        names.map(({ state }) => state),
        evaluation.loads,
      )
    );
  }

  /** Applies verdicts until nothing is due. `onMove` sees each transition, and `onFree` each version that is freed. */
  pass(
    onMove: (before: NameState, after: NameState) => void,
    onFree: (version: number, newest: number) => void,
  ): Evaluation {
    const { core, nowMs } = this.world;
    let evaluation = this.evaluate();
    for (let round = 0; round < 4; round++) {
      const { unchecked, arrived, names } = evaluation.of(series);
      const before = this.journal;
      for (const version of unchecked) this.publish(numberOf(version));
      for (const { version } of arrived) this.publish(numberOf(version), nowMs);
      for (const { state, due } of names) {
        if (due === state || JSON.stringify(due) === JSON.stringify(state)) continue;
        onMove(state, due);
        this.write(due);
      }
      if (this.journal === before) break;
      evaluation = this.evaluate();
    }
    const { loads } = evaluation;
    const { names } = evaluation.of(series);
    this.decisions = loads.decisions;
    const held = this.#held();
    for (const { leaving, newest } of this.decisions) {
      for (const version of leaving.map(numberOf).filter((each) => !held.has(each) && this.caches.hasOnDisk(each))) {
        onFree(version, numberOf(this.state.next?.to ?? newest));
        this.caches.free(version);
        this.#freedMs.set(version, nowMs);
      }
    }
    const demands = [
      ...core.newFirst(this.decisions.flatMap((decision) => core.demandsOfPolicy(decision, loads))),
      ...names.flatMap(({ state }) => core.demandsOfName(state, loads)),
    ];
    this.#wanted = [...new Set(demands.map(numberOf))];
    const idle = names.flatMap(({ wait, ending }) =>
      [wait, ending].flatMap((each) => (each?.isIdle === true ? each.reason : [])),
    );
    this.#idleSinceMs = new Map(idle.map((reason) => [reason, this.#idleSinceMs.get(reason) ?? nowMs]));
    return evaluation;
  }

  /** Workers and pods go on without a leader. */
  work(): void {
    const { nowMs, crashing } = this.world;
    this.caches.load(
      this.#wanted,
      this.#held(),
      (version) => this.isReachable(version) && !this.unloadable.has(version),
    );
    const { workload, serving } = this;
    if (workload === undefined) return;
    if (workload.template !== serving) Object.assign(workload, { template: serving, sinceMs: nowMs });
    if (!crashing.has(serving) && nowMs - workload.sinceMs >= startTicks * tickMs) workload.running = serving;
  }

  /** Whether the workload is replacing its pods, and has yet to miss its deadline. */
  get isStartingPods(): boolean {
    const { template, running, sinceMs = 0 } = this.workload ?? {};
    return template !== running && this.world.nowMs - sinceMs < deadlineTicks * tickMs;
  }

  protected publish(version: number, readyMs = this.journal.published.get(version)): void {
    if (this.journal.published.has(version) && this.journal.published.get(version) === readyMs) return;
    this.journal = { ...this.journal, published: new Map(this.journal.published).set(version, readyMs) };
  }

  /** The version store forgets its oldest entries, and appends one that is published again. */
  protected record(version: number): void {
    if (this.#recorded().includes(version)) return;
    const published = new Map(this.journal.published);
    const readyMs = published.get(version);
    published.delete(version);
    this.journal = { ...this.journal, published: published.set(version, readyMs) };
  }

  #recorded(): number[] {
    return [...this.journal.published.keys()].slice(-recordedMax);
  }

  #held(): Set<number> {
    return new Set(this.decisions.flatMap(({ held }) => held.map(numberOf)));
  }

  #lines(names: readonly NameState[]): ModelVersions[] {
    const { rule, listed, journal, world } = this;
    const aliases = names.flatMap((state) => aliasOf(state) ?? []);
    const aliased = aliases.flatMap(({ target, next }) => [target, next].map(numberOf));
    const rollbacks = aliases.map((alias) => numberOf(versionBefore(alias)));
    const needed = [
      ...aliased,
      ...rollbacks,
      ...(this.links.home.model(series)?.policies.map(numberOf) ?? []),
      ...(this.links.home.model(series)?.good?.map(numberOf) ?? []),
      ...names.flatMap((state) => world.core.neededByRollout(state).map(numberOf)),
    ];
    const versions = listed
      .filter((number, i) => i >= listed.length - visitedMax || needed.includes(number))
      .map(
        (number): Version => ({
          ...versionOf(number),
          series,
          files: world.files.get(number) ?? [],
          isCurrent: true,
          publishedMs: journal.published.has(number) ? number : undefined,
          readyMs: journal.published.get(number),
          isAliased: aliased.includes(number),
          isRollback: rollbacks.includes(number),
        }),
      );
    const ofAliases = { series, governing: undefined, versions: versions.filter(({ isAliased }) => isAliased) };
    if (rule === undefined) return [ofAliases];
    const governed = { series, governing: { rule, rivals: [] }, versions };
    if (rule.policy.owner === undefined) return [governed];
    return [ofAliases, { ...governed, versions: versions.map((each) => ({ ...each, ownedPolicy: rule.policy.name })) }];
  }

  #facts(): RolloutFacts {
    const { caches, rule } = this;
    const { nowMs } = this.world;
    return {
      ...this.links,
      nowMs,
      rulesAbove: () => (rule === undefined ? [] : [rule]),
      restore: this.restore,
      entriesIn: (path) => (path === series || this.listed.includes(numberOf({ path })) ? 1 : undefined),
      filesOf: () => undefined,
      publishedOf: () => this.#recorded().map(versionOf),
      checkOf: () => ({ isInspected: true, failure: undefined }),
      selectionsOf: () => [],
      workers: () => caches.live.map((id) => ({ id: id as WorkerId, place: "here" as Place, labels: {} })),
      areAllWorkersLive: () => caches.live.length > 0,
      readyOn: ({ files }) => caches.readyOn(Number(files[0]?.id)) as WorkerId[],
      isLoading: () => false,
      progressOf: () => ({ bytesDone: 0, bytesTotal: 0, idleMs: 0 }),
      loadProblemOf: (version) => {
        if (caches.lacking.has(numberOf(version))) return { cause: "room", reason: "it does not fit" };
        return caches.failing.has(numberOf(version)) ? { cause: "load", reason: "it cannot be read" } : undefined;
      },
      lacksSpace: (version) => caches.lacking.has(numberOf(version)),
      wasJustFreed: (version) => nowMs - (this.#freedMs.get(numberOf(version)) ?? -Infinity) < 60_000,
      leasesOf: () => [],
      workloadsOf: () => this.#workloadRows(),
      errorOf: () => undefined,
      waitedMs: (_name, reason) => nowMs - (this.#idleSinceMs.get(reason) ?? nowMs),
    };
  }

  #workloadRows(): (WorkloadReportRow & { readonly ageMs: number })[] {
    const { rows, atMs } = this.reported;
    if (this.workload === undefined) return rows.map((row) => ({ ...row, ageMs: this.world.nowMs - atMs }));
    const { template, running } = this.workload;
    const row = {
      workload: `Deployment/ml/${this.name}`,
      model: series,
      alias: this.alias,
      commit: String(template),
      wantedPods: 1,
      ageMs: 0,
    };
    if (running === template)
      return [{ ...row, readyPods: 1, otherPods: 0, state: "available", engines: { ...noEngines, ready: 1 } }];
    const unready = { ...row, readyPods: 0, otherPods: 1 };
    return [
      this.isStartingPods
        ? { ...unready, state: "progressing", engines: { ...noEngines, starting: 1 } }
        : { ...unready, state: "failed", failure: "deadline", engines: { ...noEngines, failed: 1 } },
    ];
  }
}
