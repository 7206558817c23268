/** Caching of requests whose callers share one result. */

import type { BoundedMap } from "../../base/bounded-map.ts";

/** A failure is not cached. */
export function cached<Key, T>(cache: BoundedMap<Key, Promise<T>>, key: Key, request: () => Promise<T>): Promise<T> {
  const known = cache.get(key);
  if (known !== undefined) return known;
  const result = request();
  cache.set(key, result);
  result.catch(() => cache.delete(key));
  return result;
}
