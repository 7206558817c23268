/**
 * Orders the paths that wait to be evaluated. Models that are in use get every second turn, so thousands of new ones do
 * not delay them. Work that nobody waits for, and a model that is costly to evaluate, rest in proportion to their cost.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Path } from "../../base/path.ts";
import { PathIndex } from "../../base/path-index.ts";
import type { Clock } from "../../io/clock.ts";
import { never, restAfter } from "../state/loop.ts";
import { PassPacing } from "../state/pass-pacing.ts";

/**
 * - `served`: an event concerns a model that a name serves.
 * - `changed`: an event concerns another model.
 * - `waiting`: the model may advance without an event.
 * - `wide`: an event concerns many models, as a new worker or a new leader does.
 * - `sweep`: the periodic evaluation of all models, in case an event was missed.
 */
export const lanes = ["served", "changed", "waiting", "wide", "sweep"] as const;
export type Lane = (typeof lanes)[number];
export type Queued = { readonly path: Path; readonly lane: Lane };

const turns = lanes.slice(1).flatMap((lane): Lane[] => ["served", lane]);
const pacedModelsMax = 100_000;
const pacedMs = 60_000;

export class EvaluationQueue {
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #lanes = Object.fromEntries(lanes.map((lane) => [lane, new Map()])) as Record<Lane, Map<Path, Queued>>;
  readonly #byPath = new PathIndex<Queued>();
  /** In monotonic time. */
  readonly #timers = new Map<string, Queued & { readonly atMs: number }>();
  #nextTimerMs = never;
  readonly #lanePacing: Partial<Record<Lane, PassPacing>>;
  readonly #modelPacing: BoundedMap<Path, PassPacing>;
  #turn = 0;

  /** `isFirstSweep`: nothing can be freed or evicted until the `wide` lane is empty, so it hardly rests. */
  constructor(clock: Pick<Clock, "monotonicMs">, isFirstSweep: () => boolean) {
    this.#clock = clock;
    this.#lanePacing = {
      waiting: new PassPacing(clock),
      wide: new PassPacing(clock, (costMs) => (isFirstSweep() ? costMs : restAfter(costMs, "mostly-io"))),
      sweep: new PassPacing(clock, (costMs) => restAfter(costMs, "sweep")),
    };
    const expiry = { afterMs: pacedMs, nowMs: () => clock.monotonicMs() };
    this.#modelPacing = new BoundedMap({ entriesMax: pacedModelsMax, expiry });
  }

  sizeOf(lane: Lane): number {
    return this.#lanes[lane].size;
  }

  add(path: Path, lane: Lane): void {
    if (this.#lanes[lane].has(path)) return;
    const queued = { path, lane };
    this.#lanes[lane].set(path, queued);
    this.#byPath.add(path, queued);
  }

  /** Of several times for one path and lane, the earliest counts. */
  addAt(path: Path, lane: Lane, atMs: number): void {
    const key = `${lane} ${path}`;
    if (atMs < (this.#timers.get(key)?.atMs ?? never)) this.#timers.set(key, { path, lane, atMs });
    this.#nextTimerMs = Math.min(this.#nextTimerMs, atMs);
  }

  /** Whether an event at, above or below the path waits. */
  hasEventNear(path: Path): boolean {
    return this.#byPath.near(path).some(({ lane }) => lane !== "waiting" && lane !== "sweep");
  }

  /** The time until `next` has something. */
  get dueInMs(): number {
    const rests = lanes.map((lane) => (this.sizeOf(lane) === 0 ? never : (this.#lanePacing[lane]?.restMs ?? 0)));
    return Math.min(this.#nextTimerMs - this.#clock.monotonicMs(), ...rests);
  }

  /** Removes and returns the path whose turn it is. */
  next(): Queued | undefined {
    this.#fireTimers();
    for (let i = 0; i < turns.length; i++) {
      const lane = turns[this.#turn] as Lane;
      this.#turn = (this.#turn + 1) % turns.length;
      const [first] = (this.#lanePacing[lane]?.restMs ?? 0) > 0 ? [] : this.#lanes[lane].values();
      if (first !== undefined) return this.#remove(first);
    }
    return undefined;
  }

  /** Removes all that an evaluation of this directory makes unnecessary. Returns their lanes. */
  takeWithin(directory: Path): Lane[] {
    return this.#byPath.within(directory).map((queued) => this.#remove(queued).lane);
  }

  /** For how long a model has yet to rest. The lanes that rest by themselves ignore that. */
  restMsOf({ path, lane }: Queued): number {
    return this.#lanePacing[lane] === undefined ? (this.#modelPacing.get(path)?.restMs ?? 0) : 0;
  }

  /** Counts the cost of an evaluation that has just ended. */
  charge({ path, lane }: Queued, costMs: number): void {
    const pacing =
      this.#lanePacing[lane] ?? this.#modelPacing.getOrInsertComputed(path, () => new PassPacing(this.#clock));
    pacing.add(costMs);
    if (this.#lanePacing[lane] === undefined) this.#modelPacing.touch(path);
  }

  #remove(queued: Queued): Queued {
    this.#lanes[queued.lane].delete(queued.path);
    this.#byPath.delete(queued.path, queued);
    return queued;
  }

  #fireTimers(): void {
    const nowMs = this.#clock.monotonicMs();
    if (nowMs < this.#nextTimerMs) return;
    this.#nextTimerMs = never;
    for (const [key, { path, lane, atMs }] of this.#timers) {
      if (atMs > nowMs) this.#nextTimerMs = Math.min(this.#nextTimerMs, atMs);
      else if (this.#timers.delete(key)) this.add(path, lane);
    }
  }
}
