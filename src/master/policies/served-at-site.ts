/** At a site: finds the version directories whose files must stay listed, because a name that home drives serves them. */

import { isWithin, type Path } from "../../base/path.ts";
import { isDrivenByHome } from "../rollout/site-names.ts";
import type { AliasStore } from "./alias-store.ts";
import type { HomeMirror } from "./home-mirror.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { VersionStore } from "./version-store.ts";

type Stores = {
  readonly mirror: Pick<HomeMirror, "covers" | "model">;
  readonly aliases: Pick<AliasStore, "near">;
  readonly policies: Pick<PolicyStore, "rules">;
  readonly versions: Pick<VersionStore, "find">;
};

/** Those at, above or below a path. New content of such a directory is let in once home's policy has accepted it. */
export function servedNear(path: Path, { mirror, aliases, policies, versions }: Stores): Path[] {
  if (!mirror.covers(path)) return [];
  return [...Map.groupBy(aliases.near(path), ({ target }) => target.path)].flatMap(([served, names]) => {
    if (!isWithin(served, path) && !isWithin(path, served)) return [];
    const name = names.find(({ isFromHome }) => isFromHome === true)?.path;
    const series = name?.slice(0, name.lastIndexOf("@")) as Path | undefined;
    if (series === undefined || series === served || !isDrivenByHome(served, policies.rules.above(served))) return [];
    const accepted = mirror.model(series)?.policies.find((each) => each.path === served);
    return accepted !== undefined && versions.find(series, served, accepted.commit) === undefined ? [] : served;
  });
}
