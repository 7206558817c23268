/**
 * A master's directory: `journal/` (log and checkpoints), `state/` (LMDB) and a lock. It is created by `format`, the
 * first start or a join. Two processes never share a directory, and a journal is never overwritten.
 */

import { randomUUID } from "node:crypto";
import { basename, join } from "node:path";
import type { Config } from "../base/config.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { ClusterId, MasterId } from "../base/ids.ts";
import { accessRecordName } from "../io/access-record.ts";
import type { Clock } from "../io/clock.ts";
import type { Disk, DiskLock } from "../io/disk/disk.ts";
import { readMeta } from "../journal/directory.ts";
import { settleMoves } from "../journal/migration.ts";
import { formatJournal } from "../journal/raft/format.ts";
import { formatSharedJournal } from "../journal/shared/format.ts";
import type { SharedStore } from "../journal/stores/shared-store.ts";
import { revokedRecordName } from "./revoked-record.ts";
import { tlsRecordName } from "./stored-tls.ts";

/** Held by the process that works on the directory. */
const lockName = "lock";
/** A journal being formatted. It is renamed when complete. */
const unfinishedName = "journal.unfinished";
/** The secret encryption keys, which may be placed there before the first start. */
const secretsName = "secrets.key";
/** Entries that do not make a directory non-empty. `mkfs.ext4` creates `lost+found` on every disk. */
const ignoredNames: readonly string[] = [
  lockName,
  "lost+found",
  unfinishedName,
  secretsName,
  `${secretsName}.new`,
  "audit",
  tlsRecordName,
  revokedRecordName,
  `${revokedRecordName}.new`,
  accessRecordName,
  `${accessRecordName}.new`,
];

export function journalDirectory(masterDirectory: string): string {
  return join(masterDirectory, "journal");
}

/** Resolves a master's directory, or a journal directory, to the journal directory. */
export async function journalNamed(disk: Disk, directory: string): Promise<string> {
  const inside = journalDirectory(directory);
  const exists = await disk.stat(inside).then(
    () => true,
    () => false,
  );
  return exists ? inside : directory;
}

export function stateDirectory(masterDirectory: string): string {
  return join(masterDirectory, "state");
}

export function secretsFile(config: Pick<Config, "master.dir" | "master.secretsFile">): string {
  return config["master.secretsFile"] ?? join(config["master.dir"], secretsName);
}

/** The journal to create. */
export type NewJournal = { readonly clusterId: ClusterId } & (
  | { readonly type: "local" }
  /** `founders` maps the initial members to their journal addresses. Without it, the master waits to be added. */
  | { readonly type: "raft"; readonly id: MasterId; readonly founders: Readonly<Record<string, string>> | undefined }
  /** The log is in `store`, which this cluster claims if it is unused. */
  | { readonly type: "zookeeper"; readonly id: MasterId; readonly store: SharedStore; readonly usesTls?: boolean }
);

/**
 * Call before touching the directory. Otherwise a second process could write to the first one's state, or both could
 * format it.
 */
export async function lockMaster(disk: Disk, directory: string): Promise<DiskLock> {
  await disk.makeDirectory(directory);
  const lock = await disk.lock(join(directory, lockName));
  if (lock !== undefined) {
    // Finish the renames of a migration that an earlier process left incomplete.
    await settleMoves(disk, directory);
    return lock;
  }
  throw new HeadpondError(
    "unavailable",
    `${directory}: already in use by another process: stop it, or choose another directory`,
  );
}

/** The directory must be locked. */
export async function isEmpty(disk: Disk, directory: string): Promise<boolean> {
  return (await namesIn(disk, directory)).length === 0;
}

/**
 * Returns the cluster of a locked, non-empty directory. Throws `corrupt` if only the journal is missing, because advice
 * to format would replace a lost log with an empty one.
 */
export async function clusterIn(disk: Disk, directory: string): Promise<ClusterId> {
  const journal = journalDirectory(directory);
  try {
    return (await readMeta(disk, journal)).clusterId;
  } catch (error) {
    const names = await namesIn(disk, directory);
    const left = [stateDirectory(directory), journal].filter((path) => names.includes(basename(path)));
    if (!isHeadpondError(error, "not-found") || left.length === 0) throw error;
    throw new HeadpondError(
      "corrupt",
      `${journal}: the journal of this master is missing, ${left.join(" and ")} is left (is it on a disk that is not mounted?)`,
      { cause: error, details: { file: journal } },
    );
  }
}

type FormatOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly directory: string;
  readonly journal: NewJournal;
  readonly erase?: string | undefined;
  readonly segmentBytes?: number;
};

/**
 * Throws `already-exists` unless the directory is empty, or `erase` is the id of the cluster in it; `unavailable` while a
 * master runs on it.
 */
export async function formatMaster(options: FormatOptions): Promise<void> {
  const lock = await lockMaster(options.disk, options.directory);
  try {
    await formatLocked(options);
  } finally {
    await lock.release();
  }
}

export async function formatLocked(options: FormatOptions): Promise<void> {
  const { disk, clock, directory, journal, erase } = options;
  if (erase !== undefined) {
    const present = await readMeta(disk, journalDirectory(directory));
    if (present.clusterId !== erase) {
      throw new HeadpondError(
        "denied",
        `${directory} belongs to cluster ${present.clusterId}, not ${erase}: nothing was erased`,
      );
    }
  }
  const erased = erase === undefined ? [] : [stateDirectory(directory), journalDirectory(directory)];
  const names = (await namesIn(disk, directory)).filter((name) => !erased.includes(join(directory, name)));
  if (names.length > 0) {
    const remedy =
      erase === undefined
        ? "choose another, or erase it with --erase CLUSTER-ID"
        : "move these away; nothing was erased";
    throw new HeadpondError("already-exists", `${directory} is not empty (${names.slice(0, 3).join(", ")}): ${remedy}`);
  }
  for (const path of erased) await disk.removeTree(path);
  const { clusterId } = journal;
  const raft =
    journal.type === "raft"
      ? { raft: { id: journal.id, incarnation: randomUUID() as string, founders: journal.founders } }
      : {};
  const size = options.segmentBytes === undefined ? {} : { segmentBytes: options.segmentBytes };
  const unfinished = join(directory, unfinishedName);
  await disk.removeTree(unfinished);
  if (journal.type === "zookeeper") {
    await formatSharedJournal({ disk, clock, ...journal, directory: unfinished });
  } else {
    await formatJournal({ disk, clock, directory: unfinished, clusterId, ...size, ...raft });
  }
  await disk.rename(unfinished, journalDirectory(directory));
  await disk.syncDirectory(directory);
}

async function namesIn(disk: Disk, directory: string): Promise<readonly string[]> {
  return (await disk.list(directory)).filter((name) => !ignoredNames.includes(name));
}
