/**
 * Converts flat key listings into pages of one directory. Names that are invalid in the namespace are skipped and
 * counted, and each name appears once. If both `x` and `x/y` exist, the directory outranks an empty object `x`, which
 * tools and some stores use as its marker. An object with content hides everything below `x/`.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { ContentDigest } from "../../base/file.ts";
import type { Logger } from "../../io/logger.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import { isStagedName } from "../staging.ts";
import { compareEntries, entryOrderKey, isValidName, type ListEntry, type ListPage } from "../under-store.ts";

export type ListedKey = {
  /** The full key, including the mount's prefix. */
  readonly objectKey: string;
  readonly sizeBytes: number;
  /** Undefined if the store reports none. */
  readonly etag: string | undefined;
  readonly modifiedMs: number;
  readonly digest?: ContentDigest;
};

/** Position in a listing. `from` is the store's own continuation, and must be JSON-serializable. */
export type KeyPosition<From> = {
  /** Absent before the store's first page, and after its last. */
  readonly from?: From;
  /** The order key of the last entry that was returned. */
  readonly last: string;
  /** Files that were returned and can still recur as a directory. Each is a prefix of the next, so they are few. */
  readonly coveredFiles: readonly string[];
  /** Entries for the next page. Stores with real directories list `x/` before `x-1`, which sorts first here. */
  readonly heldBack: readonly ListEntry[];
};

export class KeyListing<From> {
  readonly #uri: string;
  readonly #logger: Logger;
  readonly #metrics: UnderStoreMetrics;

  constructor({
    uri,
    logger,
    metrics,
  }: { readonly uri: string; readonly logger: Logger; readonly metrics: UnderStoreMetrics }) {
    this.#uri = uri;
    this.#logger = logger;
    this.#metrics = metrics;
  }

  /** Parses a continuation. Throws `invalid` if `page` did not produce it. */
  resume(continuation: string | undefined): KeyPosition<From> {
    if (continuation === undefined) return { last: "", coveredFiles: [], heldBack: [] };
    try {
      const position = JSON.parse(continuation) as KeyPosition<From>;
      if (typeof position.last === "string" && Array.isArray(position.heldBack)) return position;
    } catch {
      // Falls through to the error below.
    }
    throw new HeadpondError("invalid", `the continuation token does not belong to a listing of ${this.#uri}`);
  }

  /**
   * All keys start with `prefix`. `directories` are full keys with a trailing slash. The last page has no `next`.
   * `hasNames` asks the store whether anything lies below a key. Throws `unsupported` if the pages are not sorted.
   */
  async page(
    { directoryKey, prefix, limit }: { readonly directoryKey: string; readonly prefix: string; readonly limit: number },
    listed: {
      readonly files: readonly ListedKey[];
      readonly directories: readonly string[];
      readonly next: From | undefined;
    },
    before: KeyPosition<From>,
    hasNames: (key: string) => Promise<boolean>,
  ): Promise<ListPage> {
    const entries: ListEntry[] = [...before.heldBack];
    let skipped = 0;
    const skip = (key: string, why: string): void => {
      skipped++;
      this.#logger.warn("under store: skipped a name", { uri: this.#uri, objectKey: key, why });
    };
    const childKey = (name: string): string => (directoryKey === "" ? name : `${directoryKey}/${name}`);
    for (const { objectKey, sizeBytes, etag, modifiedMs, digest } of listed.files) {
      const name = objectKey.slice(prefix.length);
      // The marker object of the directory itself.
      if (name === "" || isStagedName(name)) continue;
      if (!isValidName(name)) {
        skip(objectKey, "not a valid name");
        continue;
      }
      const key = childKey(name);
      if (etag === undefined) skip(key, "the store gives neither ETag nor time, so changes cannot be detected");
      else entries.push({ kind: "file", info: { key, sizeBytes, etag, modifiedMs, ...(digest && { digest }) } });
    }
    for (const directory of listed.directories) {
      if (directory === prefix) continue;
      const name = directory.slice(prefix.length, -1);
      if (isValidName(name)) entries.push({ kind: "directory", key: childKey(name) });
      else skip(directory, "not a valid name");
    }
    entries.sort(compareEntries);
    const [first] = entries;
    if (first !== undefined && compareCodePoints(entryOrderKey(first), before.last) <= 0) {
      const order = `${JSON.stringify(entryOrderKey(first))} after ${JSON.stringify(before.last)}`;
      const remedy = "use a bucket with sorted listings, or fewer than 1,000 names in a directory";
      throw new HeadpondError("unsupported", `${this.#uri} lists ${order}, so files could be missed: ${remedy}`);
    }
    const { next } = listed;
    const lastName = entries.map(keyOf).reduce((a, b) => (compareCodePoints(a, b) < 0 ? b : a), "");
    /** Whether the next page can have the directory `key/`, or names that sort before it. */
    const isOpen = (key: string): boolean =>
      next !== undefined && lastName.startsWith(key) && (lastName[key.length] ?? "") < "/";
    const directories = new Set(entries.flatMap((entry) => (entry.kind === "directory" ? entry.key : [])));
    const heldBack: ListEntry[] = [];
    const visible: ListEntry[] = [];
    let { coveredFiles } = before;
    for (const entry of entries) {
      const key = keyOf(entry);
      if (heldBack.length > 0 || visible.length === limit || (entry.kind === "directory" && isOpen(key))) {
        heldBack.push(entry);
        continue;
      }
      coveredFiles = coveredFiles.filter((file) => key.startsWith(file));
      if (entry.kind === "file") {
        if (entry.info.sizeBytes === 0 && (directories.has(key) || (isOpen(key) && (await hasNames(key))))) continue;
        coveredFiles = [...coveredFiles, key];
        visible.push(entry);
      } else if (coveredFiles.includes(key)) skip(`${key}/`, "an object of the same name exists");
      else visible.push(entry);
    }
    if (skipped > 0) this.#metrics.skippedNames(skipped, { store: this.#uri });
    const lastEntry = visible.at(-1);
    const last = lastEntry === undefined ? before.last : entryOrderKey(lastEntry);
    const position = { from: next, last, coveredFiles, heldBack };
    const isLast = next === undefined && heldBack.length === 0;
    return { entries: visible, skipped, ...(isLast ? {} : { next: JSON.stringify(position) }) };
  }
}

function keyOf(entry: ListEntry): string {
  return entry.kind === "file" ? entry.info.key : entry.key;
}
