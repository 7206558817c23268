/** What moved between places, what it cost, and the budgets of it. */

import type { BudgetStatus, EgressBudget } from "../base/egress/budget.ts";
import type { EgressGrouping, EgressStatement } from "../base/egress/egress.ts";
import { masterService } from "../rpc/master-service.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";
import type { Session } from "./session.ts";

const methods = masterService.methods;

export type EgressQuestion = {
  readonly by?: readonly EgressGrouping[];
  readonly sinceMs?: number;
  /** Before this. */
  readonly untilMs?: number;
  /** Models and mounts at or below it. */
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
   * This month by model, if nothing else is asked for.
   *
   * @example
   * const { total } = await client.egress.report({ by: ["day"] });
   */
  report({ by, ...question }: EgressQuestion = {}, options: CallOptions = {}): Promise<EgressStatement> {
    const request = { ...question, ...(by === undefined ? {} : { by: [...by] }) };
    return this.#masters.call(methods.egress, request, { ...options, readOnly: true });
  }

  /** With what is spent of each. */
  async budgets(options: CallOptions = {}): Promise<readonly BudgetStatus[]> {
    return (await this.#masters.call(methods.egressBudgets, {}, { ...options, readOnly: true })).budgets;
  }

  /** In the place of the budget of that name, if there is one. Throws `invalid`, `not-found`. */
  setBudget(budget: EgressBudget, options: CallOptions = {}): Promise<BudgetStatus> {
    return this.#session.change(methods.setEgressBudget, budget, options);
  }

  /** Throws `not-found`. */
  async removeBudget(name: string, options: CallOptions = {}): Promise<void> {
    await this.#session.change(methods.removeEgressBudget, { name }, options);
  }
}
