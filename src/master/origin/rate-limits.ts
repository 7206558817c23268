/**
 * The budgets of all under stores, as mounts configure them (master/state/mount-options.ts), while this master leads. Not journaled: a new leader learns
 * from the workers what they hold, and gives out nothing more before what it does not know of has run out (rate-limit.ts).
 */

import type { MountId, WorkerId } from "../../base/ids.ts";
import type { OriginDemand, OriginLease, OriginRates } from "../../base/origin-lease.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Leadership } from "../leader/leadership.ts";
import { originBudget } from "../state/mount-options.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { type OriginBudgetLimits, OriginRateLimit } from "./rate-limit.ts";

export type OriginBudgetsDependencies = {
  readonly leadership: Pick<Leadership, "requireLeader" | "barrier" | "journal" | "mountById">;
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly clock: Clock;
  readonly limits?: Partial<OriginBudgetLimits>;
};

export type OriginState = {
  readonly mount: Path;
  /** What all workers together may do now. */
  readonly rates: OriginRates;
  /** How often the store asked for less. */
  readonly episodes: number;
};

type Known = { readonly configured: string; readonly budget: OriginRateLimit };

export class OriginRateLimits {
  readonly #deps: OriginBudgetsDependencies;
  readonly #budgets = new Map<MountId, Known>();
  /** When this leadership began, monotonic; leases of the one before may last from then on. */
  #beganMs = 0;
  #grantor = "";

  constructor(dependencies: OriginBudgetsDependencies) {
    this.#deps = dependencies;
  }

  /** This master begins to lead. */
  begin(): void {
    const { clock, leadership } = this.#deps;
    this.#budgets.clear();
    this.#beganMs = clock.monotonicMs();
    // A single master may lead in the same term again after a restart.
    this.#grantor = `${leadership.journal.status().term}-${Math.round(clock.wallMs())}`;
  }

  /** For metrics: what each mount's workers may do together, and how often its store asked for less. */
  states(): OriginState[] {
    const { clock, leadership } = this.#deps;
    const nowMs = clock.monotonicMs();
    return [...this.#budgets].flatMap(([mountId, { budget }]) => {
      const mount = leadership.mountById(mountId)?.path;
      return mount === undefined ? [] : [{ mount, rates: budget.rates(nowMs), episodes: budget.throttleEpisodes }];
    });
  }

  /** Mounts that are gone get no lease. Throws `not-leader`. */
  async lease(worker: WorkerId, demands: readonly OriginDemand[]): Promise<OriginLease[]> {
    const { leadership, registry, clock } = this.#deps;
    // A leader that was deposed and does not know it yet would give out what its successor gives, too.
    await leadership.barrier({});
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
      this.#budgets.delete(mountId);
      return undefined;
    }
    const configured = originBudget(mount.options);
    const fingerprint = JSON.stringify(configured);
    const known = this.#budgets.get(mountId);
    if (known?.configured === fingerprint) return known.budget;
    const nowMs = known === undefined ? this.#beganMs : this.#deps.clock.monotonicMs();
    const { limits = {} } = this.#deps;
    const budget = new OriginRateLimit({ configured, grantor: this.#grantor, nowMs, workerCount, limits });
    this.#budgets.set(mountId, { configured: fingerprint, budget });
    return budget;
  }
}
