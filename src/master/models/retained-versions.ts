/**
 * The contents that policies and aliases retain, which count as pinned on workers. Reflects the leader's last evaluation
 * of each model. Until it has evaluated all of them the set is unknown, and no content may be treated as unretained.
 */

import type { FileVersionId } from "../../base/ids.ts";
import { areasOf, type PlacedWorker, type Spread } from "../../base/models/placement.ts";
import type { Path } from "../../base/path.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
import type { Terms } from "../state/term.ts";

/** The placements within which a model retains contents, by their text. It retains a content without any everywhere. */
type Placements = ReadonlyMap<FileVersionId, ReadonlyMap<string, Spread>>;

class TermState {
  /** By model, like the placements. */
  readonly ids = new ReverseIndex<Path, FileVersionId>();
  readonly placements = new Map<Path, Placements>();
  isKnown = false;
}

export class RetainedVersions {
  readonly #state: () => TermState;
  #onChange: (changed: readonly FileVersionId[] | undefined) => void = () => {};

  constructor(terms: Terms) {
    this.#state = terms.local(() => new TermState());
  }

  get isKnown(): boolean {
    return this.#state().isKnown;
  }

  has(id: FileVersionId): boolean {
    return this.#state().ids.has(id);
  }

  /** Sets the only listener. It gets the contents whose retention changed, or undefined when the set becomes known. */
  onChange(listener: (changed: readonly FileVersionId[] | undefined) => void): void {
    this.#onChange = listener;
  }

  isRetainedOn(id: FileVersionId, worker: PlacedWorker): boolean {
    const { ids, placements } = this.#state();
    for (const series of ids.ownersOf(id)) {
      const spreads = placements.get(series)?.get(id);
      if (spreads === undefined || [...spreads.values()].some((each) => areasOf(each, [worker]).length > 0))
        return true;
    }
    return false;
  }

  /** Replaces what one model retains. */
  set(series: Path, ids: readonly FileVersionId[], placements: Placements): void {
    const state = this.#state();
    const [before, placed] = [new Set(state.ids.keysOf(series)), state.placements.get(series)];
    const where = (all: Placements | undefined, id: FileVersionId): string =>
      [...(all?.get(id)?.keys() ?? [])].join(";");
    const changed = ids.filter((id) => !before.delete(id) || where(placed, id) !== where(placements, id));
    state.ids.set(series, ids);
    if (placements.size === 0) state.placements.delete(series);
    else state.placements.set(series, placements);
    if (state.isKnown && changed.length + before.size > 0) this.#onChange([...changed, ...before]);
  }

  /** Every model has been `set` in this term. */
  markKnown(): void {
    if (this.isKnown) return;
    this.#state().isKnown = true;
    this.#onChange(undefined);
  }
}
