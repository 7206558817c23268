/** The membership of sites as home and a site see it, and its checks. site-reports.ts checks the link between them. */

import { Count, oneOf, PathSchema, type Static, Type } from "../schema.ts";
import { backticked } from "../shell.ts";

export const siteNamePattern = /^[a-z0-9](?:[a-z0-9-]{0,38}[a-z0-9])?$/;

/** The reason why home refuses a site. */
const SiteRefusal = oneOf("revoked", "replaced", "expired", "used", "unknown");
export type SiteRefusal = Static<typeof SiteRefusal>;

const SiteStatus = Type.Object({
  name: Type.String(),
  /** `expired`: the site never joined, and its invitation has expired. */
  state: oneOf("invited", "expired", "joined", "revoked"),
  paths: Type.Array(PathSchema),
  /** When it was invited, joined or revoked. */
  sinceMs: Count,
  /** Present while an invitation is unused. */
  invitationExpiresMs: Type.Optional(Count),
  /** Present if this leader has refused the site in the last few minutes. */
  refused: Type.Optional(SiteRefusal),
  /** How blocks reach a site that has joined, for its first path. */
  route: Type.Optional(
    Type.Object({
      place: Type.String(),
      /** The site that relays to it. Absent: it reads from home. */
      via: Type.Optional(Type.String()),
      /** The price of that link, if it is known. */
      dollarsPerGb: Type.Optional(Type.Number()),
      /** Where other sites reach it, if it is a relay. */
      relayAddress: Type.Optional(Type.String()),
      /** Why a setting of `sites set` has no effect. */
      problem: Type.Optional(Type.String()),
    }),
  ),
});
export type SiteStatus = Static<typeof SiteStatus>;

export const HomeStatus = Type.Object({
  /** This cluster's name at home. Like `address`, empty if the configured invitation cannot be read. */
  name: Type.String(),
  address: Type.String(),
  /** `refused`: home no longer accepts this site, for example because it was revoked. */
  state: oneOf("joining", "joined", "refused"),
  paths: Type.Array(PathSchema),
  /** What keeps this site from joining, renewing its token or mounting a path. */
  problems: Type.Array(Type.String()),
});
export type HomeStatus = Static<typeof HomeStatus>;

export const SiteMembership = Type.Object({
  sites: Type.Array(SiteStatus),
  /** Present if this cluster is a site, or has an invitation. */
  home: Type.Optional(HomeStatus),
});
export type SiteMembership = Static<typeof SiteMembership>;

type Finding = { code: string; check: string; state: "ok" | "warning" | "problem"; message: string; remedy?: string };

const refusals: Readonly<Record<SiteRefusal, string>> = {
  revoked: "it was revoked",
  replaced: "another cluster has joined under its name",
  expired: "its invitation has expired",
  used: "its invitation was already used by another cluster, or by this one before it lost its journal",
  unknown: "home does not know its invitation or its key",
};

export function describeRefusal(refusal: SiteRefusal): string {
  return refusals[refusal];
}

export function checkSiteMembership({ sites, home }: SiteMembership): Finding[] {
  return [...sites.flatMap(checkSite), ...sites.flatMap(checkRoute), ...(home === undefined ? [] : checkHome(home))];
}

function checkRoute({ name, route }: SiteStatus): Finding[] {
  if (route?.problem === undefined) return [];
  const remedy = "Repair the relay, or change the route with `headpond sites set`.";
  return [{ code: "site-route", check: `site ${name}`, state: "warning", message: route.problem, remedy }];
}

function checkSite({ name, state, refused }: SiteStatus): Finding[] {
  const check = `site ${name}`;
  if (state === "revoked") {
    const about = { code: "site-revoked", check };
    if (refused === undefined) return [{ ...about, state: "ok", message: "revoked" }];
    const remedy = "Uninstall the site, or invite it again.";
    return [{ ...about, state: "warning", message: "is revoked, and still tries to connect", remedy }];
  }
  const about = { code: "site-join", check };
  const refusal = refused ?? (state === "expired" ? "expired" : undefined);
  if (refusal === undefined) return state === "invited" ? [{ ...about, state: "ok", message: "invited" }] : [];
  const remedy = `Create a new invitation with ${backticked`headpond sites invite ${name}`}, or run ${backticked`headpond sites rm ${name}`}.`;
  return [{ ...about, state: "warning", message: `a cluster cannot join: ${describeRefusal(refusal)}`, remedy }];
}

function checkHome({ state, address, problems }: HomeStatus): Finding[] {
  const about = { code: state === "refused" ? "site-revoked" : "site-join", check: "home" };
  if (problems.length > 0) return problems.map((message) => ({ ...about, state: "problem", message }));
  if (state === "joined") return [];
  if (state === "refused") return [{ ...about, state: "problem", message: `${address} refuses this site` }];
  return [{ ...about, state: "warning", message: `has not joined ${address} yet` }];
}
