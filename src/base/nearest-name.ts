/** Suggests the name that a misspelled one probably means. */

import { distance } from "fastest-levenshtein";

/** The candidate nearest to `wrong` by edit distance, if it is near enough to be a typo. */
export function nearestName(wrong: string, candidates: readonly string[]): string | undefined {
  let best: string | undefined;
  let bestEdits = Math.max(2, Math.floor(wrong.length / 3)) + 1;
  for (const candidate of candidates) {
    const edits = distance(wrong.toLowerCase(), candidate.toLowerCase());
    if (edits < bestEdits) [best, bestEdits] = [candidate, edits];
  }
  return best;
}
