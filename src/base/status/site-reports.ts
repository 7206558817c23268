/** A site's report to its home, the view of it that home offers, and the checks of both. A report is untrusted input. */

import { EgressSums } from "../egress/egress.ts";
import { Contents } from "../models/aliases.ts";
import { RolloutRow, rolloutLimits } from "../models/rollouts.ts";
import { Count, oneOf, PathSchema, type Static, Type } from "../schema.ts";
import { formatCount, formatDuration } from "../units.ts";
import { RemainingCopy } from "./remaining-copies.ts";

export const siteReportLimits = {
  /** A site whose last report is older than this counts as silent. */
  silentMs: 30_000,
  versionsMax: 20_000,
  /** Maximum JSON size of the versions in one request, so that the whole report stays below the relay's limit. */
  pageBytesMax: 256 * 1024,
  /** Maximum findings, and maximum waits, in one report. */
  listedMax: 50,
  textCharactersMax: 500,
} as const;

const Text = Type.String({ maxLength: siteReportLimits.textCharactersMax });
const Word = Type.String({ maxLength: 64 });
const Amount = Type.Integer({ minimum: 0, maximum: Number.MAX_SAFE_INTEGER });

/** A version that a policy of home wants at the site, or without `policy` one that the site caches or needs. */
export const ReportedVersion = Type.Object({
  path: PathSchema,
  commit: Word,
  policy: Type.Optional(Word),
  state: oneOf("ready", "loading", "blocked"),
  readyWorkers: Amount,
  wantedWorkers: Amount,
  /** The aliases that point to it at the site. */
  aliases: Type.Array(Word, { maxItems: siteReportLimits.listedMax }),
  reason: Type.Optional(Text),
  /** It is only cached: no name, policy, pin or lease at the site needs it. */
  isUnused: Type.Optional(Type.Boolean()),
  /** Why it is `blocked`, as in `VersionStatus`. */
  cause: Type.Optional(Word),
  contents: Contents,
});
export type ReportedVersion = Static<typeof ReportedVersion>;

export const SiteHealth = Type.Object({
  workers: Amount,
  /** Models whose state at home the site has not applied yet. */
  pendingModels: Amount,
  findings: Type.Array(Type.Object({ code: Word, state: oneOf("warning", "problem"), message: Text }), {
    maxItems: siteReportLimits.listedMax,
  }),
  waits: Type.Array(
    Type.Object({
      kind: Word,
      path: PathSchema,
      cause: Word,
      message: Text,
      remedy: Type.Optional(Text),
      etaSeconds: Type.Optional(Amount),
    }),
    { maxItems: siteReportLimits.listedMax },
  ),
  /** This month's totals. */
  egress: Type.Optional(EgressSums),
  /** The rate of the site's last load from home. */
  bytesPerSecond: Type.Optional(Amount),
  /** The names that are loading or held, or have outdated leases or workloads. */
  names: Type.Optional(
    Type.Array(Type.Object({ path: PathSchema, row: RolloutRow }), { maxItems: rolloutLimits.reportedMax }),
  ),
  /** The progress of the versions that home's policies are loading. */
  loading: Type.Optional(
    Type.Array(Type.Object({ path: PathSchema, commit: Word, bytesDone: Amount, bytesTotal: Amount }), {
      maxItems: rolloutLimits.reportedMax,
    }),
  ),
  /** `names` lacks some whose workloads are not available. */
  hasMoreWorkloads: Type.Optional(Type.Boolean()),
  /** The first copies of deleted files that it still has. */
  deleted: Type.Optional(Type.Array(RemainingCopy, { maxItems: siteReportLimits.listedMax })),
});
export type SiteHealth = Static<typeof SiteHealth>;

export const SiteView = Type.Object({
  name: Type.String(),
  paths: Type.Array(PathSchema),
  /** `unknown`: this leader is new, and has no report yet. `behind`: the site has not applied the latest changes, or a name there lags. */
  state: oneOf("current", "behind", "silent", "unknown"),
  /** The age of the report, or without one the time that this leader has waited for it. */
  ageMs: Count,
  health: Type.Optional(SiteHealth),
  versions: Type.Array(ReportedVersion),
  /** Several clusters report under this name. */
  isCloned: Type.Optional(Type.Boolean()),
});
export type SiteView = Static<typeof SiteView>;

export const SiteReports = Type.Object({
  sites: Type.Array(SiteView),
  /** Present at a site: its connection to home. */
  home: Type.Optional(
    Type.Object({
      /** Since home last replied. If the link failed while no master ran, since this leader started. */
      silentMs: Count,
      error: Type.Optional(Type.String()),
      /** Changes that could not be applied, and a report that home refuses. */
      problems: Type.Array(Type.String()),
      isCloned: Type.Optional(Type.Boolean()),
    }),
  ),
});
export type SiteReports = Static<typeof SiteReports>;

export const silentSiteRemedy = "Check the site's masters and their connection to home. It catches up when it returns.";

/** Undefined while the site's report is recent. */
export function describeSilence({ state, ageMs }: Pick<SiteView, "state" | "ageMs">): string | undefined {
  if (state === "unknown") return "has not reported to this leader yet";
  return state === "silent" ? `has sent no report for ${formatDuration(ageMs)}` : undefined;
}

export function isCutOff({ silentMs, error }: NonNullable<SiteReports["home"]>): boolean {
  return silentMs >= siteReportLimits.silentMs || error !== undefined;
}

type SiteFinding = { code: string; check: string; state: "ok" | "warning" | "problem"; message: string };

export function checkSiteReports({ sites, home }: SiteReports): (SiteFinding & { remedy?: string })[] {
  const ofSites = sites.flatMap((site): (SiteFinding & { remedy?: string })[] => {
    const check = `site ${site.name}`;
    const silence = describeSilence(site);
    if (silence !== undefined) {
      const state = site.state === "silent" ? "problem" : "warning";
      return [{ code: "site-silent", check, state, message: silence, remedy: silentSiteRemedy }];
    }
    const { findings = [], workers = 0 } = site.health ?? {};
    if (findings.length > 0) return findings.map(({ state, message }) => ({ code: "site", check, state, message }));
    return [{ code: "site", check, state: "ok", message: `${site.state}, ${formatCount(workers, "worker")}` }];
  });
  const cloned = [
    ...sites.flatMap(({ name, isCloned }) => (isCloned === true ? `site ${name}` : [])),
    ...(home?.isCloned === true ? ["home"] : []),
  ].map((check) => ({ ...clonedFinding, check }));
  return [...cloned, ...ofSites, ...(home === undefined ? [] : checkHomeLink(home))];
}

const clonedFinding = {
  code: "site-cloned",
  state: "problem",
  message: "several clusters use this site's credential, such as a restored copy, so home's view of it is unreliable",
  remedy: "Run `headpond sites leave` at the copy, and invite it under a name of its own.",
} as const;

function checkHomeLink(home: NonNullable<SiteReports["home"]>): (SiteFinding & { remedy?: string })[] {
  const about = { code: "home", check: "home" };
  if (!isCutOff(home)) {
    const problems = home.problems.map((message): SiteFinding => ({ ...about, state: "warning", message }));
    return problems.length > 0 ? problems : [{ ...about, state: "ok", message: "connected" }];
  }
  const state = home.silentMs < siteReportLimits.silentMs ? "warning" : "problem";
  const message = `no reply for ${formatDuration(home.silentMs)}${home.error === undefined ? "" : `: ${home.error}`}`;
  const remedy =
    "Check the connection to home. Cached models are served, with the aliases that this site last received.";
  return [{ ...about, state, message, remedy }];
}

/** Bounds a text, and removes the characters that could control a terminal or reorder a line. */
export function reportedText(text: string): string {
  return text.slice(0, siteReportLimits.textCharactersMax).replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, " ");
}
