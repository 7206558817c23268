/** Decides whether the users of other models may read one given model. Administrators of `/` are not counted as users. */

import { contains, granteesOf } from "../../base/auth/access.ts";
import { teamOfGrantee } from "../../base/auth/quotas.ts";
import { isWithin, type Path, rootPath } from "../../base/path.ts";
import type { StoredGrant } from "../../namespace/access-rows.ts";
import type { Policy } from "../../namespace/policy.ts";

export class CommonReaders {
  readonly #path: Path;
  readonly #policy: Policy;
  /** Of the model and of its versions. */
  readonly #teams: ReadonlySet<string>;

  constructor(path: Path, policy: Policy) {
    this.#path = path;
    this.#policy = policy;
    this.#teams = new Set(policy.index.grantsByPath.near(path).flatMap((grant) => this.#teamsOf(grant)));
  }

  /** `unknown`: it depends on the members of a group, which only an issuer knows. */
  with(other: Path): "some" | "none" | "unknown" {
    const { isOn, index } = this.#policy;
    if (!isOn || isWithin(this.#path, other) || this.#teams.has("everyone")) return "some";
    // A grant that covers both paths says nothing about whose model the other one is.
    const own = index.grantsByPath.above(other).filter(({ path }) => !isWithin(this.#path, path));
    if (own.length === 0) return "some";
    const teams = [...own, ...index.grantsByPath.within(other)].flatMap((grant) => this.#teamsOf(grant));
    if (teams.some((team) => team === "everyone" || (team !== anyGroup && this.#teams.has(team)))) return "some";
    return teams.includes(anyGroup) || this.#teams.has(anyGroup) ? "unknown" : "none";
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
