/**
 * Streams a journal backup from any master: a checkpoint and the entries committed after it. It blocks no writes and
 * makes no temporary copy.
 */

import { HeadpondError, isOutage } from "../../base/errors.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Entry, SavedCheckpoint } from "../../journal/journal.ts";
import type { BackupItem } from "../../rpc/journal-schemas.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Leadership } from "../leader/leadership.ts";

export type BackupServiceDependencies = {
  readonly leadership: Leadership;
  readonly clusterId: ClusterId;
  readonly id: MasterId;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly usesTls: boolean;
};

const chunkBytes = 256 * 1024;
const entriesPerItem = 1024;

export class BackupService {
  /** When this master last sent a complete backup. */
  lastWallMs: number | undefined;
  readonly #deps: BackupServiceDependencies;

  constructor(dependencies: BackupServiceDependencies) {
    this.#deps = dependencies;
  }

  /** Includes everything acknowledged before the call. Throws `compacted` if the log is truncated meanwhile; retry. */
  async *backup(
    { history = false, local = false, stateOnly = false }: RequestOf<MasterMethods["journalBackup"]>,
    signal: AbortSignal,
  ): AsyncGenerator<BackupItem> {
    const { leadership, clusterId, id, disk, clock } = this.#deps;
    await this.#upToDate(local);
    // After installing another master's checkpoint, a journal has no checkpoint of its own at the start of its log. A
    // state-only backup needs a fresh one too: its user continues with another log, which may not reach far back.
    const hasNone = leadership.journal.checkpoints.length === 0 && leadership.journal.status().firstIndex > 1;
    if (stateOnly || hasNone) await leadership.journal.checkpoint();
    const { checkpoints } = leadership.journal;
    const checkpoint = history ? checkpoints[0] : checkpoints.at(-1);
    // Open before the next await: an open file stays readable after it is deleted.
    const file = checkpoint === undefined ? undefined : await disk.open(checkpoint.path, "read");
    try {
      const from = (checkpoint?.index ?? 0) + 1;
      const toIndex = stateOnly ? from - 1 : Math.max(leadership.namespace.applied.index, from - 1);
      yield {
        about: {
          clusterId,
          master: id,
          createdMs: clock.wallMs(),
          toIndex,
          usesTls: this.#deps.usesTls,
          ...aboutOf(checkpoint),
        },
      };
      const total = file === undefined ? 0 : (checkpoint?.bytes ?? 0);
      for (let done = 0; done < total;) {
        const buffer = new Uint8Array(Math.min(chunkBytes, total - done));
        const count = (await file?.read(buffer, done)) ?? 0;
        if (count === 0)
          throw new HeadpondError("corrupt", `${checkpoint?.path}: it ends at ${done} of ${total} bytes`);
        done += count;
        yield { state: buffer.subarray(0, count) };
      }
      if (toIndex >= from) yield* this.#entries(from, toIndex, signal);
      if (!stateOnly) this.lastWallMs = clock.wallMs();
    } finally {
      await file?.close();
    }
  }

  async #upToDate(local: boolean): Promise<void> {
    try {
      await this.#deps.leadership.journal.readBarrier();
    } catch (error) {
      // Without a leader the local log may be incomplete, so it is served only on request.
      if (!local || !isOutage(error)) throw error;
    }
  }

  async *#entries(from: number, toIndex: number, signal: AbortSignal): AsyncGenerator<BackupItem> {
    let entries: Entry[] = [];
    let bytes = 0;
    for await (const entry of this.#deps.leadership.journal.committed(from, signal)) {
      entries.push(entry);
      bytes += entry.payload.length;
      const isLast = entry.index >= toIndex;
      if (isLast || bytes >= chunkBytes || entries.length >= entriesPerItem) {
        yield { entries };
        entries = [];
        bytes = 0;
      }
      if (isLast) return;
    }
    signal.throwIfAborted();
    throw new HeadpondError("unavailable", "this master is closing: take the backup from another");
  }
}

function aboutOf(checkpoint: SavedCheckpoint | undefined) {
  if (checkpoint === undefined) return {};
  const { index, term, digest, bytes, xxh64, configuration } = checkpoint;
  const members = configuration === undefined ? {} : { configuration: JSON.stringify(configuration) };
  return { checkpoint: { index, term, digest, bytes, xxh64, ...members } };
}
