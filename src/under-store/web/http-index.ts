/**
 * Parses directory indexes of web servers: nginx's JSON (`autoindex_format json`) and the HTML of nginx, Apache, Caddy,
 * Python's http.server and others. Only links to direct children count. Sizes and etags are requested per file, because
 * index pages round them.
 */

import { HeadpondError } from "../../base/errors.ts";

export type IndexEntry = { readonly kind: "file" | "directory"; readonly name: string };

/** Larger indexes are refused. */
const entriesMax = 100_000;

/** Throws `unsupported` if the page is not an index. `url` is the directory's, with a trailing slash. */
export function parseIndex(url: string, contentType: string, body: string): readonly IndexEntry[] {
  const type = contentType.toLowerCase();
  if (type.includes("json")) return parseJson(url, body);
  if (type.includes("html")) return parseHtml(url, body);
  throw new HeadpondError("unsupported", `${url} is ${contentType || "of no content type"}, not a listing: ${advice}`);
}

export const advice = "switch on listings at the server (nginx: autoindex on), or name files by their whole path";

function parseJson(url: string, body: string): readonly IndexEntry[] {
  let rows: unknown;
  try {
    rows = JSON.parse(body);
  } catch (error) {
    throw new HeadpondError("unsupported", `${url} is not JSON: ${advice}`, { cause: error });
  }
  if (!Array.isArray(rows)) throw new HeadpondError("unsupported", `${url} is not a list of files in JSON: ${advice}`);
  checkCount(url, rows.length);
  const entries: IndexEntry[] = [];
  for (const row of rows as readonly { readonly name?: unknown; readonly type?: unknown }[]) {
    if (typeof row?.name !== "string") throw new HeadpondError("unsupported", `${url} lists something without a name`);
    const name = row.name.replace(/\/$/, "");
    entries.push({ kind: row.type === "directory" || row.name.endsWith("/") ? "directory" : "file", name });
  }
  return entries;
}

function parseHtml(url: string, body: string): readonly IndexEntry[] {
  const base = new URL(url);
  const entries = new Map<string, IndexEntry>();
  for (const match of body.matchAll(/<a\s[^>]*?href\s*=\s*(?:"([^"]*)"|'([^']*)'|([^\s>]+))/gi)) {
    const entry = childOf(base, decodeEntities(match[1] ?? match[2] ?? match[3] ?? ""));
    if (entry !== undefined) entries.set(`${entry.name}/${entry.kind}`, entry);
    checkCount(url, entries.size);
  }
  return [...entries.values()];
}

/** Accepts only links to direct children: not sort, parent, external or fragment links. */
function childOf(base: URL, href: string): IndexEntry | undefined {
  if (href === "" || href.startsWith("?") || href.startsWith("#")) return undefined;
  const target = URL.parse(href, base);
  if (target === null) return undefined;
  if (target.origin !== base.origin || !target.pathname.startsWith(base.pathname)) return undefined;
  const rest = target.pathname.slice(base.pathname.length);
  const isDirectory = rest.endsWith("/");
  const encoded = isDirectory ? rest.slice(0, -1) : rest;
  if (encoded === "" || encoded.includes("/") || target.search !== "") return undefined;
  try {
    return { kind: isDirectory ? "directory" : "file", name: decodeURIComponent(encoded) };
  } catch {
    // Not UTF-8: return an invalid name, which the caller skips and counts.
    return { kind: isDirectory ? "directory" : "file", name: `\0${encoded}` };
  }
}

function decodeEntities(text: string): string {
  const named: Readonly<Record<string, string>> = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };
  return text.replace(/&(?:#x([0-9a-f]{1,6})|#(\d{1,7})|([a-z]{2,4}));/gi, (whole, hex, decimal, name) => {
    if (name !== undefined) return named[String(name).toLowerCase()] ?? whole;
    const code = hex === undefined ? Number(decimal) : Number.parseInt(String(hex), 16);
    return code <= 0x10ffff ? String.fromCodePoint(code) : whole;
  });
}

function checkCount(url: string, count: number): void {
  if (count <= entriesMax) return;
  throw new HeadpondError("unsupported", `${url} lists more than ${entriesMax} names`);
}
