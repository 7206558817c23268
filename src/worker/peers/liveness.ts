/**
 * Whether another worker lives. A connection that is refused is death, at once. Silence is not: on a machine with too much to do the living
 * answer late, so only several looks in a row, each of which this process took in time, count as an end; more of them while the other one's system
 * accepts connections for it, because then its process is there and has no turn, or is stopped.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";

/** What one look saw: an answer, a connection without an answer, a refused connection, or nothing. */
export type Life = "answers" | "accepts" | "refuses" | "silent";
export type Sign = "lives" | "starved" | "silent" | "gone";

export type SignsOfLifeLimits = {
  /** Looks in a row without anything. */
  readonly silentMax: number;
  /** The same when connections are accepted. */
  readonly acceptsMax: number;
  /** Looks that are further apart are not in a row. */
  readonly forgetMs: number;
};

export const signsOfLifeLimits: SignsOfLifeLimits = { silentMax: 4, acceptsMax: 10, forgetMs: 10_000 };

type Silence = { looks: number; atMs: number };

export class Liveness {
  readonly #clock: Clock;
  readonly #limits: SignsOfLifeLimits;
  readonly #probe: (worker: WorkerId) => Promise<Life>;
  readonly #silences = new Map<WorkerId, Silence>();
  readonly #looks = new Map<WorkerId, Promise<Sign>>();

  constructor(options: {
    readonly clock: Clock;
    readonly limits: SignsOfLifeLimits;
    readonly probe: (worker: WorkerId) => Promise<Life>;
  }) {
    this.#clock = options.clock;
    this.#limits = options.limits;
    this.#probe = options.probe;
  }

  /** Those who ask at the same time share the look. */
  look(worker: WorkerId): Promise<Sign> {
    const looking = this.#looks.get(worker);
    if (looking !== undefined) return looking;
    const look = this.#look(worker).finally(() => this.#looks.delete(worker));
    this.#looks.set(worker, look);
    return look;
  }

  async #look(worker: WorkerId): Promise<Sign> {
    const life = await this.#probe(worker);
    const { silentMax, acceptsMax, forgetMs } = this.#limits;
    if (life === "answers" || life === "refuses") {
      this.#silences.delete(worker);
      return life === "answers" ? "lives" : "gone";
    }
    const nowMs = this.#clock.monotonicMs();
    const known = this.#silences.get(worker);
    const silence = known !== undefined && nowMs - known.atMs < forgetMs ? known : { looks: 0, atMs: nowMs };
    silence.looks++;
    silence.atMs = nowMs;
    this.#silences.set(worker, silence);
    for (const [other, { atMs }] of this.#silences) if (nowMs - atMs > forgetMs) this.#silences.delete(other);
    if (silence.looks >= (life === "accepts" ? acceptsMax : silentMax)) return "gone";
    return life === "accepts" ? "starved" : "silent";
  }
}
