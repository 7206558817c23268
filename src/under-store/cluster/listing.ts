/**
 * Paginates directories of another cluster. The cluster sorts by plain name, while an under store sorts a directory as
 * if it ended with a slash (`compareEntries`). So a directory `a` is held back while names such as `a-b` follow. The
 * continuation includes the held names and is enough to produce any page. The remote listing stays open briefly between
 * pages, because each new one may make that cluster list its own under store.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { lastName } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { ListEntry, ListPage } from "../under-store.ts";

/** Limit and idle timeout for listings that stay open between pages. */
const idleListingsMax = 16;
const idleTimeoutMs = 5000;

export type ListingRequest = {
  readonly directoryKey: string;
  readonly continuation: string | undefined;
  readonly limit: number;
  readonly signal: AbortSignal | undefined;
};

/** Yields the children after the name `after`, sorted by plain name. The signal ends the whole listing. */
export type ListRows = (
  directoryKey: string,
  after: string | undefined,
  signal: AbortSignal,
) => AsyncIterable<FileStatus>;

type Position = {
  /** The last name consumed. */
  readonly after?: string;
  /** Stack of directories that were consumed but not yet returned. */
  readonly held: readonly string[];
};

type Open = {
  readonly rows: AsyncIterator<FileStatus>;
  readonly stop: AbortController;
  /** Read from `rows` but not yet processed. */
  next: FileStatus | undefined;
};

export class HeadpondListings {
  readonly #listRows: ListRows;
  readonly #toInfo: (status: FileStatus, key: string) => ListEntry | undefined;
  readonly #clock: Clock;
  /** By directory and continuation. */
  readonly #idle = new Map<string, { readonly open: Open; readonly timer: Timer }>();

  constructor(parts: {
    readonly listRows: ListRows;
    /** Returns undefined to omit the entry. */
    readonly toInfo: (status: FileStatus, key: string) => ListEntry | undefined;
    readonly clock: Clock;
  }) {
    this.#listRows = parts.listRows;
    this.#toInfo = parts.toInfo;
    this.#clock = parts.clock;
  }

  async page({ directoryKey, continuation, limit, signal }: ListingRequest): Promise<ListPage> {
    const place = continuation === undefined ? { held: [] } : parsePosition(continuation);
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
    for (const [key, { open, timer }] of this.#idle) this.#drop(key, open, timer);
  }

  async #fill(directoryKey: string, place: Position, open: Open, limit: number): Promise<ListPage> {
    const keyOf = (name: string): string => (directoryKey === "" ? name : `${directoryKey}/${name}`);
    const entries: ListEntry[] = [];
    const held = [...place.held];
    let { after } = place;
    const more = (): ListPage => ({
      entries,
      skipped: 0,
      next: JSON.stringify({ held, ...defined({ after }) }),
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
    const kept = this.#idle.get(key);
    if (kept === undefined) return undefined;
    kept.timer.clear();
    this.#idle.delete(key);
    return kept.open;
  }

  #keep(directoryKey: string, continuation: string, open: Open): void {
    const key = `${directoryKey}\n${continuation}`;
    const before = this.#idle.get(key);
    if (before !== undefined) this.#drop(key, before.open, before.timer);
    const timer = this.#clock.timer(idleTimeoutMs, () => this.#drop(key, open, timer));
    this.#idle.set(key, { open, timer });
    for (const [oldest, given] of this.#idle) {
      if (this.#idle.size <= idleListingsMax) break;
      this.#drop(oldest, given.open, given.timer);
    }
  }

  #drop(key: string, open: Open, timer: Timer): void {
    timer.clear();
    this.#idle.delete(key);
    end(open);
  }
}

function end({ rows, stop }: Open): void {
  stop.abort(new HeadpondError("cancelled", "the listing was closed"));
  // The iterator has ended or will reject with the abort reason; neither needs awaiting.
  rows.return?.().catch(() => {});
}

function parsePosition(continuation: string): Position {
  try {
    const { after, held } = JSON.parse(continuation) as { after?: unknown; held: readonly unknown[] };
    return { held: held.map(String), ...(after === undefined ? {} : { after: String(after) }) };
  } catch (error) {
    throw new HeadpondError("invalid", "the continuation does not belong to this store", { cause: error });
  }
}
