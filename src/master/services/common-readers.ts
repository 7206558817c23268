/** Decides whether the users of other models may read one given model. Administrators of `/` are not counted as users. */

import { contains, granteesOf } from "../../base/auth/access.ts";
import { teamOfGrantee } from "../../base/auth/quotas.ts";
import { isWithin, type Path, rootPath } from "../../base/path.ts";
import type { StoredGrant } from "../../namespace/access-rows.ts";
import type { Policy } from "../../namespace/policy.ts";

export class CommonReaders {
  readonly #path: Path;
  readonly #policy: Policy;
  readonly #isTrusted: boolean;
  /** Of the model and of its versions. */
  readonly #teams: ReadonlySet<string>;
  /** The paths of their grants. */
  readonly #granted: readonly Path[];

  /** `isTrusted`: its mount is, so links lead to it whatever the grants. */
  constructor(path: Path, policy: Policy, isTrusted: boolean) {
    this.#isTrusted = isTrusted;
    this.#path = path;
    this.#policy = policy;
    const grants = policy.index.grantsByPath.near(path);
    this.#teams = new Set(grants.flatMap((grant) => this.#teamsOf(grant)));
    this.#granted = [...new Set(grants.map((grant) => grant.path))];
  }

  /** `unknown`: it depends on the members of a group, or on whether a user of both, such as the host, combines them. */
  with(other: Path): "some" | "none" | "unknown" {
    const { isOn, index } = this.#policy;
    if (!isOn || isWithin(this.#path, other) || this.#teams.has("everyone")) return "some";
    // A grant that covers both paths says nothing about whose model the other one is.
    const above = index.grantsByPath.above(other);
    const own = above.filter(({ path }) => !isWithin(this.#path, path));
    // A model that is granted to nobody in particular is the host's.
    if (own.length === 0 || this.#granted.every((path) => isWithin(other, path))) return "some";
    const teams = [...own, ...index.grantsByPath.within(other)].flatMap((grant) => this.#teamsOf(grant));
    if (teams.some((team) => team === "everyone" || (team !== anyGroup && this.#teams.has(team)))) return "some";
    const mayServeBoth = above.some(
      (grant) => !own.includes(grant) && contains(grant.right, "load") && this.#teamsOf(grant).length > 0,
    );
    const hasGroup = teams.includes(anyGroup) || this.#teams.has(anyGroup);
    return hasGroup || mayServeBoth || this.#isTrusted ? "unknown" : "none";
  }

  /** The grantee, its team, and the groups of its tokens. */
  #teamsOf({ to, spelled = to, right, path }: StoredGrant): string[] {
    if (path === rootPath && contains(right, "admin")) return [];
    if (to === "everyone") return [to];
    const tokens = spelled.startsWith("group:") ? [] : [...this.#policy.index.credentialsOf(to)];
    const groups = tokens.flatMap(granteesOf).filter((name) => name !== "everyone");
    return [spelled, teamOfGrantee(spelled, []) ?? anyGroup, ...groups];
  }
}

/** No grantee or team begins with a space. */
const anyGroup = " group";
