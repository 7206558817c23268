/**
 * A site's journaled copy of the state that its home wants. It reserves the aliases in home's paths. It applies
 * only to paths that a mount of home really serves, and is empty in a cluster that is not a site.
 */

import type { MountInfo } from "../../base/file.ts";
import { type HomeEntry, type HomeModel, homeStateLimits } from "../../base/models/home-state.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { PathMap } from "../../base/path-index.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { isClusterUri, parseClusterUri } from "../../under-store/cluster/uri.ts";
import { type FollowedDocumentsParts, StoredDocuments } from "./stored-documents.ts";

export const entryKeys = {
  paths: "paths",
  /** The paths of a cluster that has left its home. Only that cluster writes it. */
  formerPaths: "former paths",
  /** Only a site that is cut off writes it. Home's next reply removes it, like any entry that home lacks. */
  lastReply: "last reply",
  policy: (name: string): string => `policy ${name}`,
  model: (series: Path): string => `model ${series}`,
} as const;

export type HomeMirrorParts = FollowedDocumentsParts & {
  readonly namespace: Pick<Namespace, "mountOf">;
  /** If it is unknown, any cluster that is mounted under its own path counts as home. */
  readonly homeAddress?: () => string | undefined;
};

type EntryListener = (before: HomeEntry | undefined, after: HomeEntry | undefined) => void;

export class HomeMirror {
  readonly #parts: HomeMirrorParts;
  readonly entries: StoredDocuments<HomeEntry>;
  readonly #models = new PathMap<HomeModel>();
  readonly #listeners: EntryListener[] = [];
  /** The last URI that was parsed. */
  #home: ({ readonly uri: string } & ReturnType<typeof parseClusterUri>) | undefined;
  /** Brings the index up to date, and calls the listeners. */
  readonly refresh: () => void;

  constructor(parts: HomeMirrorParts) {
    this.#parts = parts;
    this.entries = new StoredDocuments(parts, "home/", homeStateLimits.entriesMax);
    this.refresh = this.entries.follow(parts.changedSettings, (before, after) => {
      const path = (after ?? before)?.model?.path;
      if (path !== undefined) this.#models.set(path, after?.model);
      for (const listener of this.#listeners) listener(before, after);
    });
  }

  onChange(listener: EntryListener): void {
    this.#listeners.push(listener);
  }

  /** Home's models at, above and below a path. */
  modelsNear(path: Path): HomeModel[] {
    this.refresh();
    return this.#models.paths.near(path).flatMap((each) => this.#models.get(each) ?? []);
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

  #isOfHome({ path, uri }: MountInfo): boolean {
    if (!isClusterUri(uri)) return false;
    if (this.#home?.uri !== uri) this.#home = { uri, ...parseClusterUri(uri) };
    const { masters, directory } = this.#home;
    const address = this.#parts.homeAddress?.();
    return directory === path && (address === undefined || masters.join() === address);
  }
}
