/** The result of the leader's last pass over the policies: its decisions, their obstacles, and the unmet demands. */

import type { Path } from "../../base/path.ts";
import type { PolicyDemand } from "../replication/demand.ts";
import type { Decision } from "../rollout/decisions.ts";
import type { Obstacle } from "../rollout/obstacles.ts";
import type { Terms } from "../state/term.ts";
import type { Readiness } from "./readiness.ts";

type LastPass = {
  readonly decisions: readonly Decision[];
  readonly obstacles: readonly Obstacle[];
  /** All demands, and those that were unmet. */
  readonly demands: { readonly all: readonly PolicyDemand[]; readonly open: readonly PolicyDemand[] };
};

export type RolloutReportsDependencies = { readonly terms: Terms; readonly readiness: Readiness };

export class RolloutReports {
  readonly #deps: RolloutReportsDependencies;
  readonly #state: () => LastPass;

  constructor(dependencies: RolloutReportsDependencies) {
    this.#state = dependencies.terms.local(() => ({ decisions: [], obstacles: [], demands: { all: [], open: [] } }));
    this.#deps = dependencies;
  }

  record(pass: LastPass): void {
    Object.assign(this.#state(), pass);
  }

  get decisions(): readonly Decision[] {
    return this.#state().decisions;
  }

  get obstacles(): readonly Obstacle[] {
    return this.#state().obstacles;
  }

  /** The number of models that lacked copies in the last pass. */
  get belowTargetCount(): number {
    return new Set(this.#state().demands.open.map(({ path }) => path)).size;
  }

  /** The copies that policies and aliases want of up to `max` models, those that lack some first. */
  targets(max: number): { readonly path: Path; readonly wanted: number; readonly ready: () => number }[] {
    const open = new Set(this.#state().demands.open);
    const readyOf = (demand: PolicyDemand): number => {
      const { files, within, copies } = demand;
      if (!open.has(demand)) return copies;
      return Math.min(
        copies,
        [...within].filter((id) => files.every((file) => this.#deps.readiness.isComplete(id, file))).length,
      );
    };
    const byPath = Map.groupBy(new Set([...open, ...this.#state().demands.all]), ({ path }) => path);
    return [...byPath].slice(0, max).map(([path, demands]) => ({
      path,
      wanted: demands.reduce((sum, { copies }) => sum + copies, 0),
      ready: () => demands.reduce((sum, demand) => sum + readyOf(demand), 0),
    }));
  }
}
