/**
 * Directories of another cluster in pages. It lists by plain names; an under store lists a directory as if its name ended with a slash
 * (`compareEntries`). So a directory is held back while names follow that come before it: `a`, then `a-b`. The held ones are part of the
 * continuation, and any page can be made from that alone. The listing behind a page is kept open for a while, because the other
 * cluster may have to look at its own store for each new one.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { compareCodePoints, type ListEntry, type ListPage, lastName } from "../under-store.ts";

/** Listings that are kept open for whoever turns the pages, and for how long. */
const keptMax = 16;
const keptMs = 5000;

export type ListingRequest = {
  readonly directoryKey: string;
  readonly continuation: string | undefined;
  readonly limit: number;
  readonly signal: AbortSignal | undefined;
};

/** Children of a directory behind the name `after`, by plain names. The signal ends the whole listing. */
export type ListRows = (
  directoryKey: string,
  after: string | undefined,
  signal: AbortSignal,
) => AsyncIterable<FileStatus>;

type Place = {
  /** The last name that was taken. */
  readonly after?: string;
  /** Directories that were taken and not shown, the one to show first at the end. */
  readonly held: readonly string[];
};

type Open = {
  readonly rows: AsyncIterator<FileStatus>;
  readonly stop: AbortController;
  /** Taken from `rows`, and still to be looked at. */
  next: FileStatus | undefined;
};

export class HeadpondListings {
  readonly #listRows: ListRows;
  readonly #toInfo: (status: FileStatus, key: string) => ListEntry | undefined;
  readonly #clock: Clock;
  /** By directory and continuation. */
  readonly #kept = new Map<string, { readonly open: Open; readonly timer: Timer }>();

  constructor(parts: {
    readonly listRows: ListRows;
    /** Undefined: not to be shown. */
    readonly toInfo: (status: FileStatus, key: string) => ListEntry | undefined;
    readonly clock: Clock;
  }) {
    this.#listRows = parts.listRows;
    this.#toInfo = parts.toInfo;
    this.#clock = parts.clock;
  }

  async page({ directoryKey, continuation, limit, signal }: ListingRequest): Promise<ListPage> {
    const place = continuation === undefined ? { held: [] } : parsePlace(continuation);
    const open = this.#take(directoryKey, continuation) ?? this.#begin(directoryKey, place.after);
    const onAbort = (): void => open.stop.abort(signal?.reason);
    signal?.addEventListener("abort", onAbort, { once: true });
    try {
      const page = await this.#fill(directoryKey, place, open, limit);
      if (page.next === undefined) end(open);
      else this.#keep(directoryKey, page.next, open);
      return page;
    } catch (error) {
      end(open);
      throw error;
    } finally {
      signal?.removeEventListener("abort", onAbort);
    }
  }

  close(): void {
    for (const [key, { open, timer }] of this.#kept) this.#drop(key, open, timer);
  }

  async #fill(directoryKey: string, place: Place, open: Open, limit: number): Promise<ListPage> {
    const keyOf = (name: string): string => (directoryKey === "" ? name : `${directoryKey}/${name}`);
    const entries: ListEntry[] = [];
    const held = [...place.held];
    let { after } = place;
    const more = (): ListPage => ({
      entries,
      skipped: 0,
      next: JSON.stringify({ held, ...(after === undefined ? {} : { after }) }),
    });
    for (;;) {
      open.next ??= (await open.rows.next()).value as FileStatus | undefined;
      const row = open.next;
      const name = row === undefined ? undefined : lastName(row.path);
      for (let last = held.at(-1); last !== undefined; last = held.at(-1)) {
        if (name !== undefined && compareCodePoints(`${last}/`, name) > 0) break;
        if (entries.length === limit) return more();
        entries.push({ kind: "directory", key: keyOf(last) });
        held.pop();
      }
      if (row === undefined || name === undefined) return { entries, skipped: 0 };
      if (row.kind === "directory") held.push(name);
      else {
        const entry = this.#toInfo(row, keyOf(name));
        if (entry !== undefined && entries.length === limit) return more();
        if (entry !== undefined) entries.push(entry);
      }
      after = name;
      open.next = undefined;
    }
  }

  #begin(directoryKey: string, after: string | undefined): Open {
    const stop = new AbortController();
    return { rows: this.#listRows(directoryKey, after, stop.signal)[Symbol.asyncIterator](), stop, next: undefined };
  }

  #take(directoryKey: string, continuation: string | undefined): Open | undefined {
    const key = `${directoryKey}\n${continuation}`;
    const kept = this.#kept.get(key);
    if (kept === undefined) return undefined;
    kept.timer.clear();
    this.#kept.delete(key);
    return kept.open;
  }

  #keep(directoryKey: string, continuation: string, open: Open): void {
    const key = `${directoryKey}\n${continuation}`;
    const before = this.#kept.get(key);
    if (before !== undefined) this.#drop(key, before.open, before.timer);
    const timer = this.#clock.timer(keptMs, () => this.#drop(key, open, timer));
    this.#kept.set(key, { open, timer });
    for (const [oldest, given] of this.#kept) {
      if (this.#kept.size <= keptMax) break;
      this.#drop(oldest, given.open, given.timer);
    }
  }

  #drop(key: string, open: Open, timer: Timer): void {
    timer.clear();
    this.#kept.delete(key);
    end(open);
  }
}

function end({ rows, stop }: Open): void {
  stop.abort(new HeadpondError("cancelled", "nobody turns the pages any more"));
  // It has ended, or ends with what the signal says: nobody waits for either.
  rows.return?.().catch(() => {});
}

function parsePlace(continuation: string): Place {
  try {
    const { after, held } = JSON.parse(continuation) as { after?: unknown; held: readonly unknown[] };
    return { held: held.map(String), ...(after === undefined ? {} : { after: String(after) }) };
  } catch (error) {
    throw new HeadpondError("invalid", "the continuation is none of this store", { cause: error });
  }
}
