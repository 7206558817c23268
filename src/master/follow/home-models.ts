/** Reads, at home, what sites must know of the models in a directory: their versions, their names, and their `main`. */

import type { FileDescriptor } from "../../base/file.ts";
import { isHubMount, parseHubUri } from "../../base/models/hub-uri.ts";
import { baseName, isWithin, type Path, parentPath, relativePath } from "../../base/path.ts";
import { showsTags } from "../../base/repository-mounts.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import type { Leadership } from "../leader/leadership.ts";
import { digestOf } from "../models/commits.ts";
import { committedFiles } from "../models/committed-files.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import type { Decision } from "../rollout/decisions.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type ModelAtHome, offerOf } from "./model-for-site.ts";

type Files = { readonly path: Path; readonly commit: string; readonly files: readonly FileDescriptor[] };

export type HomeModelsDependencies = {
  readonly rollouts: Pick<Rollouts, "restore" | "earlier">;
  readonly aliases: Pick<AliasStore, "names">;
  readonly finder: Pick<ModelFinder, "select">;
  readonly versionDirectories: Pick<VersionDirectories, "main">;
  readonly leadership: Pick<Leadership, "namespace" | "mountOf" | "mountsWithin">;
  readonly slices: Pick<TimeSlices, "forEach" | "pauseIfDue">;
};

export class HomeModels {
  readonly #deps: HomeModelsDependencies;
  readonly #listings = new WeakMap<readonly FileDescriptor[], string>();

  constructor(dependencies: HomeModelsDependencies) {
    this.#deps = dependencies;
  }

  /** `decisions`: those about the directory's models. */
  async within(directory: Path, decisions: readonly Decision[], signal: AbortSignal): Promise<Map<Path, ModelAtHome>> {
    const { rollouts, aliases, finder, versionDirectories, leadership, slices } = this.#deps;
    const models = new Map<Path, ModelAtHome>();
    const modelAt = (series: Path): ModelAtHome =>
      models.getOrInsertComputed(series, () => ({ path: series, versions: new Map(), rollouts: [], names: [] }));
    for (const state of aliases.names.index.within(directory)) modelAt(state.series).names.push(state);
    for (const { mount } of leadership.mountsWithin(directory).filter((each) => isWithin(each.mount.path, directory))) {
      if (isHubMount(mount) && parseHubUri(mount.uri).repository?.kind === "model")
        modelAt(mount.path).isFromHub = true;
      if (showsTags(mount)) modelAt(mount.path).hasTags = true;
    }
    const offer = (decision: Decision): void => {
      const { versions, rollout } = offerOf(decision, models.get(decision.series)?.names ?? []);
      for (const version of versions) this.#add(modelAt(decision.series), version);
      if (rollout !== undefined) modelAt(decision.series).rollouts.push(rollout);
    };
    await slices.forEach(decisions, offer, signal);
    const mains = new Map<Path, Promise<Path | undefined>>();
    const mainOf = (series: Path) => mains.getOrInsertComputed(series, () => versionDirectories.main(series));
    const onlyMain = async (series: Path): Promise<string[]> => [(await mainOf(series)) ?? []].flat().map(baseName);
    for (const model of await finder.select(directory, onlyMain, signal)) {
      await slices.pauseIfDue();
      if (model.isFragment === true) continue;
      if (models.get(model.path)?.isFromHub === true) this.#add(modelAt(model.path), model);
      const series = parentPath(model.path) ?? model.path;
      if (!isWithin(series, directory) || (await mainOf(series)) !== model.path) continue;
      this.#add(modelAt(series), model);
      const { restore } = rollouts;
      const isSinceRestore =
        restore.epoch !== undefined && model.files.some(({ modifiedMs }) => restore.isSince(modifiedMs));
      modelAt(series).main = { path: model.path, isSinceRestore };
    }
    return models;
  }

  #add(model: ModelAtHome, version: Files & { readonly isCurrent?: boolean; readonly contents?: string }): void {
    const { rollouts, leadership } = this.#deps;
    const { namespace } = leadership;
    const { path, commit, contents = rollouts.earlier.contentsIn(version) } = version;
    const isOverwritten = version.isCurrent === false && path !== model.path;
    const mount = leadership.mountOf(model.path);
    if (mount?.path === model.path && mount.root !== undefined) model.keepsCommits = true;
    const listing = this.#listingOf(path, isOverwritten ? committedFiles(namespace, path, commit) : version.files);
    model.versions.set(`${commit} ${path}`, {
      path,
      commit,
      listing,
      contents,
      ...(isOverwritten && { isOverwritten }),
    });
  }

  #listingOf(path: Path, files: readonly FileDescriptor[]): string {
    return this.#listings.getOrInsertComputed(files, () =>
      digestOf(files.map((file) => ({ path: relativePath(file.path, path), file: { ...file, etag: etagOf(file) } }))),
    );
  }
}
