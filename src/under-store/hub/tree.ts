/** Builds the file tree of one Hub commit from the pages of `/tree`. Does no I/O. */

import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { commitPattern } from "../../base/models/name.ts";
import { pathBytesMax } from "../../base/path.ts";
import { isValidName } from "../under-store.ts";

export type TreeFile = {
  readonly kind: "file";
  readonly name: string;
  readonly sizeBytes: number;
  /** The content's SHA-256 if `isLarge`, else its Git object id. */
  readonly etag: string;
  /** Stored in LFS or Xet. Only then is the etag a content digest; a Git id may have 64 digits too. */
  readonly isLarge: boolean;
};
export type TreeEntry = TreeFile | { readonly kind: "directory"; readonly name: string };

export type TreeDirectory = {
  /** In listing order. */
  readonly entries: readonly TreeEntry[];
  /** Count of names that are invalid in the namespace. */
  readonly skipped: number;
};

/** By path within the commit; always contains `""`. */
export type HubTree = {
  readonly directories: ReadonlyMap<string, TreeDirectory>;
  readonly itemCount: number;
  /** The Hub masked hashes because the token lacks access. The tree may change once access is granted. */
  readonly isRedacted: boolean;
};

type Growing = { readonly entries: Map<string, TreeEntry>; readonly impossible: Set<string> };

export class HubTreeBuilder {
  readonly #directories = new Map<string, Growing>([["", { entries: new Map(), impossible: new Set() }]]);
  #itemCount = 0;
  #isRedacted = false;

  get itemCount(): number {
    return this.#itemCount;
  }

  /** Adds one response page. Throws `under-store` if it is malformed. */
  add(page: unknown): void {
    if (!Array.isArray(page)) throw notATree("no list");
    this.#itemCount += page.length;
    for (const item of page as readonly unknown[]) this.#addItem(item);
  }

  finish(): HubTree {
    const directories = new Map<string, TreeDirectory>();
    for (const [path, { entries, impossible }] of this.#directories) {
      const sorted = [...entries.values()].sort((a, b) => compareCodePoints(orderName(a), orderName(b)));
      directories.set(path, { entries: sorted, skipped: impossible.size });
    }
    return { directories, itemCount: this.#itemCount, isRedacted: this.#isRedacted };
  }

  #addItem(item: unknown): void {
    const { type, path, oid, size, lfs, xetHash } = (item ?? {}) as Readonly<Record<string, unknown>>;
    if (typeof path !== "string" || typeof type !== "string") throw notATree("an entry without path and type");
    // Git has no empty directories, so directories are derived from file paths.
    if (type !== "file") return;
    const large = lfs as { readonly oid?: unknown; readonly size?: unknown } | undefined;
    const etag = large?.oid ?? oid;
    const sizeBytes = Number(large?.size ?? size);
    if (typeof xetHash === "string" && xetHash.includes("*")) this.#isRedacted = true;
    if (typeof etag === "string" && /^\*+$/.test(etag)) {
      throw new HeadpondError(
        "denied",
        "the Hub hides the file hashes of a gated repository: set HF_TOKEN to a token that has access to it, or give the cluster one with hub.tokenFile",
        { details: { hubStatus: 401, hubError: "GatedRepo" } },
      );
    }
    const isLarge = large !== undefined;
    const isKnown = typeof etag === "string" && (isLarge ? /^[0-9a-f]{64}$/ : commitPattern).test(etag);
    if (!isKnown || !Number.isSafeInteger(sizeBytes) || sizeBytes < 0) throw notATree(`${path} without size or id`);
    const names = path.length > pathBytesMax ? [path] : path.split("/");
    const name = names.pop() as string;
    const directory = this.#directory(names);
    if (directory === undefined) return;
    if (!isValidName(name)) directory.impossible.add(name);
    else directory.entries.set(name, { kind: "file", name, sizeBytes, etag, isLarge });
  }

  /** Creates the directory and its parents. Counts an invalid name and returns undefined for it. */
  #directory(names: readonly string[]): Growing | undefined {
    const path = names.join("/");
    const known = this.#directories.get(path);
    if (known !== undefined) return known;
    const name = names.at(-1) as string;
    const parent = this.#directory(names.slice(0, -1));
    if (parent === undefined) return undefined;
    if (!isValidName(name)) {
      parent.impossible.add(name);
      return undefined;
    }
    parent.entries.set(name, { kind: "directory", name });
    const made: Growing = { entries: new Map(), impossible: new Set() };
    this.#directories.set(path, made);
    return made;
  }
}

export function treeEntryAt({ directories }: HubTree, path: string): TreeEntry | undefined {
  const slash = path.lastIndexOf("/");
  const name = path.slice(slash + 1);
  const entries = directories.get(path.slice(0, Math.max(0, slash)))?.entries ?? [];
  for (const order of [name, `${name}/`]) {
    const found = entries[firstFrom(entries, order)];
    if (found?.name === name) return found;
  }
  return undefined;
}

/** The page after the order name `after` (or the first page), and a continuation if more entries follow. */
export function treePage(
  entries: readonly TreeEntry[],
  after: string | undefined,
  limit: number,
): { readonly entries: readonly TreeEntry[]; readonly next?: string } {
  let start = after === undefined ? 0 : firstFrom(entries, after);
  const first = entries[start];
  if (first !== undefined && orderName(first) === after) start++;
  const page = entries.slice(start, start + limit);
  const last = page.at(-1);
  return { entries: page, ...(last !== undefined && start + limit < entries.length ? { next: orderName(last) } : {}) };
}

/** Index of the first entry that is not before `order`. */
function firstFrom(entries: readonly TreeEntry[], order: string): number {
  let [low, high] = [0, entries.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (compareCodePoints(orderName(entries[middle] as TreeEntry), order) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Like `entryOrderKey`, within one directory. */
function orderName({ kind, name }: TreeEntry): string {
  return kind === "file" ? name : `${name}/`;
}

function notATree(what: string): HeadpondError {
  return new HeadpondError("under-store", `the Hub's file listing is malformed: ${what}`, { retryable: false });
}
