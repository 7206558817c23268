/**
 * Checkpoints of a shared journal. The state is written to local disk and uploaded; it counts once its record takes the
 * next free number. Any master may make one, in rank order: standbys first, to keep the leader free for clients.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { StateMachine } from "../journal.ts";
import type { Made } from "../state/checkpointer.ts";
import type { Checkpoint, Checkpoints } from "../state/checkpoints.ts";
import { collectGarbage } from "./collector.ts";
import type { SharedHistory } from "./history.ts";
import { stateName } from "./names.ts";
import type { SharedObjects } from "./objects.ts";
import type { SharedRecords } from "./records.ts";

/** In parts of an interval. */
const retryAfter = 1 / 16;

export type SharedCheckpointerOptions = {
  readonly id: string;
  readonly machine: StateMachine<unknown>;
  readonly objects: SharedObjects;
  readonly records: SharedRecords;
  readonly history: SharedHistory;
  readonly checkpoints: Checkpoints;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly everyBytes: number;
  readonly everyEntries: number;
  readonly everySlots: number;
  readonly rankDelay: number;
  /** Number of masters that are better suited to make the next checkpoint. */
  readonly rank: () => number;
  /** Whether this master's state is as trustworthy as the others'. */
  readonly mayMake: () => boolean;
  /** Compares the state with the other masters'. Throws if it must not be published. */
  readonly confirm: () => Promise<void>;
  readonly nextMark: () => string;
  readonly signal: AbortSignal;
};

export class SharedCheckpointer {
  readonly #options: SharedCheckpointerOptions;
  readonly #mutex = new Mutex();
  /** Applied since the newest record, which one that was, and how many slots were known then. */
  #bytes = 0;
  #since: number | undefined;
  #slotsBefore = 0;
  /** In intervals: one that has failed is not tried again with every slice. */
  #notBefore = 0;

  constructor(options: SharedCheckpointerOptions) {
    this.#options = options;
  }

  /** Counts applied entries and bytes, and makes a checkpoint if one is due. */
  applied(entries: number, bytes: number): void {
    const { records, machine, history, everyBytes, everyEntries, everySlots } = this.#options;
    const { rankDelay, rank, mayMake, logger, signal } = this.#options;
    const { newest } = records;
    const number = newest?.number ?? 0;
    this.#since ??= number;
    if (number > this.#since) {
      this.#since = number;
      this.#bytes = 0;
      this.#slotsBefore = history.count;
      this.#notBefore = 0;
    }
    this.#bytes += bytes;
    const behind = machine.applied.index - (newest?.index ?? 0);
    const slots = history.count - this.#slotsBefore;
    const intervals = Math.max(this.#bytes / everyBytes, behind / everyEntries, slots / everySlots);
    if (!this.#mutex.isIdle || intervals < 1 || intervals < 1 + rank() * rankDelay) return;
    if (entries === 0 || !mayMake() || intervals < this.#notBefore) return;
    this.#notBefore = intervals + retryAfter;
    this.make().catch((error: unknown) => {
      if (!signal.aborted) logger.error("checkpoint failed", { error: toHeadpondError(error).message });
    });
  }

  /** Starts after the checkpoints that were requested earlier. */
  make(): Promise<Made> {
    return this.#mutex.run(() => this.#make());
  }

  /** Waits for a running checkpoint, which the journal's signal aborts. */
  async close(): Promise<void> {
    await this.#mutex.drained();
  }

  async #make(): Promise<Made> {
    const { checkpoints, machine, clock, logger, records, signal } = this.#options;
    signal.throwIfAborted();
    const startMs = clock.monotonicMs();
    const own = await checkpoints.write(machine);
    const { index, bytes } = own;
    await records.refresh(signal);
    if ((records.newest?.index ?? 0) < index) {
      await this.#options.confirm();
      await this.#publish(own);
    }
    await checkpoints.prune();
    this.#options.history.cut(records.before?.index ?? 0);
    const durationMs = clock.monotonicMs() - startMs;
    logger.info("checkpoint", { index, bytes, durationMs, cutIndex: records.before?.index ?? 0 });
    await this.#collect();
    return { index, bytes, durationMs };
  }

  /** Another master may have been quicker: then its checkpoint does. */
  async #publish(own: Checkpoint): Promise<void> {
    const { id, objects, records, history, clock, nextMark, signal } = this.#options;
    const { index, term, digest, bytes, xxh64, path } = own;
    const mark = nextMark();
    const state = stateName(index, (mark.split(".").at(-1) ?? "").slice(0, 16));
    // "exists" can only be an earlier attempt whose response was lost: the name is random, and objects appear
    // atomically.
    await objects.repeat(() => objects.store.upload(state, path, signal), signal);
    const upTo = history.placeOf(index);
    const createdMs = clock.wallMs();
    const record = { upTo, index, term, digest, bytes, xxh64, state, id, createdMs };
    if ((await records.add(record, mark, signal)) !== undefined) return;
    await objects.store.remove(state, signal);
  }

  async #collect(): Promise<void> {
    const { objects, records, logger, signal } = this.#options;
    try {
      await collectGarbage(objects, records, signal);
    } catch (error) {
      if (signal.aborted) return;
      logger.warn("garbage is left in the store until the next checkpoint", { error: toHeadpondError(error).message });
    }
  }
}
