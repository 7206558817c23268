/** SDK for egress: traffic between locations, its cost and its budgets. */

import type { BudgetStatus, EgressBudget } from "../base/egress/budget.ts";
import type { EgressGrouping, EgressStatement } from "../base/egress/egress.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import type { Session } from "./session.ts";

const methods = masterService.methods;

export type EgressQuestion = {
  readonly by?: readonly EgressGrouping[];
  readonly sinceMs?: number;
  /** End of the period (exclusive), in milliseconds since the Unix epoch. */
  readonly untilMs?: number;
  /** Include only models and mounts at or below this path. */
  readonly path?: string;
};

export class Egress {
  readonly #masters: MasterCalls;
  readonly #session: Session;

  constructor(masters: MasterCalls, session: Session) {
    this.#masters = masters;
    this.#session = session;
  }

  /**
   * Reports traffic and cost. Defaults to the current month, grouped by model.
   *
   * @example
   * const { total } = await client.egress.report({ by: ["day"] });
   */
  report({ by, ...query }: EgressQuestion = {}, options: CallOptions = {}): Promise<EgressStatement> {
    const request = { ...query, ...(by === undefined ? {} : { by: [...by] }) };
    return this.#masters.call(methods.egress, request, { ...options, readOnly: true });
  }

  /** Lists the budgets and the amount spent of each. */
  async budgets(options: CallOptions = {}): Promise<readonly BudgetStatus[]> {
    return (await this.#masters.call(methods.egressBudgets, {}, { ...options, readOnly: true })).budgets;
  }

  /** Creates a budget or replaces the one with the same name. Throws `invalid` or `not-found`. */
  setBudget(budget: EgressBudget, options: CallOptions = {}): Promise<BudgetStatus> {
    return this.#session.change(methods.setEgressBudget, budget, options);
  }

  /** Removes a budget. Throws `not-found` if it does not exist. */
  async removeBudget(name: string, options: CallOptions = {}): Promise<void> {
    await this.#session.change(methods.removeEgressBudget, { name }, options);
  }
}
