/** The result of the leader's last evaluation of each model: its decisions, their obstacles, and its demands. */

import type { FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { PathMap } from "../../base/path-index.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { DemandList, PolicyDemand } from "../replication/demand.ts";
import type { Decision } from "../rollout/decisions.ts";
import { newFirst } from "../rollout/demands.ts";
import type { Obstacle } from "../rollout/obstacles.ts";
import type { Terms } from "../state/term.ts";
import type { Readiness } from "./readiness.ts";

export type ModelReport = {
  readonly decisions: readonly Decision[];
  readonly obstacles: readonly Obstacle[];
  readonly demands: readonly PolicyDemand[];
  /** The demands that are unmet. */
  readonly open: readonly PolicyDemand[];
};

export type RolloutReportsDependencies = {
  readonly terms: Terms;
  readonly readiness: Readiness;
  readonly held: Pick<RetainedVersions, "isKnown">;
};

export const reportLimits = { evaluatedMax: 200 };

class TermState {
  readonly models = new PathMap<ModelReport>();
  /** Those with an obstacle or an unmet demand. */
  readonly unsettled = new Map<Path, ModelReport>();
  readonly demands = new ReverseIndex<Path, string>();
  /** The contents whose arrival or loss changes a model's verdict. */
  readonly contents = new ReverseIndex<Path, FileVersionId>();
  list: (DemandList & { readonly isComplete: boolean }) | undefined;
}

export class RolloutReports {
  readonly #deps: RolloutReportsDependencies;
  readonly #state: () => TermState;
  #onChange: (series: Path) => void = () => {};

  constructor(dependencies: RolloutReportsDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
  }

  /** Sets the only listener. */
  onChange(listener: (series: Path) => void): void {
    this.#onChange = listener;
  }

  /** Undefined: the model has ceased to matter. */
  record(series: Path, report: ModelReport | undefined): void {
    const state = this.#state();
    const { decisions = [], obstacles = [], demands = [], open = [] } = report ?? {};
    const before = state.models.get(series);
    state.models.set(series, report);
    if (report === undefined || obstacles.length + open.length === 0) state.unsettled.delete(series);
    else state.unsettled.set(series, report);
    state.demands.set(
      series,
      demands.map(({ name }) => name),
    );
    state.contents.set(series, decisions.flatMap(watchedContents));
    const hasEnded = before?.demands.some(({ name }) => !state.demands.has(name)) === true;
    if (hasEnded || open.length + (before?.open.length ?? 0) > 0) state.list = undefined;
    this.#onChange(series);
  }

  /** Whether this leader has evaluated every model. */
  get isComplete(): boolean {
    return this.#deps.held.isKnown;
  }

  /**
   * Whether a request about the whole cluster should use these reports, and evaluate only the models that are unsettled.
   * Evaluating all of them afresh would take seconds.
   */
  get isLarge(): boolean {
    return this.isComplete && this.#state().models.size > reportLimits.evaluatedMax;
  }

  get models(): PathMap<ModelReport>["paths"] {
    return this.#state().models.paths;
  }

  /** The outermost models at or below a path of which a caller sees anything. Undefined if evaluating the path costs little. */
  seenWithin(path: Path, access: Pick<Access, "policy" | "requesterOf">, context: RequestContext): Path[] | undefined {
    const caller = this.isLarge && access.policy.isOn ? access.requesterOf(context) : undefined;
    const within = caller === undefined || caller.may("read", path) ? [] : this.models.within(path);
    if (within.length <= reportLimits.evaluatedMax) return undefined;
    return within.filter((series) => caller?.sees(series) === true && this.models.outermost(series) === series);
  }

  of(series: Path): ModelReport | undefined {
    return this.#state().models.get(series);
  }

  /** About the models at or below a path. */
  decisionsWithin(path: Path): Decision[] {
    return this.#state()
      .models.within(path)
      .flatMap(({ decisions }) => decisions);
  }

  modelsDemanding(name: string): Iterable<Path> {
    return this.#state().demands.ownersOf(name);
  }

  modelsWith(id: FileVersionId): Iterable<Path> {
    return this.#state().contents.ownersOf(id);
  }

  obstaclesOf({ series, versions }: Decision): readonly Obstacle[] {
    return this.of(series)?.obstacles.filter(({ version }) => versions.includes(version)) ?? [];
  }

  get obstacles(): readonly Obstacle[] {
    return [...this.#state().unsettled.values()].flatMap(({ obstacles }) => obstacles);
  }

  get list(): DemandList {
    const [state, { isComplete }] = [this.#state(), this];
    if (state.list?.isComplete !== isComplete) {
      let open: readonly PolicyDemand[] | undefined;
      state.list = {
        // Most lists are replaced before anything is planned from them.
        get open() {
          open ??= newFirst([...state.unsettled.values()].flatMap((report) => report.open));
          return open;
        },
        isComplete,
        hasEnded: (name) => isComplete && !state.demands.has(name),
      };
    }
    return state.list;
  }

  /** The number of models that lack copies. */
  get belowTargetCount(): number {
    return new Set(this.list.open.map(({ path }) => path)).size;
  }

  /** The copies that policies and aliases want of up to `max` models, those that lack some first. */
  targets(max: number): { readonly path: Path; readonly wanted: number; readonly ready: () => number }[] {
    const open = new Set(this.list.open);
    const readyOf = (demand: PolicyDemand): number =>
      open.has(demand) ? Math.min(demand.copies, this.#deps.readiness.copiesFor(demand)) : demand.copies;
    const all = [...this.#state().models.values()].flatMap(({ demands }) => demands);
    const byPath = Map.groupBy(new Set([...open, ...all]), ({ path }) => path);
    return [...byPath].slice(0, max).map(([path, demands]) => ({
      path,
      wanted: demands.reduce((sum, { copies }) => sum + copies, 0),
      ready: () => demands.reduce((sum, demand) => sum + readyOf(demand), 0),
    }));
  }
}

/** An overwritten version exists only while workers have it. */
function watchedContents({ versions, wanted, held, leaving }: Decision): FileVersionId[] {
  const overwritten = versions.filter(({ isCurrent }) => !isCurrent);
  return [...new Set([...wanted, ...held, ...leaving, ...overwritten])].flatMap(({ files }) =>
    files.map(({ id }) => id),
  );
}
