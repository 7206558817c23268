/** Names the demands of policies and aliases, so that a load can be traced back to its version. */

import type { Version } from "./versions.ts";

/** The name of a version's demands. Stored in job documents as `wish`. */
export function nameOf({ path, commit, ownedPolicy }: Pick<Version, "path" | "commit" | "ownedPolicy">): string {
  return ownedPolicy === undefined ? `${commit} ${path}` : `${commit}:${ownedPolicy} ${path}`;
}
