/**
 * Observes loads that this worker does not participate in. It may own blocks of such a file for other readers, so it
 * asks the file's coordinator before it reads one from the under store. No byte is then read once for the load and once
 * for readers.
 */

import type { Clock, Timer } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "./session.ts";

export type ForeignLoadsLimits = {
  /** How long the response "not being loaded" is cached. */
  readonly negativeCacheMs: number;
  /** How long the coordinator's first answer is waited for. */
  readonly answerMs: number;
  /** A load is no longer observed after this long without a request for its file. */
  readonly idleMs: number;
  /** Files watched at once; of more it is not known whether they are loaded. */
  readonly filesMax: number;
};

export const foreignLoadsLimits: ForeignLoadsLimits = {
  negativeCacheMs: 1000,
  answerMs: 200,
  idleMs: 5000,
  filesMax: 1000,
};

type Watch = {
  readonly session: ClaimSession;
  /** False: no answer has come in time. */
  readonly answered: Promise<boolean>;
  readonly begunMs: number;
  idle: Timer;
};

export class ForeignLoads {
  readonly #clock: Clock;
  readonly #limits: ForeignLoadsLimits;
  readonly #begin: (file: CachedFile) => ClaimSession;
  readonly #watches = new Map<CachedFile, Watch>();
  readonly #endings = new Set<Promise<void>>();

  /** `begin` starts a query-only session, which closes itself if the file is not being loaded. */
  constructor(options: {
    readonly clock: Clock;
    readonly limits: ForeignLoadsLimits;
    readonly begin: (file: CachedFile) => ClaimSession;
  }) {
    this.#clock = options.clock;
    this.#limits = options.limits;
    this.#begin = options.begin;
  }

  /** The load's session; undefined if the file is not being loaded or that is unknown. Never rejects. */
  async find(file: CachedFile): Promise<ClaimSession | undefined> {
    const { negativeCacheMs, filesMax } = this.#limits;
    let watch = this.#watches.get(file);
    if (watch?.session.isClosed && this.#clock.monotonicMs() - watch.begunMs > negativeCacheMs) {
      this.#end(file);
      watch = undefined;
    }
    if (watch === undefined) {
      if (this.#watches.size >= filesMax) return undefined;
      watch = this.#watch(file);
      this.#watches.set(file, watch);
    }
    watch.idle.clear();
    watch.idle = this.#idle(file);
    const isAnswered = (await watch.answered) || watch.session.view.isPlaced;
    return isAnswered && !watch.session.isClosed ? watch.session : undefined;
  }

  async close(): Promise<void> {
    for (const file of [...this.#watches.keys()]) this.#end(file);
    await Promise.all(this.#endings);
  }

  #watch(file: CachedFile): Watch {
    const session = this.#begin(file);
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const timer = this.#clock.timer(this.#limits.answerMs, () => resolve(false));
    void session.answered().then(() => {
      timer.clear();
      resolve(true);
    });
    return { session, answered: promise, begunMs: this.#clock.monotonicMs(), idle: this.#idle(file) };
  }

  #idle(file: CachedFile): Timer {
    return this.#clock.timer(this.#limits.idleMs, () => this.#end(file));
  }

  #end(file: CachedFile): void {
    const watch = this.#watches.get(file);
    if (watch === undefined) return;
    this.#watches.delete(file);
    watch.idle.clear();
    const ending = watch.session.close().finally(() => this.#endings.delete(ending));
    this.#endings.add(ending);
  }
}
