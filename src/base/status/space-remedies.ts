/**
 * Chooses the remedy for a lack of cache space. Jobs and heartbeats carry only the text of such an error, so each error
 * that eviction cannot resolve contains one of these phrases.
 */

export const tooLarge = {
  file: "a file must fit in one directory",
  model: "more than the whole cache",
} as const;

/** Part of every refusal by a team's quota. */
export const overQuota = "would exceed its quota";
export const quotaRemedy =
  "Release what the team protects (`headpond quota ls`), or raise its quota with `headpond quota set`.";

/** Undefined if freeing other models may help. */
export function tooLargeRemedy(error: string | undefined): string | undefined {
  if (error?.includes(tooLarge.file) === true) {
    return "Give the worker a directory in `worker.dirs` that is larger than this file, or choose other workers.";
  }
  return error?.includes(tooLarge.model) === true
    ? "Enlarge the cache in `worker.dirs`, choose other workers, or select fewer files."
    : undefined;
}
