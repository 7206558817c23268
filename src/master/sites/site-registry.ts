/**
 * Home's register of sites: it invites, admits and revokes them. Each site is a setting `site/NAME`, which holds only
 * hashes of secrets. A site proves itself with a key that it chose when it joined, and gets short-lived tokens for it.
 */

import { defined } from "../../base/defined.ts";
import { parseLocation } from "../../base/egress/price-input.ts";
import { locationOfPlace } from "../../base/egress/prices.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import { isWithin, type Path, parsePath, rootPath } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import {
  describeRefusal,
  type SiteRefusal,
  type SiteStatus,
  siteNamePattern,
} from "../../base/status/site-membership.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { randomSecret } from "../../io/crypto/random-secret.ts";
import { digestHex, equalSecrets } from "../../io/hash/hash.ts";
import type { Network } from "../../io/network.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import { locationOfMount } from "../state/mount-options.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { formatInvitation, type Invitation, isPem, parseHomeAddress } from "./invitation.ts";
import { type SiteTokens, siteTokenRenewalMs } from "./site-tokens.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

const sitesMax = 1000;
const invitationMsDefault = 86_400_000;
const invitationMsMax = 30 * 86_400_000;
/** A refused site tries again more often than this. */
const refusalShownMs = 300_000;

type Site = { readonly name: string; readonly paths: readonly Path[] };

/** An operator's settings. They last until the site is removed, and have no effect while it is revoked. */
type RouteSettings = {
  readonly relay?: string | undefined;
  readonly via?: string | undefined;
  readonly place?: string | undefined;
};

export type Member = Site & {
  readonly joinedMs: number;
  readonly settings: RouteSettings;
  readonly announced: Request<"announceSite">;
};

type SiteRecord = {
  readonly name: string;
  /** Unused. */
  readonly invitation?: {
    readonly secretHash: string;
    readonly paths: readonly Path[];
    readonly createdMs: number;
    readonly expiresMs: number;
  };
  /** The cluster that used the last invitation. */
  readonly member?: {
    readonly secretHash: string;
    readonly keyHash: string;
    readonly paths: readonly Path[];
    readonly joinedMs: number;
    readonly revokedMs?: number;
    readonly announced?: Member["announced"];
  };
  /** The member before that one. */
  readonly replacedKeyHash?: string;
  readonly settings?: RouteSettings | undefined;
};

export type SiteRegistryDependencies = StoredDocumentsParts & {
  readonly tokens: SiteTokens;
  readonly leadership: Pick<Leadership, "statFresh">;
  readonly workers: Pick<WorkerRegistry, "all">;
  /** The setting `sites.address`. */
  readonly address: string | undefined;
  readonly network: Pick<Network, "tls">;
  readonly isAccessOn: () => boolean;
  readonly clock: Clock;
};

class TermState {
  readonly refused = new Map<string, { readonly refusal: SiteRefusal; readonly atMs: number }>();
}

export class SiteRegistry {
  readonly #deps: SiteRegistryDependencies;
  readonly #records: StoredDocuments<SiteRecord>;
  /** A record and its tokens change in two commands, which no other change may come between. */
  readonly #changing = new Mutex();
  readonly #state: () => TermState;

  constructor(dependencies: SiteRegistryDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    this.#records = new StoredDocuments(dependencies, "site/", sitesMax);
  }

  /** The sites that have joined and are not revoked. */
  joined(): Site[] {
    return this.#records.all().flatMap((record) => joinedSite(record) ?? []);
  }

  /** `joined`, with what their routes depend on. */
  members(): Member[] {
    return this.#records.all().flatMap(({ name, member, settings = {} }) => {
      if (member === undefined || member.revokedMs !== undefined) return [];
      return { name, paths: member.paths, joinedMs: member.joinedMs, settings, announced: member.announced ?? {} };
    });
  }

  /** What this cluster announces to its own home. */
  announcement(): Request<"announceSite"> {
    const place = this.region();
    const canRelay = place !== undefined && this.#deps.network.tls !== undefined && this.#deps.isAccessOn();
    return { ...defined({ place }), ...(canRelay && this.#requireSecured()) };
  }

  /** Journals what a site says about itself, if that has changed. A site without workers keeps its location. */
  noteAnnouncement({ place, ca, serverName }: Request<"announceSite">, context: RequestContext): Promise<void> {
    return this.#changing.run(async () => {
      const { name } = this.siteOf(context);
      const known = this.#records.get(name)?.member?.announced;
      const announced = {
        ...defined({ place: place === undefined ? known?.place : locationOfMount({ uri: "", options: { place } }) }),
        ...(ca !== undefined && isPem(ca) && defined({ ca, serverName })),
      };
      if (JSON.stringify(announced) === JSON.stringify(known ?? {})) return;
      await this.#records.change(
        name,
        (record) => record?.member && { ...record, member: { ...record.member, announced } },
      );
    });
  }

  configure({ name, relay, via, place }: Request<"configureSite">): Promise<Reply<"configureSite">> {
    return this.#changing.run(async () => {
      const record = this.#records.get(name);
      if (record === undefined)
        throw new HeadpondError("not-found", `there is no site ${JSON.stringify(name)}: see \`headpond sites\``);
      if (via !== undefined && via !== "auto" && via !== "home") this.#requireRelay(via, name);
      const settings = {
        ...record.settings,
        ...(relay !== undefined && { relay: relay === "off" ? undefined : parseHomeAddress(relay) }),
        ...(via !== undefined && { via: via === "auto" ? undefined : via }),
        ...(place !== undefined && { place: place === "auto" ? undefined : parseLocation(place) }),
      };
      await this.#records.change(name, () => ({ ...record, settings }));
      return {};
    });
  }

  #requireRelay(relay: string, site: string): void {
    if (this.#records.get(relay)?.settings?.relay === undefined) {
      throw new HeadpondError(
        "invalid",
        `no site ${relay} relays: first run ${backticked`headpond sites set ${relay} --relay HOST:PORT`}`,
      );
    }
    for (
      let at: string | undefined = relay;
      at !== undefined && at !== "home";
      at = this.#records.get(at)?.settings?.via
    ) {
      if (at === site)
        throw new HeadpondError("invalid", `${site} cannot read through ${relay}: the route would be a cycle`);
    }
  }

  /** Throws `denied` unless the caller is one of `joined`. */
  siteOf(context: RequestContext): Site {
    const name = this.#deps.isAccessOn() ? this.#deps.tokens.siteOf(context) : undefined;
    const site = name === undefined ? undefined : joinedSite(this.#records.get(name));
    if (site !== undefined) return site;
    throw new HeadpondError("denied", "only a site that has joined may call this method, with access control on");
  }

  /** Whether this is an unused invitation of this cluster. */
  hasInvited({ name, secret }: Invitation): boolean {
    return isSame(hashOf(secret), this.#records.get(name)?.invitation?.secretHash);
  }

  statuses(): SiteStatus[] {
    const { clock } = this.#deps;
    return this.#records.all().map((record) => {
      const { refusal, atMs = Number.NEGATIVE_INFINITY } = this.#state().refused.get(record.name) ?? {};
      const refused = clock.monotonicMs() - atMs < refusalShownMs ? refusal : undefined;
      return { ...statusOf(record, clock.wallMs()), ...defined({ refused }) };
    });
  }

  async invite(request: Request<"inviteSite">): Promise<Reply<"inviteSite">> {
    const { name, lifetimeMs = invitationMsDefault } = request;
    const given = request.address ?? this.#deps.address;
    const noAddress =
      "this cluster does not know the address at which sites reach its workers' data port: pass --address HOST:PORT, or set sites.address";
    const trust = this.#requireSecured(given === undefined ? [noAddress] : []);
    if (!siteNamePattern.test(name)) {
      throw new HeadpondError(
        "invalid",
        `${JSON.stringify(name)} cannot name a site: use up to 40 lower-case letters, digits and hyphens`,
      );
    }
    if (lifetimeMs <= 0 || lifetimeMs > invitationMsMax) {
      throw new HeadpondError(
        "invalid",
        `an invitation must expire within ${formatDuration(invitationMsMax)}, and not at once`,
      );
    }
    if (given === undefined) throw new HeadpondError("invalid", noAddress);
    const address = parseHomeAddress(given);
    const paths = outermost(request.paths.map(parsePath));
    const secret = randomSecret();
    if (paths.includes(rootPath)) {
      throw new HeadpondError("invalid", "a site cannot mount /: name the directories, such as --path /models /data");
    }
    for (const path of request.paths) await this.#requireDirectory(parsePath(path));
    const createdMs = this.#deps.clock.wallMs();
    const invitation = { secretHash: hashOf(secret), paths, createdMs, expiresMs: createdMs + lifetimeMs };
    await this.#changing.run(() =>
      this.#records.change(name, (record) => {
        if (joinedSite(record) === undefined || request.replace === true) return { ...record, name, invitation };
        throw new HeadpondError(
          "already-exists",
          `the site ${name} has joined already: to reinstall it or to change its paths, add --replace`,
        );
      }),
    );
    this.#state().refused.delete(name);
    const text = formatInvitation({ name, address, ...trust, secret });
    return { name, invitation: text, address, paths, expiresMs: invitation.expiresMs };
  }

  revoke({ name, remove }: Request<"revokeSite">): Promise<Reply<"revokeSite">> {
    return this.#changing.run(async () => {
      const record = this.#records.get(name);
      if (record === undefined)
        throw new HeadpondError("not-found", `there is no site ${JSON.stringify(name)}: see \`headpond sites\``);
      // Tokens first: after a failure in between, a site must not look revoked and still have access.
      await this.#deps.tokens.revoke(name);
      const { member } = record;
      const isKept = member !== undefined && remove !== true;
      await this.#records.change(name, () =>
        isKept
          ? { name, member: { revokedMs: this.#deps.clock.wallMs(), ...member }, settings: record.settings }
          : undefined,
      );
      this.#state().refused.delete(name);
      return {};
    });
  }

  admit({ name, secret, key, tokenId }: Request<"admitSite">): Promise<Reply<"admitSite">> {
    return this.#changing.run(async () => {
      const { ca } = this.#requireSecured();
      const record = this.#records.get(name);
      const secretHash = hashOf(secret);
      const keyHash = hashOf(key);
      let site = isSame(keyHash, record?.member?.keyHash) ? joinedSite(record) : undefined;
      site ??= await this.#redeem(name, record, secretHash, keyHash);
      const token = await this.#deps.tokens.issue(name, site.paths, tokenId);
      return {
        token,
        renewAfterMs: siteTokenRenewalMs,
        paths: [...site.paths],
        ca,
        ...defined({ place: this.region() }),
      };
    });
  }

  /** Sites read from the workers, so home is in the region that has most of them. */
  region(): string | undefined {
    const regions = Array.from(this.#deps.workers.all(), ({ address }) => locationOfPlace(address.place)).sort();
    const groups = [...Map.groupBy(regions, (region) => region).values()];
    return groups.sort((a, b) => b.length - a.length)[0]?.[0];
  }

  /** Throws `not-found` or `not-a-directory`, because the site could not mount the path. */
  async #requireDirectory(path: Path): Promise<void> {
    const status = await this.#deps.leadership.statFresh(path).catch((error: unknown) => {
      if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
      const remedy = /[*?[{]/.test(path)
        ? "patterns are not expanded, so name each directory or their parent"
        : "check the name, or mount it first";
      throw new HeadpondError("not-found", `cannot invite a site to ${path}, which does not exist: ${remedy}`);
    });
    if (status.kind === "directory") return;
    throw new HeadpondError("not-a-directory", `cannot invite a site to ${path}, which is a file: name its directory`);
  }

  /** Makes the holder of the key the site's only member. Throws `denied`. */
  async #redeem(name: string, record: SiteRecord | undefined, secretHash: string, keyHash: string): Promise<Site> {
    const { invitation, member, replacedKeyHash } = record ?? {};
    const joinedMs = this.#deps.clock.wallMs();
    if (isSame(keyHash, member?.keyHash)) throw this.#refuse(name, "revoked");
    if (isSame(keyHash, replacedKeyHash)) throw this.#refuse(name, "replaced");
    if (isSame(secretHash, member?.secretHash)) throw this.#refuse(name, "used");
    if (invitation === undefined || !isSame(secretHash, invitation.secretHash)) throw this.#refuse(name, "unknown");
    if (invitation.expiresMs <= joinedMs) throw this.#refuse(name, "expired");
    const { paths } = invitation;
    await this.#deps.tokens.revoke(name);
    await this.#records.change(name, () => ({
      name,
      member: { secretHash, keyHash, paths, joinedMs },
      settings: record?.settings,
      ...(member && { replacedKeyHash: member.keyHash }),
    }));
    this.#state().refused.delete(name);
    return { name, paths };
  }

  #refuse(name: string, refusal: SiteRefusal): HeadpondError {
    // A caller without any secret must not be able to raise a warning.
    if (refusal !== "unknown") this.#state().refused.set(name, { refusal, atMs: this.#deps.clock.monotonicMs() });
    return new HeadpondError("denied", `home refuses the site ${name}: ${describeRefusal(refusal)}`, {
      details: { refusal },
    });
  }

  /** Returns what a site needs to verify this cluster. Throws `unsupported` if sites could not be limited or protected. */
  #requireSecured(otherProblems: readonly string[] = []): { readonly ca: string; readonly serverName?: string } {
    const { tls } = this.#deps.network;
    const problems: string[] = [];
    if (tls === undefined) {
      problems.push(
        "a home needs TLS, or a site's token would cross the network in plain text: see docs/operations/tls.md",
      );
    }
    if (!this.#deps.isAccessOn()) {
      problems.push(
        "a home needs access control, or a site could not be limited or revoked: run `headpond access on` at home",
      );
    }
    if (tls === undefined || problems.length > 0) {
      throw new HeadpondError("unsupported", [...problems, ...otherProblems].join("; "));
    }
    const { serverName } = tls.options;
    const certificates = tls.identity().ca.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
    return { ca: `${certificates.join("\n")}\n`, ...(serverName && { serverName }) };
  }
}

function joinedSite(record: SiteRecord | undefined): Site | undefined {
  if (record?.member === undefined || record.member.revokedMs !== undefined) return undefined;
  return { name: record.name, paths: record.member.paths };
}

function statusOf({ name, invitation, member }: SiteRecord, nowMs: number): SiteStatus {
  const about = { name, ...(invitation && { invitationExpiresMs: invitation.expiresMs }) };
  if (member !== undefined && member.revokedMs === undefined) {
    return { ...about, state: "joined", paths: [...member.paths], sinceMs: member.joinedMs };
  }
  if (invitation === undefined) {
    return { ...about, state: "revoked", paths: [...(member?.paths ?? [])], sinceMs: member?.revokedMs ?? 0 };
  }
  const state = invitation.expiresMs <= nowMs ? "expired" : "invited";
  return { ...about, state, paths: [...invitation.paths], sinceMs: invitation.createdMs };
}

/** Drops the paths that lie within others, which would be mounted twice. */
function outermost(paths: readonly Path[]): Path[] {
  return [...new Set(paths)]
    .filter((path) => !paths.some((other) => other !== path && isWithin(path, other)))
    .toSorted();
}

function hashOf(secret: string): string {
  return digestHex("sha256", secret);
}

function isSame(hash: string, stored: string | undefined): boolean {
  return stored !== undefined && equalSecrets(hash, stored);
}
