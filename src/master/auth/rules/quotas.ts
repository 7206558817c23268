/** Rules of the methods for quotas. */

import type { quotaMethods } from "../../../rpc/master/quotas.ts";
import { administrator, member } from "./callers.ts";
import type { RulesOf } from "./rule.ts";
import { ownWorker } from "./workers.ts";

export const quotaRules: RulesOf<typeof quotaMethods> = {
  // quotas/quota-service.ts hides the other teams.
  quotas: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ quotas }) => ({
        quotas: quotas.map((quota) => ({
          ...quota,
          protections: quota.protections.filter(({ path }) => requester.may("read", path)),
        })),
      }),
    }),
  },
  setQuota: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  admitLease: { ...ownWorker, audit: "quiet", aliases: "ignore" },
};
