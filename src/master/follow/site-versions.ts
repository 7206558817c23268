/**
 * Keeps the part of a site's report that home's rollouts depend on: its versions, and its unsettled names. A model's rows
 * are read again when it was evaluated, leased or pinned. The others are refreshed in turn, with a small share of the time.
 */

import { compareText } from "../../base/compare.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { baseName, isWithin, type Path, parentPath, rootPath } from "../../base/path.ts";
import { PathIndex, PathMap } from "../../base/path-index.ts";
import { type ReportedVersion, siteReportLimits } from "../../base/status/site-reports.ts";
import type { Clock } from "../../io/clock.ts";
import { randomId } from "../../io/crypto/random-secret.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Models } from "../models/models.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { HomeMirror } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { neededByAlias } from "../policies/visited-versions.ts";
import type { Decision } from "../rollout/decisions.ts";
import { type OpenRollouts, openRollouts, reportedRollouts, reportedVersions } from "../rollout/site-report.ts";
import type { EventLog } from "../state/events.ts";
import { restAfter } from "../state/loop.ts";
import type { Terms } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { tagOf } from "./buckets.ts";

const { listedMax, versionsMax, pageBytesMax } = siteReportLimits;
/** The time of one update for models without a known change. */
const refreshMs = 10;
/** With more changed directories, all are read at once. */
const changedMax = 20_000;

export type SiteVersionsDependencies = {
  readonly terms: Terms;
  readonly mirror: HomeMirror;
  readonly rollouts: Pick<Rollouts, "earlier" | "reports" | "readiness" | "decider">;
  readonly aliases: Pick<AliasStore, "near" | "leadingTo">;
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly models: Pick<Models, "cached">;
  readonly events: Pick<EventLog, "onPlacement">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly clock: Clock;
};

class TermState {
  readonly id = randomId();
  /** By version directory. */
  readonly rows = new PathMap<readonly ReportedVersion[]>();
  rowCount = 0;
  /** Counts the changes of `rows`. */
  revision = 0;
  /** The paths whose rows differ from those that had the tag `baseTag`. */
  readonly unsent = new Set<Path>();
  baseTag = "";
  /** By model. */
  readonly open = new PathMap<OpenRollouts>();
  /** Undefined: all. */
  changed: Set<Path> | undefined;
  /** The paths that were leased or open at the last update. */
  inUse: ReadonlySet<Path> = new Set();
  /** Whether the last list that was sent had every row. */
  wasWhole = false;
  /** The rest of this round of refreshes, what it has cost, and the monotonic time of the next round. */
  stale: Path[] = [];
  roundCostMs = 0;
  roundMs = 0;
}

export class SiteVersions {
  readonly #deps: SiteVersionsDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: SiteVersionsDependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.terms.local(() => new TermState());
    dependencies.rollouts.reports.onChange((series) => this.#noteChange(series));
    dependencies.events.onPlacement((path) => this.#noteChange(path));
  }

  /** Before the list is truncated to `versionsMax`. */
  get count(): number {
    return this.#state().rowCount;
  }

  get tag(): string {
    const { id, revision } = this.#state();
    return tagOf([id, revision]);
  }

  /** Returns the unsettled names. They are of the same moment as their versions, and so cannot contradict them. */
  async update(signal: AbortSignal): Promise<ReturnType<typeof reportedRollouts>> {
    const { registry, rollouts, slices, clock } = this.#deps;
    const state = this.#state();
    const uses = [...registry.all()].flatMap(({ leases = [], shown = [] }) => [
      ...leases,
      ...shown.filter(({ inUse }) => inUse),
    ]);
    const inUse = new Set(uses.map(({ path }) => path as Path));
    for (const path of inUse.symmetricDifference(state.inUse)) this.#noteChange(path);
    const used = new PathIndex<Path>();
    for (const path of inUse) used.add(path, path);
    const changed = [...(state.changed ?? [rootPath])];
    Object.assign(state, { inUse, changed: new Set() });
    try {
      for (const path of new Set(changed.map((each) => this.#directoryOf(each)))) {
        await this.#read(path, used, signal);
        await slices.pauseIfDue();
      }
    } catch (error) {
      state.changed = undefined;
      throw error;
    }
    const beganMs = clock.monotonicMs();
    if (state.stale.length === 0 && beganMs >= state.roundMs) {
      const cached = (await this.#deps.models.cached()).map(({ path }) => path);
      const all = [...rollouts.reports.models.within(rootPath), ...state.rows.keys(), ...cached];
      state.stale = [...new Set(all.map((path) => this.#directoryOf(path)))];
      state.roundCostMs = 0;
      state.roundMs = beganMs;
    }
    const sliceEndMs = clock.monotonicMs() + refreshMs;
    while (state.stale.length > 0 && clock.monotonicMs() < sliceEndMs)
      await this.#read(state.stale.pop() as Path, used, signal);
    if (beganMs >= state.roundMs) {
      state.roundCostMs += clock.monotonicMs() - beganMs;
      if (state.stale.length === 0) state.roundMs = clock.monotonicMs() + restAfter(state.roundCostMs, "sweep");
    }
    return reportedRollouts([...state.open.values()]);
  }

  /** What a home that has the list with this tag lacks. */
  since(tagAtHome: string): Pick<RequestOf<MasterMethods["reportSite"]>, "versions" | "changes"> {
    const state = this.#state();
    const { rows, unsent, baseTag } = state;
    const paths = [...unsent];
    unsent.clear();
    state.baseTag = this.tag;
    if (tagAtHome === state.baseTag) return {};
    if (tagAtHome === baseTag && baseTag !== "" && state.wasWhole && state.rowCount <= versionsMax) {
      const versions = paths.flatMap((path) => rows.get(path) ?? []);
      const changes = { since: baseTag, versions, gone: paths.filter((path) => rows.get(path) === undefined) };
      if (Buffer.byteLength(JSON.stringify(changes)) <= pageBytesMax) return { changes };
    }
    state.wasWhole = state.rowCount <= versionsMax;
    const rank = ({ policy, isUnused }: ReportedVersion): number =>
      policy !== undefined ? 0 : isUnused === true ? 2 : 1;
    const all = [...rows.values()].flat().sort((a, b) => rank(a) - rank(b) || compareText(a.path, b.path));
    return { versions: all.slice(0, versionsMax) };
  }

  #noteChange(path: Path): void {
    const state = this.#state();
    if ((state.changed?.add(path).size ?? 0) > changedMax) state.changed = undefined;
  }

  #directoryOf(path: Path): Path {
    return this.#deps.rollouts.reports.models.outermost(path) ?? this.#state().rows.paths.outermost(path) ?? path;
  }

  async #read(directory: Path, inUse: PathIndex<Path>, signal: AbortSignal): Promise<void> {
    const { rollouts, models } = this.#deps;
    const state = this.#state();
    const cached = (await models.cached(directory)).filter(({ path }) => isWithin(path, directory));
    const decisions = rollouts.reports.decisionsWithin(directory);
    const evaluation = await rollouts.decider.evaluation(decisions, directory, signal);
    const { loads } = evaluation;
    const verdicts = await rollouts.decider.verdicts(evaluation, signal);
    const driven = verdicts.flatMap(({ names, policies }) =>
      policies.flatMap((policy) => reportedVersions(policy, names, loads)),
    );
    // An alias of another model may lead to the version too.
    for (const row of driven) row.aliases = [...new Set([...row.aliases, ...this.#aliasesOf(row)])].slice(0, listedMax);
    const used = this.#usedWithin(directory, decisions, inUse);
    const byPath = Map.groupBy([...driven, ...this.#others(driven, cached, used)], ({ path }) => path);
    for (const path of new Set([...state.rows.paths.within(directory), ...byPath.keys()])) {
      const [before, after] = [state.rows.get(path), byPath.get(path)];
      if (JSON.stringify(before) === JSON.stringify(after)) continue;
      state.rows.set(path, after);
      state.rowCount += (after?.length ?? 0) - (before?.length ?? 0);
      state.unsent.add(path);
      state.revision++;
    }
    const open = new Map(verdicts.map((verdict) => [verdict.series, openRollouts([verdict], loads)]));
    for (const series of new Set([...state.open.paths.within(directory), ...open.keys()])) {
      const own = open.get(series);
      state.open.set(series, own !== undefined && own.names.length + own.loading.length > 0 ? own : undefined);
    }
  }

  /** The models of home that its policies do not want here, and that are READY on a worker or needed. */
  #others(
    driven: readonly ReportedVersion[],
    cached: Awaited<ReturnType<Models["cached"]>>,
    used: ReadonlySet<Path>,
  ): ReportedVersion[] {
    const { rollouts, mirror } = this.#deps;
    const known = new Set(driven.map(({ path }) => path));
    const others = cached.flatMap(({ path, commit, files, subsets }): ReportedVersion[] => {
      if (known.has(path) || !mirror.covers(path)) return [];
      const readyWorkers = new Set([{ files }, ...subsets].flatMap((part) => rollouts.readiness.readyOn(part))).size;
      const isMain = mirror.model(parentPath(path) ?? path)?.main === baseName(path);
      // A policy may retain what this leader has yet to evaluate.
      const isUnused = rollouts.reports.isComplete && !used.has(path) && !isMain && !files.some(({ pinned }) => pinned);
      if (readyWorkers === 0 && isUnused) return [];
      return [
        {
          path,
          commit,
          state: "ready",
          readyWorkers,
          wantedWorkers: 0,
          aliases: this.#aliasesOf({ path, commit }),
          isUnused,
        },
      ];
    });
    for (const { path } of others) known.add(path);
    // Home must not prune what is needed here, least of all if no worker has a copy.
    const absent = { commit: "", state: "ready", readyWorkers: 0, wantedWorkers: 0, isUnused: false } as const;
    const needed = [...used].filter((path) => !known.has(path) && mirror.covers(path));
    return [...others, ...needed.map((path) => ({ path, ...absent, aliases: [] }))];
  }

  #usedWithin(directory: Path, decisions: readonly Decision[], inUse: PathIndex<Path>): Set<Path> {
    const ofAliases = this.#deps.aliases.near(directory).flatMap(neededByAlias);
    const held = decisions.flatMap((decision) => decision.held.map(({ path }) => path));
    return new Set([...ofAliases.filter((path) => isWithin(path, directory)), ...held, ...inUse.within(directory)]);
  }

  #aliasesOf(version: Pick<ReportedVersion, "path" | "commit">): string[] {
    return this.#deps.aliases
      .leadingTo(version.path)
      .slice(0, listedMax)
      .filter((alias) => (this.#deps.rollouts.earlier.servedBy(alias) ?? version.commit) === version.commit)
      .map(({ path }) => splitAlias(path).name);
  }
}
