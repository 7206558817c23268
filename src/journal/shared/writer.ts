/**
 * Writes the slots of one epoch (docs/internals/shared-journal.md, rule 4), batched and pipelined. A slot is committed when it
 * and all earlier slots are stored, and an epoch read that started afterwards finds no later epoch.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { WriteMeter } from "../health/write-meter.ts";
import type { Entry } from "../journal.ts";
import { Gathering, type GatheringLimits } from "../state/gathering.ts";
import type { Proposals } from "../state/proposals.ts";
import type { SharedFence } from "./fence.ts";
import { type Cursor, slotName } from "./names.ts";
import { objectKind } from "./object.ts";
import type { SharedObjects } from "./objects.ts";

export type WriterLimits = {
  readonly slotEntriesMax: number;
  readonly slotBytesMax: number;
  readonly slotsInFlightMax: number;
  readonly gathering: GatheringLimits;
  readonly noSpaceRetryMs: number;
};

export type CommittedSlot = Cursor & { readonly entries: readonly Entry[]; readonly bytes: number };

export type SharedWriterOptions = {
  readonly objects: SharedObjects;
  readonly proposals: Proposals<unknown>;
  readonly fence: SharedFence;
  readonly clock: Clock;
  readonly meter: WriteMeter;
  readonly limits: WriterLimits;
  readonly epoch: number;
  readonly mark: string;
  /** The log's last index before this epoch. */
  readonly lastIndex: number;
  readonly signal: AbortSignal;
  /** In order. */
  readonly onCommitted: (slots: readonly CommittedSlot[]) => void;
  /** Reports durable slots and their write latency. */
  readonly onDurable: (entries: number, durationMs: number) => void;
  /** Something else is where a slot was to be: another master ended this epoch. */
  readonly onDeposed: (by: string) => void;
  readonly onNoSpace: (error: HeadpondError) => void;
  readonly onFatal: (error: HeadpondError) => void;
};

/** `index`: of the last entry before it. `refused`: nothing of it was written. */
type Slot = CommittedSlot & {
  readonly object: Uint8Array;
  readonly sentAtMs: number;
  state: "sent" | "durable" | HeadpondError;
};

export class SharedWriter {
  readonly #options: SharedWriterOptions;
  readonly #gathering: Gathering;
  /** Uncommitted slots, in order. */
  #slots: Slot[] = [];
  #nextSlot = 1;
  #lastIndex: number;
  #sending = 0;
  #sentAtMs = Number.NEGATIVE_INFINITY;
  /** Smoothed write latency of a slot. */
  #latencyMs = 0;
  #timer: Timer | undefined;
  #resendTimer: Timer | undefined;
  #isEnding = false;
  /** The last slot that a running or finished epoch check covers. */
  #checking = 0;
  #drained: (() => void)[] = [];

  constructor(options: SharedWriterOptions) {
    this.#options = options;
    this.#gathering = new Gathering(options.limits.gathering);
    this.#lastIndex = options.lastIndex;
  }

  /** Index of the last entry that was sent. */
  get lastIndex(): number {
    return this.#lastIndex;
  }

  /** When the oldest uncommitted slot was sent. */
  get oldestSentAtMs(): number | undefined {
    return this.#slots[0]?.sentAtMs;
  }

  /** Sends queued proposals, as far as the in-flight limit allows. */
  pump(): void {
    const { proposals, limits, clock, signal } = this.#options;
    if (signal.aborted) return;
    while (proposals.queued > 0 && this.#sending < limits.slotsInFlightMax && !this.#isHeldUp) {
      // Spreads the slots evenly over one write latency, so that batches are similar in size and none waits for a free
      // call.
      const nowMs = clock.monotonicMs();
      const dueMs = this.#sentAtMs + this.#latencyMs / limits.slotsInFlightMax - nowMs;
      const waitMs = this.#sending > 0 ? Math.max(dueMs, this.#gathering.holdMs(proposals, nowMs)) : 0;
      if (waitMs > 0) {
        this.#timer ??= clock.timer(Math.max(1, waitMs), () => {
          this.#timer = undefined;
          this.pump();
        });
        return;
      }
      this.#begin();
    }
  }

  /** Resolves when all that was proposed is committed or refused. */
  drained(): Promise<void> {
    return new Promise((resolve) => {
      this.#drained.push(resolve);
      this.#notifyIfDrained();
    });
  }

  /** Seals the epoch after the last slot. No write may be in flight. Returns whether the seal is certain. */
  async seal(): Promise<boolean> {
    const { objects, epoch, mark, signal } = this.#options;
    assert(this.#slots.length === 0, "an epoch is ended behind its last slot");
    this.#isEnding = true;
    const name = slotName({ epoch, slot: this.#nextSlot });
    const bytes = objects.encode(objectKind.seal, name, mark, { lastIndex: this.#lastIndex });
    return (await objects.create(name, bytes, mark, signal)).own;
  }

  close(): void {
    this.#timer?.clear();
    this.#resendTimer?.clear();
    for (const resolve of this.#drained.splice(0)) resolve();
  }

  #notifyIfDrained(): void {
    if (this.#slots.length > 0 || this.#options.proposals.queued > 0) return;
    for (const resolve of this.#drained.splice(0)) resolve();
  }

  /** After a full store nothing more is sent until it is known where the log ends. */
  get #isHeldUp(): boolean {
    return this.#isEnding || this.#slots.some(({ state }) => typeof state === "object");
  }

  #begin(): void {
    const { objects, proposals, limits, clock, epoch, mark } = this.#options;
    const index = this.#lastIndex;
    const pending = proposals.take(limits.slotEntriesMax, limits.slotBytesMax);
    proposals.appended(pending, epoch, index + 1);
    const entries = pending.map(({ payload }, at) => ({ index: index + 1 + at, term: epoch, payload }));
    this.#lastIndex = index + entries.length;
    const sentAtMs = clock.monotonicMs();
    this.#sentAtMs = sentAtMs;
    const number = this.#nextSlot++;
    const name = slotName({ epoch, slot: number });
    const object = objects.encode(objectKind.slot, name, mark, { firstIndex: index + 1 }, entries);
    const bytes = object.length;
    const slot: Slot = { epoch, slot: number, index, entries, bytes, object, sentAtMs, state: "sent" };
    this.#slots.push(slot);
    void this.#send(slot);
  }

  async #send(slot: Slot): Promise<void> {
    const { objects, mark, signal, clock, meter, onDurable, onDeposed, onFatal } = this.#options;
    const name = slotName(slot);
    this.#sending++;
    try {
      const created = await meter.track(objects.create(name, slot.object, mark, signal, { waitsForSpace: false }));
      if (signal.aborted) return;
      if (!created.own) return onDeposed(`the seal of ${created.found.head.mark}`);
      slot.state = "durable";
      const durationMs = clock.monotonicMs() - slot.sentAtMs;
      this.#latencyMs = this.#latencyMs === 0 ? durationMs : this.#latencyMs * 0.9 + durationMs * 0.1;
      onDurable(slot.entries.length, durationMs);
    } catch (cause) {
      if (signal.aborted) return;
      const error = toHeadpondError(cause);
      if (!isHeadpondError(error, "no-space", "denied")) return onFatal(error);
      slot.state = error;
    } finally {
      this.#sending--;
    }
    this.#settle();
    this.#check();
    this.pump();
  }

  /** Settles slots that found no space: they count as never sent, or are sent again if a later slot exists. */
  #settle(): void {
    const { proposals, clock, limits, onNoSpace } = this.#options;
    const first = this.#slots.findIndex(({ state }) => typeof state === "object");
    if (first < 0 || this.#sending > 0) return;
    const refused = this.#slots[first] as Slot & { state: HeadpondError };
    const error = refused.state;
    onNoSpace(error);
    if (this.#slots.some(({ state }, at) => at > first && state === "durable")) {
      this.#resendTimer ??= clock.timer(limits.noSpaceRetryMs, () => {
        this.#resendTimer = undefined;
        for (const slot of this.#slots) {
          if (typeof slot.state !== "object") continue;
          slot.state = "sent";
          void this.#send(slot);
        }
      });
      return;
    }
    this.#slots = this.#slots.slice(0, first);
    this.#nextSlot = refused.slot;
    this.#lastIndex = refused.index;
    proposals.endAppended(asRefusal(error), refused.index + 1);
    proposals.refuseQueued(asRefusal(error));
    this.#notifyIfDrained();
  }

  /** The contiguous written slots are committed if an epoch read that starts now finds no later epoch. */
  #check(): void {
    const { fence, signal, onCommitted, onFatal } = this.#options;
    const hole = this.#slots.findIndex(({ state }) => state !== "durable");
    const last = hole < 0 ? this.#slots.at(-1) : this.#slots[hole - 1];
    if (last === undefined || last.slot <= this.#checking) return;
    this.#checking = last.slot;
    fence.check().then(
      (isStill) => {
        if (!isStill || signal.aborted) return;
        const upTo = this.#slots.findIndex(({ slot }) => slot > last.slot);
        const committed = this.#slots.splice(0, upTo < 0 ? this.#slots.length : upTo);
        if (committed.length > 0) onCommitted(committed);
        this.#notifyIfDrained();
      },
      (error: unknown) => {
        if (!signal.aborted) onFatal(toHeadpondError(error));
      },
    );
  }
}

/** A write denied to this master is not a permission error of the client: another master may succeed. */
export function asRefusal(error: HeadpondError): HeadpondError {
  if (error.code === "no-space") return error;
  return new HeadpondError("unavailable", `the journal cannot be written: ${error.message}`, { cause: error });
}
