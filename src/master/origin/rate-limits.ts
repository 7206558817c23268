/**
 * The leader's rate limits for all under stores, as mount options configure them (master/state/mount-options.ts).
 * Leases are not journaled: a new leader learns them from the workers, and grants nothing more until unknown ones must
 * have expired (rate-limit.ts).
 */

import type { MountId, WorkerId } from "../../base/ids.ts";
import type { OriginDemand, OriginLease, OriginRates } from "../../base/origin-lease.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Leadership } from "../leader/leadership.ts";
import { originBudget } from "../state/mount-options.ts";
import type { Terms } from "../state/term.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { type OriginBudgetLimits, OriginRateLimit } from "./rate-limit.ts";

export type OriginBudgetsDependencies = {
  readonly terms: Terms;
  readonly leadership: Pick<Leadership, "requireLeader" | "journal" | "mountById">;
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly clock: Clock;
  readonly limits?: Partial<OriginBudgetLimits>;
};

export type OriginState = {
  readonly mount: Path;
  /** The current cluster-wide limits. */
  readonly rates: OriginRates;
  /** Number of times that the store throttled. */
  readonly episodes: number;
  readonly isThrottled: boolean;
};

type Known = { readonly configured: string; readonly budget: OriginRateLimit };

class TermState {
  readonly budgets = new Map<MountId, Known>();
  /** Monotonic start of this leadership, from which the previous leader's leases are timed. */
  beganMs = 0;
  grantor = "";
}

export class OriginRateLimits {
  readonly #deps: OriginBudgetsDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: OriginBudgetsDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
  }

  lead(): void {
    const { clock, leadership } = this.#deps;
    this.#state().beganMs = clock.monotonicMs();
    // A single master may lead in the same term again after a restart.
    this.#state().grantor = `${leadership.journal.status().term}-${Math.round(clock.wallMs())}`;
  }

  /** Each mount's limits and throttle count, for metrics. */
  states(): OriginState[] {
    const { clock, leadership } = this.#deps;
    const nowMs = clock.monotonicMs();
    return [...this.#state().budgets].flatMap(([mountId, { budget }]) => {
      const mount = leadership.mountById(mountId)?.path;
      if (mount === undefined) return [];
      return {
        mount,
        rates: budget.rates(nowMs),
        episodes: budget.throttleEpisodes,
        isThrottled: budget.isThrottled(nowMs),
      };
    });
  }

  /** Removed mounts get no lease. Throws `not-leader`. */
  async lease(worker: WorkerId, demands: readonly OriginDemand[]): Promise<OriginLease[]> {
    const { leadership, registry, clock } = this.#deps;
    leadership.requireLeader();
    let workerCount = 0;
    for (const { state } of registry.all()) if (state !== "lost") workerCount++;
    const nowMs = clock.monotonicMs();
    return demands.flatMap((demand) => {
      const budget = this.#budgetOf(demand.mountId, workerCount);
      return budget === undefined ? [] : [budget.demand(worker, demand, nowMs, workerCount)];
    });
  }

  #budgetOf(mountId: MountId, workerCount: number): OriginRateLimit | undefined {
    const mount = this.#deps.leadership.mountById(mountId);
    if (mount === undefined) {
      this.#state().budgets.delete(mountId);
      return undefined;
    }
    const configured = originBudget(mount.options);
    const fingerprint = JSON.stringify(configured);
    const known = this.#state().budgets.get(mountId);
    if (known?.configured === fingerprint) return known.budget;
    const nowMs = known === undefined ? this.#state().beganMs : this.#deps.clock.monotonicMs();
    const { limits = {} } = this.#deps;
    const budget = new OriginRateLimit({ configured, grantor: this.#state().grantor, nowMs, workerCount, limits });
    this.#state().budgets.set(mountId, { configured: fingerprint, budget });
    return budget;
  }
}
