/** The directories of an immutable list of files, such as a Hub commit or an OCI manifest. Does no I/O. */

import { compareCodePoints, partitionPoint } from "../base/compare.ts";
import { pathBytesMax } from "../base/path.ts";
import { isValidName, type ListEntry } from "./under-store.ts";

export type TreeFile = {
  readonly kind: "file";
  readonly name: string;
  readonly sizeBytes: number;
  readonly etag: string;
  /** Whether the etag is the content's SHA-256. Other ids may have 64 digits too. */
  readonly isSha256: boolean;
  /** The content's SHA-256, if it is known but is not the etag. */
  readonly sha256?: string | undefined;
};
export type TreeEntry = TreeFile | { readonly kind: "directory"; readonly name: string };

export type TreeDirectory = {
  /** In listing order. */
  readonly entries: readonly TreeEntry[];
  /** Count of names that are invalid in the namespace. */
  readonly skipped: number;
};

/** By path; always contains `""`. */
export type FileTree = { readonly directories: ReadonlyMap<string, TreeDirectory> };

type Growing = { readonly entries: Map<string, TreeEntry>; readonly impossible: Set<string> };

export class FileTreeBuilder {
  readonly #directories = new Map<string, Growing>([["", { entries: new Map(), impossible: new Set() }]]);

  finish(): FileTree {
    const directories = new Map<string, TreeDirectory>();
    for (const [path, { entries, impossible }] of this.#directories) {
      const sorted = [...entries.values()].sort((a, b) => compareCodePoints(orderName(a), orderName(b)));
      directories.set(path, { entries: sorted, skipped: impossible.size });
    }
    return { directories };
  }

  add(path: string, { sizeBytes, etag, isSha256, sha256 }: Omit<TreeFile, "kind" | "name">): void {
    const names = path.length > pathBytesMax ? [path] : path.split("/");
    const name = names.pop() as string;
    const directory = this.#directory(names);
    if (directory === undefined) return;
    if (!isValidName(name)) directory.impossible.add(name);
    else directory.entries.set(name, { kind: "file", name, sizeBytes, etag, isSha256, ...(sha256 && { sha256 }) });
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

export function listEntry(key: string, entry: TreeEntry, modifiedMs: number): ListEntry {
  if (entry.kind === "directory") return { kind: "directory", key };
  const { sizeBytes, etag, isSha256 } = entry;
  const value = isSha256 ? etag : entry.sha256;
  const digest = value === undefined ? {} : { digest: { algorithm: "sha256", value } as const };
  return { kind: "file", info: { key, sizeBytes, etag, modifiedMs, ...digest } };
}

export function treeEntryAt({ directories }: FileTree, path: string): TreeEntry | undefined {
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
  return partitionPoint(entries, (entry) => compareCodePoints(orderName(entry), order) < 0);
}

/** Like `entryOrderKey`, within one directory. */
function orderName({ kind, name }: TreeEntry): string {
  return kind === "file" ? name : `${name}/`;
}
