/** The list of models with their state per region, and the page of one model. */

import { formatDollars } from "../../base/egress/price-input.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type Alias, splitAlias } from "../../base/models/aliases.ts";
import { modelLabel, versionLabel } from "../../base/models/model-label.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { isWithin, parsePath } from "../../base/path.ts";
import type { ModelSummary } from "../../base/status/summaries.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { shortSeriesMax } from "../models/model-finder.ts";
import {
  actionLink,
  ago,
  badge,
  bar,
  card,
  filterForm,
  link,
  modelLink,
  paged,
  quiet,
  shortTable,
  table,
  tiles,
  workerLink,
} from "./components.ts";
import { eventList } from "./events.ts";
import { type Content, type Html, html } from "./html.ts";
import { loadTable } from "./loads.ts";
import { optional, parameter, type View, type Visit } from "./view.ts";
import { waitCard, waitsOf } from "./waits.ts";

const loadsShownMax = 10;
const eventsShownMax = 10;
const leasesShownMax = 50;

export const models: View = async (visit) => {
  const { api, context, query } = visit;
  const { paths } = await api.modelPaths({ search: query.get("q") ?? "" }, context);
  const { rows, pager } = paged(visit, paths);
  const summaries = await api.modelSummaries({ paths: [...rows] }, context);
  return {
    title: "Models",
    section: "models",
    subtitle: `Cached models come first. Each model shows its cached and its ${shortSeriesMax} newest versions.`,
    actions: actionLink("load", {}, "Load a model"),
    body: card(
      formatCount(paths.length, "model"),
      [modelTable(summaries.models), pager],
      filterForm(visit, "Filter by name"),
    ),
  };
};

export const model: View = async (visit) => {
  const { api, context, query, may } = visit;
  const path = parsePath(parameter(query, "path"));
  const [summary] = (await api.modelSummaries({ paths: [path], withWorkers: true }, context)).models;
  if (summary === undefined) throw new HeadpondError("not-found", `${path} is not a model that the masters know`);
  const [status, egress, jobs, aliases, leases, waits, activity] = await Promise.all([
    optional(() => api.stat({ path, consistency: "local" }, context)),
    optional(() => api.egress({ by: ["way"], path }, context)),
    optional(() => api.jobs({}, context)),
    optional(() => api.aliases({}, context)),
    optional(() => api.leases({ path }, context)),
    waitsOf(visit, { path }),
    api.activity({}, context),
  ]);
  const events = activity.events.filter((event) => event.path !== undefined && isWithin(event.path, path));
  const isPinned = status?.status.pinned === true;
  const sum = (name: "ready" | "workers"): number => summary.regions.reduce((total, region) => total + region[name], 0);
  const own = (aliases?.aliases ?? []).filter(
    (alias) => isWithin(path, splitAlias(alias.path).series) || alias.target.path === path,
  );
  const loads = (jobs?.jobs ?? []).filter((job) => isWithin(job.path, path) || isWithin(path, job.path));
  return {
    title: modelLabel(path),
    isDetail: true,
    section: "models",
    subtitle: [
      html`Commit <code>${summary.version.slice(0, 12)}</code> `,
      labelsOf(summary),
      isPinned && badge("pinned", "idle"),
    ],
    actions: [
      may("load", path) && [
        actionLink("load", { path }, "Load"),
        actionLink(isPinned ? "unpin" : "pin", { path }, isPinned ? "Unpin" : "Pin"),
        actionLink("free", { path }, "Free"),
      ],
      may("admin", path) && actionLink("alias", { target: path }, "Set an alias"),
    ],
    body: [
      waitCard(visit, waits),
      tiles(
        ["Ready", `${sum("ready")} of ${sum("workers")}`, "workers"],
        ["Size", formatBytes(summary.bytes), link("files", { path }, formatCount(summary.files, "file"))],
        [
          "Paid this month",
          egress === undefined ? "–" : formatDollars(egress.total.dollars),
          egress && `for ${formatBytes(egress.total.bytes)}`,
        ],
        [
          "Saved this month",
          egress === undefined ? "–" : formatDollars(Math.max(0, egress.total.savedDollars)),
          "against direct reads",
        ],
      ),
      html`<div class="columns">${card("Regions", html`<div class="inset">${regionBars(summary.regions)}</div>`)}${card("Workers that are furthest behind", behindTable(summary))}</div>`,
      own.length > 0 && card("Aliases", aliasTable(visit, own)),
      leases !== undefined &&
        leases.leases.length > 0 &&
        card(
          formatCount(leases.leases.length, "lease"),
          shortTable(
            leasesShownMax,
            "Leases",
            leases.leases,
            [
              { title: "Holder", cell: ({ holder }) => holder },
              { title: "Worker", cell: ({ worker }) => workerLink(worker) },
              { title: "Kind", cell: ({ kind }) => kind },
              { title: "Taken", cell: ({ createdMs }) => ago(visit, createdMs), isNumber: true },
            ],
            "",
          ),
        ),
      loads.length > 0 && card("Loads", loadTable(visit, loads.slice(0, loadsShownMax), waits)),
      events.length > 0 && card("Latest events", eventList(visit, events.slice(0, eventsShownMax))),
    ],
  };
};

export function modelTable(summaries: readonly ModelSummary[]): Html {
  const cached = ({ regions }: ModelSummary): Content => {
    const some = regions.filter(({ ready, arriving, partial }) => ready + arriving + partial > 0);
    return some.length === 0 ? quiet("Not cached") : regionBars(some);
  };
  return table(
    "Models",
    summaries,
    [
      { title: "Model", cell: (summary) => [modelLink(summary.path), " ", labelsOf(summary)] },
      { title: "Commit", cell: ({ version }) => html`<code>${version.slice(0, 8)}</code>` },
      { title: "Size", cell: ({ bytes }) => formatBytes(bytes), isNumber: true },
      { title: "Workers by region", cell: cached },
    ],
    "No model matches. Mount a store that has some, or load one from the Hub.",
  );
}

function regionBars(regions: ModelSummary["regions"]): Html {
  const rows = regions.map(({ region, workers, ready, arriving, partial }) => {
    const words = [
      `${ready}/${workers} ready`,
      arriving > 0 && `, ${arriving} arriving`,
      partial > 0 && `, ${partial} partial`,
    ];
    return html`<span>${region}</span>${bar(
      workers,
      [
        [ready, "good"],
        [arriving, "arriving"],
        [partial, "warn"],
      ],
      words,
    )}`;
  });
  return html`<div class="regions">${rows}</div>`;
}

function labelsOf({ aliases = [], policy }: ModelSummary): Content {
  return [
    aliases.map((name) => [badge(`@${name}`, "busy"), " "]),
    policy !== undefined && [badge(`policy ${policy}`, "idle"), " "],
  ];
}

function behindTable({ behind = [], bytes: total }: ModelSummary): Html {
  return table(
    "Workers",
    behind,
    [
      { title: "Worker", cell: ({ worker }) => workerLink(worker) },
      { title: "State", cell: ({ isArriving }) => (isArriving ? badge("arriving", "busy") : badge("partial", "warn")) },
      {
        title: "Cached",
        cell: ({ bytes, isArriving }) =>
          bar(total, [[bytes, isArriving ? "busy" : "warn"]], `${formatBytes(bytes)} of ${formatBytes(total)}`),
      },
    ],
    "No worker has an incomplete copy.",
  );
}

function aliasTable(visit: Visit, aliases: readonly Alias[]): Html {
  const rollBack = (alias: Alias): Content =>
    visit.may("admin", splitAlias(alias.path).series) &&
    versionBefore(alias) !== undefined &&
    actionLink("rollback", { alias: alias.path }, "Roll back", `Roll back ${alias.path}`);
  return table(
    "Aliases",
    aliases,
    [
      { title: "Alias", cell: ({ path }) => modelLabel(path) },
      {
        title: "Points to",
        cell: ({ target, next }) => [
          modelLink(target.path),
          next !== undefined && quiet(` then ${versionLabel(next.path)}, once that is ready`),
        ],
      },
      {
        title: "Switched",
        cell: ({ history }) => history.slice(-1).map(({ timeMs, by }) => [ago(visit, timeMs), ` by ${by}`]),
      },
      { title: "Actions", cell: rollBack, isNumber: true },
    ],
    "",
  );
}
