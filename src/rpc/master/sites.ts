/** Methods by which a cluster becomes a site of a home cluster (docs/formats/sites.md). */

import { Count, PathSchema, type Static, Type } from "../../base/schema.ts";
import { HomeStatus, SiteMembership } from "../../base/status/site-membership.ts";
import { unary } from "../method.ts";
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

export const siteMethods = {
  sites: unary("sites", Empty, SiteMembership),
  /** Replaces the site's unused invitation, if it has one. */
  inviteSite: unary(
    "inviteSite",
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
  revokeSite: unary("revokeSite", Type.Object({ name: Word, remove: Type.Optional(Type.Boolean()) }), Empty),
  /** At a site: stores an invitation and tries it once. The leader keeps trying unless home refuses it. */
  joinHome: unary("joinHome", Type.Object({ invitation: Type.String({ maxLength: 65_536 }) }), HomeStatus),
  /** At a site: stops following home, without contacting it. Safe to repeat; `wasSite` is then false. */
  leaveHome: unary("leaveHome", Empty, Type.Object({ wasSite: Type.Boolean() })),
  /**
   * Sent to home without a token, to join and to renew. Safe to repeat. A refusal is `denied`, with a `SiteRefusal` in
   * `details.refusal`.
   */
  admitSite: unary(
    "admitSite",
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
};
