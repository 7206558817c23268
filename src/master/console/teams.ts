/** The teams, their quotas, and the cache space that they protect. */

import { everyTeam, type QuotaStatus } from "../../base/auth/quotas.ts";
import { formatBytes } from "../../base/units.ts";
import { badge, card, filterForm, modelLink, paged, quiet, table, withCode, workerLink } from "./components.ts";
import { type Content, html } from "./html.ts";
import { filterOf } from "./names.ts";
import { type View } from "./view.ts";

export const teams: View = async (visit) => {
  const { quotas } = await visit.api.quotas({}, visit.context);
  const { matches } = await filterOf(visit);
  const { rows, pager } = paged(
    visit,
    quotas.filter(({ team }) => team !== everyTeam && matches(team)),
  );
  const standard = quotas.find(({ team }) => team === everyTeam)?.limit;
  const columns = [
    { title: "Team", cell: ({ team }: QuotaStatus) => team },
    { title: "Quota", cell: ({ limit, source }: QuotaStatus) => [limit, " ", quiet(source)] },
    { title: "Protected", cell: usedOf },
    { title: "Fullest worker", cell: ({ worker }: QuotaStatus) => worker && workerLink(worker) },
    {
      title: "By",
      cell: ({ protections, isTruncated }: QuotaStatus) => [
        protections.map(
          ({ kind, reason = kind, path, bytes }) =>
            html`<p>${reason} of ${modelLink(path)} ${quiet(formatBytes(bytes))}</p>`,
        ),
        isTruncated === true && quiet("and smaller ones"),
      ],
    },
  ];
  return {
    title: "Teams",
    section: "teams",
    subtitle: withCode(`The default quota on each worker is ${standard}. Change quotas with \`headpond quota set\`.`),
    body: card(
      "Protected cache space",
      [table("Teams", rows, columns, "No team has a quota or protects any space."), pager],
      filterForm(visit, "Filter by team"),
    ),
  };
};

function usedOf({ protectedBytes, limitBytes, evictableBytes }: QuotaStatus): Content {
  if (limitBytes === undefined) return formatBytes(protectedBytes);
  const used = `${formatBytes(protectedBytes)} of ${formatBytes(limitBytes)} `;
  if (evictableBytes !== undefined) return [used, badge(`${formatBytes(evictableBytes)} more are evictable`, "warn")];
  return [used, protectedBytes > limitBytes ? badge("over quota", "warn") : ""];
}
