/** The files of one commit of the Hub, by directory, out of the pages of `/tree`. Pure. */

import { HeadpondError } from "../../base/errors.ts";
import { pathBytesMax } from "../../base/path.ts";
import { compareCodePoints, isValidName } from "../under-store.ts";
import { commitPattern } from "./uri.ts";

export type TreeFile = {
  readonly kind: "file";
  readonly name: string;
  readonly sizeBytes: number;
  /** SHA-256 of the content if `isLarge`, else the name that Git gives it. */
  readonly etag: string;
  /** Kept by LFS or Xet. Only then is the etag a digest of the content: Git, too, may name contents by 64 digits. */
  readonly isLarge: boolean;
};
export type TreeEntry = TreeFile | { readonly kind: "directory"; readonly name: string };

export type TreeDirectory = {
  /** In the order of listings. */
  readonly entries: readonly TreeEntry[];
  /** Names that no path can spell. */
  readonly skipped: number;
};

/** By path within the commit; `""` is always there. */
export type HubTree = {
  readonly directories: ReadonlyMap<string, TreeDirectory>;
  readonly itemCount: number;
  /** Whoever asked may not read the repository: what is told of its files may change when he may. */
  readonly isVeiled: boolean;
};

type Growing = { readonly entries: Map<string, TreeEntry>; readonly impossible: Set<string> };

export class HubTreeBuilder {
  readonly #directories = new Map<string, Growing>([["", { entries: new Map(), impossible: new Set() }]]);
  #itemCount = 0;
  #isVeiled = false;

  get itemCount(): number {
    return this.#itemCount;
  }

  /** A page as the Hub answers it. Throws `under-store` for what is none. */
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
    return { directories, itemCount: this.#itemCount, isVeiled: this.#isVeiled };
  }

  #addItem(item: unknown): void {
    const { type, path, oid, size, lfs, xetHash } = (item ?? {}) as Readonly<Record<string, unknown>>;
    if (typeof path !== "string" || typeof type !== "string") throw notATree("an entry without path and type");
    // Git has no empty directories: they come with their files.
    if (type !== "file") return;
    const large = lfs as { readonly oid?: unknown; readonly size?: unknown } | undefined;
    const etag = large?.oid ?? oid;
    const sizeBytes = Number(large?.size ?? size);
    if (typeof xetHash === "string" && xetHash.includes("*")) this.#isVeiled = true;
    if (typeof etag === "string" && /^\*+$/.test(etag)) {
      throw new HeadpondError(
        "denied",
        "the Hub does not tell the contents of a gated repository without access to it",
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

  /** Made with all above it; undefined: one of the names is impossible, and counted. */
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

/** The entry at `path`; undefined: none. */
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

/** Entries behind `after`, the order name of one (undefined: from the first on), and that of the last if there are more. */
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

/** As `entryOrderKey`, within one directory. */
function orderName({ kind, name }: TreeEntry): string {
  return kind === "file" ? name : `${name}/`;
}

function notATree(what: string): HeadpondError {
  return new HeadpondError("under-store", `the Hub's list of files is none: ${what}`, { retryable: false });
}
