/**
 * Installs checkpoints received from the leader, when the Raft core asks for it. Pending writes and applies finish
 * before state and log are replaced, and new ones wait.
 */

import { assert } from "../../base/assert.ts";
import { type HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Raft } from "../../raft/raft.ts";
import type { SnapshotPoint } from "../../raft/types.ts";
import type { CheckpointFile, SnapshotMessage } from "../peers/peers.ts";
import type { Applier } from "../state/applier.ts";
import type { Checkpointer } from "../state/checkpointer.ts";
import type { RaftLogStorage } from "./log.ts";
import type { RaftWriter } from "./writer.ts";

export type RaftInstallerOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly core: Raft;
  readonly storage: RaftLogStorage;
  readonly writer: RaftWriter;
  readonly applier: Pick<Applier<unknown>, "drained">;
  readonly checkpointer: Checkpointer;
  /** State and log are those of the checkpoint; the core is notified right after. */
  readonly onInstalled: (index: number) => void;
  readonly wake: () => void;
  readonly onFatal: (error: HeadpondError) => void;
};

export class RaftInstaller {
  readonly #options: RaftInstallerOptions;
  /** By index. */
  readonly #received = new Map<number, CheckpointFile>();
  #running: Promise<void> | undefined;

  constructor(options: RaftInstallerOptions) {
    this.#options = options;
  }

  get isIdle(): boolean {
    return this.#running === undefined;
  }

  /** A checkpoint has arrived; the core decides in this turn. */
  received(message: SnapshotMessage, file: CheckpointFile): void {
    const { core, clock } = this.#options;
    const { index } = message.snapshot;
    assert(index === file.index, `a checkpoint at ${file.index} came for ${index}`);
    this.#received.set(index, file);
    core.step(message, clock.monotonicMs());
  }

  /** Called once per tick with the snapshot that the core wants installed. */
  turn(wanted: SnapshotPoint | undefined): void {
    if (wanted !== undefined) this.#install(wanted);
    if (this.#received.size === 0) return;
    for (const { path } of this.#received.values()) this.#options.disk.removeTree(path).catch(() => {});
    this.#received.clear();
  }

  #install(point: SnapshotPoint): void {
    const { index } = point;
    const file = this.#received.get(index);
    assert(file !== undefined && this.#running === undefined, `no checkpoint has arrived at ${index}`);
    this.#received.delete(index);
    this.#running = this.#replace(point, file)
      .catch((error: unknown) => this.#options.onFatal(toHeadpondError(error)))
      .finally(() => {
        this.#running = undefined;
        this.#options.wake();
      });
  }

  async #replace(point: SnapshotPoint, file: CheckpointFile): Promise<void> {
    const { core, clock, storage, writer, applier, checkpointer, onInstalled } = this.#options;
    await applier.drained();
    await writer.pausedFor(async () => {
      await checkpointer.install(point, file);
      storage.restarted(point.index);
      onInstalled(point.index);
      core.snapshotInstalled(point.index, clock.monotonicMs());
    });
  }
}
