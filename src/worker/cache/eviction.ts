/**
 * Eviction order: the least recently used version first, whole files only, and never a file that is in use. A version
 * is the holds (holds.ts) below one model's directory. If its files are all complete here, it may be READY on this
 * worker, so it is dropped whole or not at all. A file is evicted only when all its holds are dropped. The order is kept
 * in heaps, so a change or a victim costs O(log n). No I/O; space.ts applies the choice.
 */

import { assert } from "../../base/assert.ts";
import { IndexedHeap } from "../../base/indexed-heap.ts";
import type { Path } from "../../base/path.ts";
import { ModelMembership } from "./model-membership.ts";

export type EvictionState = {
  /** Breaks ties. */
  readonly id: string;
  readonly path: Path;
  /** The cache directory. */
  readonly directory: object;
  /** The same for all holds of a file. */
  readonly content: unknown;
  /** On a file's latest hold: the space that evicting the file frees, and the number of its holds. Otherwise 0. */
  readonly bytes: number;
  readonly holdCount: number;
  readonly lastAccessMs: number;
  /** Like `lastAccessMs`, which is no time for a hold that is in use without a reader. */
  readonly usedMs: number;
  readonly isComplete: boolean;
  /** Pinned, open, leased, or protected by a job or a fill. */
  readonly isInUse: boolean;
  /** In use by a reader, which will want the rest of its version too. */
  readonly keepsVersion: boolean;
  /** Of an earlier commit of a model that is overwritten in place. */
  readonly isReplaced: boolean;
  /** It is evicted without the other files at its model's path. */
  readonly isAlone: boolean;
  /** Only a few blocks were read, such as its header. Fragments are evicted before any model. */
  readonly isFragment: boolean;
};

/** The files that may be evicted. */
export type EvictionScope =
  | { readonly models: true }
  /** No complete file of a model, and no incomplete file that was read since `recentFromMs`. */
  | { readonly models: false; readonly recentFromMs: number };

export type Eviction<Hold> = {
  /** The latest hold of each file to evict. */
  readonly victims: readonly Hold[];
  /** All holds of the versions that are evicted, also those on files that stay. */
  readonly dropped: readonly Hold[];
};

/** Stands for the model of all replaced holds. Each is dropped by itself, so the present commit stays whole. */
const earlierCommits = "" as Path;

type Entry<Hold> = { readonly hold: Hold; readonly state: EvictionState; readonly group: Group<Hold> };

/** The holds of one version, or all holds outside a model. */
type Group<Hold> = {
  readonly model: Path | undefined;
  readonly entries: Set<Entry<Hold>>;
  readonly shares: Map<object, Share<Hold>>;
  incompleteCount: number;
  readCount: number;
  lastAccessMs: number;
  /** The latest `usedMs` of its entries. Undefined after a change. */
  usedMs?: number | undefined;
};

/** The unused holds of a group in one directory. */
type Share<Hold> = {
  readonly group: Group<Hold>;
  readonly queue: Queue<Hold>;
  readonly entries: IndexedHeap<Entry<Hold>>;
  bytes: number;
  /** The position of its next victim while it is in the queue. */
  next: Position;
};

/** The unused holds of one directory. */
type Queue<Hold> = {
  readonly shares: IndexedHeap<Share<Hold>>;
  bytes: number;
  /** Those that are no complete file of a model. */
  readonly others: IndexedHeap<Entry<Hold>>;
  otherBytes: number;
  readonly fragments: IndexedHeap<Entry<Hold>>;
};

type Position = Pick<EvictionState, "lastAccessMs" | "id">;

export class EvictionOrder<Hold> {
  readonly #stateOf: (hold: Hold) => EvictionState | undefined;
  readonly #membership: ModelMembership<Hold>;
  readonly #entries = new Map<Hold, Entry<Hold>>();
  readonly #groups = new Map<Path | undefined, Group<Hold>>();
  readonly #queues = new Map<object, Queue<Hold>>();
  readonly #inUse = new Set<Hold>();
  /** Holds whose entries are out of date. They are updated on demand, so that a cache hit costs next to nothing. */
  readonly #changed = new Set<Hold>();

  /** `stateOf` returns undefined for a hold that no longer exists. */
  constructor(stateOf: (hold: Hold) => EvictionState | undefined, hubRoot?: Path) {
    this.#stateOf = stateOf;
    this.#membership = new ModelMembership(hubRoot);
  }

  /** Call when a hold was added or removed, or its state may have changed. */
  noteChange(hold: Hold): void {
    this.#changed.add(hold);
  }

  isInUse(hold: Hold): boolean {
    return this.#inUse.has(hold);
  }

  inUse(): ReadonlySet<Hold> {
    this.#update();
    return this.#inUse;
  }

  /** When each model was last used. */
  lastUses(): Map<string, number> {
    this.#update();
    const uses = new Map<string, number>();
    for (const [model, group] of this.#groups) {
      if (model === undefined || model === earlierCommits) continue;
      group.usedMs ??= group.entries.values().reduce((latest, { state }) => Math.max(latest, state.usedMs), -Infinity);
      uses.set(model, group.usedMs);
    }
    return uses;
  }

  /** An upper bound: it includes the files that a version with a reader shares with a more recent one. */
  evictableBytes(directory: object): number {
    this.#update();
    return this.#queueOf(directory).bytes;
  }

  /** Whether the file may be part of a READY model. */
  isOfModel(hold: Hold): boolean {
    this.#update();
    const entry = this.#entries.get(hold);
    return entry !== undefined && isOfModel(entry);
  }

  /**
   * The files to evict to free `bytesNeeded` in the directory; undefined if not enough is evictable. Files in other
   * directories are evicted with their model, but free no space here.
   */
  choose(directory: object, bytesNeeded: number, scope: EvictionScope): Eviction<Hold> | undefined {
    if (bytesNeeded <= 0) return { victims: [], dropped: [] };
    this.#update();
    const queue = this.#queueOf(directory);
    if (bytesNeeded > (scope.models ? queue.bytes : queue.otherBytes)) return undefined;
    const units: (readonly Entry<Hold>[])[] = [];
    const all = new Unheld<Hold>();
    while (all.bytesIn(directory) < bytesNeeded) {
      const unit = nextUnit(queue, scope);
      if (unit.length === 0) break;
      units.push(unit);
      for (const entry of unit) if (!entry.state.isInUse) this.#withdraw(entry);
      all.drop(unit);
    }
    for (const entry of units.flat()) if (!entry.state.isInUse) this.#offer(entry);
    if (all.bytesIn(directory) < bytesNeeded) return undefined;
    // A version that has only a shared file here must not lose its weights in other directories for nothing.
    const isInVain = (unit: readonly Entry<Hold>[]): boolean => {
      const lost = unit.filter(({ state }) => all.files.has(state.content));
      return lost.length > 0 && lost.every(({ state }) => state.directory !== directory);
    };
    const dropped = units.filter((unit) => !isInVain(unit)).flat();
    const { files } = new Unheld<Hold>().drop(dropped);
    return { victims: [...files.values()], dropped: dropped.map(({ hold }) => hold) };
  }

  #update(): void {
    if (this.#changed.size === 0) return;
    const states = new Map<Hold, EvictionState | undefined>();
    for (const hold of this.#changed) {
      const before = this.#entries.get(hold)?.state;
      const now = this.#stateOf(hold);
      states.set(hold, now);
      if (before?.path === now?.path) continue;
      if (before !== undefined) this.#membership.delete(hold, before.path);
      if (now !== undefined) this.#membership.add(hold, now.path);
    }
    this.#changed.clear();
    this.#membership.resolve((hold) => states.set(hold, this.#stateOf(hold)));
    for (const [hold, state] of states) {
      const entry = this.#entries.get(hold);
      if (entry !== undefined) this.#delete(entry);
      if (state !== undefined) this.#add(hold, state);
    }
  }

  #add(hold: Hold, state: EvictionState): void {
    const root = state.isAlone || state.isFragment ? undefined : this.#membership.modelOf(state.path);
    const model = root !== undefined && state.isReplaced ? earlierCommits : root;
    const group = this.#groups.getOrInsertComputed(model, (): Group<Hold> => {
      return {
        model,
        entries: new Set(),
        shares: new Map(),
        incompleteCount: 0,
        readCount: 0,
        lastAccessMs: -Infinity,
      };
    });
    const entry = { hold, state, group };
    this.#entries.set(hold, entry);
    group.entries.add(entry);
    this.#changeGroup(group, () => {
      if (!state.isComplete) group.incompleteCount++;
      if (state.keepsVersion) group.readCount++;
      group.lastAccessMs = Math.max(group.lastAccessMs, state.lastAccessMs);
    });
    if (state.isInUse) this.#inUse.add(hold);
    else this.#offer(entry);
  }

  #delete(entry: Entry<Hold>): void {
    const { hold, state, group } = entry;
    if (state.isInUse) this.#inUse.delete(hold);
    else this.#withdraw(entry);
    this.#changeGroup(group, () => {
      if (!state.isComplete) group.incompleteCount--;
      if (state.keepsVersion) group.readCount--;
    });
    this.#entries.delete(hold);
    group.entries.delete(entry);
    if (group.entries.size === 0) this.#groups.delete(group.model);
  }

  /** Puts an unused hold into the heaps. */
  #offer(entry: Entry<Hold>): void {
    const { state, group } = entry;
    const queue = this.#queueOf(state.directory);
    const share = group.shares.getOrInsertComputed(state.directory, () => {
      return { group, queue, entries: new IndexedHeap<Entry<Hold>>(isEntryBefore), bytes: 0, next: state };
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

  #withdraw(entry: Entry<Hold>): void {
    const { state, group } = entry;
    const share = group.shares.get(state.directory) as Share<Hold>;
    this.#changeGroup(group, () => {
      share.entries.delete(entry);
      share.bytes -= state.bytes;
    });
    if (share.queue.others.delete(entry)) share.queue.otherBytes -= state.bytes;
    share.queue.fragments.delete(entry);
  }

  /** Keeps the group's shares in their right positions in the queues. */
  #changeGroup(group: Group<Hold>, change: () => void): void {
    for (const share of group.shares.values()) if (share.queue.shares.delete(share)) share.queue.bytes -= share.bytes;
    change();
    group.usedMs = undefined;
    const isWhole = isWholeModel(group);
    if (isWhole && group.readCount > 0) return;
    for (const share of group.shares.values()) {
      const first = share.entries.first?.state;
      if (first === undefined) continue;
      share.next = isWhole ? { lastAccessMs: group.lastAccessMs, id: first.id } : first;
      share.queue.shares.add(share);
      share.queue.bytes += share.bytes;
    }
  }

  #queueOf(directory: object): Queue<Hold> {
    return this.#queues.getOrInsertComputed(directory, () => ({
      shares: new IndexedHeap<Share<Hold>>((a, b) => isBefore(a.next, b.next)),
      bytes: 0,
      others: new IndexedHeap<Entry<Hold>>(isEntryBefore),
      otherBytes: 0,
      fragments: new IndexedHeap<Entry<Hold>>(isEntryBefore),
    }));
  }
}

/** Collects the files that are left without a hold. */
class Unheld<Hold> {
  /** Their latest holds, by content. */
  readonly files = new Map<unknown, Hold>();
  readonly #counts = new Map<unknown, { dropped: number; latest?: Entry<Hold> }>();
  readonly #bytes = new Map<object, number>();

  bytesIn(directory: object): number {
    return this.#bytes.get(directory) ?? 0;
  }

  drop(entries: readonly Entry<Hold>[]): this {
    for (const entry of entries.filter(({ state }) => !state.isInUse)) {
      const { content, directory, holdCount } = entry.state;
      const count = this.#counts.get(content) ?? { dropped: 0 };
      this.#counts.set(content, count);
      assert(!this.files.has(content), `${entry.state.id} has more holds than it counts`);
      if (holdCount > 0) count.latest = entry;
      if (++count.dropped !== count.latest?.state.holdCount) continue;
      this.files.set(content, count.latest.hold);
      this.#bytes.set(directory, this.bytesIn(directory) + count.latest.state.bytes);
    }
    return this;
  }
}

/** The holds that are dropped next, together. Empty if there are none. */
function nextUnit<Hold>({ shares, others, fragments }: Queue<Hold>, scope: EvictionScope): readonly Entry<Hold>[] {
  const entry = scope.models ? shares.first?.entries.first : others.first;
  if (entry === undefined) return [];
  if (!scope.models) return entry.state.isComplete || entry.state.lastAccessMs < scope.recentFromMs ? [entry] : [];
  if (isOfModel(entry) && fragments.first !== undefined) return [fragments.first];
  return isWholeModel(entry.group) ? [...entry.group.entries] : [entry];
}

function isWholeModel<Hold>({ model, incompleteCount }: Group<Hold>): boolean {
  return model !== undefined && model !== earlierCommits && incompleteCount === 0;
}

/** A model with an incomplete file may still be READY for a selection of its files, or in an earlier commit. */
function isOfModel<Hold>({ group, state }: Entry<Hold>): boolean {
  return group.model !== undefined && state.isComplete;
}

function isEntryBefore<Hold>(a: Entry<Hold>, b: Entry<Hold>): boolean {
  return isBefore(a.state, b.state);
}

function isBefore(a: Position, b: Position): boolean {
  return a.lastAccessMs === b.lastAccessMs ? a.id < b.id : a.lastAccessMs < b.lastAccessMs;
}
