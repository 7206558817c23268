/** The building blocks of the console's views. No state is conveyed by colour alone. */

import { HeadpondError } from "../../base/errors.ts";
import { formatDuration } from "../../base/units.ts";
import { address, type Content, type Html, html } from "./html.ts";
import type { Visit } from "./view.ts";

export const pageRows = 50;

export type Tone = "good" | "busy" | "warn" | "bad" | "idle";

export type Column<Row> = {
  readonly title: string;
  readonly cell: (row: Row) => Content;
  readonly isNumber?: boolean;
};

export function card(title: string, body: Content, aside?: Content): Html {
  return html`<section class="card"><header><h2>${title}</h2>${aside}</header>${body}</section>`;
}

export function table<Row>(name: string, rows: readonly Row[], columns: readonly Column<Row>[], none: Content): Html {
  if (rows.length === 0) return empty(none);
  const kind = ({ isNumber }: Column<Row>): string => (isNumber === true ? "number" : "");
  const head = columns.map((column) => html`<th scope="col" class="${kind(column)}">${column.title}</th>`);
  const body = rows.map(
    (row) => html`<tr>${columns.map((column) => html`<td class="${kind(column)}">${column.cell(row)}</td>`)}</tr>`,
  );
  // A region that scrolls must be reachable by keyboard.
  return html`<div class="scroll" role="group" aria-label="${name}" tabindex="0"><table><thead><tr>${head}</tr></thead><tbody>${body}</tbody></table></div>`;
}

export function empty(text: Content): Html {
  return html`<p class="empty">${text}</p>`;
}

export function badge(text: string, tone: Tone): Html {
  return html`<span class="badge ${tone}">${text}</span>`;
}

export function quiet(text: Content): Html {
  return html`<span class="quiet">${text}</span>`;
}

export function link(view: string, query: Parameters<typeof address>[1], text: Content): Html {
  return html`<a href="${address(view, query)}">${text}</a>`;
}

export const modelLink = (path: string): Html => link("model", { path }, path);
export const workerLink = (id: string): Html => link("worker", { id }, id);

/** Leads to the action's confirmation page. `label` names the object for screen readers if `text` does not. */
export function actionLink(name: string, query: Parameters<typeof address>[1], text: string, label = text): Html {
  return html`<a class="button" aria-label="${label}" href="${address("action", { name, ...query })}">${text}</a>`;
}

export function tiles(...all: readonly (readonly [label: string, value: Content, note?: Content])[]): Html {
  return html`<dl class="tiles">${all.map(([label, value, note]) => html`<div><dt>${label}</dt><dd><b>${value}</b>${note !== undefined && quiet(note)}</dd></div>`)}</dl>`;
}

export function facts(...all: readonly (readonly [label: string, value: Content])[]): Html {
  const known = all.filter(([, value]) => value !== undefined && value !== false);
  return html`<dl class="facts">${known.map(([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** A stacked bar with its meaning in words beside it. */
export function bar(
  total: number,
  parts: readonly (readonly [value: number, tone: Tone | "arriving"])[],
  words: Content,
): Html {
  let x = 0;
  const rectangles = parts.map(([value, tone]) => {
    const width = total > 0 ? Math.min(100 - x, (100 * value) / total) : 0;
    x += width;
    return html`<rect class="${tone}" x="${(x - width).toFixed(2)}" width="${width.toFixed(2)}" height="1"/>`;
  });
  return html`<span class="bar"><svg viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">${rectangles}</svg><span>${words}</span></span>`;
}

export function ago({ nowMs }: Pick<Visit, "nowMs">, timeMs: number): Html {
  const iso = new Date(timeMs).toISOString();
  return html`<time datetime="${iso}" title="${iso}">${nowMs - timeMs < 2000 ? "just now" : `${duration((nowMs - timeMs) / 1000)} ago`}</time>`;
}

export function duration(seconds: number): string {
  return seconds < 59.5
    ? `${Math.max(1, Math.round(seconds))} s`
    : formatDuration(Math.max(60, seconds) * 1000).replace(/ 0[smh]$/, "");
}

export function filterForm({ view, query }: Visit, label: string): Html {
  return html`<form class="filter" action="${address(view)}"><input type="search" name="q" value="${query.get("q") ?? ""}" aria-label="${label}" placeholder="${label}"><button>Filter</button></form>`;
}

/** The rows of the requested page, and links to its neighbours. */
export function paged<Row>(
  { view, query }: Visit,
  all: readonly Row[],
): { readonly rows: readonly Row[]; readonly pager: Content } {
  const pages = Math.max(1, Math.ceil(all.length / pageRows));
  const page = Math.min(pages, Math.max(1, Math.floor(Number(query.get("page"))) || 1));
  const rows = all.slice((page - 1) * pageRows, page * pageRows);
  const to = (number: number, text: string): Html => link(view, { ...Object.fromEntries(query), page: number }, text);
  const range = `${(page - 1) * pageRows + 1}–${(page - 1) * pageRows + rows.length} of ${all.length.toLocaleString("en")}`;
  return {
    rows,
    pager:
      pages > 1 &&
      html`<p class="pager">${quiet(range)}${page > 1 && to(page - 1, "Previous")}${page < pages && to(page + 1, "Next")}</p>`,
  };
}

/** Renders a section's data, or the reason why this master or caller cannot have it. */
export function orReason<T>(visit: Visit, result: T | HeadpondError, render: (value: T) => Content): Content {
  return result instanceof HeadpondError ? empty(reasonOf(visit, result)) : render(result);
}

export function reasonOf(visit: Visit, error: HeadpondError): Content {
  if (error.code !== "not-leader") return sentence(error.message);
  const leader = visit.cluster.masters.find(({ role, reachable }) => role === "leader" && reachable !== false);
  if (leader?.http === undefined) return "Only the leader has this, and there is no leader at the moment.";
  const same = address(visit.view, Object.fromEntries(visit.query)).slice(1);
  return html`Only the leader has this. <a href="//${leader.http}${same}">Open this page on ${leader.id}</a>.`;
}

export function sentence(text: string): string {
  return `${text.replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase())}${/[.?!]$/.test(text) ? "" : "."}`;
}

/** Shows the parts of a message that stand in backticks as code. */
export function withCode(text: string): Content {
  return text.split(/`([^`]+)`/).map((part, i) => (i % 2 === 1 ? html`<code>${part}</code>` : part));
}
