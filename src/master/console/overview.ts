/** The overview: one verdict, the problems and waits, throughput, running loads and the latest events. Also the search results. */

import { formatDollars } from "../../base/egress/price-input.ts";
import { checkCluster, type Finding, worstFindings } from "../../base/status/checks.ts";
import type { Wait } from "../../base/status/waits.ts";
import { dayMs, formatBytes, formatCount } from "../../base/units.ts";
import { collectFacts } from "../../rpc/cluster-facts.ts";
import { hitRateChart, rate, throughputChart } from "./chart.ts";
import {
  ago,
  badge,
  card,
  choices,
  empty,
  link,
  orReason,
  prose,
  quiet,
  tiles,
  withCode,
  worstFirst,
} from "./components.ts";
import { eventList } from "./events.ts";
import { firstSteps } from "./first-steps.ts";
import { address, type Html, html } from "./html.ts";
import { loadTable, runningLoads } from "./loads.ts";
import { modelTable } from "./models.ts";
import { filterOf, modelsMatching } from "./names.ts";
import { pendingTable } from "./pods.ts";
import { attempt, optional, type View, type Visit } from "./view.ts";
import { toneOf, waitCard, waitsOf } from "./waits.ts";
import { workerTable } from "./workers.ts";

const problemsShownMax = 10;
const waitsShownMax = 5;
const eventsShownMax = 6;
const resultsShownMax = 10;
const jobsRead = 100;
const clientCharactersMax = 500;
/** Besides the whole history, which is an hour. */
const chartRanges: ReadonlyMap<string, number> = new Map([
  ["5m", 300_000],
  ["15m", 900_000],
]);

/** The view with the details of a finding, by its code. Default: the masters. */
const detailViews: Readonly<Record<string, string>> = {
  "no-workers": "workers",
  "worker-lost": "workers",
  "pod-stuck": "pods",
  controller: "pods",
  policy: "models",
  archive: "mounts",
  hub: "mounts",
  unpriced: "mounts",
  budget: "costs",
  webhook: "events",
  mount: "mounts",
  quota: "teams",
};

export const overview: View = async (visit) => {
  const { api, context, cluster, nowMs } = visit;
  const [jobs, facts, today, activity] = await Promise.all([
    attempt(() => api.jobs({ limit: jobsRead }, context)),
    collectFacts(cluster, nowMs, (name, request) => api[name](request, context) as never),
    optional(() => api.egress({ by: ["way"], sinceMs: nowMs - (nowMs % dayMs) }, context)),
    api.activity({}, context),
  ]);
  const known = "jobs" in jobs ? jobs.jobs : [];
  const all = facts.waits ?? (await waitsOf(visit, {}));
  // The waits have a list of their own, which includes blocked rollouts.
  const problems = worstFindings(checkCluster(facts)).filter(
    ({ code, message }) =>
      code !== "wait" && !all.some(({ kind, path, detail }) => kind === "rollout" && message === `${path}: ${detail}`),
  );
  // Loads that advance are shown below, and the lack of a leader is a problem.
  const waits = all
    .filter((wait) => wait.kind === "reader" || (wait.kind !== "cluster" && toneOf(wait) !== "busy"))
    // Only a few are shown, and those that stop a client matter most.
    .sort(
      (a, b) =>
        worstFirst.indexOf(toneOf(a)) - worstFirst.indexOf(toneOf(b)) || (b.readerCount ?? 0) - (a.readerCount ?? 0),
    );
  const serving = cluster.workers.filter(({ state }) => state === "live" || state === "draining");
  const sum = (of: (worker: (typeof serving)[number]) => number | undefined): number =>
    serving.reduce((total, worker) => total + (of(worker) ?? 0), 0);
  const regions = new Set(serving.map(({ place }) => place.split("/", 2).join("/")));
  const lost = cluster.workers.filter(({ state }) => state === "lost").length;
  const rangeMs = chartRanges.get(visit.query.get("range") ?? "") ?? Number.POSITIVE_INFINITY;
  const samples = activity.samples.filter(({ timeMs }) => nowMs - timeMs <= rangeMs);
  const running = known.filter(({ state }) => state === "running" || state === "planning");
  return {
    title: "Overview",
    section: "",
    body: [
      verdict(problems, waits, "jobs" in jobs ? running.length : undefined),
      known.length === 0 && sum(({ files }) => files) === 0 && (await firstSteps(visit, "Nothing is cached yet")),
      tiles(
        [
          link("workers", {}, "Workers"),
          `${serving.length} of ${cluster.workers.length}`,
          [`in ${formatCount(regions.size, "region")} `, lost > 0 && badge(`${lost} lost`, "bad")],
        ],
        [
          link("workers", { sort: "cache" }, "Cache used"),
          formatBytes(sum(({ usedBytes }) => usedBytes)),
          `of ${formatBytes(sum(({ capacityBytes }) => capacityBytes))}`,
        ],
        [
          link("workers", { sort: "arriving" }, "Arriving"),
          rate(sum(({ originRate = 0, peerRate = 0 }) => originRate + peerRate)),
          `${rate(sum(({ originRate }) => originRate))} from origins`,
        ],
        [
          link("costs", {}, "Egress today"),
          today === undefined ? "–" : formatDollars(today.total.dollars),
          today && `${formatDollars(Math.max(0, today.total.savedDollars))} saved`,
        ],
      ),
      problems.length > 0 && card("Problems of the cluster", problemList(visit, problems)),
      waitCard(visit, waits, waitsShownMax),
      card(
        "Throughput",
        throughputChart(samples, nowMs),
        choices(visit, "range", [...Array.from(chartRanges.keys(), (range) => [range, range] as const), ["", "1h"]]),
      ),
      card("Hit rate", hitRateChart(samples, nowMs)),
      html`<div class="columns">${card(
        "Running loads",
        orReason(visit, jobs, () => runningLoads(visit, running, all)),
        link("loads", {}, "All loads"),
      )}
${card("Latest events", eventList(visit, activity.events.slice(0, eventsShownMax)), link("events", {}, "All events"))}</div>`,
    ],
  };
};

export const search: View = async (visit) => {
  const { api, context, cluster } = visit;
  const filter = await filterOf(visit);
  const { term, matches } = filter;
  const page = { title: term === "" ? "Search" : `Search: ${term}` };
  if (term === "")
    return { ...page, body: empty("Type a pod, a model, a worker, an address, a label or the number of a load.") };
  const paths = await modelsMatching(visit, filter);
  const { models } = await api.modelSummaries({ paths: paths.slice(0, resultsShownMax) }, context);
  const workers = cluster.workers.filter(({ id, place, data, labels = {} }) =>
    matches(id, place, data, ...Object.values(labels)),
  );
  const jobs = ((await optional(() => api.jobs({ limit: jobsRead }, context)))?.jobs ?? []).filter(
    ({ id, path }) => String(id) === term.replace(/^(load|job|#)\s*/i, "") || matches(path),
  );
  const more = (view: string, count: number) => count > resultsShownMax && link(view, { q: term }, `All ${count}`);
  const [worker] = workers;
  const asked = await Promise.all([
    waitsOf(visit, { client: term.slice(0, clientCharactersMax) }),
    worker !== undefined && workers.length === 1 && paths.length === 0
      ? waitsOf(visit, { worker: worker.id })
      : waitsOf(visit, paths.length === 1 ? { path: paths[0] as string } : {}).then((all) =>
          all.filter(
            ({ kind, path, job }) =>
              kind === "cluster" || matches(path) || paths.includes(path) || jobs.some(({ id }) => id === job),
          ),
        ),
  ]);
  const waits = [...new Map(asked.flat().map((wait) => [wait.message, wait])).values()];
  const reported = (await optional(() => api.kubernetesStatus({}, context)))?.pods ?? [];
  const pods = reported.filter(({ pod, node, model }) => matches(pod, node, model));
  const found = [
    waitCard(visit, waits),
    pods.length > 0 &&
      card("Waiting pods", pendingTable(visit, pods.slice(0, resultsShownMax)), more("pods", pods.length)),
    models.length > 0 && card("Models", modelTable(visit, models), more("models", paths.length)),
    workers.length > 0 &&
      card("Workers", workerTable(workers.slice(0, resultsShownMax)), more("workers", workers.length)),
    jobs.length > 0 &&
      card("Loads", loadTable(visit, jobs.slice(0, resultsShownMax), waits), more("loads", jobs.length)),
  ];
  return { ...page, body: found.some(Boolean) ? found : empty("No model, worker, load or waiting client matches.") };
};

/** `runningCount` is undefined if the leader cannot be asked. */
function verdict(problems: readonly Finding[], waits: readonly Wait[], runningCount: number | undefined): Html {
  const tones = [...problems.map(({ state }) => (state === "problem" ? "bad" : "warn")), ...waits.map(toneOf)];
  const [severe = 0, warnings = 0] = ["bad", "warn"].map((wanted) => tones.filter((tone) => tone === wanted).length);
  const counts = [severe > 0 && formatCount(severe, "problem"), warnings > 0 && formatCount(warnings, "warning")];
  const readers = waits.reduce((sum, { readerCount = 0 }) => sum + readerCount, 0);
  const notes = [
    runningCount !== undefined &&
      (runningCount === 0 ? "No load is running." : `${formatCount(runningCount, "load")} running.`),
    readers > 0 && ` ${formatCount(readers, "client")} waiting.`,
  ];
  const tone = severe > 0 ? "bad" : warnings > 0 ? "warn" : "good";
  return html`<p class="verdict ${tone}"><b>${counts.filter(Boolean).join(", ") || "Healthy"}</b>${quiet(notes)}</p>`;
}

function problemList(visit: Visit, problems: readonly Finding[]): Html {
  const items = problems
    .slice(0, problemsShownMax)
    .map(
      ({ code = "", check, state, message, remedy, sinceMs, worker }) =>
        html`<li data-code="${code}"><div class="row">${state === "problem" ? badge("Problem", "bad") : badge("Warning", "warn")}<span>${prose(`${check}: ${message}`)} ${remedy !== undefined && quiet(withCode(remedy))} <a href="${worker === undefined ? address(detailViews[code] ?? "masters") : address("worker", { id: worker })}">Details</a></span>${sinceMs !== undefined && quiet(ago(visit, sinceMs))}</div></li>`,
    );
  const left = problems.length - items.length;
  return html`<ul class="list">${items}${left > 0 && html`<li>${quiet(`${left} more; headpond doctor lists them all.`)}</li>`}</ul>`;
}
