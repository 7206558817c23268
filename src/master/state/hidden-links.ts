/**
 * Finds the symbolic links of `file://` stores that a scoped token may not follow. A token that can write where a link is
 * could have made it, so it follows the link only within its own scope. The same holds for the tokens that it has created,
 * and for a site, whose grant hides no link from the users at home.
 */

import { contains, granteesOf, reachOf } from "../../base/auth/access.ts";
import { hasInScope, isSiteUser, type ScopedToken } from "../../base/auth/audiences.ts";
import type { Path } from "../../base/path.ts";
import type { StoredCredential } from "../../namespace/access-rows.ts";
import type { Policy } from "../../namespace/policy.ts";
import { notedAbove } from "./link-notes.ts";

/** Of the noted links, for a token and its ancestors. Undefined if none of them is a site's, or has a scope in which it could write. */
export function hiddenLinksOf(
  lineage: readonly StoredCredential[],
  { index }: Policy,
  nowMs: number,
): Path[] | undefined {
  const writing = lineage.filter(
    ({ name, within }) => isSiteUser(name) || within?.some(({ right }) => contains(right, "write")),
  );
  if (writing.length === 0) return undefined;
  // That the token's owner may read the target follows from the rule for grants.
  const mayRead = (token: ScopedToken, target: Path): boolean =>
    hasInScope(token, target) || index.audiences.of(target, nowMs).has("readers", "everyone");
  const hidden = writing.flatMap((token) =>
    reachOf({ ...token, isPart: false }, isSiteUser(token.name) ? "read" : "write", index.grantsTo(granteesOf(token)))
      .flatMap((path) => [...notedAbove(index.links, path), ...index.links.within(path)])
      .filter(
        ({ targets, uncheckedSinceMs = Number.POSITIVE_INFINITY }) =>
          uncheckedSinceMs <= token.madeMs || !targets.some((target) => mayRead(token, target)),
      ),
  );
  return [...new Set(hidden.map(({ path }) => path))];
}
