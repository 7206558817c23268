/**
 * Decides whether the leader's copy of `declared.file` may replace what the cluster has applied. The file has no
 * version, so the journal records the digests of the applied contents. A copy that an update has missed is then not
 * mistaken for a change, while a deliberate return to earlier content still works. Pure.
 */

import type { DeclaredCopy } from "../../base/declared-state.ts";

/** The journaled record (docs/formats/namespace.md). */
export type DeclaredRevision = {
  readonly revision: number;
  readonly digest: string;
  /** The latest time at which an applied copy was changed. */
  readonly changedMs: number;
  readonly appliedMs: number;
  /** The master whose copy it was. */
  readonly master: string;
  /** The digests of the revisions before it, newest first. */
  readonly earlier: readonly string[];
};

type Copy = Pick<DeclaredCopy, "digest" | "changedMs">;

export type CopyFacts = {
  /** The last revision that this master's copy was seen to match, since its process started. */
  readonly matchedRevision: number | undefined;
  /** No master that is up has another copy. */
  readonly isUnopposed: boolean;
  /** All masters are known to have this copy, so no newer one exists. */
  readonly isUnanimous: boolean;
};

const earlierMax = 64;

export function judgeCopy(
  copy: Copy,
  applied: DeclaredRevision | undefined,
  { matchedRevision, isUnopposed, isUnanimous }: CopyFacts,
): "applied" | "newer" | "outdated" {
  if (copy.digest === applied?.digest) return "applied";
  if (applied === undefined || matchedRevision === applied.revision || isUnanimous) return "newer";
  // A rollback that restarts the masters must not wait for one that is down.
  if (isUnopposed && copy.changedMs > applied.appliedMs) return "newer";
  // An update can arrive late, so a recent time alone does not make replaced content new.
  return copy.changedMs > applied.changedMs && !applied.earlier.includes(copy.digest) ? "newer" : "outdated";
}

export function nextRevision(
  copy: Copy,
  master: string,
  nowMs: number,
  applied: DeclaredRevision | undefined,
): DeclaredRevision {
  const earlier = applied === undefined ? [] : [applied.digest, ...applied.earlier];
  return {
    revision: (applied?.revision ?? 0) + 1,
    digest: copy.digest,
    changedMs: Math.max(copy.changedMs, applied?.changedMs ?? 0),
    appliedMs: nowMs,
    master,
    earlier: earlier.filter((digest) => digest !== copy.digest).slice(0, earlierMax),
  };
}
