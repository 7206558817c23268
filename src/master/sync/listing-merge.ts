/**
 * Merges an under store listing, page by page, with the namespace's children to find new, changed and missing names. It
 * makes one pass in memory proportional to a page, so an unchanged directory of a million objects costs a million
 * comparisons and no commands.
 *
 * The namespace sorts by name; stores sort by key, where a directory ends with a slash (`a-b` precedes `a/`, but `a`
 * precedes `a-b`). A directory is therefore deferred until its key is next. Deferred names are prefixes of each other,
 * so there are few.
 */

import { compareCodePoints } from "../../base/compare.ts";
import type { ListedRow } from "../../base/file.ts";
import { lastName } from "../../base/path.ts";
import type { ListEntry } from "../../under-store/under-store.ts";

export type KnownChild = {
  readonly name: string;
  readonly kind: "file" | "directory";
  readonly sizeBytes: number;
  readonly etag: string;
  readonly hasDigest: boolean;
  /** False while the file is being written to the store. Listings do not apply to it then. */
  readonly complete: boolean;
};

/** At most `limit` children after `afterName` (or from the start), in name order. */
export type ChildrenSource = (afterName: string | undefined, limit: number) => readonly KnownChild[];

const childrenPerRead = 1000;

export type MergedPage = { readonly rows: readonly ListedRow[]; readonly goneNames: readonly string[] };

export class ListingMerge {
  readonly #children: ChildrenCursor;

  constructor(children: ChildrenSource) {
    this.#children = new ChildrenCursor(children);
  }

  /** `entries` as the store lists them, consecutive from page to page. */
  page(entries: readonly ListEntry[]): MergedPage {
    const rows: ListedRow[] = [];
    const goneNames: string[] = [];
    for (const entry of entries) {
      const row = rowOf(entry);
      const key = orderKey(row);
      for (;;) {
        const child = this.#children.peek();
        const order = child === undefined ? 1 : compareCodePoints(orderKey(child), key);
        if (child === undefined || order > 0) {
          rows.push(row);
          break;
        }
        this.#children.next();
        if (order === 0) {
          if (differs(child, row)) rows.push(row);
          break;
        }
        if (child.complete) goneNames.push(child.name);
      }
    }
    return { rows, goneNames };
  }

  /** After the last page: at most `limit` more children that the listing did not show; empty when there are no more. */
  rest(limit: number): readonly string[] {
    const goneNames: string[] = [];
    while (goneNames.length < limit) {
      const child = this.#children.next();
      if (child === undefined) break;
      if (child.complete) goneNames.push(child.name);
    }
    return goneNames;
  }
}

/** Iterates over children in the stores' key order. */
class ChildrenCursor {
  readonly #source: ChildrenSource;
  #chunk: readonly KnownChild[] = [];
  #at = 0;
  #lastName: string | undefined;
  #exhausted = false;
  /** Deferred directories, in key order. */
  readonly #waiting: KnownChild[] = [];

  constructor(source: ChildrenSource) {
    this.#source = source;
  }

  peek(): KnownChild | undefined {
    for (;;) {
      const named = this.#peekNamed();
      const waiting = this.#waiting[0];
      if (waiting !== undefined) {
        if (named === undefined || compareCodePoints(orderKey(waiting), named.name) < 0) return waiting;
      }
      if (named === undefined || named.kind === "file") return named;
      this.#at++;
      const position = this.#waiting.findIndex((other) => compareCodePoints(orderKey(named), orderKey(other)) < 0);
      this.#waiting.splice(position === -1 ? this.#waiting.length : position, 0, named);
    }
  }

  next(): KnownChild | undefined {
    const child = this.peek();
    if (child !== undefined && child === this.#waiting[0]) this.#waiting.shift();
    else this.#at++;
    return child;
  }

  #peekNamed(): KnownChild | undefined {
    if (this.#at >= this.#chunk.length && !this.#exhausted) {
      this.#chunk = this.#source(this.#lastName, childrenPerRead);
      this.#at = 0;
      this.#lastName = this.#chunk.at(-1)?.name;
      this.#exhausted = this.#chunk.length === 0;
    }
    return this.#chunk[this.#at];
  }
}

export function rowOf(entry: ListEntry): ListedRow {
  if (entry.kind === "directory") {
    return { name: lastName(entry.key), kind: "directory", sizeBytes: 0, etag: "", modifiedMs: 0 };
  }
  const { key, sizeBytes, etag, modifiedMs, digest } = entry.info;
  return {
    name: lastName(key),
    kind: "file",
    sizeBytes,
    etag,
    modifiedMs: Math.max(0, Math.floor(modifiedMs)),
    ...(digest === undefined ? {} : { digest }),
  };
}

/** Compares etag and size. A new modification time alone is not a change. */
export function differs(child: KnownChild, row: ListedRow): boolean {
  if (child.kind !== row.kind) return true;
  if (row.kind === "directory" || !child.complete) return false;
  return child.etag !== row.etag || child.sizeBytes !== row.sizeBytes || (row.digest !== undefined && !child.hasDigest);
}

function orderKey({ name, kind }: { readonly name: string; readonly kind: "file" | "directory" }): string {
  return kind === "file" ? name : `${name}/`;
}
