/**
 * Feature levels let masters of two versions run together during an upgrade. The state has a level that all masters
 * support, and a newer feature is not proposed until the level allows it. An operator raises the level, or a command
 * that first needs it (master/services/upgrade.ts). It never decreases, so older software can then no longer join.
 */

import { isSealed } from "../base/auth/sealed.ts";
import { encodingAmountNames } from "../base/egress/egress.ts";
import { HeadpondError } from "../base/errors.ts";
import { newestFeatureLevel } from "../base/feature-level-max.ts";
import { showsTags } from "../base/repository-mounts.ts";
import { archiveOf, isWorkerStorage } from "../base/worker-storage.ts";
import type { Command, CommandKind } from "./command.ts";

/** The level of a new state. */
export const featureLevelMin = 1;
/** Highest level that this software understands. */
export const featureLevelMax: number = newestFeatureLevel;
/** Any higher number is a mistake, not a level. */
export const featureLevelLimit = 65_535;

/** From this level on files with the same bytes share them in the caches, and a mount may have a root that moves. */
export const contentsLevel = 2;

/** From this level on, mount secrets may be encrypted. */
export const sealedLevel = 3;
/** From this level on the state has access control. */
export const accessLevel = 3;
/** From this level on the state has the egress ledger, and masters support aliases, policies, webhooks and budgets. */
export const egressLevel = 4;
/** From this level on masters support `workers://` files. Older masters would evict them. */
export const workerStorageLevel = 5;
/** From this level on, writes are staged and committed (docs/internals/writes.md). */
export const stagedWritesLevel = 6;
/** From this level on, loads and policies may select files. An older leader would load all of them. */
export const selectionsLevel = 7;
/** From this level on masters record which Hub repositories are public, and can change a mount's options in place. */
export const hubRecordsLevel = 7;

/** From this level on, policies may have owners and select workers by label, and workers can be forgotten. */
const ownersLevel = 7;

/** From this level on, the namespace has symbolic links. */
export const symlinksLevel = 8;

/** From this level on, `file://` etags include the change time, and a rename may give a content a new etag. */
export const changeTimesLevel = 9;

/** From this level on, a `workers://` mount may have an archive. */
export const archiveLevel = 10;

/** From this level on, restored masters never reuse the id of an inode, a file version, a mount or a job. */
export const skippedIdsLevel = 13;

/** From this level on, a cluster may have sites, or be one. */
const sitesLevel = 11;
/** From this level on, sites can relay, and a site's mount can follow its home to a new address. */
export const siteRoutesLevel = 13;
/** From this level on, ledger rows have the savings of compression and deltas. Older masters would drop them. */
export const encodingSavingsLevel = 11;

/** From this level on, all masters and workers can open `oci://` mounts. */
const ociLevel = 12;
/** From this level on, an archive finishes a checkpoint that is deleted while it is being copied. */
export const rotationLevel = 12;

/** From this level on, a policy may have waves or drive `main`. An older leader would switch all sites at once. */
const wavesLevel = 13;

/** From this level on, leaders record the versions in use and unfinished deletions. An older one would let them go stale. */
export const pruningLevel = 13;

/** From this level on, leaders record the workloads that follow an alias. An older one would let them go stale. */
export const workloadsLevel = 14;

/** From this level on, a mount can change its tag, archives in registries are indexed, and a load may name a commit. */
export const registriesLevel = 15;

/** From this level on, a file may reuse the cached content of another version without a common digest. */
export const reuseLevel = 16;

/** From this level on, a mount may have the option `changes`. Older masters would pass it to the under store. */
const changesLevel = 16;

/** From this level on, files of different teams that share a content are separated, and a mount may have the option `sharing`. */
export const teamsLevel = 17;

/** From this level on, a merge also changes the ids in retained revisions. Workers that support it know which versions hold a file. */
export const heldVersionsLevel = 18;

/**
 * From this level on, a cluster can have thousands of customers: the limits on what each needs are higher, a
 * `workers://` file names its writer, and a symbolic link can be hidden from single tokens.
 */
export const customersLevel = 19;

/** The level that introduced each kind after the first release. New fields of old kinds are checked per command. */
const levelsOfKinds: Partial<Record<CommandKind, number>> = {
  "share-contents": contentsLevel,
  "move-root": contentsLevel,
  "seal-mount": sealedLevel,
  "change-access": accessLevel,
  "record-egress": egressLevel,
  "begin-write": stagedWritesLevel,
  "commit-write": stagedWritesLevel,
  "abort-write": stagedWritesLevel,
  symlink: symlinksLevel,
  "publish-archive": archiveLevel,
  "drop-archive": archiveLevel,
  "skip-ids": skippedIdsLevel,
  "separate-contents": teamsLevel,
};

/** From this level on, a new leader honours the read leases of the previous one. */
const readLeasesLevel = 7;

/** Settings that masters act on (aliases, policies, webhooks, budgets). An older leader would store but ignore them. */
const newerSettings = /^(?:alias|policy|hook|budget)\//;

/** The level that the state must have before `command` may be proposed. */
export function featureLevelOf(command: Command): number {
  if (command.kind === "set-setting" && command.value !== null && command.key.startsWith("read-lease/"))
    return readLeasesLevel;
  // An older leader would let a crashing version go on to the next wave.
  if (
    command.kind === "set-setting" &&
    command.key.startsWith("policy/") &&
    command.value?.includes('"autoAbort":true') === true
  )
    return workloadsLevel;
  if (
    command.kind === "set-setting" &&
    command.key.startsWith("policy/") &&
    /"waves":\[|"alias":"main"/.test(command.value ?? "")
  )
    return wavesLevel;
  if (command.kind === "record-revision" && command.files.some(({ inodeId }) => inodeId === 0)) return registriesLevel;
  if (command.kind === "share-contents" && command.files.some(({ sameAs }) => sameAs !== undefined)) return reuseLevel;
  if (command.kind === "sync-rows" && command.keepsIds) return teamsLevel;
  if (command.kind === "change-access" && (command.noteLinks ?? command.forgetLinks)) return customersLevel;
  if (command.kind === "commit-write" && command.writer !== undefined) return customersLevel;
  if (setsSiteRoute(command)) return siteRoutesLevel;
  if (concernsSites(command)) return sitesLevel;
  if (command.kind === "record-egress" && command.rows.some((row) => encodingAmountNames.some((name) => name in row)))
    return encodingSavingsLevel;
  if (command.kind === "mount") {
    if ("sharing" in command.options) return teamsLevel;
    if ("changes" in command.options) return changesLevel;
    if (command.uri.startsWith("oci://")) {
      const hasNewOption = ["directory", "platform", "identity", "verifyTar"].some((name) => name in command.options);
      return hasNewOption || showsTags(command) ? registriesLevel : ociLevel;
    }
    if (archiveOf(command) !== undefined) return archiveLevel;
    if (command.replaces === true) return hubRecordsLevel;
    if (isWorkerStorage(command)) return workerStorageLevel;
    // Older software takes it for an option of the under store, which has none of that name.
    if (command.options["place"] !== undefined) return egressLevel;
    if (command.secretOptions.some((name) => isSealed(command.options[name] ?? ""))) return sealedLevel;
    if (command.repositoryDepth !== undefined || command.root !== undefined) return contentsLevel;
  }
  if (hasSelection(command)) return selectionsLevel;
  if (needsOwnersLevel(command)) return ownersLevel;
  if (command.kind === "set-setting" && command.key.startsWith("hub/")) return hubRecordsLevel;
  if (command.kind === "set-setting" && command.value !== null && newerSettings.test(command.key)) return egressLevel;
  return levelsOfKinds[command.kind] ?? featureLevelMin;
}

/** JSON escapes the quotes within strings, so only a field of that name can match. */
function hasSelection(command: Command): boolean {
  const field = '"selection":{';
  if (command.kind === "put-job") return command.document.includes(field);
  if (command.kind !== "set-setting" || command.value === null) return false;
  return command.key.startsWith("selection/") || (command.key.startsWith("policy/") && command.value.includes(field));
}

/** An older leader would serve every site from home, and drop the route when the site joins again. */
function setsSiteRoute(command: Command): boolean {
  return (
    command.kind === "set-setting" &&
    command.key.startsWith("site/") &&
    command.value?.includes('"settings":{') === true
  );
}

/** An older leader would move aliases without waiting for sites, and at a site would not follow home. */
function concernsSites(command: Command): boolean {
  if (command.kind !== "set-setting" || command.value === null) return false;
  if (/^(?:home\/|site\/|site-home$)/.test(command.key)) return true;
  return command.key.startsWith("policy/") && /"(?:sites|siteTo|waitForSitesMs)":/.test(command.value);
}

/** An older leader would let an owner's policy displace the others, and could not parse a label term. */
function needsOwnersLevel(command: Command): boolean {
  if (command.kind !== "set-setting" || command.value === null) return false;
  if (command.key.startsWith("forgotten-worker/")) return true;
  if (!command.key.startsWith("policy/")) return false;
  return command.value.includes('"owner":"') || /"to":"(?:[^"\\]|\\.)*?label(?:\s|\\\w+)*:/i.test(command.value);
}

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
