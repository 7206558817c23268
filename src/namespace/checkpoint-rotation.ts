/**
 * Decides which copies of an archive backlog outlive a delete (docs/internals/write-back.md). A trainer deletes its
 * oldest checkpoint, which is the one that a slow store is working on. If that cancelled it, none would ever arrive.
 * Every master must replay a log with the same results, so a change here needs a feature level. Pure.
 */

import { type ArchiveEntry, type CopyEntry, isKeyWithin } from "./archive-backlog.ts";

/** From this level on, the rules also cover renames, a checkpoint that is retained in part, and the marker of `publish`. */
export const renameRotationLevel = 13;

type Backlog = { entries(): Iterable<ArchiveEntry> };
type Header = { readonly nowMs: number; readonly featureLevel: number };

export type Checkpoint = {
  readonly key: string;
  /** The key of the directory that has it and its successors. */
  readonly series: string;
  /** If not, it is a top-level entry of the mount, which may contain several checkpoints. */
  readonly isNumbered: boolean;
};

/** `checkpoint-500`, `global_step500`, `iter_0000500`, `epoch=1-step=500.ckpt`; or else a bare number. */
const checkpointNames = [/^(?:(?:checkpoint|ckpt|global|steps?|iter(?:ation)?|epoch)[-_=.]?)+\d/i, /^\d+$/];
/** A run may be named like a checkpoint, as in `step1-sft/checkpoint-500`. */
const certainNameFirst = [/^checkpoint[-_]\d+$/, ...checkpointNames];
/** A name without a suffix, which is neither a run nor a temporary directory. */
const plainName = /(?:^|\/)[a-z_-]+\d+$/i;
const temporaryName = /(?:tmp|temp|partial|incomplete|unfinished)[^/]*$/i;
/** A younger file may be temporary, and a younger pause may be a part of the same `rm -r`. */
const settledMs = 5000;
/** Bounds the work of one delete. The store has not begun a checkpoint that is further back. */
const searchedMax = 4096;

export function checkpointOf(key: string, level = renameRotationLevel): Checkpoint {
  const names = key.split("/");
  const patterns = level >= renameRotationLevel ? certainNameFirst : checkpointNames;
  const at = patterns.map((pattern) => names.findIndex((name) => pattern.test(name))).find((i) => i >= 0);
  return {
    key: names.slice(0, (at ?? 0) + 1).join("/"),
    series: names.slice(0, at ?? 0).join("/"),
    isNumbered: at !== undefined,
  };
}

/**
 * The copies to retain when the file of `deleted` is removed: all of its checkpoint, if that is the first of its series
 * in the backlog. So each series retains at most one, and the deleted checkpoints behind it are skipped. The copies are
 * the first of their checkpoint without a gap, so that no marker arrives without its shards.
 */
export function copiesToRetain(backlog: Backlog, deleted: CopyEntry, { nowMs, featureLevel }: Header): CopyEntry[] {
  if (deleted.isRetained === true || deleted.isRotatedOut === true) return [];
  const checkpoint = checkpointOf(deleted.key, featureLevel);
  // The delete of a temporary file has retained only what was saved by then.
  const mayExtend = featureLevel >= renameRotationLevel && plainName.test(checkpoint.key);
  const isSettled = ({ sinceMs }: ArchiveEntry): boolean => nowMs - sinceMs >= settledMs;
  const copies: CopyEntry[] = [];
  let hasSuccessor = false;
  let hasGap = false;
  let isExtension = false;
  let searched = 0;
  for (const entry of backlog.entries()) {
    if (++searched > searchedMax && (copies.length === 0 || hasGap || !isSettled(deleted))) return [];
    const relation = relationOf(entry, checkpoint, featureLevel);
    if (relation === "own" && entry.kind === "pause") hasGap ||= !isSettled(entry);
    if (hasGap && (checkpoint.isNumbered || (copies.at(-1)?.sequence ?? 0) < deleted.sequence)) return [];
    if (relation === "other" || entry.kind !== "copy") continue;
    if (entry.isRetained === true && relation === "own" && mayExtend) isExtension = true;
    else if (entry.isRetained === true || (relation === "sibling" && copies.length === 0)) return [];
    else if (relation === "sibling") hasSuccessor = checkpoint.isNumbered;
    else if (!hasGap) copies.push(entry);
  }
  if (isExtension && !hasSuccessor) return [];
  // A checkpoint that has a successor is complete, however young it is.
  const young = hasSuccessor ? -1 : copies.findIndex((entry) => !isSettled(entry));
  const retained = young < 0 ? copies : copies.slice(0, young);
  return retained.includes(deleted) ? retained : [];
}

/** Whether a rename sets an old checkpoint aside, as trainers do before a delete, rather than completes a new one. */
export function rotatesOut(backlog: Backlog, fromKey: string, toKey: string, level: number): boolean {
  const from = checkpointOf(fromKey, level);
  const to = checkpointOf(toKey, level);
  if (level < renameRotationLevel || !from.isNumbered || from.key !== fromKey) return false;
  const getsFinalName = to.isNumbered && to.series === from.series && plainName.test(toKey);
  if (getsFinalName || temporaryName.test(fromKey)) return false;
  let hasSuccessor = false;
  let searched = 0;
  for (const entry of backlog.entries()) {
    if (++searched > searchedMax) break;
    const relation = entry.kind === "copy" ? relationOf(entry, from, level) : "other";
    if (relation !== "other") hasSuccessor = relation === "sibling";
  }
  return hasSuccessor;
}

/** The sequence of the last copy of the next checkpoint. A `latest` that is written after it no longer names `deleted`. */
export function endOfSuccessor(backlog: Backlog, deleted: CopyEntry, level: number): number | undefined {
  const checkpoint = checkpointOf(deleted.key, level);
  let last: ArchiveEntry | undefined;
  let searched = 0;
  for (const entry of checkpoint.isNumbered ? backlog.entries() : []) {
    if (++searched > searchedMax) return undefined;
    if (
      entry.sequence < deleted.sequence ||
      entry.kind !== "copy" ||
      relationOf(entry, checkpoint, level) !== "sibling"
    )
      continue;
    if (last !== undefined && checkpointOf(last.key, level).key !== checkpointOf(entry.key, level).key) break;
    last = entry;
  }
  return last?.sequence;
}

function relationOf(entry: ArchiveEntry, checkpoint: Checkpoint, level: number): "own" | "sibling" | "other" {
  if (!isKeyWithin(entry.key, checkpoint.series) || (entry.kind === "copy" && entry.isRotatedOut)) return "other";
  const found = checkpointOf(entry.key, level);
  if (found.series !== checkpoint.series || found.isNumbered !== checkpoint.isNumbered) return "other";
  return found.key === checkpoint.key ? "own" : "sibling";
}
