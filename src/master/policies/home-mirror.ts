/**
 * A site's journaled copy of the state that its home wants. It limits home's policies to the versions that home has
 * published, and reserves the aliases in home's paths. It applies only to paths that a mount of home really serves, and
 * is empty in a cluster that is not a site.
 */

import type { MountInfo } from "../../base/file.ts";
import { type HomeEntry, type HomeModel, homeStateLimits } from "../../base/models/home-state.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { isClusterUri, parseClusterUri } from "../../under-store/cluster/uri.ts";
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
  /** Only a site that is cut off writes it. Home's next reply removes it, like any entry that home lacks. */
  lastReply: "last reply",
  policy: (name: string): string => `policy ${name}`,
  model: (series: Path): string => `model ${series}`,
} as const;

export type HomeMirrorParts = StoredDocumentsParts & {
  readonly namespace: Pick<Namespace, "mountOf">;
  /** If it is unknown, any cluster that is mounted under its own path counts as home. */
  readonly homeAddress?: () => string | undefined;
};

export class HomeMirror {
  readonly #parts: HomeMirrorParts;
  readonly entries: StoredDocuments<HomeEntry>;
  /** Incremented after the site has applied a change, so that policies are evaluated again. */
  revision = 0;

  constructor(parts: HomeMirrorParts) {
    this.#parts = parts;
    this.entries = new StoredDocuments(parts, "home/", homeStateLimits.entriesMax);
  }

  /** The paths that the site was invited to. */
  get paths(): readonly Path[] {
    return this.entries.get(entryKeys.paths)?.paths ?? [];
  }

  /** Whether the site was invited to the path, and reads it from home. */
  covers(path: Path): boolean {
    if (!this.paths.some((root) => isWithin(path, root))) return false;
    const mount = this.#parts.namespace.mountOf(path);
    return mount !== undefined && this.#isOfHome(mount);
  }

  /** Whether the path shows a store of this site, as opposed to another cluster or nothing. */
  isOwnStore(path: Path): boolean {
    const mount = this.#parts.namespace.mountOf(path);
    return mount !== undefined && !isClusterUri(mount.uri);
  }

  /** Like `covers`, but also after the site has left. */
  isFromHome(path: Path): boolean {
    const former = this.entries.get(entryKeys.formerPaths)?.paths ?? [];
    return this.covers(path) || former.some((root) => isWithin(path, root));
  }

  model(series: Path): HomeModel | undefined {
    return this.covers(series) ? this.entries.get(entryKeys.model(series))?.model : undefined;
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

  #isOfHome({ path, uri }: MountInfo): boolean {
    if (!isClusterUri(uri)) return false;
    const { masters, directory } = parseClusterUri(uri);
    const address = this.#parts.homeAddress?.();
    return directory === path && (address === undefined || masters.join() === address);
  }
}
