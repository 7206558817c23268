/**
 * The order of work in every queue of workers and masters. Pure.
 *
 * Readers go first, then starts, then prefetches. Teams take turns at starts, whatever priority they ask for, and at
 * prefetches of one priority. A prefetch that is overtaken keeps a small share.
 */

import type { JobId } from "./ids.ts";

/**
 * A smaller number goes first: 0 is a reader, a fraction is a start, and 1 or more is a prefetch. Workers of all
 * releases send these numbers to each other.
 */
export type Priority = number;

/** A client waits for this block. */
export const readerPriority: Priority = 0;

/** Blocks that a reader will soon want: behind those that it waits for, and with the starts. */
export const aheadOfReaderPriority: Priority = 1 / 32;

/** The part of a contended resource that prefetches keep. */
export const prefetchShare = 1 / 32;

export type Urgency = "reader" | "start" | "prefetch";

/** Work without a team takes its turns as one more team. */
export type Work = {
  readonly priority: Priority;
  readonly team?: string | undefined;
  /** The job of a start. On a worker, a team's starts divide its turns. */
  readonly start?: JobId | undefined;
};

const ranks: Readonly<Record<Urgency, number>> = { reader: 0, start: 1, prefetch: 2 };
/** Lines whose last turn is remembered. */
const linesMax = 4096;

/** The priority of a load job, from the 0 (lowest) to 9 of its request. */
export function loadPriority(requested: number, isStart = false): Priority {
  return (10 - Math.min(9, Math.max(0, requested))) / (isStart ? 16 : 1);
}

export function urgencyOf(priority: Priority): Urgency {
  return priority === readerPriority ? "reader" : priority < 1 ? "start" : "prefetch";
}

/** Whether an engine or another client waits for the work. */
export function isAwaited(priority: Priority): boolean {
  return urgencyOf(priority) !== "prefetch";
}

/** Names the work of one team and one urgency. Lines advance side by side. */
export function lineOf({ priority, team = "" }: Work): string {
  return `${urgencyOf(priority)} ${team}`;
}

/** Negative if `a` goes first. `turnOf` is lower for the work whose team has had less. */
export function compareWork<W extends Work>(a: W, b: W, turnOf: (work: W) => number = () => 0): number {
  const urgency = urgencyOf(a.priority);
  const byUrgency = ranks[urgency] - ranks[urgencyOf(b.priority)];
  if (byUrgency !== 0) return byUrgency;
  const byTurn = a.team === b.team ? 0 : turnOf(a) - turnOf(b);
  const byPriority = a.priority - b.priority;
  return urgency === "prefetch" ? byPriority || byTurn : byTurn || byPriority;
}

/** Applies the order to a queue that grants one waiter after the other. */
export class Turns {
  /** The number of each line's last grant, oldest first. */
  readonly #last = new Map<string, number>();
  #count = 0;
  /** Grants since a prefetch last had one, or was due. */
  #overtakenCount = 0;

  /** The next grant goes to a prefetch, if one waits. */
  get #isPrefetchDue(): boolean {
    return this.#overtakenCount + 1 >= 1 / prefetchShare;
  }

  compare(a: Work, b: Work): number {
    const order = compareWork(a, b, this.#lastTurnOf);
    return this.#isPrefetchDue && isAwaited(a.priority) !== isAwaited(b.priority) ? -order : order;
  }

  /** The waiter that goes next; among equals, the first. `workOf` is undefined for one that cannot go now. */
  next<T>(waiters: Iterable<T>, workOf: (waiter: T) => Work | undefined): { waiter: T; work: Work } | undefined {
    let best: { waiter: T; work: Work } | undefined;
    for (const waiter of waiters) {
      const work = workOf(waiter);
      if (work === undefined) continue;
      if (work.priority === readerPriority && !this.#isPrefetchDue) return { waiter, work };
      if (best === undefined || this.compare(work, best.work) < 0) best = { waiter, work };
    }
    return best;
  }

  granted(work: Work): void {
    this.#overtakenCount = isAwaited(work.priority) && !this.#isPrefetchDue ? this.#overtakenCount + 1 : 0;
    const line = lineOf(work);
    this.#last.delete(line);
    this.#last.set(line, ++this.#count);
    if (this.#last.size > linesMax) this.#last.delete(this.#last.keys().next().value as string);
  }

  readonly #lastTurnOf = (work: Work): number => this.#last.get(lineOf(work)) ?? 0;
}
