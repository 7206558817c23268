/**
 * Records which paths each applied command has changed, so that a result about one directory stays valid while others
 * change. It is more exact than the events for watchers (events.ts): a sync names the entries, not their directory.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { type Path, parentPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { ChangeRing } from "./change-ring.ts";

/**
 * - `entry`: the path was created, removed or written, or has a new setting that its descendants inherit.
 * - `tree`: a directory has moved there or away, with its contents.
 * - `note`: an attribute or a document of the path has changed. Its descendants have not.
 */
export type ChangeKind = "entry" | "tree" | "note";
export type PathChange = { readonly kind: ChangeKind; readonly path: Path };

/** The log indexes of the last changes at or below a path, and of the last that concerns all of its descendants. */
type Marks = { within: number; inherited: number };

const keptMaxDefault = 65_536;

export class ChangedPaths {
  readonly #namespace: Pick<Namespace, "applied" | "find">;
  readonly #keptMax: number;
  #ring: ChangeRing;
  /** The ring has every change after this index. */
  #ringIndex = 0;
  /** Filled from the ring on demand, which keeps applying cheap. It has the changes in (`#floorIndex`, `#markedIndex`]. */
  readonly #marks = new BoundedMap<Path, Marks>({
    // Evicting a mark would hide a change, so `#mark` limits their number.
    entriesMax: Number.POSITIVE_INFINITY,
    isObsolete: (path) => this.#namespace.find(path) === undefined,
    onEvict: ({ within }) => (this.#removedIndex = Math.max(this.#removedIndex, within)),
  });
  /** Stands for the marks of all paths that no longer exist. A path that returns gets a new mark. */
  #removedIndex = 0;
  #floorIndex = 0;
  #markedIndex = 0;
  #contentsIndex = 0;

  constructor(namespace: Pick<Namespace, "applied" | "find">, keptMax = keptMaxDefault) {
    this.#namespace = namespace;
    this.#keptMax = keptMax;
    this.#ring = new ChangeRing(keptMax);
    this.#ringIndex = namespace.applied.index;
  }

  /** The index of the last applied command, to store beside a result. */
  get index(): number {
    return this.#namespace.applied.index;
  }

  /** The last command that may have given other content ids to files at any path. It has changed no names. */
  get contentsIndex(): number {
    return this.#contentsIndex;
  }

  /** Whether `path` and its descendants are as they were at log index `index`. */
  isUnchanged(path: Path, index: number): boolean {
    this.#mark();
    if (index < Math.max(this.#floorIndex, this.#contentsIndex) || index > this.index) return false;
    if (index < this.#removedIndex && this.#namespace.find(path) === undefined) return false;
    return (this.#marks.get(path)?.within ?? 0) <= index && this.#inheritedBy(path) <= index;
  }

  /** The last change of an ancestor that concerns all of its descendants. */
  #inheritedBy(path: Path): number {
    let index = 0;
    for (let at = parentPath(path); at !== undefined; at = parentPath(at))
      index = Math.max(index, this.#marks.get(at)?.inherited ?? 0);
    return index;
  }

  /** The changes after `index`, newest first. Undefined if they are no longer known. */
  since(index: number): PathChange[] | undefined {
    if (index < this.#ringIndex || index > this.index) return undefined;
    const changes: PathChange[] = [];
    this.#ring.forEachSince(index + 1, (path, kind) => changes.push({ path, kind: kind as ChangeKind }));
    return changes;
  }

  /** The state was replaced. */
  reset(): void {
    this.#ring = new ChangeRing(this.#keptMax);
    this.#ringIndex = this.index;
    this.#markedIndex = -1;
  }

  add(index: number, kind: ChangeKind, path: Path): void {
    this.#ringIndex = Math.max(this.#ringIndex, this.#ring.push(index, 0, kind, path, undefined, 0));
  }

  /** See `Applied.changedContents`. */
  addContents(index: number, extent: "some" | "all"): void {
    this.#contentsIndex = index;
    if (extent === "all") this.#ringIndex = index;
  }

  #mark(): void {
    const { index } = this;
    if (this.#markedIndex === index) return;
    if (this.#markedIndex < this.#ringIndex || this.#marks.size > 4 * this.#keptMax) {
      this.#marks.clear();
      this.#floorIndex = this.#markedIndex = Math.max(this.#markedIndex, this.#ringIndex);
    }
    this.#ring.forEachSince(this.#markedIndex + 1, (path, kind, changed) => {
      for (let at: Path | undefined = path; at !== undefined; at = parentPath(at)) {
        const marks = this.#marks.getOrInsertComputed(at, () => ({ within: 0, inherited: 0 }));
        if (at === path && kind !== "note") marks.inherited = Math.max(marks.inherited, changed);
        // A later change has marked the ancestors.
        if (marks.within >= changed) break;
        marks.within = changed;
      }
    });
    this.#markedIndex = index;
  }
}
