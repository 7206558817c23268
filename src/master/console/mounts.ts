/** The mounts with the health of their stores, and a browser of the namespace that shows how much of each file is cached. */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus, MountInfo } from "../../base/file.ts";
import { baseName, type Path, parentPath, parsePath } from "../../base/path.ts";
import { type ArchiveStatus, checkArchive } from "../../base/status/archives.ts";
import { describeOption } from "../../base/status/mount-options.ts";
import { type MountHealth, noRequests, type StoreRequests, sumRequests } from "../../base/status/store-requests.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import { rate } from "./chart.ts";
import {
  actionLink,
  ago,
  badge,
  bar,
  card,
  empty,
  link,
  paged,
  pageRows,
  prose,
  quiet,
  reasonOf,
  type Tone,
  table,
} from "./components.ts";
import { type Content, html } from "./html.ts";
import { attempt, optional, type View, type Visit } from "./view.ts";

/** More failed requests than this make a store count as failing. */
const failingShare = 0.05;

export const mounts: View = async (visit) => {
  const { api, context, may } = visit;
  const [{ mounts: all }, reported, { archives = [] }] = await Promise.all([
    api.mounts({ consistency: "local" }, context),
    api.mountHealth({}, context),
    api.clusterStatus({}, context),
  ]);
  const health = new Map(reported.mounts.map((mount) => [mount.path, mount]));
  const isTroubled = ({ path }: MountInfo): number => Number(["bad", "warn"].includes(stateOf(health.get(path))[1]));
  const { rows, pager } = paged(
    visit,
    all.toSorted((a, b) => isTroubled(b) - isTroubled(a)),
  );
  /** A cell for callers that may read the whole mount. */
  const ofHealth =
    (cell: (known: MountHealth) => Content) =>
    ({ path }: MountInfo): Content => {
      const known = health.get(path);
      return known !== undefined && cell(known);
    };
  return {
    title: "Mounts",
    section: "mounts",
    subtitle: "Requests to each under store in the last five minutes: the workers' reads, and this master's lookups.",
    actions: html`<a class="button" href="./files">Browse files</a>`,
    body: [
      archives.length > 0 && archivesCard(archives),
      card(formatCount(all.length, "mount"), [
        table(
          "Mounts",
          rows,
          [
            { title: "Mount", cell: (mount) => describeMount(mount, health.get(mount.path)) },
            { title: "State", cell: ofHealth((known) => badge(...stateOf(known))) },
            { title: "First byte", cell: ofHealth(({ reads }) => latencyOf(reads)), isNumber: true },
            { title: "Lookups", cell: ofHealth(({ lookups }) => latencyOf(lookups)), isNumber: true },
            { title: "Errors", cell: ofHealth(errorsOf), isNumber: true },
            { title: "Throttled", cell: ofHealth((known) => requestsOf(known).throttled), isNumber: true },
            { title: "Reading", cell: ofHealth(readingOf), isNumber: true },
            {
              title: "Last listing",
              cell: ofHealth(({ listedMs }) => (listedMs === undefined ? quiet("none") : ago(visit, listedMs))),
              isNumber: true,
            },
            {
              title: "Actions",
              cell: ({ path }) => may("load", path) && actionLink("sync", { path }, "Sync", `Sync ${path}`),
              isNumber: true,
            },
          ],
          html`Nothing is mounted. Run <code>headpond mount /models s3://BUCKET</code>.`,
        ),
        pager,
      ]),
    ],
  };
};

function archivesCard(archives: readonly ArchiveStatus[]): Content {
  const describe = ({ path, archive, error }: ArchiveStatus): Content => [
    link("files", { path }, path),
    html` to ${link("files", { path: archive }, archive)}`,
    error !== undefined && html`<p class="bad note">${prose(error.message)}</p>`,
  ];
  const backlog = ({ bytes, bytesMax }: ArchiveStatus): Content =>
    html`${formatBytes(bytes)}<p class="quiet">of ${formatBytes(bytesMax)}</p>`;
  return card(
    "Archives",
    table(
      "Archives",
      archives,
      [
        { title: "Mount", cell: describe },
        { title: "State", cell: (status) => badge(...archiveStateOf(status)) },
        { title: "Files to copy", cell: ({ files }) => files.toLocaleString("en"), isNumber: true },
        { title: "Backlog", cell: backlog, isNumber: true },
        {
          title: "Oldest",
          cell: ({ oldestAgeMs }) => (oldestAgeMs === 0 ? quiet("–") : formatDuration(oldestAgeMs)),
          isNumber: true,
        },
      ],
      "No mount has an archive.",
    ),
  );
}

function archiveStateOf(status: ArchiveStatus): readonly [text: string, tone: Tone] {
  if (status.error !== undefined) return ["failing", "bad"];
  if (status.isFull) return ["full", "bad"];
  if (checkArchive(status).state !== "ok") return ["behind", "warn"];
  return [status.files + status.oldNames === 0 ? "complete" : "copying", "good"];
}

function describeMount({ path, uri, spot, readOnly, options }: MountInfo, health: MountHealth | undefined): Content {
  const notes = [
    spot !== "internet" && spot,
    readOnly && "read-only",
    ...Object.entries(options)
      .filter(([name]) => name !== "place")
      .map(describeOption),
  ];
  const error = health && requestsOf(health).lastError;
  return [
    link("files", { path }, path),
    html` <code>${uri}</code><p class="quiet">${notes.filter(Boolean).join(", ")}</p>`,
    error !== undefined && html`<p class="bad note">${prose(`last error: ${error}`)}</p>`,
  ];
}

function requestsOf({ lookups, reads }: MountHealth): StoreRequests {
  return sumRequests([lookups, reads]);
}

function stateOf(health: MountHealth | undefined): readonly [text: string, tone: Tone] {
  const { succeeded, failed, throttled } = health === undefined ? noRequests : requestsOf(health);
  if (health?.stalledMs !== undefined) return ["stalled", "bad"];
  if (failed > failingShare * (succeeded + failed)) return ["failing", "bad"];
  if (throttled > 0 || health?.isThrottled === true) return ["throttled", "warn"];
  return succeeded === 0 ? ["idle", "idle"] : ["healthy", "good"];
}

function latencyOf({ succeeded, latencySumMs, latencyMaxMs }: StoreRequests): Content {
  const format = (ms: number): string =>
    ms < 1 ? "<1 ms" : ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
  if (succeeded === 0) return quiet("–");
  return html`${format(latencySumMs / succeeded)}<p class="quiet">max ${format(latencyMaxMs)}</p>`;
}

function errorsOf(health: MountHealth): Content {
  const { succeeded, failed } = requestsOf(health);
  return html`${failed.toLocaleString("en")}<p class="quiet">of ${(succeeded + failed).toLocaleString("en")}</p>`;
}

function readingOf({ bytesPerSecond = 0, bytesPerSecondMax }: MountHealth): Content {
  return [
    rate(bytesPerSecond),
    bytesPerSecondMax !== undefined && html`<p class="quiet">of ${rate(bytesPerSecondMax)}</p>`,
  ];
}

export const files: View = async (visit) => {
  const { query, may } = visit;
  const path = parsePath(query.get("path") ?? "/");
  // Without a leader or its store, the listing that this master last knew is still useful.
  const fresh = await attempt(() => visit.briefly(listPage(visit, path, "linearizable")));
  const entries = Array.isArray(fresh) ? fresh : ((await optional(() => listPage(visit, path, "local"))) ?? []);
  if (isHeadpondError(fresh, "not-found", "denied")) throw fresh;
  const rows = entries.slice(0, pageRows);
  const last = entries.length > pageRows ? rows.at(-1) : undefined;
  return {
    title: path === "/" ? "Files" : baseName(path),
    section: "mounts",
    subtitle: trail(path),
    actions: may("load", path) && [actionLink("load", { path }, "Load"), actionLink("sync", { path }, "Sync")],
    body: card(Array.isArray(fresh) ? "Contents" : "Contents, as this master last knew them", [
      !Array.isArray(fresh) && empty([reasonOf(visit, fresh), " ", link("mounts", {}, "Mounts")]),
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
        Array.isArray(fresh) ? "This directory is empty." : "Nothing is known of it yet.",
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
