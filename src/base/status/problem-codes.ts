/**
 * Failures of loads and reads that need another remedy than the usual one of their error code. Their code travels in
 * `details.problem` of an error, and in the `problem` field of reports, jobs and waits.
 */

import type { ErrorDetails } from "../error-details.ts";
import { isDamaged, wasReplaced } from "../models/published-files.ts";

/** The kubelet's events and the jobs of old journals carry only a message, so these phrases in it must not change. */
export const overQuota = "would exceed its quota";
export const tooLarge = {
  file: "a file must fit in one directory",
  model: "more than the whole cache",
} as const;

/** If a load has several, the first one here counts. */
export const knownProblems = {
  "over-quota": {
    cause: "no-space",
    phrase: overQuota,
    why: `its team ${overQuota}`,
    remedy: "Release what the team protects (`headpond quota ls`), or raise its quota with `headpond quota set`.",
  },
  "file-too-large": {
    cause: "no-space",
    phrase: tooLarge.file,
    why: "it is too large for the cache",
    remedy: "Give the worker a directory in `worker.dirs` that is larger than this file, or choose other workers.",
  },
  "model-too-large": {
    cause: "no-space",
    phrase: tooLarge.model,
    why: "it is too large for the cache",
    remedy: "Enlarge the cache in `worker.dirs`, choose other workers, or select fewer files.",
  },
  "file-replaced": {
    cause: "corrupt",
    phrase: wasReplaced,
    why: "a published file was replaced",
    remedy: "Restore the file in the store, or publish a new version.",
  },
  "file-damaged": {
    cause: "corrupt",
    phrase: isDamaged,
    why: "a published file is damaged",
    remedy: "Restore the file in the store, or publish a new version.",
  },
} as const;

export type ProblemCode = keyof typeof knownProblems;
export const problemCodes = Object.keys(knownProblems) as readonly ProblemCode[];

export function problemDetails(problem: ProblemCode): ErrorDetails {
  return { problem };
}

/** Searches the message only if no code came with it. Undefined for a code that this release does not know. */
export function recognizeProblem(code: string | undefined, message: string | undefined): ProblemCode | undefined {
  if (code !== undefined) return problemCodes.find((known) => known === code);
  return problemCodes.find((known) => message?.includes(knownProblems[known].phrase));
}

/** Part of the problem that a worker reports for a failed cache directory. */
export const outOfService = "its files are out of service";
/** The same for a stalled drive. */
export const driveStalled = "its drive has completed no request";
/** Ends the problem that names a file without a good source. The worker that reports it is not at fault. */
export const wrongInStore = "its store keeps sending bytes that fail its checksum: upload it again, then load it";
