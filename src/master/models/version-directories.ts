/**
 * Finds the version directory that a revision means, without reading the model's other versions where possible.
 * Aliases come first (services/alias-middleware.ts).
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareCodePoints } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { ignoring, isHeadpondError, messageOf } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { type Inspection } from "../../base/models/inspection.ts";
import { belongsToModel, isModelWeights, manifestName } from "../../base/models/model-files.ts";
import { isVersionPath } from "../../base/models/model-roots.ts";
import { type Revision } from "../../base/models/model-status.ts";
import { commitPattern } from "../../base/models/name.ts";
import { missingFile } from "../../base/models/uploads.ts";
import {
  compareVersionNames,
  isOrderedName,
  isVersionName,
  mainAttribute,
  positionOfVersion,
  schemeOf,
  versionOrder,
} from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import { isTagsDirectory } from "../../base/repository-mounts.ts";
import { isUnusableVersion } from "../../under-store/under-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type DirectoryIndex, markerFiles, newestVersions } from "./directory-index.ts";
import { commitsOf, type EarlierCommits } from "./earlier-commits.ts";
import type { Manifests } from "./manifests.ts";
import { shortSeriesMax } from "./model-finder.ts";
import { type TreeFiles } from "./tree-files.ts";

/** Tags that `main` passes over. */
const passedMax = 8;
const placeholderBytesMax = 1024;
const commitsRememberedMax = 10_000;

export type VersionDirectoriesDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "statFresh" | "mountOf" | "beforeList">;
  readonly servedAsMain: (model: Path) => Path | undefined;
  readonly isRejected: (model: Path, version: ModelVersion) => boolean;
  /** The versions that policies have found complete, and that `main` may move to, in the order of their checks. */
  readonly checkedForMain: (model: Path) => readonly ModelVersion[];
  /** In a restored cluster that lets `main` move: whether the record of an upload at this time may be lost. */
  readonly isLostInRestore: (model: Path) => ((wallMs: number) => boolean) | undefined;
  readonly earlier: Pick<EarlierCommits, "contentsOf">;
  readonly files: Pick<TreeFiles, "known">;
  readonly inspection: Pick<Inspection, "defectOf">;
  readonly manifests: Pick<Manifests, "isUploading">;
  readonly hubRoot: Path | undefined;
  readonly directories: DirectoryIndex;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
};

export class VersionDirectories {
  readonly #deps: VersionDirectoriesDependencies;
  /** Where each commit of a model was last found. A Hub client names the commit for each file. */
  readonly #found = new BoundedMap<string, Path>({
    entriesMax: commitsRememberedMax,
    isObsolete: (_, path) => this.#deps.leadership.namespace.find(path) === undefined,
  });

  constructor(dependencies: VersionDirectoriesDependencies) {
    this.#deps = dependencies;
  }

  /**
   * Lists the version that `main` means, as fresh as the mount's sync policy requires. It passes over tags that their
   * registry refuses or that have no whole model, and says so in `warning`. Undefined if `main` is no version directory.
   */
  async listMain<Listed extends Revision>(
    model: Path,
    list: (version: Path) => Promise<Listed>,
    signal: AbortSignal,
  ): Promise<Listed | undefined> {
    const { leadership } = this.#deps;
    const mount = leadership.mountOf(model);
    const hasTags = mount !== undefined && isTagsDirectory(model, mount);
    if (hasTags) await leadership.beforeList(model, mount, signal);
    const passed = new Map<Path, string>();
    const next = () => this.main(model, [...passed.keys()]);
    for (let version = await next(); version !== undefined && passed.size < passedMax; version = await next()) {
      try {
        const listed = await list(version);
        // The listing may reveal that the version was removed, or that it has rejected contents.
        if ((await next()) !== version) continue;
        const defect = hasTags ? await this.#defectOfTag(version, signal) : undefined;
        const [newer] = passed;
        const warning =
          newer && `${model} means ${baseName(version)}, because ${baseName(newer[0])} cannot be used: ${newer[1]}`;
        if (defect === undefined) return { ...listed, ...defined({ warning }) };
        passed.set(version, defect);
      } catch (error) {
        if (isUnusableVersion(error)) passed.set(version, messageOf(error));
        else if (!isHeadpondError(error, "not-found") || (await next()) === version) throw error;
      }
    }
    // If none is better, the newest speaks for itself.
    const [newest] = passed.keys();
    return newest && list(newest);
  }

  /** Reads only weights that are small enough to be a placeholder, because any read may cost a whole layer. */
  async #defectOfTag(version: Path, signal: AbortSignal): Promise<string | undefined> {
    const { files, inspection } = this.#deps;
    const known = await files.known(version, Number.POSITIVE_INFINITY, signal, belongsToModel);
    const small = known.filter(({ path, sizeBytes }) => isModelWeights(path) && sizeBytes <= placeholderBytesMax);
    const names = known.map(({ path }) => relativePath(path, version));
    return missingFile(names) ?? inspection.defectOf(version, small, signal).catch(() => undefined);
  }

  /**
   * The version directory that `main` means: the one that a policy has rolled out under that name, or else the newest that
   * `headpond publish` has finished and that is not removed, rejected or among `without`.
   * Of a registry's tags it is the newest, if they have one order.
   */
  async main(model: Path, without: readonly Path[] = []): Promise<Path | undefined> {
    const { leadership, directories, slices, servedAsMain, earlier } = this.#deps;
    const isRejected = (series: Path, path: Path): boolean =>
      this.#deps.isRejected(series, { path, ...defined({ contents: earlier.contentsOf(path) }) });
    const { namespace } = leadership;
    const served = servedAsMain(model);
    if (served !== undefined) return served === model ? undefined : served;
    if (isTagsDirectory(model, leadership.mountOf(model))) {
      const [tags, ...others] = [...(await directories.of(model)).versions.values()].filter(({ length }) => length > 0);
      const isUsable = (version: Path): boolean => !without.includes(version) && !isRejected(model, version);
      const newest = tags?.findLast((tag) => isUsable(joinPath(model, tag)));
      return newest === undefined || others.length > 0 ? undefined : joinPath(model, newest);
    }
    const attribute = namespace.find(model)?.attributes[mainAttribute];
    const recorded = attribute !== undefined && isVersionName(attribute) ? attribute : undefined;
    const isComplete = (version: Path): boolean =>
      (namespace.find(version)?.childCount ?? 0) > 0 &&
      !this.#deps.manifests.isUploading(version) &&
      !without.includes(version) &&
      !isRejected(model, version);
    const newest = [...(await this.#publishedAfter(model, recorded)), recorded ?? []]
      .flat()
      .find((name) => isComplete(joinPath(model, name)));
    if (newest !== undefined) return joinPath(model, newest);
    if (recorded === undefined) return undefined;
    const names = (await directories.of(model)).versions.get(schemeOf(recorded)) ?? [];
    for (const name of names.slice(0, positionOfVersion(names, recorded)).reverse()) {
      if ((versionOrder(name, recorded) ?? 0) < 0 && isComplete(joinPath(model, name))) return joinPath(model, name);
      await slices.pauseIfDue();
    }
    return undefined;
  }

  /**
   * The later versions that `publish` has finished without a record here, newest first. A manifest may also be the first
   * file of a copy, so it counts only after a policy's check, or if it is older than a restore.
   */
  async #publishedAfter(model: Path, recorded: string | undefined): Promise<string[]> {
    const { leadership, directories, checkedForMain, isLostInRestore } = this.#deps;
    const checked = checkedForMain(model).flatMap(({ path }) => (parentPath(path) === model ? baseName(path) : []));
    const isLost = isLostInRestore(model);
    const unchecked = recorded && isLost ? newestVersions(await directories.of(model), shortSeriesMax) : [];
    const isPublished = (name: string): boolean => {
      const order = versionOrder(name, recorded ?? checked.at(-1) ?? name);
      if (!isVersionName(name) || order === undefined || (recorded !== undefined && order <= 0)) return false;
      const manifest = leadership.namespace.find(joinPath(joinPath(model, name), manifestName));
      return manifest !== undefined && (checked.includes(name) || isLost?.(manifest.modifiedMs) === true);
    };
    return [...checked, ...unchecked].filter(isPublished).sort(compareVersionNames).reverse();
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
      if (last !== undefined) yield baseName(last);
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
        this.#found.set(key, path);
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
    return status === undefined ? [] : namespace.revisions(status.inodeId).flatMap(commitsOf);
  }
}
