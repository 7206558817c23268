/** The list of workers by region, and the page of one worker. */

import {
  drainWarning,
  uncopiedVersions,
  type WorkerLimit,
  type WorkerState,
  type WorkerStatus,
} from "../../base/cluster.ts";
import { compareText } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { egressDomain } from "../../base/place.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { rate } from "./chart.ts";
import {
  actionLink,
  ago,
  badge,
  bar,
  type Column,
  card,
  faceted,
  facts,
  filterForm,
  link,
  prose,
  sortedTable,
  type Tone,
  table,
  tiles,
  workerLink,
} from "./components.ts";
import { eventList } from "./events.ts";
import { type Content, type Html, html } from "./html.ts";
import { leaseCard, modelList } from "./models.ts";
import { filterOf } from "./names.ts";
import { optional, parameter, type View } from "./view.ts";
import { waitCard, waitsOf } from "./waits.ts";

const evictionsShownMax = 10;
const limitNames: Readonly<Record<WorkerLimit, string>> = {
  card: "network",
  disk: "disk",
  cores: "CPU",
  origin: "origin",
};
const tones: Readonly<Record<WorkerState, Tone>> = { live: "good", registering: "busy", draining: "warn", lost: "bad" };

export const workers: View = async (visit) => {
  const { cluster } = visit;
  const { matches } = await filterOf(visit);
  const isTroubled = ({ state, problems }: WorkerStatus): number => Number(state !== "live" || problems.length > 0);
  const found = cluster.workers
    .filter(({ id, place, data, state, labels = {} }) =>
      matches(id, place, data, state, ...Object.entries(labels).map((pair) => pair.join("="))),
    )
    .sort((a, b) => isTroubled(b) - isTroubled(a) || compareText(a.place, b.place));
  const { rows, facets } = faceted(visit, "state", found, ({ state, problems }) =>
    state === "live" && problems.length > 0 ? ["with problems", "bad"] : [state, tones[state]],
  );
  const regions = [...Map.groupBy(cluster.workers, ({ place }) => egressDomain(place))].sort(([a], [b]) =>
    compareText(a, b),
  );
  return {
    title: "Workers",
    section: "workers",
    body: [
      regions.length > 1 &&
        card(
          "Regions",
          table(
            "Regions",
            regions,
            [
              { title: "Region", cell: ([region]) => link("workers", { q: `${region}/` }, region) },
              {
                title: "Live",
                cell: ([, all]) => `${all.filter(({ state }) => state === "live").length} of ${all.length}`,
                isNumber: true,
              },
              { title: "Cache", cell: ([, all]) => cacheBar(all) },
              { title: "Arriving", cell: ([, all]) => arriving(all), isNumber: true },
            ],
            "",
          ),
        ),
      card(
        formatCount(rows.length, "worker"),
        [facets, sortedTable(visit, "Workers", rows, workerColumns, "No worker matches.")],
        filterForm(visit, "Filter by name or label"),
      ),
    ],
  };
};

export const worker: View = async (visit) => {
  const { api, context, cluster, query, may } = visit;
  const wanted = parameter(query, "id");
  const status = cluster.workers.find(({ id }) => id === wanted);
  if (status === undefined) throw new HeadpondError("not-found", `there is no worker ${wanted}`);
  const { id, state, usedBytes, capacityBytes, keptBytes = 0, labels = {} } = status;
  const [leases, drains, waits, { events }] = await Promise.all([
    optional(() => api.leases({ worker: id }, context)),
    optional(() => api.drains({}, context)),
    waitsOf(visit, { worker: id }),
    api.activity({}, context),
  ]);
  const evictions = events.filter(({ evictedOn }) => evictedOn?.includes(id)).slice(0, evictionsShownMax);
  const drain = drains?.drains.find((each) => each.worker === id);
  const warning = drain && drainWarning(drain);
  return {
    title: id,
    section: "workers",
    isDetail: true,
    subtitle: [stateOf(status), " ", status.place],
    actions:
      may("admin", "/") &&
      (state === "draining"
        ? actionLink("undrain", { worker: id }, "Return to service")
        : actionLink("drain", { worker: id }, "Drain")),
    body: [
      [...status.problems, ...(drain?.problems ?? []), ...(warning === undefined ? [] : [warning])].map(
        (problem) => html`<p class="banner">${prose(problem)}</p>`,
      ),
      (drain === undefined ? [] : uncopiedVersions(drain)).map(({ title, names }) =>
        card(title, html`<ul>${names.map((name) => html`<li>${name}</li>`)}</ul>`),
      ),
      waitCard(visit, waits),
      tiles(
        ["Not evictable", formatBytes(keptBytes), "pinned, leased or being read"],
        ["Evictable", formatBytes(Math.max(0, usedBytes - keptBytes)), formatCount(status.files, "cached file")],
        ["Free", formatBytes(Math.max(0, capacityBytes - usedBytes)), `of ${formatBytes(capacityBytes)}`],
        ["Arriving", arriving([status]), status.limit && `limited by ${limitNames[status.limit]}`],
      ),
      await modelList(visit, id, false),
      leaseCard(visit, leases?.leases),
      card(
        "Details",
        facts(
          ["Release", status.version],
          ["Last heartbeat", ago(visit, status.lastSeenMs)],
          ["Drain", drain && `${drain.state}; ${formatBytes(drain.bytes)} are still to be copied`],
          ["Read from origins", formatBytes(status.originBytes)],
          ...Object.entries({ data: status.data, http: status.http, ...status.gateways }).map(
            ([name, at]) => [name === "fuse" ? "FUSE socket" : `Port ${name}`, html`<code>${at}</code>`] as const,
          ),
          [
            "Labels",
            Object.keys(labels).length > 0 &&
              Object.entries(labels).map((pair) => html`<code>${pair.join("=")}</code><br>`),
          ],
        ),
      ),
      evictions.length > 0 && card("Latest evictions", eventList(visit, evictions)),
    ],
  };
};

const workerColumns: readonly Column<WorkerStatus>[] = [
  { title: "Worker", cell: ({ id }) => workerLink(id), sortKey: ({ id }) => id },
  { title: "Location", cell: ({ place }) => place, sortKey: ({ place }) => place },
  { title: "State", cell: stateOf },
  { title: "Cache", cell: (row) => cacheBar([row]), sortKey: (row) => row.usedBytes / Math.max(1, row.capacityBytes) },
  { title: "Arriving", cell: (row) => arriving([row]), isNumber: true, sortKey: rateOf },
  { title: "Release", cell: ({ version }) => version, sortKey: ({ version }) => version ?? "" },
];

export function workerTable(rows: readonly WorkerStatus[]): Html {
  return table("Workers", rows, workerColumns, "No worker matches.");
}

function stateOf({ state, problems }: WorkerStatus): Content {
  return [
    badge(state, tones[state]),
    problems.length > 0 && [" ", badge(formatCount(problems.length, "problem"), "bad")],
  ];
}

function cacheBar(group: readonly WorkerStatus[]): Html {
  const sum = (name: "usedBytes" | "capacityBytes" | "keptBytes"): number =>
    group.reduce((total, each) => total + (each[name] ?? 0), 0);
  const used = sum("usedBytes");
  const capacity = sum("capacityBytes");
  const kept = Math.min(used, sum("keptBytes"));
  return bar(
    capacity,
    [
      [kept, "busy"],
      [used - kept, "idle"],
    ],
    `${formatBytes(used)} of ${formatBytes(capacity)}`,
  );
}

function arriving(group: readonly WorkerStatus[]): string {
  return rate(group.reduce((sum, each) => sum + rateOf(each), 0));
}

function rateOf({ originRate = 0, peerRate = 0 }: WorkerStatus): number {
  return originRate + peerRate;
}
