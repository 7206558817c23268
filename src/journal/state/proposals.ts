/**
 * Tracks pending proposals: first queued, then appended, by index. Each settles exactly once: with its result when it
 * is applied, with a refusal if it was never appended, or with an unknown outcome.
 */

import { AssertionError, assert } from "../../base/assert.ts";
import type { HeadpondError } from "../../base/errors.ts";
import type { Entry, Proposed } from "../journal.ts";

export type Pending<Result> = {
  readonly payload: Uint8Array;
  readonly resolve: (proposed: Proposed<Result>) => void;
  readonly reject: (error: HeadpondError) => void;
};

/** Appended together: at indexes without gaps, in one term. */
type Batch<Result> = {
  readonly term: number;
  readonly firstIndex: number;
  readonly pending: readonly Pending<Result>[];
  /** The number of settled proposals at its start. Those from `end` on are settled too. */
  answered: number;
  end: number;
};

export class Proposals<Result> {
  #queue: Pending<Result>[] = [];
  #queuedBytes = 0;
  #batches: Batch<Result>[] = [];
  #count = 0;
  #bytes = 0;

  /** Number of unanswered proposals. */
  get count(): number {
    return this.#count;
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Number of unanswered proposals that are not in the log yet. */
  get queued(): number {
    return this.#queue.length;
  }

  add(payload: Uint8Array): Promise<Proposed<Result>> {
    this.#count++;
    this.#bytes += payload.length;
    this.#queuedBytes += payload.length;
    return new Promise((resolve, reject) => this.#queue.push({ payload, resolve, reject }));
  }

  /**
   * Dequeues the oldest proposals, up to the limits but at least one. The caller must report their fate in this turn.
   */
  take(entriesMax: number, bytesMax: number): readonly Pending<Result>[] {
    const all = this.#queue;
    let count = all.length;
    let bytes = this.#queuedBytes;
    if (count > entriesMax || bytes > bytesMax) {
      bytes = 0;
      for (count = 0; count < Math.min(all.length, entriesMax); count++) {
        const { length } = (all[count] as Pending<Result>).payload;
        if (count > 0 && bytes + length > bytesMax) break;
        bytes += length;
      }
    }
    this.#queue = count === all.length ? [] : all.slice(count);
    this.#queuedBytes -= bytes;
    return count === all.length ? all : all.slice(0, count);
  }

  /** The taken proposals are in the log, after all that were appended before. */
  appended(pending: readonly Pending<Result>[], term: number, firstIndex: number): void {
    this.#batches.push({ pending, term, firstIndex, answered: 0, end: pending.length });
  }

  /** Requeues, at the front, the last appended proposals from `firstIndex` on, for which the disk had no space. */
  takeBack(firstIndex: number): void {
    const batch = this.#batches.at(-1);
    if (batch === undefined) return;
    batch.end = firstIndex - batch.firstIndex;
    const back = batch.pending.slice(batch.end);
    for (const { payload } of back) this.#queuedBytes += payload.length;
    this.#queue = [...back, ...this.#queue];
  }

  /** The taken proposals are not in the log and never will be. */
  refuse(pending: readonly Pending<Result>[], error: HeadpondError): void {
    for (const one of pending) {
      this.#left(one);
      one.reject(error);
    }
  }

  /** Answers those among these entries. */
  applied(entries: readonly Entry[], results: readonly Result[]): void {
    let at = 0;
    for (;;) {
      const batch = this.#batches[0];
      if (batch === undefined) return;
      for (; batch.answered < batch.end; at++) {
        const entry = entries[at];
        if (entry === undefined) return;
        const expected = batch.firstIndex + batch.answered;
        if (entry.index < expected) continue;
        const isNext = entry.index === expected && entry.term === batch.term;
        if (!isNext) throw lostWithoutAWord(batch.term, expected, entry);
        const one = batch.pending[batch.answered++] as Pending<Result>;
        this.#left(one);
        one.resolve({ index: entry.index, result: results[at] as Result });
      }
      this.#batches.shift();
    }
  }

  refuseQueued(error: HeadpondError): void {
    const queue = this.#queue;
    this.#queue = [];
    this.#queuedBytes = 0;
    this.refuse(queue, error);
  }

  /** Fails the appended proposals at these indexes. */
  endAppended(error: HeadpondError, firstIndex = 0, lastIndex = Number.MAX_SAFE_INTEGER): void {
    for (const batch of this.#batches) {
      const from = Math.max(batch.answered, firstIndex - batch.firstIndex);
      const to = Math.min(batch.end, lastIndex + 1 - batch.firstIndex);
      if (from >= to) continue;
      this.refuse(batch.pending.slice(from, to), error);
      if (from === batch.answered) batch.answered = to;
      else {
        assert(to === batch.end, "what is lost is at the end of the log");
        batch.end = from;
      }
    }
    this.#batches = this.#batches.filter(({ answered, end }) => answered < end);
  }

  /** Fails all proposals, because the log will no longer answer them. */
  endAll(refusal: HeadpondError, unknown: HeadpondError): void {
    this.refuseQueued(refusal);
    this.endAppended(unknown);
  }

  #left({ payload }: Pending<Result>): void {
    this.#count--;
    this.#bytes -= payload.length;
  }
}

function lostWithoutAWord(term: number, index: number, applied: Entry): AssertionError {
  return new AssertionError(
    `the proposal ${term}/${index} was lost without being reported: ${applied.term}/${applied.index} is applied`,
  );
}
