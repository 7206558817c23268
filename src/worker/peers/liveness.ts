/**
 * Failure detector for peers. A refused connection means dead at once. Silence does not, because an overloaded machine
 * answers late: it takes several consecutive probes that this process ran on time. It takes more if the peer's kernel
 * still accepts connections, since its process then exists and is starved or stopped.
 */

import type { WorkerId } from "../../base/ids.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import type { Clock } from "../../io/clock.ts";

/** The result of one probe: a response, a connection without a response, a refused connection, or nothing. */
export type ProbeResult = "answers" | "accepts" | "refuses" | "silent";
export type ProbeVerdict = "lives" | "starved" | "silent" | "gone";

export type LivenessLimits = {
  /** Consecutive silent probes before a peer counts as dead. */
  readonly silentMax: number;
  /** The same when connections are accepted. */
  readonly acceptsMax: number;
  /** Probes further apart than this are not consecutive. */
  readonly forgetMs: number;
};

export const livenessLimits: LivenessLimits = { silentMax: 4, acceptsMax: 10, forgetMs: 10_000 };

type Silence = { probes: number; atMs: number };

export class Liveness {
  readonly #clock: Clock;
  readonly #limits: LivenessLimits;
  readonly #probe: (worker: WorkerId) => Promise<ProbeResult>;
  readonly #silences = new Map<WorkerId, Silence>();
  readonly #probes = new SingleFlight<WorkerId, ProbeVerdict>();

  constructor(options: {
    readonly clock: Clock;
    readonly limits: LivenessLimits;
    readonly probe: (worker: WorkerId) => Promise<ProbeResult>;
  }) {
    this.#clock = options.clock;
    this.#limits = options.limits;
    this.#probe = options.probe;
  }

  /** Concurrent callers share one probe. */
  probe(worker: WorkerId): Promise<ProbeVerdict> {
    return this.#probes.run(worker, () => this.#check(worker));
  }

  async #check(worker: WorkerId): Promise<ProbeVerdict> {
    const result = await this.#probe(worker);
    const { silentMax, acceptsMax, forgetMs } = this.#limits;
    if (result === "answers" || result === "refuses") {
      this.#silences.delete(worker);
      return result === "answers" ? "lives" : "gone";
    }
    const nowMs = this.#clock.monotonicMs();
    const known = this.#silences.get(worker);
    const silence = known !== undefined && nowMs - known.atMs < forgetMs ? known : { probes: 0, atMs: nowMs };
    silence.probes++;
    silence.atMs = nowMs;
    this.#silences.set(worker, silence);
    for (const [other, { atMs }] of this.#silences) if (nowMs - atMs > forgetMs) this.#silences.delete(other);
    if (silence.probes >= (result === "accepts" ? acceptsMax : silentMax)) return "gone";
    return result === "accepts" ? "starved" : "silent";
  }
}
