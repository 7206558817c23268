/**
 * Eviction order: least recently read first, whole files only, and never a file that is in use. A model whose files are
 * all complete here may be READY on this worker, so its files are evicted together or not at all. The order is kept in
 * heaps, so a change or a victim costs O(log n). No I/O; space.ts applies the choice.
 */

import { IndexedHeap } from "../../base/indexed-heap.ts";
import { getOrCreate } from "../../base/maps.ts";
import type { Path } from "../../base/path.ts";
import { ModelMembership } from "./model-membership.ts";

export type EvictionState = {
  /** Breaks ties. */
  readonly id: string;
  readonly path: Path;
  /** The cache directory. */
  readonly directory: object;
  /** Space that evicting it frees. */
  readonly bytes: number;
  readonly lastAccessMs: number;
  readonly isComplete: boolean;
  /** Pinned, open, leased, or protected by a job or a fill. */
  readonly isInUse: boolean;
  /** It is evicted, or kept, without the other files at its model's path. */
  readonly isAlone: boolean;
  /** Only a few blocks were read, such as its header. Fragments are evicted before any model. */
  readonly isFragment: boolean;
};

/** The files that may be evicted. */
export type EvictionScope =
  | { readonly models: true }
  /** No complete file of a model, and no incomplete file that was read since `recentFromMs`. */
  | { readonly models: false; readonly recentFromMs: number };

type Entry<File> = { readonly file: File; readonly state: EvictionState; readonly group: Group<File> };

/** The files of one model, or all files without one. */
type Group<File> = {
  readonly model: Path | undefined;
  readonly entries: Set<Entry<File>>;
  readonly shares: Map<object, Share<File>>;
  incompleteCount: number;
  inUseCount: number;
  lastAccessMs: number;
};

/** The unused files of a group in one directory. */
type Share<File> = {
  readonly group: Group<File>;
  readonly queue: Queue<File>;
  readonly entries: IndexedHeap<Entry<File>>;
  bytes: number;
  /** The position of its next victim while it is in the queue. */
  next: Position;
};

/** The evictable files of one directory. */
type Queue<File> = {
  readonly shares: IndexedHeap<Share<File>>;
  bytes: number;
  /** Those that are no complete file of a model. */
  readonly others: IndexedHeap<Entry<File>>;
  otherBytes: number;
  readonly fragments: IndexedHeap<Entry<File>>;
};

type Position = Pick<EvictionState, "lastAccessMs" | "id">;

export class EvictionOrder<File> {
  readonly #stateOf: (file: File) => EvictionState | undefined;
  readonly #membership: ModelMembership<File>;
  readonly #entries = new Map<File, Entry<File>>();
  readonly #groups = new Map<Path | undefined, Group<File>>();
  readonly #queues = new Map<object, Queue<File>>();
  readonly #inUse = new Set<File>();
  /** Files whose entries are out of date. They are updated on demand, so that a cache hit costs next to nothing. */
  readonly #changed = new Set<File>();

  /** `stateOf` returns undefined for a file that has left the cache. */
  constructor(stateOf: (file: File) => EvictionState | undefined, hubRoot?: Path) {
    this.#stateOf = stateOf;
    this.#membership = new ModelMembership(hubRoot);
  }

  /** Call when a file was added or removed, or its state may have changed. */
  noteChange(file: File): void {
    this.#changed.add(file);
  }

  isInUse(file: File): boolean {
    return this.#inUse.has(file);
  }

  inUse(): ReadonlySet<File> {
    this.#update();
    return this.#inUse;
  }

  evictableBytes(directory: object): number {
    this.#update();
    return this.#queueOf(directory).bytes;
  }

  /** Whether a file that `choose` has just returned may be part of a READY model. */
  isOfModel(file: File): boolean {
    const entry = this.#entries.get(file);
    return entry !== undefined && isOfModel(entry);
  }

  /**
   * The files to evict to free `bytesNeeded` in the directory; undefined if not enough is evictable. Files in other
   * directories are evicted with their model, but free no space here.
   */
  choose(directory: object, bytesNeeded: number, scope: EvictionScope): readonly File[] | undefined {
    if (bytesNeeded <= 0) return [];
    this.#update();
    const queue = this.#queueOf(directory);
    if (bytesNeeded > (scope.models ? queue.bytes : queue.otherBytes)) return undefined;
    const chosen: Entry<File>[] = [];
    let freedBytes = 0;
    while (freedBytes < bytesNeeded) {
      const unit = nextUnit(queue, scope);
      if (unit.length === 0) break;
      for (const entry of unit) {
        this.#withdraw(entry);
        chosen.push(entry);
        if (entry.state.directory === directory) freedBytes += entry.state.bytes;
      }
    }
    for (const entry of chosen) this.#offer(entry);
    return freedBytes < bytesNeeded ? undefined : chosen.map(({ file }) => file);
  }

  #update(): void {
    if (this.#changed.size === 0) return;
    const states = new Map<File, EvictionState | undefined>();
    for (const file of this.#changed) {
      const before = this.#entries.get(file)?.state;
      const now = this.#stateOf(file);
      states.set(file, now);
      if (before?.path === now?.path) continue;
      if (before !== undefined) this.#membership.delete(file, before.path);
      if (now !== undefined) this.#membership.add(file, now.path);
    }
    this.#changed.clear();
    this.#membership.resolve((file) => states.set(file, this.#stateOf(file)));
    for (const [file, state] of states) {
      const entry = this.#entries.get(file);
      if (entry !== undefined) this.#delete(entry);
      if (state !== undefined) this.#add(file, state);
    }
  }

  #add(file: File, state: EvictionState): void {
    const model = state.isAlone || state.isFragment ? undefined : this.#membership.modelOf(state.path);
    const group = getOrCreate(this.#groups, model, (): Group<File> => {
      return { model, entries: new Set(), shares: new Map(), incompleteCount: 0, inUseCount: 0, lastAccessMs: 0 };
    });
    const entry = { file, state, group };
    this.#entries.set(file, entry);
    group.entries.add(entry);
    this.#changeGroup(group, () => {
      if (!state.isComplete) group.incompleteCount++;
      if (state.isInUse) group.inUseCount++;
      group.lastAccessMs = Math.max(group.lastAccessMs, state.lastAccessMs);
    });
    if (state.isInUse) this.#inUse.add(file);
    else this.#offer(entry);
  }

  #delete(entry: Entry<File>): void {
    const { file, state, group } = entry;
    if (state.isInUse) this.#inUse.delete(file);
    else this.#withdraw(entry);
    this.#changeGroup(group, () => {
      if (!state.isComplete) group.incompleteCount--;
      if (state.isInUse) group.inUseCount--;
    });
    this.#entries.delete(file);
    group.entries.delete(entry);
    if (group.entries.size === 0) this.#groups.delete(group.model);
  }

  /** Puts an unused file into the heaps. */
  #offer(entry: Entry<File>): void {
    const { state, group } = entry;
    const queue = this.#queueOf(state.directory);
    const share = getOrCreate(group.shares, state.directory, () => {
      return { group, queue, entries: new IndexedHeap<Entry<File>>(isEntryBefore), bytes: 0, next: state };
    });
    this.#changeGroup(group, () => {
      share.entries.add(entry);
      share.bytes += state.bytes;
    });
    if (isOfModel(entry)) return;
    queue.others.add(entry);
    queue.otherBytes += state.bytes;
    if (state.isFragment) queue.fragments.add(entry);
  }

  #withdraw(entry: Entry<File>): void {
    const { state, group } = entry;
    const share = group.shares.get(state.directory) as Share<File>;
    this.#changeGroup(group, () => {
      share.entries.delete(entry);
      share.bytes -= state.bytes;
    });
    if (share.queue.others.delete(entry)) share.queue.otherBytes -= state.bytes;
    share.queue.fragments.delete(entry);
  }

  /** Keeps the group's shares in their right positions in the queues. */
  #changeGroup(group: Group<File>, change: () => void): void {
    for (const share of group.shares.values()) if (share.queue.shares.delete(share)) share.queue.bytes -= share.bytes;
    change();
    const isWhole = isWholeModel(group);
    if (isWhole && group.inUseCount > 0) return;
    for (const share of group.shares.values()) {
      const first = share.entries.first?.state;
      if (first === undefined) continue;
      share.next = isWhole ? { lastAccessMs: group.lastAccessMs, id: first.id } : first;
      share.queue.shares.add(share);
      share.queue.bytes += share.bytes;
    }
  }

  #queueOf(directory: object): Queue<File> {
    return getOrCreate(this.#queues, directory, () => ({
      shares: new IndexedHeap<Share<File>>((a, b) => isBefore(a.next, b.next)),
      bytes: 0,
      others: new IndexedHeap<Entry<File>>(isEntryBefore),
      otherBytes: 0,
      fragments: new IndexedHeap<Entry<File>>(isEntryBefore),
    }));
  }
}

/** The files that are evicted next, together. Empty if there are none. */
function nextUnit<File>({ shares, others, fragments }: Queue<File>, scope: EvictionScope): readonly Entry<File>[] {
  const entry = scope.models ? shares.first?.entries.first : others.first;
  if (entry === undefined) return [];
  if (!scope.models) return entry.state.isComplete || entry.state.lastAccessMs < scope.recentFromMs ? [entry] : [];
  if (isOfModel(entry) && fragments.first !== undefined) return [fragments.first];
  return isWholeModel(entry.group) ? [...entry.group.entries] : [entry];
}

function isWholeModel<File>({ model, incompleteCount }: Group<File>): boolean {
  return model !== undefined && incompleteCount === 0;
}

/** A model with an incomplete file may still be READY for a selection of its files, or in an earlier commit. */
function isOfModel<File>({ group, state }: Entry<File>): boolean {
  return group.model !== undefined && state.isComplete;
}

function isEntryBefore<File>(a: Entry<File>, b: Entry<File>): boolean {
  return isBefore(a.state, b.state);
}

function isBefore(a: Position, b: Position): boolean {
  return a.lastAccessMs === b.lastAccessMs ? a.id < b.id : a.lastAccessMs < b.lastAccessMs;
}
