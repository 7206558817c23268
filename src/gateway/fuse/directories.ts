/**
 * Open directories. The kernel reads them by position and the cluster pages by name, so a handle stores the names of
 * its last reply: the next request resumes among them, also on another server. No entry that exists throughout a
 * listing is skipped or repeated. Pure.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Clock } from "../../io/clock.ts";
import type { StateTables, Table } from "./mount-state.ts";
import { FuseError } from "./protocol.ts";
import type { NodeKind } from "./replies.ts";
import type { NamedEntry } from "./tree.ts";

/** The last reply: its position, the name before it, and its entries. */
type Cursor = {
  readonly first: number;
  readonly after: string;
  readonly listed: readonly (readonly [name: string, kind: NodeKind, ino: number])[];
};
type Page = {
  /** Position of the first entry. */
  readonly first: number;
  readonly entries: readonly NamedEntry[];
  readonly isLast: boolean;
  readonly askedMs: number;
};

export type ListPage = (after: string | undefined, limit: number) => Promise<readonly NamedEntry[]>;

export const directoryLimits = {
  /** Entries that are requested from the cluster at once. */
  pageEntriesMax: 2000,
  /** Open directories whose current page is kept in memory. */
  pagesMax: 128,
} as const;

export class Directories {
  readonly #state: StateTables;
  readonly #clock: Clock;
  readonly #pageEntries: number;
  readonly #cursors: Table<number, Cursor>;
  readonly #pages = new BoundedMap<number, Page>({ entriesMax: directoryLimits.pagesMax });

  constructor(state: StateTables, clock: Clock, pageEntries: number = directoryLimits.pageEntriesMax) {
    this.#state = state;
    this.#clock = clock;
    this.#pageEntries = pageEntries;
    this.#cursors = state.table("directories");
  }

  get size(): number {
    return this.#cursors.rows.size;
  }

  /** A handle takes no space until it is read. */
  open(): number {
    return this.#state.nextId();
  }

  close(handle: number): void {
    this.#cursors.delete(handle);
    this.#pages.delete(handle);
  }

  /** Offers the entries from `position` on to `take`, with their age, until it returns false or a page ends. */
  async read(
    { handle, position, isReplay }: { readonly handle: number; readonly position: number; readonly isReplay: boolean },
    list: ListPage,
    take: (entry: NamedEntry, ageMs: number) => boolean,
  ): Promise<void> {
    if (!Number.isSafeInteger(position)) throw new FuseError("EINVAL");
    const cursor = this.#cursors.rows.get(handle);
    // The kernel may have the earlier server's reply, so this one must list the same names.
    if (isReplay && cursor?.first === position) {
      for (const [name, kind, ino] of cursor.listed) {
        if (!take({ name, entry: { kind, ino, sizeBytes: 0, mode: 0, modifiedMs: 0 } }, Number.POSITIVE_INFINITY))
          break;
      }
      return;
    }
    const { page, after } = await this.#pageAt(handle, position, list);
    const ageMs = this.#clock.monotonicMs() - page.askedMs;
    const listed: Cursor["listed"][number][] = [];
    for (let i = position - page.first; i < page.entries.length; i++) {
      const entry = page.entries[i] as NamedEntry;
      if (!take(entry, ageMs)) break;
      listed.push([entry.name, entry.entry.kind, entry.entry.ino]);
    }
    this.#cursors.set(handle, { first: position, after, listed });
  }

  async #pageAt(handle: number, position: number, list: ListPage): Promise<{ page: Page; after: string }> {
    const cursor = this.#cursors.rows.get(handle);
    const resumed = position === 0 || cursor === undefined ? undefined : nameBefore(cursor, position);
    const known = this.#pages.get(handle);
    if (resumed !== undefined && known !== undefined && covers(known, position)) return { page: known, after: resumed };
    // After seekdir(3) to a position that is no longer stored, entries are counted from the start.
    let [first, after] = resumed === undefined ? [0, ""] : [position, resumed];
    for (;;) {
      const askedMs = this.#clock.monotonicMs();
      const entries = await list(after === "" ? undefined : after, this.#pageEntries);
      const page = { first, entries, isLast: entries.length < this.#pageEntries, askedMs };
      after = entries[Math.min(position - first, entries.length) - 1]?.name ?? after;
      if (covers(page, position)) {
        this.#pages.set(handle, page);
        return { page, after };
      }
      first += entries.length;
    }
  }
}

function covers({ first, entries, isLast }: Page, position: number): boolean {
  return position >= first && (isLast || position < first + entries.length);
}

function nameBefore({ first, after, listed }: Cursor, position: number): string | undefined {
  return position === first ? after : listed[position - first - 1]?.[0];
}
