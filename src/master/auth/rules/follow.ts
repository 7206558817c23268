/** Rules of the methods by which sites follow their home. */

import { rootPath } from "../../../base/path.ts";
import type { followMethods } from "../../../rpc/master/follow.ts";
import { member } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const followRules: RulesOf<typeof followMethods> = {
  // follow/follow-service.ts requires a site's credential, and limits both methods to that site's paths.
  followHome: { ...member, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  reportSite: { ...member, audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  siteReports: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "follow",
    view: (requester) => ({
      show: (reports) => {
        if (requester.may("admin", rootPath)) return reports;
        // Findings and errors may name any path or pod of a site.
        const sites = reports.sites
          .map(({ health, paths, versions, ...site }) => {
            const {
              egress: _egress,
              names: _names,
              loading: _loading,
              deleted: _deleted,
              ...counts
            } = health ?? { workers: 0, pendingModels: 0 };
            return {
              ...site,
              paths: paths.filter((path) => requester.sees(path)),
              versions: versions.filter(({ path }) => requester.may("read", path)),
              ...(health && { health: { ...counts, findings: [], waits: [] } }),
            };
          })
          .filter(({ paths }) => paths.length > 0);
        return { sites, ...(reports.home && { home: { silentMs: reports.home.silentMs, problems: [] } }) };
      },
    }),
  },
};
