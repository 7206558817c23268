/**
 * Namespace change events for watchers, on every master. Recent events are kept in a ring, by the log index of their
 * commands, so a watcher can resume at another master. A watcher that asks for older events gets `compacted` and must
 * list the tree itself: the log has the commands, but not which of them succeeded.
 */

import { HeadpondError } from "../../base/errors.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Command, CommandResult } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Intent } from "../../namespace/registry.ts";
import type { ChangeEvent } from "../../rpc/master/namespace-reads.ts";
import { ChangeRing } from "./change-ring.ts";
import { ChangedPaths } from "./changed-paths.ts";
import { ChangedSettings } from "./changed-settings.ts";
import { reportChanges } from "./command-paths.ts";
import { PushQueue } from "./push-queue.ts";
import { countWrite, type WriteCounts } from "./write-counts.ts";

export type EventLimits = {
  readonly keptMax: number;
  readonly watchersMax: number;
  /** Maximum backlog of one watcher. */
  readonly queuedMax: number;
};

export const eventLimits: EventLimits = { keptMax: 65_536, watchersMax: 1000, queuedMax: 100_000 };

type Watcher = { readonly path: Path; readonly fromIndex: number; readonly queue: PushQueue<ChangeEvent> };

type EventLogDependencies = {
  readonly namespace: Namespace;
  readonly limits?: Partial<EventLimits>;
  /** Called for every command. */
  readonly onApplied?: () => void;
};

export class EventLog {
  /** Since this master started. */
  readonly writeCounts: WriteCounts = { staged: 0, committed: 0, aborted: 0, conditionFailed: 0 };
  /** Fed from here, because the namespace has one observer. */
  readonly changes: ChangedPaths;
  readonly settings = new ChangedSettings();
  readonly #limits: EventLimits;
  readonly #namespace: Namespace;
  #ring: ChangeRing;
  /** Everything from this index on is in the ring. */
  #firstIndex = 1;
  #lastIndex = 0;
  readonly #watchers = new Set<Watcher>();
  #onRename: (from: Path, to: Path) => void = () => {};
  readonly #placementListeners: ((path: Path) => void)[] = [];

  constructor({ namespace, limits, onApplied }: EventLogDependencies) {
    this.#namespace = namespace;
    this.#limits = { ...eventLimits, ...limits };
    this.#ring = new ChangeRing(this.#limits.keptMax);
    this.changes = new ChangedPaths(namespace);
    this.#begin();
    namespace.observe({
      applied: (index, command, result, intent) => {
        onApplied?.();
        this.#applied(index, command, result, intent);
      },
      reset: () => {
        this.changes.reset();
        this.settings.reset();
        this.#begin();
      },
    });
  }

  get watcherCount(): number {
    return this.#watchers.size;
  }

  /** Starts over after the state was replaced, because the changes that led to it are unknown. */
  #begin(): void {
    const appliedIndex = this.#namespace.applied.index;
    this.#ring = new ChangeRing(this.#limits.keptMax);
    this.#firstIndex = appliedIndex + 1;
    this.#lastIndex = appliedIndex;
    this.end(this.#compacted());
  }

  /** Sets the only listener. */
  onRename(listener: (from: Path, to: Path) => void): void {
    this.#onRename = listener;
  }

  /** Adds a listener for paths that were written, moved, pinned or unpinned. */
  onPlacement(listener: (path: Path) => void): void {
    this.#placementListeners.push(listener);
  }

  #onPlacement(path: Path): void {
    for (const listener of this.#placementListeners) listener(path);
  }

  /** Ends all watchers. */
  end(error?: Error): void {
    for (const { queue } of this.#watchers) queue.end(error);
    this.#watchers.clear();
  }

  /** Called in index order. For `finish-intent`, `intent` is the intent that it ended. */
  #applied(index: number, command: Command, result: CommandResult, intent: Intent | undefined): void {
    this.#lastIndex = index;
    countWrite(this.writeCounts, command, result, intent);
    if (!result.ok) return;
    // Watchers hear of a change that waits for its under store when it completes.
    const isPending = "intentId" in result && result.intentId !== undefined;
    reportChanges(command, {
      result,
      intent,
      state: this.#namespace,
      changed: (kind, path) => path !== undefined && this.changes.add(index, kind, path),
      changedContents: (extent) => this.changes.addContents(index, extent),
      event: (kind, path, { to, inodeId = "inodeId" in result ? result.inodeId : 0 } = {}) => {
        if (path !== undefined && !isPending) this.#add(index, command.timeMs, kind, path, inodeId, to);
      },
    });
    if (command.kind === "set-setting") this.settings.applied(command.key);
    else if (command.kind === "pin") this.#onPlacement(command.path);
  }

  /** From `fromIndex` on (absent: from now). Throws `compacted` or `overloaded`. Ends when the signal fires. */
  async *watch(
    path: Path,
    fromIndex: number | undefined,
    signal: AbortSignal,
  ): AsyncGenerator<{ events: ChangeEvent[]; index: number }> {
    if (fromIndex !== undefined && fromIndex < this.#firstIndex) throw this.#compacted();
    if (this.#watchers.size >= this.#limits.watchersMax) {
      throw new HeadpondError("overloaded", `this master has reached its limit of ${this.#watchers.size} watchers`);
    }
    const queue = new PushQueue<ChangeEvent>({ name: `changes below ${path}`, limit: this.#limits.queuedMax });
    // This master may be behind the one that the watcher used before.
    const watcher = { path, fromIndex: fromIndex ?? 0, queue };
    const onAbort = (): void => queue.end();
    const past = fromIndex === undefined ? [] : this.#past(path, fromIndex);
    const index = this.#lastIndex;
    this.#watchers.add(watcher);
    signal.addEventListener("abort", onAbort, { once: true });
    try {
      // The first item gives the index up to which the watcher is current.
      yield { events: past, index };
      for await (const event of queue) yield { events: [event], index: event.index };
    } finally {
      signal.removeEventListener("abort", onAbort);
      this.#watchers.delete(watcher);
    }
  }

  #compacted(): HeadpondError {
    const firstIndex = this.#firstIndex;
    const message = `changes before index ${firstIndex} are not kept here: list the tree, then watch`;
    return new HeadpondError("compacted", message, { details: { firstIndex } });
  }

  #past(path: Path, fromIndex: number): ChangeEvent[] {
    return this.#ring.since(fromIndex).filter((event) => concerns(event, path));
  }

  #add(index: number, timeMs: number, kind: string, path: Path, inodeId: number, to?: Path): void {
    if (to !== undefined) this.#onRename(path, to);
    if (kind === "renamed" || kind === "completed") this.#onPlacement(to ?? path);
    const gone = this.#ring.push(index, timeMs, kind, path, to, inodeId);
    if (gone >= this.#firstIndex) this.#firstIndex = gone + 1;
    if (this.#watchers.size > 0) this.#notify(this.#ring.newest());
  }

  #notify(event: ChangeEvent): void {
    const { index } = event;
    for (const watcher of this.#watchers) {
      if (index >= watcher.fromIndex && concerns(event, watcher.path)) watcher.queue.push(event);
    }
  }
}

function concerns(event: ChangeEvent, path: Path): boolean {
  return isWithin(event.path, path) || (event.to !== undefined && isWithin(event.to, path));
}
