/** Sends a site's report in as many requests as the relay's limit on their size requires. */

import { type ReportedVersion, siteReportLimits } from "../../base/status/site-reports.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";

type Report = RequestOf<MasterMethods["reportSite"]>;
type Reply = ReplyOf<MasterMethods["reportSite"]>;

/** Returns the last reply. */
export async function sendInPages(report: Report, send: (page: Report) => Promise<Reply>): Promise<Reply> {
  const { versions } = report;
  if (versions === undefined) return send(report);
  for (let first = 0; ;) {
    const end = endOfPage(versions, first);
    const page = { first, total: versions.length };
    const reply = await send({ ...report, versions: versions.slice(first, end), page });
    if (end === versions.length) return reply;
    first = end;
  }
}

function endOfPage(versions: readonly ReportedVersion[], first: number): number {
  let end = first;
  for (let bytes = 0; end < versions.length && bytes < siteReportLimits.pageBytesMax; end++) {
    bytes += Buffer.byteLength(JSON.stringify(versions[end]));
  }
  return end;
}
