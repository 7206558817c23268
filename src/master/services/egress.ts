/** Serves egress statements (traffic between locations and its cost) and manages egress budgets. */

import type { BudgetStatus, EgressBudget } from "../../base/egress/budget.ts";
import type { EgressStatement } from "../../base/egress/egress.ts";
import { periodAt, periodStartMs } from "../../base/egress/periods.ts";
import { parseLocationPattern } from "../../base/egress/price-input.ts";
import type { PriceView } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import { isWithin, type Path, parsePath, rootPath } from "../../base/path.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { budgetPrefix, budgetsMax, type EgressBudgets } from "../egress/budgets.ts";
import { egressStatement } from "../egress/reports.ts";
import { type Leadership, stampOf } from "../leader/leadership.ts";

/** A statement is cached for this many times its computation time, so a small ledger is always current. */
const cacheTimeFactor = 10;

type Mutation = Parameters<typeof stampOf>[0];

export type EgressServiceDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "mountOf" | "mounts" | "clock">;
  readonly budgets: EgressBudgets;
  readonly prices: PriceView;
  /** The model at or above a directory. */
  readonly modelAt: (path: Path) => Promise<Path | undefined>;
  /** Called after a budget changes, to notify the workers. */
  readonly onBudgets: () => void;
};

export class EgressService {
  readonly #deps: EgressServiceDependencies;
  /** The last statement. Status pages repeat the same request. */
  #last: { readonly key: string; readonly statement: EgressStatement; readonly untilMs: number } | undefined;

  constructor(dependencies: EgressServiceDependencies) {
    this.#deps = dependencies;
  }

  async statement(request: RequestOf<MasterMethods["egress"]>): Promise<EgressStatement> {
    const { leadership } = this.#deps;
    const nowMs = leadership.proposer.nowMs();
    const { by = ["model"], untilMs = nowMs, path = rootPath } = request;
    const { sinceMs = periodStartMs("month", periodAt("month", Math.max(0, untilMs - 1))) } = request;
    if (sinceMs >= untilMs) {
      const [since, until] = [sinceMs, untilMs].map((ms) => new Date(ms).toISOString());
      throw new HeadpondError("invalid", `the requested period ends before it begins: from ${since} to ${until}`);
    }
    const key = JSON.stringify(request);
    const { clock } = leadership;
    const startMs = clock.monotonicMs();
    if (this.#last?.key === key && startMs < this.#last.untilMs) return this.#last.statement;
    const statement = egressStatement(
      leadership.namespace,
      { by, sinceMs, untilMs, path: parsePath(path) },
      this.#deps.prices.current,
    );
    const endMs = clock.monotonicMs();
    this.#last = { key, statement, untilMs: endMs + cacheTimeFactor * (endMs - startMs) };
    return statement;
  }

  async budgets(): Promise<ReplyOf<MasterMethods["egressBudgets"]>> {
    return { budgets: this.#deps.budgets.checkAndNotify() };
  }

  /** Throws `invalid`, `not-found`. */
  async setBudget(request: RequestOf<MasterMethods["setEgressBudget"]>): Promise<BudgetStatus> {
    const { budgets, onBudgets } = this.#deps;
    const { origin: _origin, requestId: _requestId, ...asked } = request;
    const budget = await this.#checked(asked);
    if (budgets.all().filter(({ name }) => name !== budget.name).length >= budgetsMax) {
      throw new HeadpondError("invalid", `there are ${budgetsMax} budgets already`);
    }
    await this.#store(request, budget.name, JSON.stringify(budget));
    onBudgets();
    const status = budgets.checkAndNotify().find(({ name }) => name === budget.name);
    if (status === undefined) throw new HeadpondError("not-found", `budget ${budget.name} was removed concurrently`);
    return status;
  }

  /** Throws `not-found`. */
  async removeBudget(request: RequestOf<MasterMethods["removeEgressBudget"]>): Promise<Record<string, never>> {
    const { budgets, onBudgets } = this.#deps;
    const names = budgets.all().map(({ name }) => name);
    if (!names.includes(request.name)) {
      throw new HeadpondError(
        "not-found",
        `there is no budget ${request.name}: there are ${names.join(", ") || "none"}`,
      );
    }
    await this.#store(request, request.name, null);
    onBudgets();
    return {};
  }

  async #store(request: Mutation, name: string, value: string | null): Promise<void> {
    const { proposer } = this.#deps.leadership;
    await proposer.propose({
      kind: "set-setting",
      key: `${budgetPrefix}${name}`,
      value,
      ...stampOf(request, proposer.nowMs()),
    });
  }

  async #checked(budget: EgressBudget): Promise<EgressBudget> {
    const { leadership, modelAt } = this.#deps;
    const path = parsePath(budget.path);
    if (budget.limit <= 0) {
      throw new HeadpondError(
        "invalid",
        `budget ${budget.name}: the limit must be more than 0; \`egress budget rm\` removes a budget`,
      );
    }
    const isKnown =
      path === rootPath ||
      leadership.namespace.find(path) !== undefined ||
      leadership.mountOf(path) !== undefined ||
      leadership.mounts().some((mount) => isWithin(mount.path, path));
    if (!isKnown)
      throw new HeadpondError(
        "not-found",
        `budget ${budget.name}: nothing is at ${path}, and nothing is mounted there`,
      );
    const model = await modelAt(path);
    if (model !== undefined && model !== path) {
      throw new HeadpondError(
        "invalid",
        `budget ${budget.name}: ${path} is a part of the model ${model}: take that path`,
      );
    }
    return { ...budget, path, from: parseLocationPattern(budget.from), to: parseLocationPattern(budget.to) };
  }
}
