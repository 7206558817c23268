/** Divides the entries of home's state into buckets with digests. Home and its sites must compute the same. */

import { type HomeBucket, type HomeEntry, homeStateLimits } from "../../base/models/home-state.ts";
import { digestHex } from "../../io/hash/hash.ts";

/** 64 bits. */
const tagCharacters = 16;

export type Buckets = { readonly tags: readonly string[]; readonly entries: readonly (readonly HomeEntry[])[] };

export function tagOf(value: unknown): string {
  return digestHex("sha1", JSON.stringify(value)).slice(0, tagCharacters);
}

export function tagged(entry: Omit<HomeEntry, "tag">): HomeEntry {
  return { ...entry, tag: tagOf(entry) };
}

export function bucketsOf(all: readonly HomeEntry[]): Buckets {
  const entries = Array.from({ length: homeStateLimits.buckets }, (): HomeEntry[] => []);
  for (const entry of all) entries[Number.parseInt(tagOf(entry.key).slice(0, 4), 16) % entries.length]?.push(entry);
  const tags = entries.map((own) => (own.length === 0 ? "" : tagOf(own.map(({ tag }) => tag).sort())));
  return { tags, entries };
}

/** The buckets that a site with these tags lacks, as many as one reply takes. */
export function differingBuckets(wanted: Buckets, tags: readonly string[]): HomeBucket[] {
  const buckets: HomeBucket[] = [];
  let count = 0;
  for (const [index, entries] of wanted.entries.entries()) {
    if (count >= homeStateLimits.entriesPerReply) break;
    if (wanted.tags[index] === tags[index]) continue;
    buckets.push({ index, entries: [...entries] });
    count += entries.length;
  }
  return buckets;
}
