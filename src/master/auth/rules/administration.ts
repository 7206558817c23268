/** Rules of the methods for masters, the journal and the cluster's status. */

import type { administrationMethods } from "../../../rpc/master/administration.ts";
import { shownCluster, shownMaster } from "../partial-views.ts";
import { administrator, anyone, member, node } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const administrationRules: RulesOf<typeof administrationMethods> = {
  masters: { ...anyone, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  members: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: () => ({ show: (reply) => ({ ...reply, members: reply.members.map(shownMaster) }) }),
  },
  addMember: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  promoteMember: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  removeMember: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  transferLeadership: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  raiseFeatureLevel: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  clusterStatus: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: (requester) => ({ show: (cluster) => shownCluster(cluster, requester) }),
  },
  journalStatus: { ...member, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  journalCheckpoint: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  // Exposes the whole state, including encrypted secrets.
  journalBackup: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  journalMove: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  journalVerify: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  secretKeys: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  renewCertificate: { ...node, audit: "change", workerCertificate: "allow", aliases: "ignore" },
  revokeCertificate: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  revokedCertificates: { ...administrator, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  audit: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  serverInfo: { ...member, audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
};
