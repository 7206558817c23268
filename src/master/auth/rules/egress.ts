/** Rules of the methods for egress reports, budgets and prices. */

import { rootPath } from "../../../base/path.ts";
import type { egressMethods } from "../../../rpc/master/egress.ts";
import { shownEgress } from "../partial-views.ts";
import { administrator, member } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const egressRules: RulesOf<typeof egressMethods> = {
  prices: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ unpriced, ...state }) => {
        const shown = unpriced?.filter(({ mount }) => requester.sees(mount)) ?? [];
        return shown.length === 0 ? state : { ...state, unpriced: shown };
      },
    }),
  },
  changePrices: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  egressBudgets: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ budgets }) => ({ budgets: budgets.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  setEgressBudget: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  removeEgressBudget: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  egress: {
    allows: (requester, { path = rootPath }) => requester.may("read", path),
    names: ({ path = rootPath }) => `read ${path}`,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({ show: (statement) => shownEgress(statement, requester) }),
  },
};
