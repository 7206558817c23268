/** Rules of the methods for access control. */

import type { accessMethods } from "../../../rpc/master/access.ts";
import { anyone, member } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const accessRules: RulesOf<typeof accessMethods> = {
  identify: { ...anyone, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  access: { ...member, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  // access-service.ts checks each part of the change.
  changeAccess: { ...member, audit: "change", workerCertificate: "deny", aliases: "ignore" },
};
