/** Divides the entries of home's state into buckets with digests. Home and its sites must compute the same. */

import { type HomeBucket, type HomeEntry, homeStateLimits } from "../../base/models/home-state.ts";
import { digestHex } from "../../io/hash/hash.ts";

/** 64 bits. */
const tagCharacters = 16;

export function tagOf(value: unknown): string {
  return digestHex("sha1", JSON.stringify(value)).slice(0, tagCharacters);
}

export function tagged(entry: Omit<HomeEntry, "tag">): HomeEntry {
  return { ...entry, tag: tagOf(entry) };
}

export class Buckets {
  readonly #entries = Array.from({ length: homeStateLimits.buckets }, () => new Map<string, HomeEntry>());
  /** Undefined after a change. */
  readonly #tags: (string | undefined)[] = [];

  get tags(): string[] {
    return this.#entries.map((own, index) => {
      this.#tags[index] ??= own.size === 0 ? "" : tagOf(Array.from(own.values(), ({ tag }) => tag).sort());
      return this.#tags[index];
    });
  }

  get(key: string): HomeEntry | undefined {
    return this.#entries[indexOf(key)]?.get(key);
  }

  /** Undefined removes the entry. */
  set(key: string, entry: HomeEntry | undefined): void {
    const index = indexOf(key);
    const own = this.#entries[index];
    if (own?.get(key)?.tag === entry?.tag) return;
    if (entry === undefined) own?.delete(key);
    else own?.set(key, entry);
    this.#tags[index] = undefined;
  }

  entriesOf(index: number): HomeEntry[] {
    return [...(this.#entries[index]?.values() ?? [])];
  }
}

function indexOf(key: string): number {
  return Number.parseInt(tagOf(key).slice(0, 4), 16) % homeStateLimits.buckets;
}

/** The buckets that a site with these tags lacks, as many as one reply takes. */
export function differingBuckets(wanted: Buckets, tags: readonly string[]): HomeBucket[] {
  const buckets: HomeBucket[] = [];
  let count = 0;
  for (const [index, tag] of wanted.tags.entries()) {
    if (count >= homeStateLimits.entriesPerReply) break;
    if (tag === tags[index]) continue;
    const entries = wanted.entriesOf(index);
    buckets.push({ index, entries });
    count += entries.length;
  }
  return buckets;
}
