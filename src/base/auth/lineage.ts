/** Lineage of tokens and keys: one that was created with a token ends with that token. Pure. */

type Descendant = { readonly id: string; readonly madeWith?: string; readonly expiresMs?: number };

/** Maximum length of a chain of tokens that were each created with the previous one. */
export const generationsMax = 100;

/** The credential and its ancestors, nearest first. Undefined if one of them was revoked. */
export function lineageOf<T extends Descendant>(credential: T, all: ReadonlyMap<string, T>): T[] | undefined {
  const lineage = [credential];
  for (let { madeWith } = credential; madeWith !== undefined;) {
    const parent = all.get(madeWith);
    if (parent === undefined || lineage.length >= generationsMax) return undefined;
    lineage.push(parent);
    madeWith = parent.madeWith;
  }
  return lineage;
}

/** The earliest expiry in a lineage; Infinity if there is none. */
export function expiryOf(lineage: readonly Descendant[]): number {
  return Math.min(...lineage.map(({ expiresMs = Number.POSITIVE_INFINITY }) => expiresMs));
}

/** All credentials that were created with `ids`, directly or indirectly, except the subtrees that `isSpared` selects. */
export function descendantsOf<T extends Descendant>(
  ids: readonly string[],
  childrenOf: (id: string) => Iterable<T>,
  isSpared: (credential: T) => boolean = () => false,
): T[] {
  const ended = new Set(ids);
  const found: T[] = [];
  // A set's iterator also visits the ids that are added meanwhile.
  for (const id of ended) {
    for (const child of childrenOf(id)) {
      if (ended.has(child.id) || isSpared(child)) continue;
      ended.add(child.id);
      found.push(child);
    }
  }
  return found;
}
