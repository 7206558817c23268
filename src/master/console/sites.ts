/** The sites that follow this cluster, from their last reports. */

import { formatDollars } from "../../base/egress/price-input.ts";
import { checkSiteReports, describeSilence, type SiteView } from "../../base/status/site-reports.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import { badge, card, filterForm, modelLink, paged, table } from "./components.ts";
import type { Content } from "./html.ts";
import { filterOf } from "./names.ts";
import { type View } from "./view.ts";

const siteTones = { current: "good", behind: "busy", unknown: "busy", silent: "bad" } as const;
const versionTones = { ready: "good", loading: "busy", blocked: "bad" } as const;

export const sites: View = async (visit) => {
  const reports = await visit.api.siteReports({ path: "/" }, visit.context);
  const { matches } = await filterOf(visit);
  const versions = reports.sites
    .flatMap((site) => site.versions.map((version) => ({ site, ...version })))
    .filter(({ site, path }) => matches(site.name, path))
    .sort((a, b) => Number(a.state === "ready") - Number(b.state === "ready"));
  const { rows, pager } = paged(visit, versions);
  const findings = checkSiteReports(reports).filter(({ state, code }) => state !== "ok" || code === "home");
  const findingTable = table(
    "Findings",
    findings,
    [
      { title: "About", cell: ({ check }) => check },
      { title: "State", cell: ({ state }) => badge(state, state === "ok" ? "good" : "bad") },
      { title: "Finding", cell: ({ message }) => message },
    ],
    "",
  );
  const versionTable = table(
    "Versions at sites",
    rows,
    [
      { title: "Version", cell: ({ path }) => modelLink(path) },
      { title: "Site", cell: ({ site }) => site.name },
      { title: "Aliases", cell: ({ aliases }) => aliases.map((name) => `@${name}`).join(" ") },
      {
        title: "State",
        cell: ({ site, state }) =>
          site.state === "silent" ? badge("silent", "bad") : badge(state, versionTones[state]),
      },
      { title: "Ready on", isNumber: true, cell: ({ readyWorkers }) => String(readyWorkers) },
      { title: "Reason", cell: ({ site, reason = "" }) => describeSilence(site) ?? reason },
    ],
    "No site has reported a version.",
  );
  return {
    title: "Sites",
    section: "sites",
    subtitle: "Clusters that follow this one's policies and aliases.",
    body: [
      card(formatCount(reports.sites.length, "site"), siteTable(reports.sites)),
      findings.length > 0 ? card("Findings", findingTable) : "",
      card("Versions", [versionTable, pager], filterForm(visit, "Filter by site or model")),
    ],
  };
};

function siteTable(all: readonly SiteView[]): Content {
  return table(
    "Sites",
    all,
    [
      { title: "Site", cell: ({ name }) => name },
      { title: "State", cell: ({ state }) => badge(state, siteTones[state]) },
      { title: "Report", cell: ({ health, ageMs }) => (health ? `${formatDuration(ageMs)} old` : "none") },
      { title: "Paths", cell: ({ paths }) => paths.join(", ") },
      { title: "Workers", isNumber: true, cell: ({ health }) => String(health?.workers ?? "") },
      {
        title: "Traffic this month",
        isNumber: true,
        cell: ({ health }) => (health?.egress ? formatBytes(health.egress.bytes) : ""),
      },
      {
        title: "Cost",
        isNumber: true,
        cell: ({ health }) => (health?.egress ? formatDollars(health.egress.dollars) : ""),
      },
    ],
    "No site has joined.",
  );
}
