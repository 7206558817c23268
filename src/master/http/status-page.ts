/** The master's status page: one self-refreshing HTML document without scripts or external resources. */

import type { ClusterStatus, JobStatus, MasterStatus, ModelStatus } from "../../base/cluster.ts";
import { type BudgetStatus, formatAmount } from "../../base/egress/budget.ts";
import type { EgressStatement } from "../../base/egress/egress.ts";
import { formatDollars } from "../../base/egress/price-input.ts";
import { describeFeatureLevel } from "../../base/feature-level-status.ts";
import type { MountInfo } from "../../base/file.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";

export type StatusPageData = {
  readonly cluster: ClusterStatus;
  readonly mounts: readonly MountInfo[];
  readonly jobs: readonly JobStatus[];
  readonly models: readonly ModelStatus[];
  /** The current month by model. Undefined if this master cannot provide it. */
  readonly egress?: EgressStatement | undefined;
  readonly budgets?: readonly BudgetStatus[];
  /** The reason why this master cannot serve, if any. */
  readonly notReady: string | undefined;
  /** The signed-in user, if any. */
  readonly user?: string | undefined;
  readonly nowMs: number;
};

const refreshSeconds = 2;
const costliestShown = 5;

/** All colours of the page, for the light and dark schemes. */
const palettes = `:root{color-scheme:light dark;--page:#ffffff;--line:#d7dee5;--text:#1b2733;--quiet:#5a6b7b;--link:#0b57a4;--good:#12733a;--bad:#b3261e;--some:#8a5a00}
@media(prefers-color-scheme:dark){:root{--page:#12181e;--line:#2b3742;--text:#dde6ee;--quiet:#9aacbd;--link:#8ab8ff;--good:#6fd08c;--bad:#ff8a80;--some:#f0c060}}`;

const style = `${palettes}
body{font:15px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:72rem;padding:0 1rem;color:var(--text);background:var(--page)}
table{border-collapse:collapse;width:100%;margin:.3rem 0 1.5rem}td,th{padding:.25rem .7rem;text-align:left;border-bottom:1px solid var(--line)}
th{font-weight:600}th,p{color:var(--quiet)}.n{text-align:right;font-variant-numeric:tabular-nums}
a{color:var(--link)}.good{color:var(--good)}.bad{color:var(--bad)}.some{color:var(--some)}
h1{margin-bottom:0}h2{margin:0;font-size:1.1rem}p{margin-top:.2rem}form{float:right}`;

/** The page for anonymous callers. `problem` explains a rejected token. */
export function signInPage(problem: string | undefined): string {
  return `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1"><title>Headpond</title>
<style>
${style}
</style></head><body>
<h1>Headpond</h1>
<p>Sign in to see this cluster.</p>
${problem === undefined ? "" : `<p class="bad">${text(problem)}</p>`}
<form style="float:none" method="post" action="sign-in"><label>Token <input type="password" name="token" autocomplete="current-password" required autofocus></label> <button>Sign in</button></form>
</body></html>
`;
}

export function statusPage(data: StatusPageData): string {
  const { cluster } = data;
  const live = cluster.workers.filter(({ state }) => state === "live").length;
  const head = [
    `${cluster.journal} journal, term ${cluster.term}`,
    `${cluster.files} files, ${cluster.directories} directories`,
    `${live} of ${cluster.workers.length} workers live`,
    `feature level ${describeFeatureLevel(cluster)}`,
  ];
  return `<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta http-equiv="refresh" content="${refreshSeconds}">
<meta name="viewport" content="width=device-width, initial-scale=1"><title>Headpond ${text(cluster.name)}</title>
<style>
${style}
</style></head><body>
${data.user === undefined ? "" : `<form method="post" action="sign-out">${text(data.user)} <button>Sign out</button></form>`}
<h1>Headpond ${text(cluster.name)}</h1>
<p>${head.map(text).join(" &middot; ")}</p>
${[...(cluster.warnings ?? []), ...(cluster.hubWarnings ?? [])].map((warning) => `<p class="bad">${text(warning)}</p>`).join("")}
${data.notReady === undefined ? "" : `<p class="bad">Not ready: ${text(data.notReady)}</p>`}
${table(
  "Masters",
  ["id", "address", "role", "version", "applied", "behind", "digest", "trouble"],
  cluster.masters.map((master) => [
    text(master.id),
    master.http === undefined ? text(master.address) : link(master.http, master.address),
    masterRole(master),
    text(master.version ?? "unknown"),
    number(master.appliedIndex),
    number(master.lagEntries),
    text(master.digest.slice(0, 16)),
    coloured([master.notReady ?? [], master.problems ?? []].flat().join("; "), "bad"),
  ]),
)}
${table(
  "Workers",
  ["id", "place", "state", "version", "used", "capacity", "files", "read from stores", "trouble"],
  cluster.workers.map((worker) => [
    text(worker.id),
    text(worker.place),
    coloured(worker.state, worker.state === "live" ? "good" : worker.state === "lost" ? "bad" : "some"),
    text(worker.version ?? "unknown"),
    bytes(worker.usedBytes),
    bytes(worker.capacityBytes),
    number(worker.files),
    bytes(worker.originBytes),
    worker.problems.length === 0 ? "" : coloured(worker.problems.join("; "), "bad"),
  ]),
)}
${table(
  "Models",
  ["path", "version", "aliases", "policy", "size", "where"],
  data.models.map((model) => [
    text(model.path),
    text(model.version.slice(0, 12)),
    text((model.aliases ?? []).map((name) => `@${name}`).join(" ")),
    text(model.policy ?? ""),
    bytes(model.bytes),
    model.places
      .map(({ worker, state }) => coloured(`${worker} ${state}`, state === "READY" ? "good" : "some"))
      .join(", "),
  ]),
)}
${table(
  "Jobs",
  ["id", "path", "to", "state", "done", "rate", "efficiency", "left", "origin", "failed"],
  data.jobs.map((job) => [
    text(String(job.id)),
    text(job.path),
    text(job.to),
    coloured(job.state, job.state === "succeeded" ? "good" : job.state === "running" ? "some" : "bad"),
    `<td class="n">${text(`${formatBytes(job.bytesDone)} of ${formatBytes(job.bytesTotal)}`)}</td>`,
    `<td class="n">${text(`${formatBytes(job.rate)}/s`)}</td>`,
    number(Math.round(job.efficiency * 100) / 100),
    text(job.state === "running" && job.etaSeconds !== undefined ? formatDuration(job.etaSeconds * 1000) : ""),
    number(Math.round(job.originAmplification * 1000) / 1000),
    number(job.failed.length),
  ]),
)}
${egressPanel(data)}
${table(
  "Mounts",
  ["path", "under store", "access"],
  data.mounts.map((mount) => [
    text(mount.path),
    text(mount.uri),
    text(mount.readOnly ? "read only" : "read and write"),
  ]),
)}
<p>${text(new Date(data.nowMs).toISOString())}</p>
</body></html>
`;
}

function table(title: string, columns: readonly string[], rows: readonly (readonly string[])[]): string {
  const body = rows
    .map((cells) => `<tr>${cells.map((cell) => (cell.startsWith("<td") ? cell : `<td>${cell}</td>`)).join("")}</tr>`)
    .join("\n");
  const nothing = `<tr><td colspan="${columns.length}">none</td></tr>`;
  return `<h2>${text(title)}</h2><table><tr>${columns.map((name) => `<th>${text(name)}</th>`).join("")}</tr>
${body === "" ? nothing : body}</table>`;
}

/** Empty if there was no traffic between locations and no budget is set. */
function egressPanel({ egress, budgets = [] }: StatusPageData): string {
  const shown = egress === undefined || egress.total.bytes === 0 ? undefined : egress;
  const models =
    shown === undefined
      ? ""
      : table(
          `Moved between places this month: ${formatBytes(shown.total.bytes)}, ${formatDollars(shown.total.dollars)}`,
          ["most expensive models", "version", "moved", "cost", "saved"],
          shown.rows
            .slice(0, costliestShown)
            .map(({ model = "", version = "", bytes: moved, dollars, savedDollars }) => [
              text(model),
              text(version.slice(0, 12)),
              bytes(moved),
              `<td class="n">${text(formatDollars(dollars))}</td>`,
              `<td class="n">${text(formatDollars(Math.max(0, savedDollars)))}</td>`,
            ]),
        );
  const terms = budgets.map((budget) => [
    text(budget.name),
    coloured(budget.state, budget.state === "ok" ? "good" : budget.state === "near" ? "some" : "bad"),
    text(`${formatAmount(budget, budget.spent)} of ${formatAmount(budget, budget.limit)} a ${budget.per}`),
  ]);
  return models + (budgets.length === 0 ? "" : table("Budgets", ["name", "state", "spent"], terms));
}

function masterRole({ role, voter, reachable, notReady }: MasterStatus): string {
  if (reachable === false) return coloured("unreachable", "bad");
  if (notReady !== undefined && role !== "leader") return coloured("not ready", "bad");
  if (role === "leader") return coloured("leader", "good");
  return text(voter ? "standby" : "learner");
}

/** Links to another master's page over plain HTTP, even if a proxy serves this one over HTTPS. */
function link(http: string, shown: string): string {
  return `<a href="http://${text(http)}/">${text(shown)}</a>`;
}

function coloured(value: string, colour: "good" | "bad" | "some"): string {
  return `<span class="${colour}">${text(value)}</span>`;
}

function number(value: number): string {
  return `<td class="n">${value}</td>`;
}

function bytes(value: number): string {
  return `<td class="n" title="${value} bytes">${text(formatBytes(value))}</td>`;
}

/** Escapes HTML. Names are untrusted. */
function text(value: string): string {
  return value.replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;").replaceAll('"', "&quot;");
}
