/**
 * Feature levels let masters of two versions run together during an upgrade. The state has a level that all masters
 * support, and a newer feature is not proposed until the level allows it (master/services/upgrade.ts). It never
 * decreases, so older software can then no longer join.
 *
 * A serving leader has at least `oldestFeatureLevel`. The lower levels here remain because they changed what a command
 * does, and the entries of old logs must give their original results (docs/formats/namespace.md).
 */

import { HeadpondError } from "../base/errors.ts";
import { newestFeatureLevel } from "../base/releases.ts";

/** The level of a new state. */
export const featureLevelMin = 1;
/** Highest level that this software understands. */
export const featureLevelMax: number = newestFeatureLevel;
/** Any higher number is a mistake, not a level. */
export const featureLevelLimit = 65_535;

/** From this level on files with the same bytes share them in the caches, and a mount may have a root that moves. */
export const contentsLevel = 2;

/** From this level on, `file://` etags include the change time, and a rename may give a content a new etag. */
export const changeTimesLevel = 9;

/** From this level on, an archive finishes a checkpoint that is deleted while it is being copied. */
export const rotationLevel = 12;

/** From this level on, a mount can change its tag, archives in registries are indexed, and a load may name a commit. */
export const registriesLevel = 15;

/** From this level on, files of different teams that share a content are separated, and a mount may have the option `sharing`. */
export const teamsLevel = 17;

/** From this level on, a merge also changes the ids in retained revisions. Workers that support it know which versions hold a file. */
export const heldVersionsLevel = 18;

/**
 * From this level on, a cluster can have thousands of customers: the limits on what each needs are higher, a
 * `workers://` file names its writer, and a symbolic link can be hidden from single tokens.
 */
export const customersLevel = 19;

/**
 * Throws `unsupported` if a state or log of this level needs a newer release. Continuing would make masters diverge.
 */
export function requireUnderstood(level: number, understood: number, what: string): void {
  if (level <= understood) return;
  throw new HeadpondError(
    "unsupported",
    `${what} has feature level ${level}, this software understands ${understood}: update it before it joins the cluster`,
  );
}
