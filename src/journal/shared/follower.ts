/**
 * Follows the shared log: reads and applies the next slots, and falls back to a checkpoint if they were garbage
 * collected. Used by standbys, and by a new primary to reach the end of the log. Only the primary seals epochs.
 */

import type { StateMachine } from "../journal.ts";
import type { Applier } from "../state/applier.ts";
import type { SharedHistory } from "./history.ts";
import { type Cursor, slotName } from "./names.ts";
import { objectKind } from "./object.ts";
import type { SharedObjects } from "./objects.ts";
import type { SharedReader, SharedSlot } from "./reader.ts";
import type { SharedRecords } from "./records.ts";
import type { SharedState } from "./state.ts";

export type SharedFollowerOptions = {
  readonly objects: SharedObjects;
  readonly records: SharedRecords;
  readonly reader: SharedReader;
  readonly state: SharedState;
  readonly history: SharedHistory;
  readonly applier: Applier<unknown>;
  readonly machine: StateMachine<unknown>;
  /** A checkpoint has replaced the state, so the entries in between were skipped. */
  readonly onJump: () => void;
};

export class SharedFollower {
  readonly #options: SharedFollowerOptions;
  #cursor: Cursor = { epoch: 1, slot: 1, index: 0 };

  constructor(options: SharedFollowerOptions) {
    this.#options = options;
  }

  /** The next position to read. Everything before it is applied, or about to be. */
  get cursor(): Cursor {
    return this.#cursor;
  }

  /** Catches the state up with the store. Throws `corrupt`, `cancelled`. */
  async open(signal: AbortSignal): Promise<void> {
    const { records, state, machine } = this.#options;
    await records.open(signal);
    this.#begin(await state.open(signal));
    while (!(await this.step(signal))) signal.throwIfAborted();
    const { index } = machine.applied;
    if (index <= this.#cursor.index) return;
    await this.#rebuild(`it has applied entries up to ${index}, the log ends at ${this.#cursor.index}`, signal);
    while (!(await this.step(signal))) signal.throwIfAborted();
  }

  /**
   * Reads and applies some slots. Returns true if everything that existed at the call is applied and, unless the state
   * is ahead of the log, the cursor's slot does not exist.
   */
  async step(signal: AbortSignal): Promise<boolean> {
    const { reader, applier, history } = this.#options;
    const ahead = await reader.read(this.#cursor, signal);
    if (ahead === "gone") {
      await this.#rebuild("the log that it needs was cut", signal);
      return false;
    }
    for (const slot of ahead.slots) {
      const mismatch = this.#mismatch(slot);
      if (mismatch !== undefined) {
        await this.#rebuild(mismatch, signal);
        return false;
      }
      history.add(slot, slot.bytes);
      applier.add(this.#newOf(slot));
    }
    this.#cursor = ahead.next;
    await applier.drained();
    return ahead.atEnd;
  }

  /** Seals a finished epoch at the cursor. If that slot exists already, the next step reads it. */
  async seal(mark: string, signal: AbortSignal): Promise<void> {
    const { objects, records } = this.#options;
    const at = this.#cursor;
    const name = slotName(at);
    const bytes = objects.encode(objectKind.seal, name, mark, { lastIndex: at.index });
    const created = await objects.create(name, bytes, mark, signal);
    if (!created.own) return;
    await records.refresh(signal);
    if (records.mayBeGone(at)) await this.#rebuild("the log that it needs was cut", signal);
    else this.#cursor = { epoch: at.epoch + 1, slot: 1, index: at.index };
  }

  /** Records a committed slot of this master's epoch. */
  committed(slot: Omit<SharedSlot, "mark">): void {
    const { applier, history } = this.#options;
    const { epoch, slot: number, entries } = slot;
    history.add(slot, slot.bytes);
    this.#cursor = { epoch, slot: number + 1, index: entries.at(-1)?.index ?? slot.index };
    applier.add(entries);
  }

  /** For a slot with entries that the state has already applied: why the state does not belong to this log. */
  #mismatch({ entries }: SharedSlot): string | undefined {
    const { index, term } = this.#options.machine.applied;
    const same = entries[index - (entries[0]?.index ?? 0)];
    if (index === 0 || same === undefined || same.term === term) return undefined;
    return `it has entry ${index} of epoch ${term}, the log has one of epoch ${same.term}`;
  }

  #newOf({ entries }: SharedSlot): SharedSlot["entries"] {
    const { index } = this.#options.machine.applied;
    const first = entries[0]?.index ?? 0;
    if (index < first) return entries;
    return entries.slice(index + 1 - first);
  }

  async #rebuild(reason: string, signal: AbortSignal): Promise<void> {
    const { state, applier, onJump } = this.#options;
    await applier.drained();
    this.#begin(await state.rebuild(reason, signal));
    onJump();
  }

  #begin(cursor: Cursor): void {
    this.#cursor = cursor;
    this.#options.history.restart(cursor);
  }
}
