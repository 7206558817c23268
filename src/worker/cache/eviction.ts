/**
 * Eviction policy: least recently read first, whole files only, and never a file that is pinned, open or protected by a
 * running job. A model whose files are all complete here may be READY on this worker, so its files are evicted together
 * or not at all. Pure; space.ts applies the choice.
 */

import type { FileVersionId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";

export type EvictionCandidate = {
  readonly id: FileVersionId;
  readonly model: string | undefined;
  /** Space that evicting it frees where it is needed: its size, or 0 if it is in another cache directory. */
  readonly reservedBytes: number;
  readonly lastAccessMs: number;
  readonly complete: boolean;
  readonly pinned: boolean;
  readonly open: boolean;
  /** A running load job or fill wants it. */
  readonly protected: boolean;
};

export function isEvictable(candidate: Pick<EvictionCandidate, "pinned" | "open" | "protected">): boolean {
  return !candidate.pinned && !candidate.open && !candidate.protected;
}

/** Files that are evicted together. */
type Unit = {
  readonly files: readonly EvictionCandidate[];
  readonly bytes: number;
  readonly lastAccessMs: number;
  readonly id: FileVersionId;
};

/** The least recently read versions that free `bytesNeeded`; undefined if not enough is evictable. */
export function chooseEvictions(
  candidates: readonly EvictionCandidate[],
  bytesNeeded: number,
): readonly FileVersionId[] | undefined {
  if (bytesNeeded <= 0) return [];
  const chosen: FileVersionId[] = [];
  let freed = 0;
  const order = unitsOf(candidates).sort((a, b) => a.lastAccessMs - b.lastAccessMs || (a.id < b.id ? -1 : 1));
  for (const { files, bytes } of order) {
    if (bytes === 0) continue;
    for (const { id } of files) chosen.push(id);
    freed += bytes;
    if (freed >= bytesNeeded) return chosen;
  }
  return undefined;
}

/** Reserved bytes that eviction cannot free now. */
export function unevictableBytes(candidates: readonly EvictionCandidate[]): number {
  const all = candidates.reduce((sum, { reservedBytes }) => sum + reservedBytes, 0);
  return all - unitsOf(candidates).reduce((sum, { bytes }) => sum + bytes, 0);
}

function unitsOf(candidates: readonly EvictionCandidate[]): Unit[] {
  const models = new Map<string, EvictionCandidate[]>();
  const units: Unit[] = [];
  for (const candidate of candidates) {
    if (candidate.model === undefined) {
      if (isEvictable(candidate)) units.push(unitOf([candidate]));
      continue;
    }
    appendTo(models, candidate.model, candidate);
  }
  for (const files of models.values()) {
    if (files.every(({ complete }) => complete)) {
      if (files.every(isEvictable)) units.push(unitOf(files));
      continue;
    }
    // The model is not READY, so its files are evicted individually.
    for (const file of files) if (isEvictable(file)) units.push(unitOf([file]));
  }
  return units;
}

function unitOf(files: readonly EvictionCandidate[]): Unit {
  let bytes = 0;
  let lastAccessMs = 0;
  let id: FileVersionId | undefined;
  for (const file of files) {
    bytes += file.reservedBytes;
    lastAccessMs = Math.max(lastAccessMs, file.lastAccessMs);
    if (id === undefined || file.id < id) id = file.id;
  }
  return { files, bytes, lastAccessMs, id: id as FileVersionId };
}
