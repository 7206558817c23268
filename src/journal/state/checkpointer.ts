/**
 * Checkpointing for the local and Raft journals. Each master writes its own checkpoints and compacts its log, or
 * installs a checkpoint from the leader. These operations run one at a time.
 *
 * The log is retained from the older of two checkpoints, and at least `logKeepBytes` for lagging followers. It never
 * grows beyond `logMaxBytes` for them: a follower that needs compacted entries gets the checkpoint.
 */

import { HeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Configuration, SnapshotPoint } from "../../raft/types.ts";
import type { StateMachine } from "../journal.ts";
import type { Wal } from "../log/wal.ts";
import type { Checkpoint, Checkpoints } from "./checkpoints.ts";
import { resetTo } from "./recovery.ts";
import type { StateTrust } from "./trust.ts";

export type CheckpointerOptions = {
  readonly machine: StateMachine<unknown>;
  readonly wal: Wal;
  readonly checkpoints: Checkpoints;
  readonly trust: StateTrust;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly everyBytes: number;
  readonly everyEntries: number;
  readonly logKeepBytes: number;
  readonly logMaxBytes: number;
  /** For several masters: the membership in force at an index; `undefined` if it is no longer known. */
  readonly configurationAt?: (index: number) => Configuration | undefined;
};

/** Whole and durable at `path`. */
type ReceivedCheckpoint = Pick<Checkpoint, "path" | "digest" | "bytes" | "xxh64">;

/** After one that failed, before another is made for a member that waits for it. */
const retryMs = 1000;

export type Made = { readonly index: number; readonly bytes: number; readonly durationMs: number };

export class Checkpointer {
  readonly #options: CheckpointerOptions;
  readonly #mutex = new Mutex();
  readonly #closing = new AbortController();
  #bytes: number;
  #entries: number;
  #failedAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: CheckpointerOptions) {
    this.#options = options;
    const { wal, checkpoints } = options;
    const behind = checkpoints.newest?.index ?? 0;
    this.#entries = wal.lastIndex - behind;
    this.#bytes = wal.bytesAfter(behind);
  }

  /** The newest that could be sent. */
  get newest(): Checkpoint | undefined {
    return this.#options.checkpoints.known.findLast(({ configuration }) => configuration !== undefined);
  }

  /** The newest checkpoint, for members that need a snapshot. */
  get point(): SnapshotPoint | undefined {
    const { newest } = this;
    return newest?.configuration === undefined ? undefined : { ...newest, configuration: newest.configuration };
  }

  /** Counts applied entries and bytes. Returns whether a checkpoint is due. */
  applied(entries: number, bytes: number): boolean {
    const { everyBytes, everyEntries, wal, logMaxBytes, checkpoints } = this.#options;
    this.#entries += entries;
    this.#bytes += bytes;
    if (!this.#mutex.isIdle) return false;
    if (this.#bytes >= everyBytes || this.#entries >= everyEntries) return true;
    return wal.bytes > logMaxBytes && wal.bytesAfter(checkpoints.newest?.index ?? 0) > logMaxBytes / 2;
  }

  /**
   * Whether to make a checkpoint for a member that needs compacted entries. The core asks in every tick until it
   * exists.
   */
  get canHelp(): boolean {
    return this.#mutex.isIdle && this.#options.clock.monotonicMs() - this.#failedAtMs >= retryMs;
  }

  /** Starts after the checkpoints that were requested earlier. */
  async make(): Promise<Made> {
    try {
      return await this.#mutex.run(() => this.#make());
    } catch (error) {
      this.#failedAtMs = this.#options.clock.monotonicMs();
      throw error;
    }
  }

  /**
   * Replaces state and log by a checkpoint of the leader. Nothing else may write the log or the state meanwhile. A crash
   * at any moment leaves the old state and log, or leads to the new ones at the next start.
   */
  install(point: SnapshotPoint, file: ReceivedCheckpoint): Promise<void> {
    return this.#mutex.run(() => this.#install(point, file));
  }

  /** Aborts the checkpoint being written, and waits for steps that must not be left half done. */
  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("cancelled", "the journal was closed while a checkpoint was made"));
    await this.#mutex.drained();
  }

  async #make(): Promise<Made> {
    const { checkpoints, machine, clock, logger, configurationAt } = this.#options;
    const startMs = clock.monotonicMs();
    this.#closing.signal.throwIfAborted();
    this.#bytes = 0;
    this.#entries = 0;
    const configured = (at: number): Configuration | undefined => {
      const configuration = configurationAt?.(at);
      if (configuration !== undefined || configurationAt === undefined) return configuration;
      throw new HeadpondError(
        "unavailable",
        `the state was replaced while its checkpoint at ${at} was made: try again`,
      );
    };
    const { index, bytes } = await checkpoints.write(machine, configured, this.#closing.signal);
    const cutIndex = await this.#cut();
    const durationMs = clock.monotonicMs() - startMs;
    logger.info("checkpoint", { index, bytes, durationMs, cutIndex });
    return { index, bytes, durationMs };
  }

  async #cut(): Promise<number> {
    const { checkpoints, wal, logKeepBytes, logMaxBytes } = this.#options;
    const older = await checkpoints.prune();
    await wal.cut(older, logKeepBytes);
    if (wal.bytes > logMaxBytes) await wal.cut(checkpoints.newest?.index ?? 0, logMaxBytes);
    return wal.firstIndex - 1;
  }

  async #install(point: SnapshotPoint, file: ReceivedCheckpoint): Promise<void> {
    const { checkpoints, machine, wal, trust, logger } = this.#options;
    const { index, term, configuration } = point;
    const { digest, bytes, xxh64 } = file;
    // From here on a crash recovers to the new state: startup finds the checkpoint and restarts the log after it.
    const checkpoint = await checkpoints.adopt(file.path, { index, term, configuration, digest, bytes, xxh64 });
    await trust.markRebuilding();
    await wal.restart(index, term);
    await resetTo(machine, { ...checkpoint, index, term, digest }, "sender");
    await trust.markInUse();
    this.#bytes = 0;
    this.#entries = 0;
    await checkpoints.prune();
    logger.info("installed a checkpoint from the leader", { index, term, bytes });
  }
}
