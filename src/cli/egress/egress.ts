/** `egress`: traffic that leaves a region or cloud, and its cost. */

import type { Commands } from "../core/command.ts";
import { addEgressBudget } from "./budget.ts";
import { addEgressPrices } from "./prices.ts";
import { addEgressReport } from "./report.ts";

export function addEgress({ program, signal }: Commands): void {
  const egress = program.command("egress").description("Report and limit traffic between regions and clouds");
  addEgressReport(egress, signal);
  addEgressBudget(egress, signal);
  addEgressPrices(egress, signal);
}
