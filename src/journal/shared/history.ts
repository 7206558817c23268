/** Maps recent entries to their slots, for checkpoints, which must name a log position, and for rereading entries. */

import { assert } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Entry } from "../journal.ts";
import { type Cursor, type Place, slotName } from "./names.ts";
import { objectKind } from "./object.ts";
import type { SharedObjects } from "./objects.ts";
import { slotOf } from "./reader.ts";
import { cursorAfter, type SharedRecords } from "./records.ts";

/** Slots that are read again together. */
const slotsAtOnce = 16;

/** `index`: of the last entry before it. */
type Remembered = Cursor & { readonly lastIndex: number; readonly bytes: number };

export type SharedHistoryOptions = {
  readonly objects: SharedObjects;
  readonly records: SharedRecords;
  readonly rememberedSlots: number;
  readonly signal: AbortSignal;
};

export class SharedHistory {
  readonly #options: SharedHistoryOptions;
  /** Before the first remembered slot. */
  #base: Cursor = { epoch: 1, slot: 1, index: 0 };
  #slots: Remembered[] = [];
  #bytes = 0;
  /** Slots that were ever added. */
  count = 0;

  constructor(options: SharedHistoryOptions) {
    this.#options = options;
  }

  /** Total size of the remembered slots. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Resets the history to `base`. */
  restart(base: Cursor): void {
    this.#base = base;
    this.#slots = [];
    this.#bytes = 0;
  }

  add(slot: Cursor & { readonly entries: readonly Entry[] }, bytes: number): void {
    const { epoch, slot: number, index, entries } = slot;
    this.#slots.push({ epoch, slot: number, index, lastIndex: index + entries.length, bytes });
    this.#bytes += bytes;
    this.count++;
    if (this.#slots.length > this.#options.rememberedSlots) this.#drop(this.#slots.length >> 1);
  }

  /** Entries up to here are in a checkpoint before the newest. */
  cut(index: number): void {
    const kept = this.#slots.findIndex(({ lastIndex }) => lastIndex > index);
    this.#drop(kept < 0 ? this.#slots.length : kept);
  }

  remembers(index: number): boolean {
    return index >= this.#base.index;
  }

  /** The last slot that a state at `index` contains completely. */
  placeOf(index: number): Place {
    const at = this.#find(index);
    if (at === undefined) {
      assert(this.remembers(index), () => `entry ${index} is before what is remembered, ${this.#base.index}`);
      return { epoch: this.#base.epoch, slot: this.#base.slot - 1 };
    }
    return { epoch: at.epoch, slot: at.lastIndex === index ? at.slot : at.slot - 1 };
  }

  /** Reads some entries from `fromIndex` on, which must exist. Throws `compacted`. */
  async read(fromIndex: number): Promise<readonly Entry[]> {
    const { objects, records, signal } = this.#options;
    const remembered = this.#find(fromIndex);
    let cursor: Cursor = remembered === undefined ? this.#cursorBefore(fromIndex) : remembered;
    for (;;) {
      const { epoch, slot } = cursor;
      // Reads several slots at once, because slots may be small and the reader far behind.
      const names = Array.from({ length: slotsAtOnce }, (_, n) => slotName({ epoch, slot: slot + n }));
      const contents = await Promise.all(names.map((name) => objects.read(name, signal)));
      await records.refresh(signal);
      if (contents[0] === undefined || records.mayBeGone(cursor))
        throw compacted(fromIndex, records.before?.index ?? records.beginning?.index ?? 0);
      const found: Entry[] = [];
      for (const content of contents) {
        if (content === undefined) break;
        if (content.kind === objectKind.seal) {
          cursor = { epoch: cursor.epoch + 1, slot: 1, index: cursor.index };
          break;
        }
        const { entries } = slotOf(content, cursor);
        for (const entry of entries) if (entry.index >= fromIndex) found.push(entry);
        cursor = { epoch: cursor.epoch, slot: cursor.slot + 1, index: (entries.at(-1) as Entry).index };
      }
      if (found.length > 0) return found;
    }
  }

  /** The position from which to search for an entry that is not remembered. */
  #cursorBefore(fromIndex: number): Cursor {
    const { newest, before, beginning } = this.#options.records;
    if (newest !== undefined && newest.index < fromIndex) return cursorAfter(newest);
    if (beginning !== undefined && beginning.index < fromIndex) return beginning;
    if (before !== undefined && before.index < fromIndex) return cursorAfter(before);
    throw compacted(fromIndex, before?.index ?? beginning?.index ?? 0);
  }

  #find(index: number): Remembered | undefined {
    const slots = this.#slots;
    let low = 0;
    for (let high = slots.length; low < high;) {
      const middle = (low + high) >> 1;
      if ((slots[middle] as Remembered).lastIndex < index) low = middle + 1;
      else high = middle;
    }
    const found = slots[low];
    return found !== undefined && found.index < index ? found : undefined;
  }

  #drop(count: number): void {
    const dropped = this.#slots.splice(0, count);
    const last = dropped.at(-1);
    if (last === undefined) return;
    for (const { bytes } of dropped) this.#bytes -= bytes;
    this.#base = { epoch: last.epoch, slot: last.slot + 1, index: last.lastIndex };
  }
}

function compacted(index: number, cutIndex: number): HeadpondError {
  return new HeadpondError(
    "compacted",
    `entry ${index} was cut from the log, which begins at ${cutIndex + 1}: begin with a checkpoint`,
  );
}
