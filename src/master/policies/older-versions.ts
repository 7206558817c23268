/** Pages through the versions that policies no longer visit, for `models versions`. */

import { compareText } from "../../base/compare.ts";
import { compareVersionNames, positionOfVersion } from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path, parentPath } from "../../base/path.ts";
import type { LongSeries } from "./policy-versions.ts";

/** At most `limit` paths that follow `after`: by model, and each model's newest first. */
export function olderVersions(
  all: readonly LongSeries[],
  after: Path | undefined,
  limit: number,
): { readonly paths: readonly Path[]; readonly hasMore: boolean } {
  const paths: Path[] = [];
  const first = (after && parentPath(after)) ?? "";
  for (const { series, listing, visited } of all.toSorted((a, b) => compareText(a.series, b.series))) {
    if (series < first) continue;
    const schemes = [...listing.versions.values()].filter((names) => names.length > 0);
    for (const names of schemes.sort(([a = ""], [b = ""]) => compareVersionNames(b, a))) {
      const end = after !== undefined && series === first ? positionOfVersion(names, baseName(after)) : names.length;
      for (let i = end - 1; i >= 0; i--) {
        const name = names[i] as string;
        if (visited.has(name)) continue;
        if (paths.length >= limit) return { paths, hasMore: true };
        paths.push(joinPath(series, name));
      }
    }
  }
  return { paths, hasMore: false };
}
