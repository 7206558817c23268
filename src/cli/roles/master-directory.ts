/**
 * A master's directory: `journal/` (the log and its checkpoints), `state/` (LMDB) and a lock. What makes one: `format`, the first
 * start, joining; and what must never happen: two processes on one directory, or a journal that is overwritten.
 */

import { randomUUID } from "node:crypto";
import { basename, join } from "node:path";
import type { Config } from "../../base/config.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk, DiskLock } from "../../io/disk/disk.ts";
import { readMeta } from "../../journal/directory.ts";
import { settleMoves } from "../../journal/migration.ts";
import { formatJournal } from "../../journal/raft/format.ts";
import { formatSharedJournal } from "../../journal/shared/format.ts";
import type { SharedStore } from "../../journal/stores/shared-store.ts";

/** Held by the process that works on the directory. */
const lockName = "lock";
/** A journal that is being made; it gets its name when it is whole. */
const unfinishedName = "journal.unfinished";
/** The keys of the cluster's secrets: they may lie there before the first start. */
const secretsName = "secrets.key";
/** What is in no journal's way; `mkfs.ext4` leaves `lost+found` in the root of every disk. */
const ignoredNames: readonly string[] = [
  lockName,
  "lost+found",
  unfinishedName,
  secretsName,
  `${secretsName}.new`,
  "audit",
];

export function journalDirectory(masterDirectory: string): string {
  return join(masterDirectory, "journal");
}

/** Where the journal is that was named by its own directory or by its master's. */
export async function journalNamed(disk: Disk, directory: string): Promise<string> {
  const inside = journalDirectory(directory);
  const isThere = await disk.stat(inside).then(
    () => true,
    () => false,
  );
  return isThere ? inside : directory;
}

export function stateDirectory(masterDirectory: string): string {
  return join(masterDirectory, "state");
}

export function secretsFile(config: Pick<Config, "master.dir" | "master.secretsFile">): string {
  return config["master.secretsFile"] ?? join(config["master.dir"], secretsName);
}

/** What a new journal is the beginning of. */
export type NewJournal = { readonly clusterId: ClusterId } & (
  | { readonly type: "local" }
  /** `founders`: by id, `host:port` of their journals; without them it waits until a leader has it as a member. */
  | { readonly type: "raft"; readonly id: MasterId; readonly founders: Readonly<Record<string, string>> | undefined }
  /** The log is in `store`, which becomes this cluster's if it is nobody's. */
  | { readonly type: "zookeeper"; readonly id: MasterId; readonly store: SharedStore }
);

/**
 * Before anything in the directory is opened or made: a second process would write into the state of the first one, and
 * two that find it empty would both format it.
 */
export async function lockMaster(disk: Disk, directory: string): Promise<DiskLock> {
  await disk.makeDirectory(directory);
  const lock = await disk.lock(join(directory, lockName));
  if (lock !== undefined) {
    // A move that an earlier process made may have left names to put in order.
    await settleMoves(disk, directory);
    return lock;
  }
  throw new HeadpondError(
    "unavailable",
    `${directory}: already in use by another process: stop it, or choose another directory`,
  );
}

/** Of a locked directory. */
export async function isEmpty(disk: Disk, directory: string): Promise<boolean> {
  return (await namesIn(disk, directory)).length === 0;
}

/**
 * Whose a locked directory is that is not empty. Throws `corrupt` when only the journal is gone: who is told to format would begin an
 * empty log where there was one.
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
    await disk.removeTree(stateDirectory(directory));
    await disk.removeTree(journalDirectory(directory));
  }
  const names = await namesIn(disk, directory);
  if (names.length > 0) {
    throw new HeadpondError(
      "already-exists",
      `${directory} is not empty (${names.slice(0, 3).join(", ")}): choose another, or erase it with --erase CLUSTER-ID`,
    );
  }
  const { clusterId } = journal;
  const raft =
    journal.type === "raft"
      ? { raft: { id: journal.id, incarnation: randomUUID() as string, founders: journal.founders } }
      : {};
  const size = options.segmentBytes === undefined ? {} : { segmentBytes: options.segmentBytes };
  const unfinished = join(directory, unfinishedName);
  await disk.removeTree(unfinished);
  if (journal.type === "zookeeper") {
    await formatSharedJournal({ disk, clock, store: journal.store, directory: unfinished, id: journal.id, clusterId });
  } else {
    await formatJournal({ disk, clock, directory: unfinished, clusterId, ...size, ...raft });
  }
  await disk.rename(unfinished, journalDirectory(directory));
  await disk.syncDirectory(directory);
}

async function namesIn(disk: Disk, directory: string): Promise<readonly string[]> {
  return (await disk.list(directory)).filter((name) => !ignoredNames.includes(name));
}
