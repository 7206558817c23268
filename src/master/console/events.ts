/** The events view: this master's events, and its audit log for administrators. */

import { modelLabel, versionLabel } from "../../base/models/model-label.ts";
import type { ClusterEvent } from "../../base/status/summaries.ts";
import {
  ago,
  badge,
  card,
  empty,
  filterForm,
  paged,
  pageRows,
  prose,
  quiet,
  sentence,
  type Tone,
  table,
  withCode,
} from "./components.ts";
import { type Html, html } from "./html.ts";
import { filterOf } from "./names.ts";
import { optional, type View, type Visit } from "./view.ts";

const tones: Readonly<Record<ClusterEvent["level"], Tone>> = {
  info: "idle",
  good: "good",
  warning: "warn",
  error: "bad",
};

export const events: View = async (visit) => {
  const { api, context, self, may } = visit;
  const { matches } = await filterOf(visit);
  const found = (await api.activity({}, context)).events.filter(({ kind, message, path = "" }) =>
    matches(kind, message, path),
  );
  const { rows, pager } = paged(visit, found);
  const audit = may("admin", "/") ? await optional(() => api.audit({ limit: pageRows }, context)) : undefined;
  return {
    title: "Events",
    section: "events",
    subtitle: `What ${self} has seen since it started.`,
    body: [
      card("Cluster", [eventList(visit, rows), pager], filterForm(visit, "Filter events")),
      audit !== undefined &&
        card(
          audit.isTruncated === true ? `Audit log: the newest ${pageRows} entries` : "Audit log",
          table(
            "Audit log",
            audit.entries.toSorted((a, b) => Date.parse(b.time) - Date.parse(a.time)),
            [
              { title: "Caller", cell: ({ caller, from }) => [caller, quiet(` ${from}`)] },
              { title: "Action", cell: ({ action }) => action },
              { title: "Target", cell: ({ target }) => target },
              { title: "Outcome", cell: ({ outcome, allowed }) => badge(outcome, allowed ? "idle" : "bad") },
              { title: "When", cell: ({ time }) => ago(visit, Date.parse(time)), isNumber: true },
            ],
            "No change has been recorded. Without access control, only the console's actions are.",
          ),
        ),
    ],
  };
};

export function eventList(visit: Visit, shown: readonly ClusterEvent[]): Html {
  if (shown.length === 0) return empty("No events.");
  const items = shown.map(
    ({ kind, level, message, path, detail, timeMs }) =>
      html`<li><div class="row">${badge(kind, tones[level])}<span>${withCode(withNames(message, path))} ${detail !== undefined && quiet(prose(detail))}</span>${quiet(ago(visit, timeMs))}</div></li>`,
  );
  return html`<ul class="list">${items}</ul>`;
}

/** Shows the event's model by its name. The API's messages keep the path. */
function withNames(message: string, path: string | undefined): string {
  const text = sentence(message);
  if (path === undefined) return text;
  return text.replaceAll(path, () => versionLabel(path)).replace(/(?<=^| )\/\S+@\S+/, modelLabel);
}
