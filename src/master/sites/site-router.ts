/**
 * Home's side of relaying (docs/formats/relay.md). It tells a site where to read each file, with a pass for the relay.
 * Only this leader can verify a pass, so a relay must ask, and both sites' permissions are checked again each time.
 */

import { ticketMs } from "../../base/auth/access.ts";
import { defined } from "../../base/defined.ts";
import { internet, type PriceLocation, type PriceView } from "../../base/egress/prices.ts";
import { planSiteRoutes } from "../../base/egress/site-routes.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { SiteStatus } from "../../base/status/site-membership.ts";
import { siteReportLimits } from "../../base/status/site-reports.ts";
import type { Clock } from "../../io/clock.ts";
import type { SiteRead } from "../../rpc/master/sites.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { checkTicket, newTicketKey, signTicket } from "../../rpc/tickets.ts";
import type { Terms } from "../state/term.ts";
import type { Member, SiteRegistry } from "./site-registry.ts";
import type { SiteTokens } from "./site-tokens.ts";

export type SiteRouterDependencies = {
  readonly registry: SiteRegistry;
  readonly tokens: SiteTokens;
  readonly prices: PriceView;
  readonly terms: Terms;
  readonly isAccessOn: () => boolean;
  readonly clock: Clock;
};

/** `joinedMs` distinguishes the site from a later one of the same name. */
type PassClaims = [site: string, joinedMs: number, path: Path, etag: string];
type Described = { readonly file: FileDescriptor; readonly places?: readonly FileDescriptor[] };

export class SiteRouter {
  readonly #deps: SiteRouterDependencies;
  readonly #key = newTicketKey();
  /** When each site last announced itself, or this leader first needed to know. */
  readonly #seenMs: () => Map<string, number>;

  constructor(dependencies: SiteRouterDependencies) {
    this.#deps = dependencies;
    this.#seenMs = dependencies.terms.local(() => new Map<string, number>());
  }

  async announce(announced: Member["announced"], context: RequestContext): Promise<Record<string, never>> {
    const { registry, clock } = this.#deps;
    this.#seenMs().set(registry.siteOf(context).name, clock.monotonicMs());
    await registry.noteAnnouncement(announced, context);
    return {};
  }

  /** Adds the route to the reply of `describe`, if the caller is a site. */
  withRoute<Reply extends Described>(reply: Reply, context: RequestContext): Reply & { site?: SiteRead } {
    const { tokens, isAccessOn } = this.#deps;
    const site = this.#member(isAccessOn() ? tokens.siteOf(context) : undefined);
    if (site === undefined) return reply;
    const file = [reply.file, ...(reply.places ?? [])].find(({ path }) => this.#mayRead(site, path));
    const routes = file === undefined ? new Map<string, string>() : this.#routes(file.path);
    const relay = file && this.#relayFor(site, file, this.#member(routes.get(site.name)));
    const isPassedOn = [...routes.values()].includes(site.name);
    return { ...reply, site: { place: placeOf(site), isPassedOn, ...defined({ relay }) } };
  }

  /** Throws `denied`, or `unauthenticated` if the pass is not this leader's for the calling site. */
  check(pass: string, context: RequestContext): { path: Path; etag: string; place: string } {
    const { registry, clock } = this.#deps;
    const { name: caller } = registry.siteOf(context);
    const claims = checkTicket(pass, { relay: caller }, new Map([[this.#key.id, this.#key]]), clock.wallMs());
    const [name, joinedMs, path, etag] = JSON.parse(claims) as PassClaims;
    const site = this.#member(name);
    if (site?.joinedMs === joinedMs && this.#routes(path).get(name) === caller)
      return { path, etag, place: placeOf(site) };
    throw new HeadpondError("denied", `${caller} may no longer relay this file to ${name}`);
  }

  statuses(): SiteStatus[] {
    const { registry } = this.#deps;
    const members = new Map(registry.members().map((member) => [member.name, member]));
    const plans = new Map<Path, ReadonlyMap<string, string>>();
    return registry.statuses().map((status) => {
      const site = members.get(status.name);
      const [path] = status.paths;
      if (site === undefined || path === undefined) return status;
      const via = plans.getOrInsertComputed(path, () => this.#routes(path)).get(site.name);
      const place = placeOf(site);
      const dollarsPerGb = this.#priceTo(site, members.get(via ?? ""));
      const about = { via, dollarsPerGb, relayAddress: site.settings.relay, problem: problemOf(site, via) };
      return { ...status, route: { place, ...defined(about) } };
    });
  }

  /** For plans: the relay through which a site would get a path, and the price of that last link if it is known. */
  linkTo(name: string, path: Path): { via: string | undefined; dollarsPerGb: number | undefined } {
    const site = this.#member(name);
    const via = this.#routes(path).get(name);
    return { via, dollarsPerGb: site && this.#priceTo(site, this.#member(via)) };
  }

  #priceTo(site: Member, relay: Member | undefined): number | undefined {
    return this.#deps.prices.current.price(
      relay === undefined ? this.#home() : placeOf(relay),
      placeOf(site),
      "region",
    );
  }

  #relayFor(site: Member, { path, etag }: FileDescriptor, relay: Member | undefined): SiteRead["relay"] {
    const address = relay?.settings.relay;
    const ca = relay?.announced.ca;
    if (relay === undefined || address === undefined || ca === undefined) return undefined;
    const claims = JSON.stringify([site.name, site.joinedMs, path, etag] satisfies PassClaims);
    const pass = signTicket(this.#key, { relay: relay.name }, claims, this.#deps.clock.wallMs() + ticketMs);
    return {
      name: relay.name,
      address,
      place: placeOf(relay),
      ca,
      pass,
      ...defined({ serverName: relay.announced.serverName }),
    };
  }

  /** Only sites that may read the path take part. */
  #routes(path: Path): ReadonlyMap<string, string> {
    const members = this.#deps.registry.members();
    if (!members.some((site) => this.#isRelay(site))) return new Map();
    const sites = members
      .filter((site) => this.#mayRead(site, path))
      .map((site) => {
        // A site that has never announced itself runs a release that cannot use a relay.
        const via = site.announced.place === undefined ? "home" : site.settings.via;
        return { name: site.name, place: placeOf(site), isRelay: this.#isRelay(site), via };
      });
    return planSiteRoutes(sites, this.#home(), this.#deps.prices.current);
  }

  #isRelay({ name, settings, announced }: Member): boolean {
    if (settings.relay === undefined || announced.ca === undefined) return false;
    const nowMs = this.#deps.clock.monotonicMs();
    return nowMs - this.#seenMs().getOrInsertComputed(name, () => nowMs) < siteReportLimits.silentMs;
  }

  #mayRead({ name, paths }: Member, path: Path): boolean {
    return paths.some((root) => isWithin(path, root)) && this.#deps.tokens.mayRead(name, path);
  }

  #member(name: string | undefined): Member | undefined {
    return name === undefined ? undefined : this.#deps.registry.members().find((each) => each.name === name);
  }

  #home(): PriceLocation {
    return (this.#deps.registry.region() ?? internet) as PriceLocation;
  }
}

function placeOf({ settings, announced }: Member): PriceLocation {
  return (settings.place ?? announced.place ?? internet) as PriceLocation;
}

function problemOf({ settings, announced }: Member, via: string | undefined): string | undefined {
  if (settings.relay !== undefined && announced.ca === undefined)
    return "cannot relay: it needs TLS, access control and a worker";
  if (settings.via === undefined || settings.via === (via ?? "home")) return undefined;
  if (announced.place === undefined) return "reads from home: to use a relay, it needs a worker";
  return `reads from home, because ${settings.via} is silent, does not relay, or was not invited to the same path`;
}
