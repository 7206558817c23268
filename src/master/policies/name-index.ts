/** Finds the names that concern a path: those of its model, and those of other models that point into it. Pure. */

import { compareCodePoints } from "../../base/compare.ts";
import { mainName } from "../../base/models/aliases.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { PathIndex } from "../../base/path-index.ts";
import { isUnnamed, type NameState, neededByRollout } from "../rollout/state.ts";

export type Names<State extends NameState> = Omit<NameIndex<State>, "set">;

/** Lists have the aliases first, and are otherwise in the order of their paths. */
export class NameIndex<State extends NameState> {
  readonly #byPath = new Map<Path, Entry<State>>();
  readonly #byModel = new PathIndex<Entry<State>>();
  readonly #byForeign = new PathIndex<Entry<State>>();

  get models(): Pick<PathIndex<unknown>, "outermost" | "childrenOf"> {
    return this.#byModel;
  }

  /** Undefined removes the name. Returns its previous state. */
  set(path: Path, state: State | undefined): State | undefined {
    const before = this.#byPath.get(path);
    if (before !== undefined) {
      this.#byPath.delete(path);
      this.#byModel.delete(before.state.series, before);
      for (const each of foreignPaths(before.state)) this.#byForeign.delete(each, before);
    }
    if (state !== undefined) {
      const isAlias = state.serving !== undefined && state.name !== mainName && !isUnnamed(state);
      const entry = { state, order: `${isAlias ? 0 : 1}${path}` };
      this.#byPath.set(path, entry);
      this.#byModel.add(state.series, entry);
      for (const each of foreignPaths(state)) this.#byForeign.add(each, entry);
    }
    return before?.state;
  }

  of(series: Path): State[] {
    return inOrder(this.#byModel.at(series));
  }

  /** Of the models at or below a path. */
  within(path: Path): State[] {
    return inOrder(this.#byModel.within(path));
  }

  /** Those that point at, above or below a path from another model. */
  pointingNear(path: Path): State[] {
    return inOrder(this.#byForeign.near(path));
  }

  /** Those of the models at, above and below a path, and those that point there. */
  near(path: Path): State[] {
    return inOrder(new Set([...this.#byModel.near(path), ...this.#byForeign.near(path)]));
  }

  /** Those that may point at the path or above it. */
  above(path: Path): State[] {
    return inOrder(new Set([...this.#byModel.above(path), ...this.#byForeign.above(path)]));
  }

  touches(path: Path): boolean {
    return this.#byModel.touches(path) || this.#byForeign.touches(path);
  }

  /** The direct children of a path with a model that has names, or with a version that a name points to. */
  childrenOf(path: Path): Path[] {
    return [...this.#byModel.childrenOf(path), ...this.#byForeign.childrenOf(path)];
  }
}

type Entry<State> = { readonly state: State; readonly order: string };

/** The versions outside its own model that a name serves, needs or has served. */
export function foreignPaths(state: NameState): Path[] {
  const { series, serving, heldAt, history } = state;
  const versions = [serving, heldAt, ...neededByRollout(state), ...history.flatMap(({ from, to }) => [from, to])];
  return [...new Set(versions.flatMap((each) => (each === undefined || isWithin(each.path, series) ? [] : each.path)))];
}

function inOrder<State>(entries: Iterable<Entry<State>>): State[] {
  return [...entries].sort((a, b) => compareCodePoints(a.order, b.order)).map(({ state }) => state);
}
