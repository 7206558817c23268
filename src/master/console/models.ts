/** The list of models with their workers, use and protection, and the page of one model. */

import { defined } from "../../base/defined.ts";
import { formatDollars } from "../../base/egress/price-input.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type Alias, splitAlias } from "../../base/models/aliases.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { modelLabel, versionLabel } from "../../base/models/model-label.ts";
import { describeProtection, type ModelUse } from "../../base/models/model-status.ts";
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
  type Column,
  card,
  empty,
  filterForm,
  link,
  modelLink,
  paged,
  quiet,
  reasonOf,
  shortTable,
  table,
  tiles,
  workerLink,
} from "./components.ts";
import { eventList } from "./events.ts";
import { firstSteps } from "./first-steps.ts";
import { type Content, type Html, html } from "./html.ts";
import { loadTable } from "./loads.ts";
import { filterOf, modelsMatching } from "./names.ts";
import { attempt, optional, parameter, type View, type Visit } from "./view.ts";
import { waitCard, waitsOf } from "./waits.ts";

const loadsShownMax = 10;
const eventsShownMax = 10;
const leasesShownMax = 50;

export const models: View = async (visit) => {
  const worker = visit.query.get("worker")?.trim() || undefined;
  const workerField = html`<input type="search" name="worker" value="${worker}" aria-label="Cached on worker" placeholder="Cached on worker">`;
  return {
    title: "Models",
    section: "models",
    subtitle: `Cached models come first. Each model shows its cached and its ${shortSeriesMax} newest versions.`,
    actions: visit.may("load") && actionLink("load", {}, "Load a model"),
    body: await modelList(visit, worker, filterForm(visit, "Filter by name", workerField)),
  };
};

/** One page of the models that match the filter, or of those that `worker` caches. */
export async function modelList(visit: Visit, worker: string | undefined, aside: Content): Promise<Content> {
  const [filter, on] = [await filterOf(visit), defined({ worker })];
  const paths = await attempt(() => modelsMatching(visit, filter, on));
  if (paths instanceof HeadpondError) return card("Models", empty(reasonOf(visit, paths)), aside);
  const { rows, pager } = paged(visit, paths);
  const summaries = await visit.api.modelSummaries({ paths: [...rows], ...on }, visit.context);
  const title = `${formatCount(paths.length, "model")}${worker === undefined ? "" : ` on ${worker}`}`;
  const none =
    filter.term === "" ? `No model is ${worker === undefined ? "known" : "cached there"}.` : "No model matches.";
  const name = filter.term.includes("/") ? filter.term : undefined;
  return [
    card(title, [paths.length === 0 ? empty(none) : modelTable(visit, summaries.models), pager], aside),
    paths.length === 0 && worker === undefined && (await firstSteps(visit, "Find a model", name)),
  ];
}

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
      card("Regions", html`<div class="inset">${regionBars(summary.regions)}</div>`),
      card("Workers, furthest behind first", copyTable(visit, summary)),
      own.length > 0 && card("Aliases", aliasTable(visit, own)),
      leaseCard(visit, leases?.leases),
      loads.length > 0 && card("Loads", loadTable(visit, loads.slice(0, loadsShownMax), waits)),
      events.length > 0 && card("Latest events", eventList(visit, events.slice(0, eventsShownMax))),
    ],
  };
};

export function modelTable(visit: Visit, summaries: readonly ModelSummary[]): Html {
  const cached = ({ regions, copies = [] }: ModelSummary): Content => {
    const some = regions.filter(({ ready, arriving, partial }) => ready + arriving + partial > 0);
    const others = some.reduce((sum, { ready, arriving, partial }) => sum + ready + arriving + partial, -copies.length);
    const names = copies.map(({ worker }, i) => [i > 0 && ", ", workerLink(worker)]);
    return some.length === 0
      ? quiet("Not cached")
      : [regionBars(some), html`<p>${names}${others > 0 && quiet(` and ${others} more`)}</p>`];
  };
  return table(
    "Models",
    summaries,
    [
      { title: "Model", cell: (summary) => [modelLink(summary.path), " ", labelsOf(summary)] },
      ...useColumns(visit),
      { title: "Commit", cell: ({ version }) => html`<code>${version.slice(0, 8)}</code>` },
      { title: "Size", cell: ({ bytes }) => formatBytes(bytes), isNumber: true },
      { title: "Workers", cell: cached },
    ],
    "",
  );
}

export function leaseCard(visit: Visit, leases: readonly LeaseStatus[] = []): Content {
  const columns: Column<LeaseStatus>[] = [
    { title: "Holder", cell: ({ holder }) => holder },
    visit.view === "worker"
      ? { title: "Model", cell: ({ path }) => modelLink(path) }
      : { title: "Worker", cell: ({ worker }) => workerLink(worker) },
    { title: "Kind", cell: ({ kind }) => kind },
    { title: "Taken", cell: ({ createdMs }) => ago(visit, createdMs), isNumber: true },
  ];
  return (
    leases.length > 0 &&
    card(formatCount(leases.length, "lease"), shortTable(leasesShownMax, "Leases", leases, columns, ""))
  );
}

function useColumns(visit: Visit): Column<{ readonly use?: ModelUse }>[] {
  return [
    { title: "Last use", cell: ({ use }) => (use?.lastUsedMs === undefined ? "-" : ago(visit, use.lastUsedMs)) },
    { title: "Protection", cell: ({ use = {} }) => describeProtection(use) },
  ];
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

function copyTable(visit: Visit, { copies = [], bytes: total }: ModelSummary): Content {
  const { rows, pager } = paged(visit, copies);
  const tones = { ready: "good", arriving: "busy", partial: "warn" } as const;
  const columns: Column<(typeof copies)[number]>[] = [
    { title: "Worker", cell: ({ worker }) => workerLink(worker) },
    { title: "State", cell: ({ state }) => badge(state, tones[state]) },
    ...useColumns(visit),
    {
      title: "Cached",
      cell: ({ bytes, state }) => bar(total, [[bytes, tones[state]]], `${formatBytes(bytes)} of ${formatBytes(total)}`),
    },
  ];
  return [table("Workers", rows, columns, "No worker caches it."), pager];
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
