/** `egress`: what bytes cost that leave a region or a cloud. Each verb has a file of its own. */

import type { Commands } from "../core/command.ts";
import { addEgressBudget } from "./budget.ts";
import { addEgressPrices } from "./prices.ts";
import { addEgressReport } from "./report.ts";

export function addEgress({ program, signal }: Commands): void {
  const egress = program.command("egress").description("traffic between regions and clouds: report, budgets, prices");
  addEgressReport(egress, signal);
  addEgressBudget(egress, signal);
  addEgressPrices(egress, signal);
}
