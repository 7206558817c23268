/** Converts the pages of a recursive key listing into the entries of whole directories. Pure. */

import { compareCodePoints } from "../../base/compare.ts";
import { isStagedName } from "../staging.ts";
import { compareEntries, type ListEntry, type ListedDirectory } from "../under-store.ts";
import type { ListedKey } from "./key-listing.ts";

type Open = { readonly prefix: string; readonly entries: ListEntry[] };

/** The orders that keep a directory's keys together. Stores with real directories, such as Azure's, list `x/` before `x-1`. */
const keyOrders = [(key: string) => key, (key: string) => key.replaceAll("/", "\0")];

/** It ignores directory markers, so a directory without any file is missing from its parent. */
export class TreeListing {
  readonly #mountPrefix: string;
  /** The directories that contain the last key, the outermost first. */
  readonly #open: Open[];
  #lastKey = "";
  /** Those that all keys have followed. */
  #orders = keyOrders;

  /** Both are key prefixes: empty, or with a trailing slash. */
  constructor(mountPrefix: string, prefix: string) {
    this.#mountPrefix = mountPrefix;
    this.#open = [{ prefix, entries: [] }];
  }

  /** The directories that have ended with these keys. Undefined if the keys are not sorted, so that none is known to end. */
  page(keys: readonly ListedKey[], isLast: boolean): ListedDirectory[] | undefined {
    const ended: Open[] = [];
    const top = (): Open => this.#open.at(-1) as Open;
    for (const { objectKey, sizeBytes, etag = "", modifiedMs, digest } of keys) {
      this.#orders = this.#orders.filter((keyOf) => compareCodePoints(keyOf(objectKey), keyOf(this.#lastKey)) > 0);
      if (this.#orders.length === 0 || !objectKey.startsWith((this.#open[0] as Open).prefix)) return undefined;
      this.#lastKey = objectKey;
      while (!objectKey.startsWith(top().prefix)) ended.push(this.#open.pop() as Open);
      for (
        let slash = objectKey.indexOf("/", top().prefix.length);
        slash >= 0;
        slash = objectKey.indexOf("/", slash + 1)
      ) {
        top().entries.push({ kind: "directory", key: objectKey.slice(this.#mountPrefix.length, slash) });
        this.#open.push({ prefix: objectKey.slice(0, slash + 1), entries: [] });
      }
      if (isStagedName(objectKey.slice(top().prefix.length))) continue;
      const key = objectKey.slice(this.#mountPrefix.length);
      top().entries.push({ kind: "file", info: { key, sizeBytes, etag, modifiedMs, ...(digest && { digest }) } });
    }
    if (isLast) ended.push(...this.#open.splice(0));
    return ended.map(({ prefix, entries }) => ({
      key: prefix.slice(this.#mountPrefix.length, -1),
      entries: withoutOutranked(entries).sort(compareEntries),
    }));
  }
}

/** A directory outranks an empty object of its name, as in key-listing.ts. */
function withoutOutranked(entries: readonly ListEntry[]): ListEntry[] {
  const directories = new Set(entries.flatMap((entry) => (entry.kind === "directory" ? entry.key : [])));
  return entries.filter(
    (entry) => entry.kind !== "file" || entry.info.sizeBytes > 0 || !directories.has(entry.info.key),
  );
}
