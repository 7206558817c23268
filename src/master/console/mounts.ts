/** The mounts, and a browser of the namespace that shows how much of each file is cached. */

import type { FileStatus } from "../../base/file.ts";
import { baseName, type Path, parentPath, parsePath } from "../../base/path.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { actionLink, ago, badge, bar, card, link, paged, pageRows, quiet, table } from "./components.ts";
import { type Content, html } from "./html.ts";
import { attempt, type View, type Visit } from "./view.ts";

export const mounts: View = async (visit) => {
  const { mounts: all } = await visit.api.mounts({ consistency: "local" }, visit.context);
  const { rows, pager } = paged(visit, all);
  return {
    title: "Mounts",
    section: "mounts",
    actions: html`<a class="button" href="./files">Browse files</a>`,
    body: card(formatCount(all.length, "mount"), [
      table(
        "Mounts",
        rows,
        [
          { title: "Path", cell: ({ path }) => link("files", { path }, path) },
          {
            title: "Under store",
            cell: ({ uri, warning }) => [
              html`<code>${uri}</code>`,
              warning !== undefined && [html`<br>`, quiet(warning)],
            ],
          },
          { title: "Location", cell: ({ spot }) => (spot === "internet" ? quiet("unknown") : spot) },
          { title: "Access", cell: ({ readOnly }) => (readOnly ? "read-only" : "read and write") },
          {
            title: "Options",
            cell: ({ options }) =>
              quiet(
                Object.entries(options)
                  .map((pair) => pair.join("="))
                  .join(", "),
              ),
          },
          {
            title: "Actions",
            cell: ({ path }) => visit.may("load", path) && actionLink("sync", { path }, "Sync", `Sync ${path}`),
            isNumber: true,
          },
        ],
        html`Nothing is mounted. Run <code>headpond mount /models s3://BUCKET</code>.`,
      ),
      pager,
    ]),
  };
};

export const files: View = async (visit) => {
  const { query, may } = visit;
  const path = parsePath(query.get("path") ?? "/");
  // Without a leader or its store, the listing that this master last knew is still useful.
  const fresh = await attempt(() => listPage(visit, path, "linearizable"));
  const entries = Array.isArray(fresh) ? fresh : await listPage(visit, path, "local");
  const rows = entries.slice(0, pageRows);
  const last = entries.length > pageRows ? rows.at(-1) : undefined;
  return {
    title: path === "/" ? "Files" : baseName(path),
    section: "mounts",
    subtitle: trail(path),
    actions: may("load", path) && [actionLink("load", { path }, "Load"), actionLink("sync", { path }, "Sync")],
    body: card(Array.isArray(fresh) ? "Contents" : "Contents, as this master last knew them", [
      table(
        "Contents",
        rows,
        [
          { title: "Name", cell: nameOf },
          { title: "Size", cell: ({ kind, sizeBytes }) => kind === "file" && formatBytes(sizeBytes), isNumber: true },
          {
            title: "Cached",
            cell: ({ kind, sizeBytes, cachedBytes }) =>
              kind === "file" &&
              sizeBytes > 0 &&
              bar(sizeBytes, [[cachedBytes, "good"]], `${Math.floor((100 * cachedBytes) / sizeBytes)} %`),
          },
          { title: "Modified", cell: ({ modifiedMs }) => modifiedMs > 0 && ago(visit, modifiedMs), isNumber: true },
        ],
        "This directory is empty.",
      ),
      last !== undefined && html`<p class="pager">${link("files", { path, after: baseName(last.path) }, "Next")}</p>`,
    ]),
  };
};

async function listPage(
  { api, context, query }: Visit,
  path: Path,
  consistency: "linearizable" | "local",
): Promise<FileStatus[]> {
  const afterName = query.get("after");
  const request = { path, limit: pageRows + 1, consistency, ...(afterName === null ? {} : { afterName }) };
  const entries: FileStatus[] = [];
  for await (const page of api.list(request, context)) entries.push(...page.entries);
  return entries;
}

function nameOf({ path, kind, pinned, linkTarget }: FileStatus): Content {
  return [
    kind === "file" ? baseName(path) : link("files", { path }, `${baseName(path)}/`),
    linkTarget !== undefined && ` → ${linkTarget}`,
    pinned && [" ", badge("pinned", "idle")],
  ];
}

function trail(path: Path): Content {
  const parent = parentPath(path);
  return parent === undefined
    ? link("files", {}, "All files")
    : [trail(parent), " / ", link("files", { path }, baseName(path))];
}
