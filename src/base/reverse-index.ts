/** The keys that each owner has, and the owners of each key. Most keys have one owner, and then need no set. */

export class ReverseIndex<Owner extends string, Key> {
  readonly #keys = new Map<Owner, readonly Key[]>();
  readonly #owners = new Map<Key, Owner | Set<Owner>>();

  has(key: Key): boolean {
    return this.#owners.has(key);
  }

  keysOf(owner: Owner): readonly Key[] {
    return this.#keys.get(owner) ?? [];
  }

  ownersOf(key: Key): Iterable<Owner> {
    const owners = this.#owners.get(key) ?? [];
    return typeof owners === "string" ? [owners] : owners;
  }

  /** Replaces all keys of the owner. */
  set(owner: Owner, keys: Iterable<Key>): void {
    const after = new Set(keys);
    for (const key of this.keysOf(owner)) {
      if (after.has(key)) continue;
      const owners = this.#owners.get(key);
      if (typeof owners === "object") owners.delete(owner);
      if (typeof owners !== "object" || owners.size === 0) this.#owners.delete(key);
    }
    for (const key of after) {
      const owners = this.#owners.get(key) ?? owner;
      if (typeof owners === "object") owners.add(owner);
      else this.#owners.set(key, owners === owner ? owner : new Set([owners, owner]));
    }
    if (after.size === 0) this.#keys.delete(owner);
    else this.#keys.set(owner, [...after]);
  }
}
