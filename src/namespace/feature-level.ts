/**
 * Feature levels let masters of two versions run together while a cluster is updated. The state has a level, which all masters
 * understand; what only newer software knows needs a higher one, and is not proposed before the state's level is that high. The leader
 * raises it when all masters say that they understand the next one. It never goes down: from then on older software cannot join.
 */

import { isSealed } from "../base/auth/sealed.ts";
import { HeadpondError } from "../base/errors.ts";
import { isWorkerStorage } from "../base/worker-storage.ts";
import type { Command, CommandKind } from "./command.ts";

/** The level of a new state. */
export const featureLevelMin = 1;
/** Highest level that this software understands. */
export const featureLevelMax = 6;
/** Beyond, it is a mistake and no level. */
export const featureLevelLimit = 65_535;

/** From this level on files with the same bytes share them in the caches, and a mount may have a root that moves. */
export const contentsLevel = 2;

/** From this level on secrets of mounts may be sealed. */
export const sealedLevel = 3;
/** From this level on the state knows who may do what. */
export const accessLevel = 3;
/** From this level on the state has a ledger of what moved between places, and masters know aliases, policies, webhooks and budgets. */
export const egressLevel = 4;
/** From this level on masters know of files that are on workers alone. Older ones would let go of them. */
export const keptLevel = 5;
/** From this level on, writes are staged and committed (docs/internals/writes.md). */
export const stagedWritesLevel = 6;

/** Kinds that came after the first release, with the level that brought them. A new field of an old kind needs a look at the command. */
const levelsOfKinds: Partial<Record<CommandKind, number>> = {
  "share-contents": contentsLevel,
  "move-root": contentsLevel,
  "seal-mount": sealedLevel,
  "change-access": accessLevel,
  "record-egress": egressLevel,
  "begin-write": stagedWritesLevel,
  "commit-write": stagedWritesLevel,
  "abort-write": stagedWritesLevel,
};

/** Settings that masters act by (aliases, policies, webhooks, budgets). Older ones would keep them and know nothing of them: where they lead, nobody would get there. */
const newerSettings = /^(?:alias|policy|hook|budget)\//;

/** The level that the state must have before `command` may be proposed. */
export function featureLevelOf(command: Command): number {
  if (command.kind === "mount") {
    if (isWorkerStorage(command)) return keptLevel;
    // Older software takes it for an option of the under store, which has none of that name.
    if (command.options["place"] !== undefined) return egressLevel;
    if (command.secretOptions.some((name) => isSealed(command.options[name] ?? ""))) return sealedLevel;
    if (command.repositoryDepth !== undefined || command.root !== undefined) return contentsLevel;
  }
  if (command.kind === "set-setting" && command.value !== null && newerSettings.test(command.key)) return egressLevel;
  return levelsOfKinds[command.kind] ?? featureLevelMin;
}

/** Throws `unsupported`: a state or a log of this level needs other software. To go on would make masters differ. */
export function requireUnderstood(level: number, understood: number, what: string): void {
  if (level <= understood) return;
  throw new HeadpondError(
    "unsupported",
    `${what} has feature level ${level}, this software understands ${understood}: update it before it joins the cluster`,
  );
}
