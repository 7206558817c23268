/**
 * The releases and feature levels (namespace/feature-level.ts) that run beside this one, and the refusal of older
 * programs. Stored data has no such limit: that of every release opens.
 */

import { HeadpondError } from "./errors.ts";

export const oldestRelease = "0.13.0";
/** The highest level of `oldestRelease`. A leader raises a lower one before it serves, so only replay sees those. */
export const oldestFeatureLevel = 19;
export const newestFeatureLevel = 19;

/** False for a text that names no release, as that of a client. */
export function isTooOld(software: string): boolean {
  return /^\d+\.\d+\.\d+/.test(software) && software.localeCompare(oldestRelease, "en", { numeric: true }) < 0;
}

/** `program` names a node, a site or a client. */
export function tooOldError(program: string): HeadpondError {
  const problem = `${program} is older than ${oldestRelease}, and cannot work with a later release`;
  return new HeadpondError("unsupported", `${problem}: upgrade it (docs/operations/upgrade.md)`);
}
