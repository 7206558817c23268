/** `egress budget ls|set|rm`: daily or monthly limits on traffic between locations. */

import type { Command } from "commander";
import type { BudgetStatus, EgressBudget } from "../../base/egress/budget.ts";
import { formatAmount, parseBudgetLimit } from "../../base/egress/budget.ts";
import { parseLocationPattern } from "../../base/egress/price-input.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { shellWord } from "../../base/shell.ts";
import { leaf } from "../core/command.ts";
import type { Output } from "../core/output.ts";

const defaults = { per: "month", path: "/", from: "*", to: "*", hard: false, readers: "continue" };

export function addEgressBudget(egress: Command, signal: AbortSignal): void {
  const budget = egress.command("budget").description("Limit the volume or cost of traffic between locations");
  leaf(budget, "ls", "List the budgets and how much of each is spent", "headpond egress budget ls", {
    isDefault: true,
  }).run(signal, async (context) => {
    const budgets = await context.client().egress.budgets({ signal });
    context.output.result(budgets, () => showBudgets(context.output, budgets));
  });
  leaf(
    budget,
    "set",
    "Create, replace or change a budget",
    "headpond egress budget set eu --limit '$500' --to 'aws/eu-*' --hard",
    { details: "A budget only warns when it is spent, unless --hard is set." },
  )
    .argument("<name>", "Name of the budget")
    .requiredOption("--limit <amount>", "Limit in dollars or bytes, e.g. '$500' or 10TB")
    .option("--patch", "Change only the given options of an existing budget, and keep the others")
    .option("--per <period>", "Period in UTC: day or month (default: month)")
    .option("--path <path>", "Count only traffic for files at or below this path (default: /)")
    .option("--from <place>", "Source location, e.g. aws/us-east-1, aws/* or internet (default: *)")
    .option("--to <place>", "Destination location, in the same form as --from (default: *)")
    .option("--hard", "Pause loads when the budget is spent")
    .option(
      "--readers <policy>",
      "With --hard, how to treat reads when the budget is spent: continue or refuse (default: continue)",
    )
    .run(signal, async (context, flags, name: string) => {
      const before = (await context.client().egress.budgets({ signal })).find((each) => each.name === name);
      if (flags["patch"] === true && before === undefined)
        throw new HeadpondError("not-found", `there is no budget ${name}: create it without --patch`);
      const wanted = budgetOf(name, { ...(flags["patch"] === true ? before : defaults), ...flags });
      const status = await context.client().egress.setBudget(wanted, { signal });
      const reset = (Object.keys(defaults) as (keyof typeof defaults)[]).flatMap((option) => {
        if (before === undefined || option in flags || before[option] === wanted[option]) return [];
        return option === "hard" ? "--hard" : `--${option} ${shellWord(before[option])}`;
      });
      if (reset.length > 0)
        context.output.note(`this removes from the budget: ${reset.join(", ")}; --patch keeps options`);
      context.output.result(status, () => showBudgets(context.output, [status]));
    });
  leaf(budget, "rm", "Remove a budget", "headpond egress budget rm eu")
    .argument("<name>", "Name of the budget")
    .run(signal, async (context, _flags, name: string) => {
      await context.client().egress.removeBudget(name, { signal });
      context.output.message({ name }, `budget ${name} is gone`);
    });
}

/** Throws `invalid`. */
export function budgetOf(name: string, flags: Readonly<Record<string, unknown>>): EgressBudget {
  const readers = oneOfWords("--readers", String(flags["readers"]), ["continue", "refuse"]);
  if (readers === "refuse" && flags["hard"] !== true) {
    throw new HeadpondError("invalid", "--readers refuse goes with --hard: without it a budget only warns");
  }
  return {
    name,
    path: parsePath(String(flags["path"])),
    from: parseLocationPattern(String(flags["from"])),
    to: parseLocationPattern(String(flags["to"])),
    per: oneOfWords("--per", String(flags["per"]), ["day", "month"]),
    ...parseBudgetLimit(String(flags["limit"])),
    hard: flags["hard"] === true,
    readers,
  };
}

function oneOfWords<const T extends readonly string[]>(flag: string, text: string, words: T): T[number] {
  const word = words.find((each) => each === text.trim().toLowerCase());
  if (word !== undefined) return word;
  throw new HeadpondError("invalid", `${flag} ${text}: use ${words.join(" or ")}`);
}

function showBudgets(output: Output, budgets: readonly BudgetStatus[]): void {
  if (budgets.length === 0) return output.line("there are no budgets: see headpond egress budget set --help");
  output.table(budgets, [
    { title: "NAME", value: ({ name }) => name },
    { title: "STATE", value: ({ state }) => output.state(state) },
    { title: "SPENT", value: (row) => formatAmount(row, row.spent), align: "right" },
    { title: "RESERVED", value: (row) => formatAmount(row, row.aside), align: "right" },
    { title: "LIMIT", value: (row) => `${formatAmount(row, row.limit)} a ${row.per}`, align: "right" },
    { title: "PATH", value: ({ path }) => path },
    { title: "FROM", value: ({ from }) => from },
    { title: "TO", value: ({ to }) => to },
    {
      title: "WHEN SPENT",
      value: ({ hard, readers }) =>
        hard ? `loads wait, readers ${readers === "refuse" ? "are refused" : "go on"}` : "warns",
    },
    { title: "RESETS (UTC)", value: ({ untilMs }) => new Date(untilMs).toISOString().slice(0, 10) },
  ]);
  for (const { reason } of budgets) if (reason !== undefined) output.line(reason);
}
