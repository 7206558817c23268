/** Helpers for maps whose entries are created on first use. */

/** Adds `value` to the end of the list of `key`. */
export function appendTo<Key, Value>(lists: Map<Key, Value[]>, key: Key, value: Value): void {
  lists.getOrInsertComputed(key, () => []).push(value);
}

/** Adds `value` to the set of `key`. */
export function addTo<Key, Value>(sets: Map<Key, Set<Value>>, key: Key, value: Value): void {
  sets.getOrInsertComputed(key, () => new Set()).add(value);
}

/** Removes `value` from the set of `key`, and the key with its last value. */
export function removeFrom<Key, Value>(sets: Map<Key, Set<Value>>, key: Key, value: Value): void {
  const set = sets.get(key);
  if (set?.delete(value) === true && set.size === 0) sets.delete(key);
}

/** Adds `step` to the count of `key`, and removes the key when that reaches 0. */
export function addToCount<Key>(counts: Map<Key, number>, key: Key, step: number): void {
  const count = (counts.get(key) ?? 0) + step;
  if (count === 0) counts.delete(key);
  else counts.set(key, count);
}

/** `getOrInsertComputed` for a cache of requests: callers share the result, and a failure is not cached. */
export function getOrRequest<Key, Value>(
  cache: { getOrInsertComputed(key: Key, create: () => Promise<Value>): Promise<Value>; delete(key: Key): unknown },
  key: Key,
  request: () => Promise<NoInfer<Value>>,
): Promise<Value> {
  return cache.getOrInsertComputed(key, () => {
    const result = request();
    result.catch(() => cache.delete(key));
    return result;
  });
}
