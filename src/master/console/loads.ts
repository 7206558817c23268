/** The list of loads, and the page of one load. */

import { formatDollars } from "../../base/egress/price-input.ts";
import { describeWireTraffic } from "../../base/egress/savings.ts";
import type { JobId } from "../../base/ids.ts";
import type { JobState, JobStatus } from "../../base/jobs.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import type { Wait } from "../../base/status/waits.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { rate } from "./chart.ts";
import {
  actionLink,
  ago,
  badge,
  bar,
  type Column,
  card,
  duration,
  empty,
  faceted,
  facts,
  filterForm,
  link,
  paged,
  prose,
  quiet,
  shortTable,
  sortedTable,
  type Tone,
  table,
  tiles,
  workerLink,
} from "./components.ts";
import { type Html, html } from "./html.ts";
import { filterOf } from "./names.ts";
import { type View, type Visit, wholeParameter } from "./view.ts";
import { toneOf, waitCard, waitsOf } from "./waits.ts";

const jobsRead = 500;
const runningShownMax = 5;
const failuresShownMax = 50;

const tones: Readonly<Record<JobState, Tone>> = {
  planning: "busy",
  running: "busy",
  succeeded: "good",
  partial: "warn",
  failed: "bad",
  cancelled: "idle",
};

export const loads: View = async (visit) => {
  const { api, context, may } = visit;
  const { matches } = await filterOf(visit);
  const newest = await api.jobs({ limit: jobsRead }, context);
  const jobs = newest.jobs.filter(({ path, state }) => matches(path, state));
  const waits = await waitsOf(visit, {});
  const { rows, facets } = faceted(visit, "state", jobs, (job) => shownState(job, waits));
  return {
    title: "Loads",
    section: "loads",
    ...(newest.isTruncated === true && { subtitle: `Only the newest ${jobsRead} loads are listed.` }),
    actions: may("load") && actionLink("load", {}, "Load a model"),
    body: card(
      formatCount(rows.length, "load"),
      [facets, sortedTable(visit, "Loads", rows, loadColumns(visit, waits), "No load matches.")],
      filterForm(visit, "Filter by model or state"),
    ),
  };
};

export const load: View = async (visit) => {
  const { api, context, query, cluster, may } = visit;
  const job = await api.job({ id: wholeParameter(query, "id") as JobId }, context);
  const { id, path, state } = job;
  const isRunning = state === "running" || state === "planning";
  const workers = new Map(cluster.workers.map((worker) => [worker.id, worker]));
  const seconds = ((job.finishedMs ?? visit.nowMs) - (job.startedMs ?? job.createdMs)) / 1000;
  const waits = await waitsOf(visit, { job: id });
  const unnamed = waits.filter(({ workers: named = [], workerCount = 0 }) => workerCount > named.length);
  const causeOf = ({ worker, ready }: JobStatus["workers"][number]): readonly [string, Tone] => {
    if (ready) return ["ready", "good"];
    const wait =
      waits.find((each) => each.workers?.includes(worker)) ?? (unnamed.length === 1 ? unnamed[0] : undefined);
    return wait === undefined ? ["incomplete", "idle"] : [wait.cause, toneOf(wait)];
  };
  const slowestFirst = job.workers.toSorted((a, b) => a.bytesDone - b.bytesDone);
  const { rows: chosen, facets } = faceted(visit, "state", slowestFirst, causeOf);
  const { rows, pager } = paged(visit, chosen);
  return {
    title: `Load ${id}`,
    isDetail: true,
    section: "loads",
    subtitle: [stateOf(job, waits), " ", link("search", { q: path }, versionLabel(path))],
    actions:
      may("load", path) &&
      (isRunning
        ? actionLink("cancel", { id }, "Cancel")
        : state !== "succeeded" && actionLink("retry", { id }, "Retry")),
    body: [
      waits.length === 0 && job.reason !== undefined && html`<p class="banner">${prose(job.reason)}</p>`,
      waitCard(visit, waits),
      tiles(
        ["Ready", `${job.workers.filter(({ ready }) => ready).length} of ${job.workers.length}`, "workers"],
        [
          "Rate",
          rate(job.rate),
          job.efficiency > 0 ? `${Math.round(100 * Math.min(1, job.efficiency))} % of the bound` : undefined,
        ],
        [
          isRunning ? "Time left" : "Took",
          isRunning ? (job.etaSeconds === undefined ? "–" : duration(job.etaSeconds)) : duration(seconds),
          `at best ${duration(job.boundSeconds)} in all`,
        ],
        [
          "Planned cost",
          formatDollars(job.plannedDollars ?? 0),
          `${formatDollars(Math.max(0, (job.copiesDollars ?? 0) - (job.plannedDollars ?? 0)))} saved`,
        ],
      ),
      card(
        "Details",
        facts(
          ["Progress", progressOf(job)],
          ["From the origin", formatBytes(job.originBytes)],
          ["From peers or cache", formatBytes(Math.max(0, job.bytesDone - job.originBytes))],
          ...(job.encoding === undefined ? [] : [["Between regions", describeWireTraffic(job.encoding)] as const]),
          ...(job.entryWorker === undefined ? [] : [["Entry worker", job.entryWorker] as const]),
          ["Target", html`<code>${job.to}</code>`],
          ["Priority", job.priority],
          ["Started", ago(visit, job.createdMs)],
        ),
      ),
      job.failed.length > 0 &&
        card(
          formatCount(job.failed.length, "failure"),
          shortTable(
            failuresShownMax,
            "Failures",
            job.failed,
            [
              { title: "File", cell: (failure) => failure.path },
              { title: "Worker", cell: ({ worker }) => workerLink(worker) },
              { title: "Error", cell: ({ message }) => message },
            ],
            "",
          ),
        ),
      card("Workers, slowest first", [
        facets,
        table(
          "Workers",
          rows,
          [
            { title: "Worker", cell: ({ worker }) => workerLink(worker) },
            { title: "Location", cell: ({ worker }) => workers.get(worker)?.place },
            { title: "State", cell: (row) => badge(...causeOf(row)) },
            {
              title: "Progress",
              cell: ({ bytesDone, bytesTotal, ready }) =>
                bar(
                  bytesTotal,
                  [[bytesDone, ready ? "good" : "busy"]],
                  `${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)}`,
                ),
            },
            { title: "From the origin", cell: ({ originBytes }) => formatBytes(originBytes), isNumber: true },
          ],
          "The load has no workers.",
        ),
        pager,
      ]),
    ],
  };
};

export function loadTable(visit: Visit, jobs: readonly JobStatus[], waits: readonly Wait[]): Html {
  return table("Loads", jobs, loadColumns(visit, waits), "No load matches.");
}

function loadColumns(visit: Visit, waits: readonly Wait[]): Column<JobStatus>[] {
  const dollarsOf = ({ plannedDollars = 0 }: JobStatus): number => plannedDollars;
  return [
    {
      title: "Load",
      cell: ({ id, path }) => link("load", { id }, `${id}\u00a0${versionLabel(path)}`),
      sortKey: ({ path }) => path,
    },
    { title: "State", cell: (job) => stateOf(job, waits) },
    { title: "Progress", cell: progressOf, sortKey: (job) => job.bytesDone / Math.max(1, job.bytesTotal) },
    { title: "Rate", cell: (job) => rate(job.rate), isNumber: true, sortKey: (job) => job.rate },
    { title: "Planned cost", cell: (job) => formatDollars(dollarsOf(job)), isNumber: true, sortKey: dollarsOf },
    { title: "Started", cell: (job) => ago(visit, job.createdMs), isNumber: true, sortKey: (job) => job.createdMs },
  ];
}

/** The running loads, each with its progress per region. */
export function runningLoads({ cluster }: Visit, jobs: readonly JobStatus[], waits: readonly Wait[]): Html {
  if (jobs.length === 0) return empty("No load is running.");
  const regions = new Map(cluster.workers.map(({ id, place }) => [id, place.split("/", 2).join("/")]));
  const items = jobs.slice(0, runningShownMax).map((job) => {
    const bars = [...Map.groupBy(job.workers, ({ worker }) => regions.get(worker) ?? "unknown")].map(
      ([region, workers]) => {
        const done = workers.reduce((sum, { bytesDone }) => sum + bytesDone, 0);
        const total = workers.reduce((sum, { bytesTotal }) => sum + bytesTotal, 0);
        const ready = workers.filter((worker) => worker.ready).length;
        return html`<span>${region}</span>${bar(total, [[done, ready === workers.length ? "good" : "busy"]], `${percent(done, total)}, ${ready}/${workers.length} ready`)}`;
      },
    );
    const left = job.etaSeconds === undefined ? "" : `${duration(job.etaSeconds)} left`;
    return html`<li><div class="row">${stateOf(job, waits)}<h3>${link("load", { id: job.id }, versionLabel(job.path))}</h3>${quiet(left)}</div><div class="regions">${bars}</div>${job.reason !== undefined && quiet(prose(job.reason))}</li>`;
  });
  return html`<ul class="list">${items}</ul>`;
}

function stateOf(job: JobStatus, waits: readonly Wait[]): Html {
  return badge(...shownState(job, waits));
}

/** A running load that is held back shows its most urgent cause instead. */
function shownState({ id, state, reason }: JobStatus, waits: readonly Wait[]): readonly [string, Tone] {
  const wait = state === "running" ? waits.find(({ kind, job }) => kind === "load" && job === id) : undefined;
  if (wait !== undefined && (toneOf(wait) !== "busy" || wait.cause === "queued")) return [wait.cause, toneOf(wait)];
  return state === "running" && reason !== undefined ? ["waiting", "warn"] : [state, tones[state]];
}

function progressOf({ bytesDone, bytesTotal, state }: JobStatus): Html {
  return bar(
    bytesTotal,
    [[bytesDone, tones[state]]],
    `${percent(bytesDone, bytesTotal)} of ${formatBytes(bytesTotal)}`,
  );
}

function percent(part: number, whole: number): string {
  return `${whole === 0 ? 0 : Math.floor((100 * part) / whole)} %`;
}
