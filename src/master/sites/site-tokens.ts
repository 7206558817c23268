/**
 * A site's access at home: ordinary tokens of the user `site:NAME`, and read grants. So the usual rules enforce its
 * paths, and the usual revocation ends its open connections and transfers.
 */

import { siteUserPrefix as userPrefix } from "../../base/auth/audiences.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { randomId, randomSecret } from "../../io/crypto/random-secret.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { ChangeAccess } from "../../namespace/command.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access, Requester } from "../auth/access.ts";
import type { Proposer } from "../state/proposer.ts";

const siteTokenMsMax = 7 * 86_400_000;
export const siteTokenRenewalMs = 86_400_000;
/** Valid tokens of one site. It has more than two only if copies of it run, or replies were lost. */
const tokensMax = 8;

export type SiteTokensDependencies = {
  readonly access: () => Pick<Access, "storedPolicy" | "refresh" | "requesterOf">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly clock: Clock;
};

export class SiteTokens {
  readonly #deps: SiteTokensDependencies;

  constructor(dependencies: SiteTokensDependencies) {
    this.#deps = dependencies;
  }

  /**
   * Returns a new token. If `keptId` is the site's latest, it alone stays valid beside that. Otherwise another cluster
   * with the same key may be using a later one, and must not be locked out.
   */
  async issue(site: string, paths: readonly Path[], keptId: string | undefined): Promise<string> {
    const name = userPrefix + site;
    const id = `site-${randomId()}`;
    const secret = randomSecret();
    // The scope keeps grants to `everyone` from widening the site's access.
    const within = paths.map((path) => ({ right: "read", path }) as const);
    const expiresMs = this.#deps.clock.wallMs() + siteTokenMsMax;
    const { ids, grants } = this.#ownedBy(name);
    const others = ids.filter((each) => each !== keptId);
    await this.#change({
      removeCredentials: ids.at(-1) === keptId ? others : others.slice(0, 2 - tokensMax),
      addCredentials: [{ id, name, groups: [], hash: digestHex("sha256", secret), within, expiresMs, madeBy: "sites" }],
      revoke: grants.filter(({ path }) => !paths.includes(path)),
      grant: within.map((limit) => ({ to: name, ...limit })),
    });
    return `hp_${id}_${secret}`;
  }

  async revoke(site: string): Promise<void> {
    const { ids, grants } = this.#ownedBy(userPrefix + site);
    if (ids.length + grants.length > 0) await this.#change({ removeCredentials: ids, revoke: grants });
  }

  /** The site whose token the caller presents, if any. Throws `unauthenticated` if the token is not valid. */
  siteOf(context: RequestContext): string | undefined {
    return siteOfRequester(this.#deps.access().requesterOf(context));
  }

  /** False also if an operator has removed the site's grant by hand. */
  mayRead(site: string, path: Path): boolean {
    const grants = this.#deps.access().storedPolicy.index.grantsTo([userPrefix + site]);
    return grants.some((grant) => isWithin(path, grant.path));
  }

  /** The oldest token first. */
  #ownedBy(user: string): { readonly ids: string[]; readonly grants: { to: string; path: Path }[] } {
    const { index } = this.#deps.access().storedPolicy;
    return {
      ids: [...index.credentialsOf(user)]
        .toSorted((a, b) => (a.expiresMs ?? 0) - (b.expiresMs ?? 0))
        .map(({ id }) => id),
      grants: index.grantsTo([user]).map(({ to, path }) => ({ to, path })),
    };
  }

  async #change(change: Omit<ChangeAccess, "kind" | "timeMs">): Promise<void> {
    const { proposer, access } = this.#deps;
    await proposer.propose({ kind: "change-access", ...change, timeMs: proposer.nowMs() });
    await access().refresh();
  }
}

export function tokenIdOf(token: string): string | undefined {
  return /^hp_([^_]+)_/.exec(token)?.[1];
}

export function siteOfRequester({ caller, source }: Requester): string | undefined {
  const isSite = source.credentialId !== undefined && caller.name.startsWith(userPrefix);
  return isSite ? caller.name.slice(userPrefix.length) : undefined;
}
