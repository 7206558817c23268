/**
 * A site's journaled copy of the state that its home wants. It limits home's policies to the versions that home has
 * published, and reserves the aliases in home's paths. It is empty in a cluster that is not a site.
 */

import { type HomeEntry, type HomeModel, homeStateLimits } from "../../base/models/home-state.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Line } from "./decisions.ts";
import { StoredDocuments, type StoredDocumentsParts } from "./stored-documents.ts";

const nameCharactersMax = 63;
const digestCharacters = 12;

/** The name at a site of a policy of home. */
export function mirroredName(name: string): string {
  const full = `home.${name}`;
  if (full.length <= nameCharactersMax) return full;
  const digest = digestHex("sha256", name).slice(0, digestCharacters);
  return `${full.slice(0, nameCharactersMax - digestCharacters - 1)}_${digest}`;
}

export const entryKeys = {
  paths: "paths",
  /** The paths of a cluster that has left its home. Only that cluster writes it. */
  formerPaths: "former paths",
  policy: (name: string): string => `policy ${name}`,
  model: (series: Path): string => `model ${series}`,
} as const;

export class HomeMirror {
  readonly entries: StoredDocuments<HomeEntry>;
  /** Incremented after the site has applied a change, so that policies are evaluated again. */
  revision = 0;

  constructor(parts: StoredDocumentsParts) {
    this.entries = new StoredDocuments(parts, "home/", homeStateLimits.entriesMax);
  }

  get paths(): readonly Path[] {
    return this.entries.get(entryKeys.paths)?.paths ?? [];
  }

  covers(path: Path): boolean {
    return this.paths.some((root) => isWithin(path, root));
  }

  /** Like `covers`, but also after the site has left. */
  isFromHome(path: Path): boolean {
    const former = this.entries.get(entryKeys.formerPaths)?.paths ?? [];
    return this.covers(path) || former.some((root) => isWithin(path, root));
  }

  model(series: Path): HomeModel | undefined {
    return this.entries.get(entryKeys.model(series))?.model;
  }

  /** Home decides which models its policies govern, and which version is the newest. Other lines pass unchanged. */
  restrict(line: Line): Line | undefined {
    const policy = line.governing?.rule.policy;
    if (policy?.owner !== homeOwner) return line;
    const model = this.model(line.series);
    const wanted = model?.policies.find(({ name }) => mirroredName(name) === policy.name);
    if (wanted === undefined) return undefined;
    const published = line.versions.filter(({ publishedMs }) => publishedMs !== undefined);
    const newest = published.find(({ path, commit }) => path === wanted.path && commit === wanted.commit);
    const versions = newest === undefined ? published : [...published.filter((each) => each !== newest), newest];
    return { ...line, versions };
  }
}
