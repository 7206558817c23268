/** Exchanges state digests through the shared store at fixed entry intervals. state/digests.ts evaluates them. */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { xxh64Hex } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { Digests } from "../state/digests.ts";
import { digestName } from "./names.ts";
import { countIn, objectKind, textIn } from "./object.ts";
import type { SharedObjects } from "./objects.ts";

/** Polling interval and maximum rounds while other masters' digests are missing. */
const askEveryMs = 1000;
const asksMax = 30;

export type SharedDigestsOptions = {
  readonly id: string;
  readonly objects: SharedObjects;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly waitMs: number;
  readonly signal: AbortSignal;
  /** Ids of all participating masters. */
  readonly ids: () => readonly string[];
  readonly leaderId: () => string | undefined;
  readonly nextMark: () => string;
  readonly onDiverged: (details: string) => void;
};

export class SharedDigests {
  readonly #options: SharedDigestsOptions;
  readonly #judge: Digests;
  #running: Promise<void> | undefined;
  /** The newest, not sent yet. */
  #due: { readonly index: number; readonly digest: string } | undefined;
  #timer: Timer | undefined;
  /** The rounds that are left for the newest digest. */
  #asksLeft = 0;
  /** What the others reported about their states, by id. */
  readonly #others = new Map<string, { readonly index: number; readonly digest: string }>();

  constructor(options: SharedDigestsOptions) {
    this.#options = options;
    const { id, clock, waitMs, ids, leaderId, onDiverged } = options;
    this.#judge = new Digests({
      id,
      clock,
      waitMs,
      voters: () => [...new Set([id, ...ids()])],
      leader: leaderId,
      onDiverged,
    });
  }

  get newest(): { readonly digestIndex: number; readonly digest: string } {
    return this.#judge.newest;
  }

  own(index: number, digest: string): void {
    this.#judge.own(index, digest);
    this.#due = { index, digest };
    this.#asksLeft = asksMax;
    this.#running ??= this.#run();
  }

  /**
   * Throws `unavailable` unless a majority of the reporting masters agreed with this state at the last comparison, so
   * that a doubtful state is not published as a checkpoint.
   */
  async confirm(): Promise<void> {
    const { digestIndex, digest } = this.newest;
    await this.#ask();
    const others = [...this.#others].filter(([, other]) => other.index === digestIndex);
    const differing = others.flatMap(([id, other]) => (other.digest === digest ? [] : [id]));
    if (differing.length === 0 || others.length - differing.length + 1 > differing.length) return;
    throw new HeadpondError(
      "unavailable",
      `at entry ${digestIndex} the state of ${differing.join(", ")} differs from this master's (${digest}): no checkpoint is written`,
    );
  }

  /** The state was replaced, so earlier digests no longer apply. */
  reset(): void {
    this.#judge.reset();
    this.#due = undefined;
    this.#asksLeft = 0;
  }

  async close(): Promise<void> {
    this.#timer?.clear();
    await this.#running;
  }

  async #run(): Promise<void> {
    const { signal, logger } = this.#options;
    try {
      const { id } = this.#options;
      for (let due = this.#due; due !== undefined; due = this.#due) {
        this.#due = undefined;
        await this.#publish(id, due.index, due.digest);
      }
      await this.#ask();
    } catch (error) {
      // The next digest is exchanged when it is due.
      if (!signal.aborted) logger.warn("digests not compared", { error: toHeadpondError(error).message });
    }
    this.#running = undefined;
    if (signal.aborted) return;
    if (this.#due !== undefined) this.#running = this.#run();
    else this.#askLater();
  }

  #askLater(): void {
    if (this.#asksLeft-- <= 0) return;
    this.#timer?.clear();
    this.#timer = this.#options.clock.timer(askEveryMs, () => {
      this.#running ??= this.#run();
    });
  }

  async #publish(id: string, index: number, digest: string): Promise<void> {
    const { objects, signal, nextMark } = this.#options;
    const name = digestName(index, xxh64Hex(Buffer.from(id, "utf8")));
    const mark = nextMark();
    // It already exists if this master published it before a restart.
    await objects.create(name, objects.encode(objectKind.digest, name, mark, { id, index, digest }), mark, signal);
  }

  async #ask(): Promise<void> {
    const { id, ids, objects, signal } = this.#options;
    const { digestIndex } = this.#judge.newest;
    if (digestIndex === 0) return;
    let missing = 0;
    for (const other of ids()) {
      if (other === id) continue;
      const name = digestName(digestIndex, xxh64Hex(Buffer.from(other, "utf8")));
      const found = await objects.read(name, signal);
      if (found === undefined) {
        missing++;
        continue;
      }
      const index = countIn(found.head, "index", name);
      const digest = textIn(found.head, "digest", name);
      this.#others.set(other, { index, digest });
      this.#judge.reported(other, index, digest);
    }
    this.#judge.judge();
    // A mismatch may wait for lagging masters, but not forever.
    if (missing === 0) this.#asksLeft = Math.min(this.#asksLeft, 6);
  }
}
