/** Decides how a content is divided whose names are in several scopes. Pure. */

/**
 * How samples of the cached content compare with a scope's own store. `partial`: workers have only parts of it.
 * `unknown`: the store or the workers did not answer.
 */
export type Sample = "equal" | "differs" | "unknown" | "partial" | "uncached";

export type ScopeFacts = {
  readonly sample: Sample;
  /** Its names that are files. The others are in revisions, whose objects a store need not have any more. */
  readonly fileCount: number;
  /** The content has its id from a file of the Hub in this scope, so workers have always hashed it. */
  readonly isHashed: boolean;
};

/**
 * - `keep`: the scope keeps the id, and so the cached bytes.
 * - `copy`: it gets a new id, and workers copy the cached bytes if they have its SHA-256.
 * - `fetch`: it gets a new id, and nothing of the cached bytes. A matching SHA-256 would not do, because a team that
 *   has stated another's digest must not keep the other's bytes.
 */
export type Outcome = "keep" | "copy" | "fetch";

/** `isSuspect`: the names were merged without the sharing rule, so one team may have chosen the bytes of another. */
export function planSeparation(scopes: readonly ScopeFacts[], isSuspect: boolean): Outcome[] {
  const [keeper] = scopes
    .filter(({ sample, isHashed }) => sample !== "differs" && (isHashed || (!isSuspect && sample !== "partial")))
    .toSorted((a, b) => Number(b.isHashed) - Number(a.isHashed) || b.fileCount - a.fileCount);
  return scopes.map((scope) => {
    if (scope === keeper) return "keep";
    const isExcused = scope.sample === "unknown" && (!isSuspect || scope.fileCount === 0);
    return scope.sample === "equal" || isExcused ? "copy" : "fetch";
  });
}
