/** The building blocks of the console's views. No state is conveyed by colour alone. */

import { compareText } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { formatDuration } from "../../base/units.ts";
import { address, type Content, type Html, html } from "./html.ts";
import type { Visit } from "./view.ts";

export const pageRows = 50;

export type Tone = "good" | "busy" | "warn" | "bad" | "idle";
export const worstFirst: readonly Tone[] = ["bad", "warn", "busy", "good", "idle"];

export type Column<Row> = {
  readonly title: string;
  readonly cell: (row: Row) => Content;
  readonly isNumber?: boolean;
  /** Makes the column sortable in a `sortedTable`. Numbers sort largest first. */
  readonly sortKey?: (row: Row) => number | string;
};

export function card(title: string, body: Content, aside?: Content): Html {
  return html`<section class="card"><header><h2>${title}</h2>${aside}</header>${body}</section>`;
}

export function table<Row>(name: string, rows: readonly Row[], columns: readonly Column<Row>[], none: Content): Html {
  return tableWith(
    name,
    rows,
    columns,
    none,
    (column) => html`<th scope="col" class="${kind(column)}">${column.title}</th>`,
  );
}

/** Like `table`, for the first `max` rows. It says how many are left out. */
export function shortTable<Row>(max: number, ...[name, rows, columns, none]: Parameters<typeof table<Row>>): Html {
  const more = rows.length > max && html`<p>${quiet(`and ${rows.length - max} more`)}</p>`;
  return html`${table(name, rows.slice(0, max), columns, none)}${more}`;
}

/** One page of the rows, in the order of the column that the parameter `sort` names. A leading `-` reverses it. */
export function sortedTable<Row>(
  visit: Visit,
  name: string,
  all: readonly Row[],
  columns: readonly Column<Row>[],
  none: Content,
): Content {
  const sort = visit.query.get("sort") ?? "";
  const sign = sort.startsWith("-") ? -1 : 1;
  const keyOf = columns.find(({ title }) => title.toLowerCase() === sort.replace(/^-/, ""))?.sortKey;
  const compare = (a: number | string, b: number | string): number =>
    typeof a === "string" ? compareText(a, String(b)) : Number(b) - a;
  const { rows, pager } = paged(visit, keyOf ? all.toSorted((a, b) => sign * compare(keyOf(a), keyOf(b))) : all);
  const header = (column: Column<Row>): Html => {
    const { title, sortKey } = column;
    if (sortKey === undefined) return html`<th scope="col" class="${kind(column)}">${title}</th>`;
    const isAscending = (typeof sortKey(rows[0] as Row) === "string") === sign > 0;
    const order = sortKey !== keyOf ? "none" : isAscending ? "ascending" : "descending";
    const next = `${sortKey === keyOf && sign > 0 ? "-" : ""}${title.toLowerCase()}`;
    return html`<th scope="col" class="${kind(column)}" aria-sort="${order}"><a href="${addressWith(visit, { sort: next })}">${title}</a></th>`;
  };
  return [tableWith(name, rows, columns, none, header), pager];
}

/** Links that each set one parameter of the view. The empty value is the default. */
export function choices(
  visit: Visit,
  parameter: string,
  options: readonly (readonly [value: string, label: Content])[],
): Html {
  const current = visit.query.get(parameter) ?? "";
  const links = options.map(
    ([value, label]) =>
      html`<a href="${addressWith(visit, { [parameter]: value })}" aria-current="${String(value === current)}">${label}</a>`,
  );
  return html`<p class="choices" role="group" aria-label="${parameter}">${links}</p>`;
}

/** Counts the rows by the values of one property, and keeps those with the value that the parameter chooses. */
export function faceted<Row>(
  visit: Visit,
  parameter: string,
  all: readonly Row[],
  valueOf: (row: Row) => readonly [value: string, tone: Tone],
): { readonly rows: readonly Row[]; readonly facets: Content } {
  const chosen = visit.query.get(parameter) ?? "";
  const groups = Map.groupBy(all, (row) => valueOf(row)[0]);
  const options = Array.from(groups.values(), (rows) => {
    const [value, tone] = valueOf(rows[0] as Row);
    return { value, tone, label: html`<span class="dot ${tone}"></span>${value} <b>${rows.length}</b>` };
  }).sort((a, b) => worstFirst.indexOf(a.tone) - worstFirst.indexOf(b.tone) || compareText(a.value, b.value));
  const links = options.map(({ value, label }) => [value, label] as const);
  return {
    rows: chosen === "" ? all : (groups.get(chosen) ?? []),
    facets:
      (groups.size > 1 || chosen !== "") && choices(visit, parameter, [["", html`All <b>${all.length}</b>`], ...links]),
  };
}

/** The first page of the current view, with some parameters changed. */
function addressWith({ view, query }: Visit, changes: Readonly<Record<string, string>>): string {
  return address(view, { ...Object.fromEntries(query), page: undefined, ...changes });
}

function kind({ isNumber }: Pick<Column<never>, "isNumber">): string {
  return isNumber === true ? "number" : "";
}

function tableWith<Row>(
  name: string,
  rows: readonly Row[],
  columns: readonly Column<Row>[],
  none: Content,
  header: (column: Column<Row>) => Html,
): Html {
  if (rows.length === 0) return empty(none);
  const head = columns.map(header);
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

export const modelLink = (path: string): Html => link("model", { path }, versionLabel(path));
export const workerLink = (id: string): Html => link("worker", { id }, id);

/** Leads to the action's confirmation page. `label` names the object for screen readers if `text` does not. */
export function actionLink(name: string, query: Parameters<typeof address>[1], text: string, label = text): Html {
  return html`<a class="button" aria-label="${label}" href="${address("action", { name, ...query })}">${text}</a>`;
}

export function tiles(...all: readonly (readonly [label: Content, value: Content, note?: Content])[]): Html {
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

/** `more` are further fields. */
export function filterForm({ view, query }: Visit, label: string, more?: Content): Html {
  const kept = [...query]
    .filter(([name]) => ["sort", "state", "cause"].includes(name))
    .map(([name, value]) => html`<input type="hidden" name="${name}" value="${value}">`);
  return html`<form class="filter" action="${address(view)}">${kept}<input type="search" name="q" value="${query.get("q") ?? ""}" aria-label="${label}" placeholder="${label}">${more}<button>Filter</button></form>`;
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
  if (error.code !== "not-leader") return prose(error.message);
  const leader = visit.cluster.masters.find(({ role, reachable }) => role === "leader" && reachable !== false);
  if (leader?.http === undefined) return "Only the leader has this, and there is no leader at the moment.";
  const same = address(visit.view, Object.fromEntries(visit.query)).slice(1);
  return html`Only the leader has this. <a href="//${leader.http}${same}">Open this page on ${leader.id}</a>.`;
}

export function sentence(text: string): string {
  return `${text.replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase())}${/[.?!]$/.test(text) ? "" : "."}`;
}

/** A message as a sentence, with its commands as code. */
export const prose = (message: string): Content => withCode(sentence(message));

/** Shows the parts of a message that stand in backticks as code. */
export function withCode(text: string): Content {
  return text.split(/`([^`]+)`/).map((part, i) => (i % 2 === 1 ? html`<code>${part}</code>` : part));
}
