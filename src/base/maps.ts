/** Helpers for maps whose entries are created on first use. */

type MapLike<Key, Value> = { get(key: Key): Value | undefined; set(key: Key, value: Value): unknown };

/** Returns the value of `key`. If there is none, stores and returns the result of `create`. */
export function getOrCreate<Key, Value>(map: MapLike<Key, Value>, key: Key, create: () => NoInfer<Value>): Value {
  let value = map.get(key);
  if (value === undefined) {
    value = create();
    map.set(key, value);
  }
  return value;
}

/** Adds `value` to the end of the list of `key`. */
export function appendTo<Key, Value>(lists: Map<Key, Value[]>, key: Key, value: Value): void {
  const list = lists.get(key);
  if (list === undefined) lists.set(key, [value]);
  else list.push(value);
}

/** Adds `value` to the set of `key`. */
export function addTo<Key, Value>(sets: Map<Key, Set<Value>>, key: Key, value: Value): void {
  getOrCreate(sets, key, () => new Set()).add(value);
}

/** Removes `value` from the set of `key`, and the key with its last value. */
export function removeFrom<Key, Value>(sets: Map<Key, Set<Value>>, key: Key, value: Value): void {
  const set = sets.get(key);
  if (set?.delete(value) === true && set.size === 0) sets.delete(key);
}

/** Like `Array.some`, without a copy. */
export function some<Item>(items: Iterable<Item>, test: (item: Item) => boolean): boolean {
  for (const item of items) if (test(item)) return true;
  return false;
}

/** `getOrCreate` for a cache of requests: callers share the result, and a failure is not cached. */
export function getOrRequest<Key, Value>(
  cache: MapLike<Key, Promise<Value>> & { delete(key: Key): unknown },
  key: Key,
  request: () => Promise<NoInfer<Value>>,
): Promise<Value> {
  return getOrCreate(cache, key, () => {
    const result = request();
    result.catch(() => cache.delete(key));
    return result;
  });
}
