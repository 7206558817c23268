/** A second alias of a simulated Deployment, with `--auto-abort`. The real judge decides on its versions. */

import type { WorkloadReportRow } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import type { RolloutCore } from "./rollout-core.ts";

export const adapterAlias = "/adapter@prod" as Path;

export class Adapter {
  serving = 0;
  /** For each version, the oldest one of the model that it runs with. Infinity: it crashes every engine. */
  readonly #needs = [0];
  #previous = 0;

  needs(version: number): number {
    return this.#needs[version] ?? 0;
  }

  publish(needs: number): void {
    this.#previous = this.serving;
    this.serving = this.#needs.push(needs) - 1;
  }

  /** Returns whether that has rejected its version. */
  judge({ commit, engines }: WorkloadReportRow, core: RolloutCore): boolean {
    if (commit !== String(this.serving) || engines === undefined || this.serving === this.#previous) return false;
    if (core.judge({ engines, isPartial: false }).verdict !== "bad") return false;
    this.serving = this.#previous;
    return true;
  }
}
