/** Rules of the methods for webhooks. */

import type { hookMethods } from "../../../rpc/master/hooks.ts";
import { administrator, node } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const hookRules: RulesOf<typeof hookMethods> = {
  hooks: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  // Notices name paths that their receiver may not be allowed to see.
  setHook: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  testHook: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  lookAtStores: { ...node, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
};
