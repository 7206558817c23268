/**
 * Creates a new cluster's log in an empty store from a backup, a surviving master's directory or another shared log.
 * The cluster gets a new id. Its log starts with the checkpoint, in a sealed epoch above all earlier terms.
 *
 * The `cluster` object is written last, and only then does the store count as a journal. The next attempt reports what
 * a crash left.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Entry } from "../journal.ts";
import { oneSlotOf } from "../move/shared-target.ts";
import { claimSharedStore, readSharedCluster, sharedStoreUsesTls } from "../shared/format.ts";
import { epochName, slotName, stateName } from "../shared/names.ts";
import { type ObjectKind, objectKind } from "../shared/object.ts";
import type { SharedObjects } from "../shared/objects.ts";
import { SharedRecords } from "../shared/records.ts";
import { checksumFile } from "../state/checkpoints.ts";
import type { SharedStore } from "../stores/shared-store.ts";
import {
  entriesUpTo,
  type Restored,
  type RestoreSource,
  restoredIndex,
  type SourceCheckpoint,
  verifyChecksum,
} from "./restore.ts";
import { objectsAtRest, type SharedLogAtRest } from "./shared-inspect.ts";

export type SharedRestoreOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly source: RestoreSource;
  /** Must not contain any part of a journal. */
  readonly store: SharedStore;
  readonly clusterId: ClusterId;
  /** Hexadecimal digits, never the same twice. */
  readonly mark: string;
  /** Last entry to restore; by default all. */
  readonly toIndex?: number;
  readonly signal: AbortSignal;
  readonly onProgress?: (done: { readonly bytes: number; readonly index: number }) => void;
};

/** Throws `already-exists`, `invalid` for an index that the source does not reach, `corrupt`, `no-space`. */
export async function restoreSharedJournal(options: SharedRestoreOptions): Promise<Restored> {
  const { clock, source, store, clusterId, mark, signal } = options;
  const { checkpoint } = source;
  const toIndex = restoredIndex(source, options.toIndex);
  const objects = objectsAtRest(store, clusterId, clock);
  await checkEmpty(store, signal);
  // A complete log needs no checkpoint, and starts at the first epoch.
  const epoch = checkpoint === undefined ? 1 : (await lastTermOf(source, toIndex)) + 1;
  if (checkpoint !== undefined) await copyCheckpoint(options, checkpoint, objects, epoch);
  const create = async (
    kind: ObjectKind,
    name: string,
    fields: Readonly<Record<string, string | number>>,
    entries?: readonly Entry[],
  ): Promise<void> => {
    const bytes = objects.encode(kind, name, mark, fields, entries);
    const created = await objects.create(name, bytes, mark, signal, { waitsForSpace: false });
    if (created.own) return;
    throw new HeadpondError("already-exists", `${store.uri}: ${name} is there already: choose an empty location`);
  };
  await create(objectKind.epoch, epochName(epoch), { epoch, id: "restore", createdMs: clock.wallMs() });
  let slot = 1;
  let index = checkpoint?.index ?? 0;
  let bytes = checkpoint?.bytes ?? 0;
  for await (const piece of entriesUpTo(source, toIndex)) {
    for (const entries of slotsOf(piece, epoch)) {
      await create(objectKind.slot, slotName({ epoch, slot }), { firstIndex: index + 1 }, entries);
      slot++;
      index += entries.length;
      bytes += entries.reduce((sum, { payload }) => sum + payload.length, 0);
      options.onProgress?.({ bytes, index });
    }
  }
  await create(objectKind.seal, slotName({ epoch, slot }), { lastIndex: index });
  await claimSharedStore(store, clusterId, clock.wallMs(), source.usesTls);
  return { clusterId, index, term: epoch };
}

/** Another cluster's log, of which no master is left. The newest checkpoint is brought to `path`. */
export async function sharedSource(
  log: SharedLogAtRest,
  store: SharedStore,
  path: string,
  signal: AbortSignal,
): Promise<RestoreSource> {
  const { lastIndex } = await log.status();
  const newest = log.checkpoints.at(-1);
  if (newest !== undefined && (await store.download(newest.path, path, signal)) === undefined) {
    throw new HeadpondError(
      "unavailable",
      `${newest.path} was removed meanwhile: masters run on this store, try again`,
    );
  }
  return {
    clusterId: log.clusterId,
    // TLS may also have been turned on after the store was formatted.
    usesTls: (await sharedStoreUsesTls(store, signal)) || undefined,
    checkpoint: newest === undefined ? undefined : { ...newest, path },
    lastIndex,
    entries: () => log.entries((newest?.index ?? 0) + 1),
  };
}

async function checkEmpty(store: SharedStore, signal: AbortSignal): Promise<void> {
  const present = await readSharedCluster(store, signal);
  if (present !== undefined) {
    throw new HeadpondError(
      "already-exists",
      `${store.uri}: the journal of cluster ${present} is here: a journal is restored into an empty store`,
    );
  }
  for (const prefix of ["epochs/", "checkpoints/", "states/"]) {
    const [found] = await store.list(prefix, "", 1, signal);
    if (found === undefined) continue;
    throw new HeadpondError(
      "already-exists",
      `${store.uri}: ${found.name} is here, left by an interrupted restore: empty this location or choose another one`,
    );
  }
}

async function lastTermOf(source: RestoreSource, toIndex: number): Promise<number> {
  let last = source.checkpoint?.term ?? 0;
  for await (const piece of entriesUpTo(source, toIndex)) for (const { term } of piece) last = Math.max(last, term);
  return last;
}

async function copyCheckpoint(
  { disk, clock, mark, signal }: SharedRestoreOptions,
  checkpoint: SourceCheckpoint,
  objects: SharedObjects,
  epoch: number,
): Promise<void> {
  const { index, term, digest, bytes, xxh64, path } = checkpoint;
  verifyChecksum(checkpoint, await checksumFile(disk, path));
  const state = stateName(index, mark);
  await objects.repeat(() => objects.store.upload(state, path, signal), signal);
  const upTo = { epoch, slot: 0 };
  const record = { upTo, index, term, digest, bytes, xxh64, state, id: "restore", createdMs: clock.wallMs() };
  const added = await new SharedRecords(objects).add({ ...record, begins: true }, mark, signal);
  if (added === undefined) {
    throw new HeadpondError("already-exists", `${objects.store.uri}: another journal is being restored here`);
  }
}

/** Terms are the new log's. */
function* slotsOf(entries: readonly Entry[], epoch: number): Generator<readonly Entry[]> {
  for (let left = entries; left.length > 0;) {
    const some = oneSlotOf(left);
    yield some.map(({ index, payload }) => ({ index, term: epoch, payload }));
    left = left.slice(some.length);
  }
}
