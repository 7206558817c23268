/** Methods by which sites follow their home and report to it. Sites call; home never connects to them. */

import { BucketTags, HomeBucket, HomeEntry } from "../../base/models/home-state.ts";
import { Count, PathSchema, Type } from "../../base/schema.ts";
import { ReportedVersion, SiteHealth, SiteReports, siteReportLimits } from "../../base/status/site-reports.ts";
import { unary } from "../method.ts";
import { PathText } from "./fields.ts";

export const followMethods = {
  /** Returns the buckets that differ from the site's, as soon as there are any, or none after `waitMs`. */
  followHome: unary(
    "For a site: waits for changes to the policies, versions and aliases that it follows.",
    Type.Object({
      tags: BucketTags,
      waitMs: Count,
      format: Type.Optional(Count),
      /** That of the last `partial` reply, or empty. Absent: the site takes no such reply. */
      cursor: Type.Optional(Type.String({ maxLength: 64 })),
    }),
    /** `isRestored`: home may lack names that the site serves, which must then stay. */
    Type.Object({
      buckets: Type.Array(HomeBucket),
      isRestored: Type.Optional(Type.Boolean()),
      /** Home has not read all models yet. These entries have changed meanwhile, and the others stay as they are. */
      partial: Type.Optional(Type.Object({ entries: Type.Array(HomeEntry), cursor: Type.String({ maxLength: 64 }) })),
    }),
  ),
  reportSite: unary(
    "For a site: reports its versions, workers, waits, findings and traffic.",
    Type.Object({
      health: SiteHealth,
      versionsTag: Type.String({ maxLength: 40 }),
      /** Absent if home has those with this tag. With `page`, a part of them. */
      versions: Type.Optional(Type.Array(ReportedVersion, { maxItems: siteReportLimits.versionsMax })),
      /** The index of the first of `versions` in the whole list, and the length of that list. */
      page: Type.Optional(Type.Object({ first: Count, total: Count })),
      /** Random for each term of a site's leader. Two that alternate are copies of one site. */
      sender: Type.Optional(Type.String({ maxLength: 40 })),
      /** Instead of `versions`: what differs from the list with the tag `since`. The rows replace all others of their paths. */
      changes: Type.Optional(
        Type.Object({
          since: Type.String({ maxLength: 40 }),
          versions: Type.Array(ReportedVersion, { maxItems: siteReportLimits.versionsMax }),
          gone: Type.Array(PathSchema, { maxItems: siteReportLimits.versionsMax }),
        }),
      ),
    }),
    /** The tag of the versions that home has now. */
    Type.Object({ versionsTag: Type.String(), isCloned: Type.Optional(Type.Boolean()) }),
  ),
  siteReports: unary(
    "The last report of each site and its age. At a site: the state of its connection to home.",
    /** Include the versions at or below `path`. Absent: none. */
    Type.Object({ path: Type.Optional(PathText) }),
    SiteReports,
  ),
};
