/**
 * Identifies the content ids in a list of files. A commit does not: equal bytes keep their commit when their files are
 * merged with others, separated from them, uploaded again or mounted again. A kept list is valid while this is the same.
 */

import { digestHex } from "./hash.ts";

export function idsDigest(ids: readonly string[]): string {
  return digestHex("sha1", ids.toSorted().join());
}
