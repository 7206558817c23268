/** Methods by which a cluster becomes a site of a home cluster (docs/formats/sites.md). */

import { FileDescriptor } from "../../base/file.ts";
import { Count, PathSchema, type Static, Type } from "../../base/schema.ts";
import { HomeStatus, SiteMembership } from "../../base/status/site-membership.ts";
import { notOverHttp, unary } from "../method.ts";
import { Empty, PathText } from "./fields.ts";

const sitePathsMax = 64;
const Word = Type.String({ minLength: 1, maxLength: 128 });

const SiteInvitation = Type.Object({
  name: Type.String(),
  /** A secret, which home cannot show again. */
  invitation: Type.String(),
  address: Type.String(),
  paths: Type.Array(PathSchema),
  expiresMs: Count,
});
export type SiteInvitation = Static<typeof SiteInvitation>;

export const passCharactersMax = 12_000;
const PassRequest = Type.Object({ pass: Type.String({ maxLength: passCharactersMax }) });
const Text = Type.String({ maxLength: 300 });

/** The site from which another one reads a file. */
const SiteRelay = Type.Object({
  name: Type.String(),
  address: Type.String(),
  place: Type.String(),
  /** Its CAs, as PEM. */
  ca: Type.String(),
  /** Valid for this file, this site and this relay, and nowhere else. */
  pass: Type.String(),
  serverName: Type.Optional(Type.String()),
});
export type SiteRelay = Static<typeof SiteRelay>;

/** Where home takes a site to be, and its route for a file. */
export const SiteRead = Type.Object({
  place: Type.String(),
  relay: Type.Optional(SiteRelay),
  /** Other sites read the file from this one. */
  isPassedOn: Type.Optional(Type.Boolean()),
});
export type SiteRead = Static<typeof SiteRead>;

/** The relay's own version of the file that a pass names, and the location of the site that holds the pass. */
const AdmittedPass = Type.Object({ file: FileDescriptor, place: Type.String() });
export type AdmittedPass = Static<typeof AdmittedPass>;

export const siteMethods = {
  sites: unary("The sites that were invited, and their states. At a site: its home.", Empty, SiteMembership),
  /** Replaces the site's unused invitation, if it has one. */
  inviteSite: unary(
    "Creates a one-time invitation for a site.",
    Type.Object({
      name: Word,
      paths: Type.Array(PathText, { minItems: 1, maxItems: sitePathsMax }),
      /** `host:port`. Default: the setting `sites.address`. */
      address: Type.Optional(Type.String({ maxLength: 300 })),
      lifetimeMs: Type.Optional(Count),
      /** Allows the name of a site that has joined. It keeps its access until the invitation is used. */
      replace: Type.Optional(Type.Boolean()),
    }),
    SiteInvitation,
  ),
  /** `remove` also deletes the site's record. */
  revokeSite: unary(
    "Ends a site's access, and optionally removes it from the list.",
    Type.Object({ name: Word, remove: Type.Optional(Type.Boolean()) }),
    Empty,
  ),
  /** At a site: stores an invitation and tries it once. The leader keeps trying unless home refuses it. */
  joinHome: unary(
    "Makes this cluster a site of the home that created an invitation.",
    Type.Object({ invitation: Type.String({ maxLength: 65_536 }) }),
    HomeStatus,
  ),
  /** At a site: stops following home, without contacting it. Safe to repeat; `wasSite` is then false. */
  leaveHome: unary(
    "Stops this cluster being a site. Its mounts, cached models and aliases stay.",
    Empty,
    Type.Object({ wasSite: Type.Boolean() }),
  ),
  /**
   * Sent to home without a token, to join and to renew. Safe to repeat. A refusal is `denied`, with a `SiteRefusal` in
   * `details.refusal`.
   */
  admitSite: unary(
    notOverHttp,
    Type.Object({
      name: Word,
      /** The invitation's secret. */
      secret: Word,
      /** Chosen by the site. The first key that comes with the secret identifies the site from then on. */
      key: Type.String({ minLength: 32, maxLength: 128 }),
      /** The token that the site's workers have, which stays valid beside the new one. */
      tokenId: Type.Optional(Word),
    }),
    Type.Object({
      token: Word,
      renewAfterMs: Count,
      paths: Type.Array(PathSchema, { maxItems: sitePathsMax }),
      /** Home's current CAs, as PEM. */
      ca: Type.String(),
      /** Home's region, from which the site's traffic is priced. */
      place: Type.Optional(Type.String()),
    }),
  ),
  /** Changes the given settings of a site. */
  configureSite: unary(
    "Makes a site a relay, or sets its route or location.",
    Type.Object({
      name: Word,
      /** The `host:port` at which other sites reach its workers, or `off`. */
      relay: Type.Optional(Text),
      /** A site that relays, `home` or `auto`. */
      via: Type.Optional(Word),
      /** A region, or `auto` for the one that the site announces. */
      place: Type.Optional(Text),
    }),
    Empty,
  ),
  /** Sent to home every few seconds. `ca` is present if the site could relay. */
  announceSite: unary(
    notOverHttp,
    Type.Object({
      place: Type.Optional(Text),
      ca: Type.Optional(Type.String({ maxLength: 16_384 })),
      serverName: Type.Optional(Text),
    }),
    Empty,
  ),
  /** Sent to home by a relay. Fails unless both sites may read the file now. */
  checkRelayPass: unary(
    notOverHttp,
    PassRequest,
    Type.Object({ path: PathSchema, etag: Type.String(), place: Type.String() }),
  ),
  /** Sent by a relay's worker to its leader, which asks home. */
  admitRelayPass: unary(notOverHttp, PassRequest, AdmittedPass),
};
