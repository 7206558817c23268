/**
 * Finds the version directory that a revision means, without reading the model's other versions where possible.
 * Aliases come first (services/alias-middleware.ts).
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError, ignoring } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { isVersionPath } from "../../base/models/model-roots.ts";
import { commitPattern } from "../../base/models/name.ts";
import {
  isOrderedName,
  isVersionName,
  mainAttribute,
  positionOfVersion,
  schemeOf,
  versionOrder,
} from "../../base/models/version-names.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { isTagsDirectory } from "../../base/repository-mounts.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type DirectoryIndex, markerFiles, newestVersions } from "./directory-index.ts";
import type { Manifests } from "./manifests.ts";
import { shortSeriesMax } from "./model-finder.ts";

const commitsRememberedMax = 10_000;

export type VersionDirectoriesDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "statFresh" | "mountOf" | "beforeList">;
  readonly servedAsMain: (model: Path) => Path | undefined;
  readonly isRejected: (model: Path, version: Path) => boolean;
  readonly manifests: Pick<Manifests, "isUploading" | "whyUnusable">;
  readonly hubRoot: Path | undefined;
  readonly directories: DirectoryIndex;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
};

export class VersionDirectories {
  readonly #deps: VersionDirectoriesDependencies;
  /** Where each commit of a model was last found. A Hub client names the commit for each file. */
  readonly #found = new BoundedMap<string, string>({ entriesMax: commitsRememberedMax });

  constructor(dependencies: VersionDirectoriesDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `not-found` if `headpond publish` has not finished the version, or it no longer matches its manifest. */
  async requirePublished(version: Path, signal: AbortSignal): Promise<void> {
    const reason = await this.#deps.manifests.whyUnusable(version, signal);
    if (reason !== undefined) throw new HeadpondError("not-found", `${version} is not published: ${reason}`);
  }

  /** Call before `main`, for an answer that is as fresh as the mount's sync policy requires. */
  async refreshTags(model: Path, signal: AbortSignal): Promise<void> {
    const { leadership, servedAsMain } = this.#deps;
    const mount = leadership.mountOf(model);
    if (mount !== undefined && isTagsDirectory(model, mount) && servedAsMain(model) === undefined)
      await leadership.beforeList(model, mount, signal);
  }

  /**
   * The version directory that `main` means: the one that a policy has rolled out under that name, or else the one that
   * `headpond publish` has recorded. If that is removed, rejected or among `without`, it is the newest of those before it.
   * Of a registry's tags it is the newest, if they have one order.
   */
  async main(model: Path, without: readonly Path[] = []): Promise<Path | undefined> {
    const { leadership, directories, slices, servedAsMain, isRejected } = this.#deps;
    const { namespace } = leadership;
    const served = servedAsMain(model);
    if (served !== undefined) return served === model ? undefined : served;
    if (isTagsDirectory(model, leadership.mountOf(model))) {
      const [tags, ...others] = [...(await directories.of(model)).versions.values()].filter(({ length }) => length > 0);
      const isUsable = (version: Path): boolean => !without.includes(version) && !isRejected(model, version);
      const newest = tags?.findLast((tag) => isUsable(joinPath(model, tag)));
      return newest === undefined || others.length > 0 ? undefined : joinPath(model, newest);
    }
    const recorded = namespace.find(model)?.attributes[mainAttribute];
    if (recorded === undefined || !isVersionName(recorded)) return undefined;
    const isComplete = (version: Path): boolean =>
      (namespace.find(version)?.childCount ?? 0) > 0 &&
      !this.#deps.manifests.isUploading(version) &&
      !without.includes(version) &&
      !isRejected(model, version);
    if (isComplete(joinPath(model, recorded))) return joinPath(model, recorded);
    const names = (await directories.of(model)).versions.get(schemeOf(recorded)) ?? [];
    for (const name of names.slice(0, positionOfVersion(names, recorded)).reverse()) {
      if ((versionOrder(name, recorded) ?? 0) < 0 && isComplete(joinPath(model, name))) return joinPath(model, name);
      await slices.pauseIfDue();
    }
    return undefined;
  }

  /** The version directory that has this name or has had this commit, and what the revision is called in it. */
  async ofRevision(
    model: Path,
    revision: string,
  ): Promise<{ readonly path: Path; readonly revision: string } | undefined> {
    const { leadership } = this.#deps;
    if (commitPattern.test(revision)) {
      if (this.#commitsOf(model).includes(revision)) return undefined;
      const path = (await this.byCommit(model, revision)).get(revision);
      return path && { path, revision };
    }
    if (revision.includes("/") || !isOrderedName(revision)) return undefined;
    const path = joinPath(model, revision);
    if (!isVersionPath(path, this.#deps.hubRoot)) return undefined;
    if ((await leadership.statFresh(model)).kind !== "directory") return undefined;
    const status = await leadership.statFresh(path).catch(ignoring("not-found"));
    return status?.kind === "directory" ? { path, revision: "main" } : undefined;
  }

  /**
   * The retained commits of the model's version directories that begin with `prefix`. The search starts at the newest
   * versions, and ends at the first match of a whole commit.
   */
  async byCommit(model: Path, prefix: string): Promise<ReadonlyMap<string, Path>> {
    const { directories, slices } = this.#deps;
    const listing = await directories.of(model);
    const key = `${prefix} ${model}`;
    const last = this.#found.get(key);
    function* candidates(): Generator<string> {
      yield* newestVersions(listing, shortSeriesMax).reverse();
      if (listing.versionCount <= shortSeriesMax) return;
      if (last !== undefined) yield last;
      yield* newestVersions(listing, listing.versionCount).reverse();
    }
    const found = new Map<string, Path>();
    for (const name of candidates()) {
      const path = joinPath(model, name);
      for (const commit of this.#commitsOf(path)) {
        if (commit.startsWith(prefix) && !found.has(commit) && !this.#deps.manifests.isUploading(path))
          found.set(commit, path);
      }
      if (found.has(prefix)) {
        this.#found.set(key, name);
        break;
      }
      await slices.pauseIfDue();
    }
    return found;
  }

  /**
   * Enough entries of a model's directory to name its next version: the newest versions, the neighbours of the version
   * `near`, and a weight file if there is one. Undefined if the directory is small enough to list whole.
   */
  async recentEntries(model: Path, near: string): Promise<FileStatus[] | undefined> {
    const { leadership, directories } = this.#deps;
    const listing = await directories.of(model);
    if (listing.versionCount <= shortSeriesMax) return undefined;
    const alike = isVersionName(near) ? (listing.versions.get(schemeOf(near)) ?? []) : [];
    const at = positionOfVersion(alike, near);
    const neighbours = alike.slice(Math.max(0, at - 1), at + 1);
    const names = new Set([...newestVersions(listing, shortSeriesMax), ...neighbours, ...markerFiles(listing)]);
    return [...names].sort(compareCodePoints).flatMap((name) => leadership.namespace.find(joinPath(model, name)) ?? []);
  }

  #commitsOf(directory: Path): string[] {
    const { namespace } = this.#deps.leadership;
    const status = namespace.find(directory);
    return status === undefined ? [] : namespace.revisions(status.inodeId).map(({ commit }) => commit);
  }
}
