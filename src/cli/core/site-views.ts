/** The sites' part of `models`, `estimate` and `egress report`. A silent site shows the age of its last report. */

import { formatDollars } from "../../base/egress/price-input.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { describeSilence, type SiteView } from "../../base/status/site-reports.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import type { Context } from "./context.ts";

type Model = { readonly path: Path; readonly version?: string };

/** `state` is `SILENT` while the figures are those of an old report. */
export type ModelAtSite = {
  readonly site: string;
  readonly state: "READY" | "FILLING" | "BLOCKED" | "ABSENT" | "SILENT";
  readonly readyWorkers: number;
  readonly aliases: readonly string[];
  readonly ageMs: number;
  readonly reason?: string;
};

/** Empty if the caller may not see sites. */
export async function sitesOf(context: Context, path?: string): Promise<readonly SiteView[]> {
  try {
    return (await context.client().policies.sites({ ...(path && { path }), signal: context.signal })).sites;
  } catch (error) {
    if (isHeadpondError(error, "denied")) return [];
    throw error;
  }
}

/** Returns a lookup of a model's state at each site that was invited to it. */
export function modelAtSites(sites: readonly SiteView[]): (model: Model) => ModelAtSite[] {
  const indexed = sites.map((site) => ({ site, byPath: Map.groupBy(site.versions, ({ path }) => path) }));
  return ({ path, version }) =>
    indexed.flatMap(({ site, byPath }) => {
      if (!site.paths.some((root) => isWithin(path, root))) return [];
      const rows = (byPath.get(path) ?? []).filter(({ commit }) => version === undefined || commit === version);
      const row = rows.find(({ state }) => state !== "ready") ?? rows[0];
      const readyWorkers = Math.max(0, ...rows.map((each) => each.readyWorkers));
      const states = { ready: readyWorkers > 0 ? "READY" : "ABSENT", loading: "FILLING", blocked: "BLOCKED" } as const;
      const silence = describeSilence(site);
      const state = silence !== undefined ? "SILENT" : row === undefined ? "ABSENT" : states[row.state];
      const reason = silence ?? row?.reason;
      const { name, ageMs } = site;
      return { site: name, state, readyWorkers, aliases: row?.aliases ?? [], ageMs, ...(reason && { reason }) };
    });
}

export function showModelsAtSites(
  { output }: Context,
  models: readonly { readonly path: Path; readonly sites?: readonly ModelAtSite[] }[],
): void {
  const rows = models.flatMap(({ path, sites = [] }) => sites.map((site) => ({ path, ...site })));
  if (rows.length === 0) return;
  output.line();
  output.table(rows, [
    { title: "MODEL", value: ({ path }) => versionLabel(path) },
    { title: "SITE", value: ({ site }) => site },
    { title: "ALIASES", value: ({ aliases }) => aliases.map((name) => `@${name}`).join(" ") || "-" },
    { title: "STATE", value: ({ state }) => output.state(state) },
    { title: "READY ON", value: ({ readyWorkers }) => String(readyWorkers), align: "right" },
    { title: "", value: ({ reason = "" }) => reason },
  ]);
}

/** `seconds` is the time until one worker of the site has the model, at the rate of the site's last load. */
export function estimatesAtSites(
  sites: readonly SiteView[],
  model: Model & { readonly bytes: number },
): (ModelAtSite & { readonly seconds?: number })[] {
  return modelAtSites(sites)(model).map((row) => {
    const rate = sites.find(({ name }) => name === row.site)?.health?.bytesPerSecond;
    if (row.state === "SILENT") return row;
    if (row.readyWorkers > 0) return { ...row, seconds: 0 };
    return rate && row.state !== "BLOCKED" ? { ...row, seconds: model.bytes / rate } : row;
  });
}

export function showEstimatesAtSites({ output }: Context, rows: ReturnType<typeof estimatesAtSites>): void {
  if (rows.length === 0) return;
  const timeOf = (seconds?: number): string =>
    seconds === undefined ? "unknown" : seconds === 0 ? "now" : formatDuration(seconds * 1000);
  output.line();
  output.table(rows, [
    { title: "SITE", value: ({ site }) => site },
    { title: "STATE", value: ({ state }) => output.state(state) },
    { title: "READY ON", value: ({ readyWorkers }) => String(readyWorkers), align: "right" },
    { title: "FIRST COPY IN", value: ({ seconds }) => timeOf(seconds), align: "right" },
    { title: "", value: ({ reason = "" }) => reason },
  ]);
}

export function egressOfSites(sites: readonly SiteView[]) {
  return sites.map(({ name: site, state, ageMs, health }) => ({ site, state, ageMs, month: health?.egress }));
}

export function showEgressOfSites({ output }: Context, rows: ReturnType<typeof egressOfSites>): void {
  if (rows.length === 0) return;
  output.line();
  output.table(rows, [
    { title: "SITE, THIS MONTH", value: ({ site }) => site },
    { title: "BYTES", value: ({ month }) => (month ? formatBytes(month.bytes) : "-"), align: "right" },
    { title: "COST", value: ({ month }) => (month ? formatDollars(month.dollars) : "-"), align: "right" },
    { title: "SAVED", value: ({ month }) => (month ? formatDollars(month.savedDollars) : "-"), align: "right" },
    { title: "", value: (row) => describeSilence(row) ?? "" },
  ]);
}
