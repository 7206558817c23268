/**
 * Creates a new cluster's journal from a backup or from a surviving master's directory. The cluster gets a new id, so
 * that stale masters, workers and clients of the old one are rejected. The journal is built in a temporary directory
 * and renamed into place; the next attempt removes what a crash left.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { Xxh64 } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { checkpointDirectory, readMeta, walDirectory, whileAtRest } from "../directory.ts";
import type { Entry, SavedCheckpoint } from "../journal.ts";
import { recordType, type WalRecord } from "../log/record.ts";
import { defaultWalLimits, Wal } from "../log/wal.ts";
import { formatJournal, type RaftFormat } from "../raft/format.ts";
import { type Checkpoint, Checkpoints, verifyCheckpoint } from "../state/checkpoints.ts";
import { openBackup } from "./backup.ts";
import { checkpointsAtRest, effectiveEntries, journalStatusAtRest } from "./inspect.ts";

const copyBytes = 1024 * 1024;

/** Without members: those of the new cluster are others. */
export type SourceCheckpoint = Omit<SavedCheckpoint, "configuration">;

/** A checkpoint and the entries after it. */
export type RestoreSource = {
  readonly clusterId: ClusterId;
  readonly checkpoint: SourceCheckpoint | undefined;
  readonly lastIndex: number;
  /** Whether the source's cluster had TLS on, if the source records it. */
  readonly usesTls?: boolean | undefined;
  readonly entries: () => AsyncIterable<readonly Entry[]>;
};

/** Throws `not-found`, `corrupt`. */
export async function backupSource(disk: Disk, directory: string): Promise<RestoreSource> {
  const { about, statePath, entries } = await openBackup(disk, directory);
  const { clusterId, checkpoint, toIndex, usesTls } = about;
  return {
    clusterId,
    usesTls,
    checkpoint: checkpoint === undefined ? undefined : { ...checkpoint, path: statePath },
    lastIndex: toIndex,
    entries,
  };
}

/**
 * The whole log of a stopped master, committed or not, because no quorum is left to decide. Read-only. Throws
 * `corrupt`, `not-found`, or `unavailable` while it is in use.
 */
export async function survivorSource(disk: Disk, journalDirectory: string): Promise<RestoreSource> {
  await readMeta(disk, journalDirectory);
  await whileAtRest(disk, journalDirectory, "that master", async () => {});
  const { meta, firstIndex, lastIndex } = await journalStatusAtRest(disk, journalDirectory);
  const known = await checkpointsAtRest(disk, journalDirectory);
  const checkpoint = await newestValid(
    disk,
    known.filter(({ index }) => index >= firstIndex - 1),
  );
  if (checkpoint === undefined && firstIndex > 1) {
    const message = `${journalDirectory}: the log begins at ${firstIndex}, and there is no sound checkpoint before that`;
    throw new HeadpondError("corrupt", message);
  }
  const from = (checkpoint?.index ?? 0) + 1;
  return {
    clusterId: meta.clusterId,
    checkpoint,
    lastIndex: Math.max(lastIndex, checkpoint?.index ?? 0),
    entries: () => effectiveEntries(disk, journalDirectory, from),
  };
}

async function newestValid(disk: Disk, known: readonly Checkpoint[]): Promise<Checkpoint | undefined> {
  for (const checkpoint of [...known].reverse()) {
    try {
      await verifyCheckpoint(disk, checkpoint);
      return checkpoint;
    } catch (error) {
      // An older checkpoint and more of the log give the same state.
      if (!isHeadpondError(error, "corrupt")) throw error;
    }
  }
  return undefined;
}

/** The entry to restore up to; by default the last one. Throws `invalid` for one that the source does not reach. */
export function restoredIndex({ checkpoint, lastIndex }: RestoreSource, wanted = lastIndex): number {
  const firstIndex = checkpoint?.index ?? 0;
  if (wanted >= firstIndex && wanted <= lastIndex) return wanted;
  throw new HeadpondError(
    "invalid",
    `index ${wanted} cannot be restored: this source reaches from ${firstIndex} to ${lastIndex}`,
  );
}

/** Yields the entries after the checkpoint up to `toIndex`, in batches. Throws `corrupt` if they end earlier. */
export async function* entriesUpTo(
  { checkpoint, entries }: RestoreSource,
  toIndex: number,
): AsyncGenerator<readonly Entry[], void, void> {
  let last = checkpoint?.index ?? 0;
  if (last === toIndex) return;
  for await (const piece of entries()) {
    const wanted = piece.filter(({ index }) => index > last && index <= toIndex);
    last = wanted.at(-1)?.index ?? last;
    yield wanted;
    if (last === toIndex) return;
  }
  throw new HeadpondError("corrupt", `the source ends at entry ${last}, expected ${toIndex}`);
}

/** Throws `corrupt` unless the checksum equals the one recorded when the file was saved. */
export function verifyChecksum(
  checkpoint: SourceCheckpoint,
  { bytes, xxh64 }: Pick<SavedCheckpoint, "bytes" | "xxh64">,
): void {
  if (bytes === checkpoint.bytes && xxh64 === checkpoint.xxh64) return;
  const { path } = checkpoint;
  throw new HeadpondError("corrupt", `${path}: offset 0: it is not the checkpoint that was saved`, {
    details: { file: path, offset: 0 },
  });
}

export type RestoreOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly source: RestoreSource;
  /** The new journal's directory, which must not exist. */
  readonly directory: string;
  readonly clusterId: ClusterId;
  /** For the first of several masters; absent: a local journal. */
  readonly raft?: Omit<RaftFormat, "founders"> & { readonly address: string };
  readonly segmentBytes?: number;
  /** Last entry to restore; by default all. */
  readonly toIndex?: number;
  readonly onProgress?: (done: { readonly bytes: number; readonly index: number }) => void;
};

export type Restored = { readonly clusterId: ClusterId; readonly index: number; readonly term: number };

/** Throws `already-exists`, `invalid` for an index that the source does not reach, `corrupt`, `no-space`. */
export async function restoreJournal(options: RestoreOptions): Promise<Restored> {
  const { disk, source, directory, clusterId } = options;
  const toIndex = restoredIndex(source, options.toIndex);
  const slash = directory.lastIndexOf("/");
  const parent = directory.slice(0, slash);
  await disk.makeDirectory(parent);
  if ((await disk.list(parent)).includes(directory.slice(slash + 1))) {
    throw new HeadpondError("already-exists", `${directory} exists: a journal is restored into a new directory`);
  }
  const unfinished = `${directory}.restoring`;
  await disk.removeTree(unfinished);
  try {
    const restored = await build({ ...options, directory: unfinished }, toIndex);
    await disk.rename(unfinished, directory);
    await disk.syncDirectory(parent);
    return { clusterId, ...restored };
  } catch (error) {
    await disk.removeTree(unfinished);
    throw error;
  }
}

async function build(options: RestoreOptions, toIndex: number): Promise<{ index: number; term: number }> {
  const { disk, clock, logger, source, directory, clusterId, raft } = options;
  const { segmentBytes = defaultWalLimits.segmentBytes } = options;
  const log = { disk, clock, directory, clusterId, segmentBytes };
  if (raft === undefined) await formatJournal(log);
  else {
    const { id, incarnation, address } = raft;
    await formatJournal({ ...log, raft: { id, incarnation, founders: { [id]: address } } });
  }
  const { checkpoint } = source;
  if (checkpoint !== undefined) await copyCheckpoint(options, checkpoint);
  const wal = await Wal.open({
    disk,
    clock,
    logger,
    directory: walDirectory(directory),
    clusterId,
    limits: { ...defaultWalLimits, segmentBytes },
    onFatal: (error) => logger.error("the new log failed", { error }),
  });
  try {
    if (checkpoint !== undefined) await wal.restart(checkpoint.index, checkpoint.term);
    for await (const entries of entriesUpTo(source, toIndex)) {
      const records = entries.map(toRecord);
      for (let done = 0; done < records.length;) done += await wal.append(records.slice(done));
      options.onProgress?.({ bytes: wal.bytes, index: wal.lastIndex });
    }
    // The new cluster's first term is higher than all earlier ones.
    const { lastIndex, lastTerm } = wal;
    await wal.append([
      { type: recordType.hardState, index: lastIndex + 1, term: lastTerm, payload: new Uint8Array(0) },
    ]);
    return { index: lastIndex, term: lastTerm };
  } finally {
    await wal.close();
  }
}

/** Memberships mean nothing in the new cluster. */
function toRecord({ index, term, payload }: Entry): WalRecord {
  return { type: recordType.entry, index, term, payload };
}

async function copyCheckpoint({ disk, directory }: RestoreOptions, checkpoint: SourceCheckpoint): Promise<void> {
  const copy = `${checkpointDirectory(directory)}/arriving`;
  const from = await disk.open(checkpoint.path, "read");
  const to = await disk.open(copy, "create");
  const sum = new Xxh64();
  let bytes = 0;
  try {
    const buffer = new Uint8Array(copyBytes);
    for (;;) {
      const count = await from.read(buffer, bytes);
      if (count === 0) break;
      const piece = buffer.subarray(0, count);
      sum.update(piece);
      await to.write(piece, bytes);
      bytes += count;
    }
    await to.datasync();
  } finally {
    await from.close();
    await to.close();
  }
  verifyChecksum(checkpoint, { bytes, xxh64: sum.hex() });
  const { index, term, digest, xxh64 } = checkpoint;
  const checkpoints = new Checkpoints({ disk, directory: checkpointDirectory(directory) });
  await checkpoints.adopt(copy, { index, term, digest, bytes, xxh64, configuration: undefined });
}
