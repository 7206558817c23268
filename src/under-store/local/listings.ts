/**
 * Paginates local directories. The operating system returns all names at once and unordered, so they are sorted once
 * and cached until the last page is read. A continuation is a name, not a position, so it survives eviction from that
 * cache. Memory: about 100 bytes per name, for a few directories at a time.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareCodePoints, partitionPoint } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { isValidName } from "../under-store.ts";

/** Larger directories are refused to bound memory. */
const namesMax = 4_000_000;
/** Directories whose names are cached at a time. */
const listingsCachedMax = 4;

type Listing = {
  /** Sorted. A directory name has a trailing slash if that affects its position. */
  readonly orderKeys: readonly string[];
  /** Count of names that are invalid in the namespace; reported on the first page. */
  readonly unreadable: number;
};

export type NamePage = { readonly names: readonly string[]; readonly next?: string; readonly unreadable: number };

export class LocalListings {
  readonly #disk: Disk;
  /** By path. */
  readonly #cache = new BoundedMap<string, Listing>({ entriesMax: listingsCachedMax });

  constructor(disk: Disk) {
    this.#disk = disk;
  }

  clear(): void {
    this.#cache.clear();
  }

  /** `continuation` is the order key of the last name on the previous page. */
  async page(directory: string, continuation: string | undefined, limit: number): Promise<NamePage> {
    const cached = continuation === undefined ? undefined : this.#cache.get(directory);
    const listing = cached ?? (await this.#read(directory));
    this.#cache.delete(directory);
    const { orderKeys } = listing;
    const start = continuation === undefined ? 0 : positionAfter(orderKeys, continuation);
    const end = start + limit;
    const page = orderKeys.slice(start, end);
    const next = end < orderKeys.length ? page.at(-1) : undefined;
    if (next !== undefined) this.#cache.set(directory, listing);
    return {
      names: page.map((key) => (key.endsWith("/") ? key.slice(0, -1) : key)),
      unreadable: continuation === undefined ? listing.unreadable : 0,
      ...defined({ next }),
    };
  }

  async #read(directory: string): Promise<Listing> {
    const all = await this.#disk.list(directory);
    if (all.length > namesMax) {
      throw new HeadpondError(
        "unsupported",
        `${directory} has ${all.length} names, more than the ${namesMax} supported`,
      );
    }
    const names = all.filter((name) => isValidName(name) && !isTemporaryName(name));
    const temporary = all.filter(isTemporaryName).length;
    names.sort(compareCodePoints);
    return { orderKeys: await this.#orderKeys(directory, names), unreadable: all.length - names.length - temporary };
  }

  /**
   * Directories sort as if their names ended with a slash. That matters only for a name followed by itself plus a
   * character below the slash (`a`, `a-b`), so only those names need a `stat`.
   */
  async #orderKeys(directory: string, names: string[]): Promise<readonly string[]> {
    let changed = false;
    for (let i = 0; i + 1 < names.length; i++) {
      const name = names[i] as string;
      const following = names[i + 1] as string;
      if (!following.startsWith(name) || following.charCodeAt(name.length) >= 0x2f) continue;
      const stat = await this.#disk.stat(`${directory}/${name}`).catch(() => undefined);
      if (stat?.kind !== "directory") continue;
      names[i] = `${name}/`;
      changed = true;
    }
    if (changed) names.sort(compareCodePoints);
    return names;
  }
}

/** Matches the temporary file of a running or crashed write. */
export function isTemporaryName(name: string): boolean {
  return name.startsWith(".headpond-") && name.endsWith(".tmp");
}

/** Index of the first key greater than `key`. */
function positionAfter(orderKeys: readonly string[], key: string): number {
  return partitionPoint(orderKeys, (each) => compareCodePoints(each, key) <= 0);
}
