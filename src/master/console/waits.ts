/** The view and the panel that say why readers, loads and rollouts are waiting, in the words of `headpond why`, with the actions that help. */

import { withModelNames } from "../../base/models/model-label.ts";
import { describeReader, isStopped, type Wait, type WaitCause } from "../../base/status/waits.ts";
import { formatCount } from "../../base/units.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import {
  actionLink,
  ago,
  badge,
  card,
  duration,
  empty,
  faceted,
  filterForm,
  link,
  paged,
  prose,
  sentence,
  type Tone,
  withCode,
} from "./components.ts";
import { type Content, type Html, html } from "./html.ts";
import { filterOf } from "./names.ts";
import { optional, type View, type Visit } from "./view.ts";

const waitsShownMax = 10;
const waitsReadMax = 1000;

/**
 * Tones for waits that are not stopped. `warn`: slower than it should be. The others are as fast as the hardware
 * allows.
 */
const tones: Readonly<Partial<Record<WaitCause, Tone>>> = {
  ready: "good",
  "not-requested": "idle",
  "alias-held": "idle",
  "upload-incomplete": "idle",
  "origin-throttled": "warn",
  "peer-slow": "warn",
  "metadata-slow": "warn",
};

export function toneOf(wait: Pick<Wait, "cause">): Tone {
  return isStopped(wait) ? "bad" : (tones[wait.cause] ?? "busy");
}

/** Empty if the leader cannot be asked. */
export async function waitsOf({ api, context }: Visit, request: RequestOf<MasterMethods["why"]>): Promise<Wait[]> {
  return (await optional(() => api.why(request, context)))?.waits ?? [];
}

export const waiting: View = async (visit) => {
  const { api, context } = visit;
  const { matches } = await filterOf(visit);
  const found = (await api.why({ limit: waitsReadMax }, context)).waits.filter(
    ({ cause, path, message, readers = [] }) => matches(cause, path, message, ...readers.map(describeReader)),
  );
  const { rows: chosen, facets } = faceted(visit, "cause", found, (wait) => [wait.cause, toneOf(wait)]);
  const { rows, pager } = paged(visit, chosen);
  const list = html`<ul class="list">${rows.map((wait) => item(visit, wait))}</ul>`;
  return {
    title: "Waiting",
    section: "waits",
    subtitle: "Readers, loads and rollouts, the most urgent first.",
    body: card(
      formatCount(chosen.length, "wait"),
      [facets, rows.length === 0 ? empty("Nothing is waiting.") : list, pager],
      filterForm(visit, "Filter by cause or name"),
    ),
  };
};

export function waitCard(visit: Visit, waits: readonly Wait[], shownMax = waitsShownMax): Content {
  if (waits.length === 0) return false;
  const left = waits.length - shownMax;
  const more = left > 0 && html`<li>${link("waits", {}, `${left} more`)}</li>`;
  const title = waits.every(({ kind }) => kind === "model") ? "Status" : "What is waiting, and why";
  return card(title, html`<ul class="list">${waits.slice(0, shownMax).map((wait) => item(visit, wait))}${more}</ul>`);
}

function item(visit: Visit, wait: Wait): Html {
  const { cause, message, detail, remedy, sinceMs, etaSeconds, readers = [], readerCount = 0 } = wait;
  const others = readerCount > readers.length && ` and ${readerCount - readers.length} more`;
  const lines = [
    detail !== undefined && prose(detail),
    readers.length > 0 && ["Waiting: ", readers.map(describeReader).join(", "), others, "."],
    remedy !== undefined && withCode(remedy),
  ];
  const times = [
    sinceMs !== undefined && ago(visit, sinceMs),
    etaSeconds !== undefined &&
      (cause === "budget" ? `resets in ${duration(etaSeconds)}` : `${duration(etaSeconds)} left`),
  ];
  const actions = [...actionsOf(visit, wait), ...linksOf(visit, wait)].filter(Boolean);
  return html`<li class="wait" data-cause="${cause}"><div>${badge(cause, toneOf(wait))}</div><div><p class="message">${withCode(withModelNames(sentence(message)))}</p>${lines.map((line) => line && html`<p class="quiet">${line}</p>`)}${actions.length > 0 && html`<p class="actions">${actions}</p>`}</div><div class="quiet when">${times.map((time) => time && html`<p>${time}</p>`)}</div></li>`;
}

function actionsOf({ may }: Visit, { kind, cause, path, job, budget, remedy }: Wait): Content[] {
  const isUnloaded = cause === "not-requested" || (kind === "reader" && remedy?.includes("headpond load") === true);
  const hasFailed = kind === "load" && remedy?.includes("jobs retry") === true;
  return [
    budget !== undefined &&
      may("admin", "/") &&
      actionLink("budget", { budget }, "Change limit", `Change limit of ${budget}`),
    hasFailed && may("load", path) && actionLink("retry", { id: job }, "Retry", `Retry load ${job}`),
    isUnloaded && may("load", path) && actionLink("load", { path }, "Load", `Load ${path}`),
  ];
}

/** The pages of the parts at fault, other than the current one. */
function linksOf({ view }: Visit, { cause, job, peer, workers = [], workerCount }: Wait): Content[] {
  const [only] = workerCount === 1 ? workers : [];
  return [
    job !== undefined && view !== "load" && link("load", { id: job }, `Load ${job}`),
    only !== undefined && view !== "worker" && link("worker", { id: only }, `Worker ${only}`),
    peer !== undefined && link("worker", { id: peer }, `Peer ${peer}`),
    cause.startsWith("origin-") && link("mounts", {}, "Mounts"),
    cause === "no-leader" && link("masters", {}, "Masters"),
  ];
}
