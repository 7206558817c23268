/** The verdicts on many models, from one set of decisions. Each model is evaluated at most once, when it is asked for. */

import type { Path } from "../../base/path.ts";
import type { Decision } from "./decisions.ts";
import { evaluate, type Verdict } from "./evaluate.ts";
import type { RolloutFacts } from "./facts.ts";
import { NameLoads } from "./name-loads.ts";
import type { Obstacle } from "./obstacles.ts";
import type { NameState } from "./state.ts";

export class Evaluation {
  readonly loads: NameLoads;
  readonly #names: ReadonlyMap<Path, readonly NameState[]>;
  readonly #verdicts = new Map<Path, Verdict>();

  constructor(
    decisions: readonly Decision[],
    names: readonly NameState[],
    facts: RolloutFacts,
    foreign: readonly Decision[] = [],
  ) {
    this.loads = new NameLoads(decisions, facts, foreign);
    this.#names = Map.groupBy(names, ({ series }) => series);
  }

  /** Those with a name or a decision. */
  get models(): Path[] {
    return [...new Set([...this.#names.keys(), ...this.loads.decisions.map(({ series }) => series)])];
  }

  of(series: Path): Verdict {
    return this.#verdicts.getOrInsertComputed(series, () =>
      evaluate(series, this.#names.get(series) ?? [], this.loads),
    );
  }

  obstaclesOf(decision: Decision): readonly Obstacle[] {
    return this.of(decision.series).policies.find((each) => each.decision === decision)?.obstacles ?? [];
  }
}
