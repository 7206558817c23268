/**
 * Checks a version that an operator has chosen or that `prune` would keep, as a policy checks a new one (publishing.ts).
 * A version that was sound when it was published may have been truncated or partly deleted in its store since.
 */

import { ignoring, isHeadpondError } from "../../base/errors.ts";
import type { Inspection } from "../../base/models/inspection.ts";
import { seriesOf } from "../../base/models/model-roots.ts";
import { missingRequirement, requirementsOf } from "../../base/models/uploads.ts";
import { isOrderedName, mainAttribute, positionOfVersion, schemeOf } from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path, parentPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { DirectoryIndex } from "../models/directory-index.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Model } from "../models/unit-scan.ts";
import { type Expectations, whyIncomplete } from "../rollout/completeness.ts";
import { namesOf } from "../rollout/version-order.ts";
import type { AliasStore } from "./alias-store.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import type { VersionStore } from "./version-store.ts";

/** Earlier versions that are searched for a complete one to compare with. */
const predecessorsMax = 4;

export type VersionCheckDependencies = {
  readonly inspection: Pick<Inspection, "defectOf">;
  readonly trees: Pick<RevisionTrees, "filesOf">;
  readonly versions: Pick<VersionStore, "of" | "find">;
  readonly policies: Pick<PolicyStore, "rules">;
  readonly aliases: Pick<AliasStore, "of">;
  readonly namespace: Pick<Namespace, "find">;
  readonly directories: Pick<DirectoryIndex, "of">;
  readonly finder: Pick<ModelFinder, "version">;
  readonly files: Pick<TreeFiles, "ensureListed">;
  readonly hubRoot: Path | undefined;
};

type CheckOptions = Pick<Expectations, "mayLackWeights"> & {
  /** The store no longer has this commit. Workers verify their copies of it. */
  readonly isOverwritten?: boolean;
  /** Files that cannot be read count as sound, so that an outage of the store does not stop the caller. */
  readonly mayBeUnreadable?: boolean;
};

export class VersionCheck {
  readonly #deps: VersionCheckDependencies;

  constructor(dependencies: VersionCheckDependencies) {
    this.#deps = dependencies;
  }

  /** Whether a policy has checked this very commit. */
  isPublished({ path, commit }: Pick<Model, "path" | "commit">): boolean {
    return this.#deps.versions.find(seriesOf(path, this.#deps.hubRoot), path, commit) !== undefined;
  }

  /** Describes what the version's own file names show to be missing. Reads nothing. */
  whyIncomplete(model: Model, expectations: Expectations = {}): string | undefined {
    const marker = this.isPublished(model)
      ? undefined
      : this.#deps.policies.rules.governing(model.path)?.rule.policy.marker;
    return whyIncomplete({ names: namesOf(model), unfinished: model.unfinished }, { marker, ...expectations });
  }

  /** Describes the first defect; undefined if there is none. Throws if a file cannot be read. */
  async defectOf(
    model: Model,
    signal: AbortSignal,
    { isOverwritten = false, mayBeUnreadable = false, ...expectations }: CheckOptions = {},
  ): Promise<string | undefined> {
    if (isOverwritten) return this.whyIncomplete(model, expectations);
    const missing = this.whyIncomplete(model, {
      ...expectations,
      previous: await this.#previousOf(model.path, signal),
    });
    const inspect = () =>
      this.#deps.inspection.defectOf(model.path, model.files, signal).catch((error: unknown) => {
        if (!mayBeUnreadable || signal.aborted) throw error;
        return undefined;
      });
    return missing ?? this.#lost(model) ?? inspect();
  }

  #lost(model: Model): string | undefined {
    const { versions, trees, hubRoot } = this.#deps;
    const { path } = model;
    const published = versions.of(seriesOf(path, hubRoot)).findLast((version) => version.path === path);
    if (published === undefined) return undefined;
    try {
      const required = requirementsOf(namesOf({ path, files: trees.filesOf(path, published.commit) }));
      const lost = missingRequirement(required, namesOf(model));
      return lost && `it has lost ${lost} since it was published`;
    } catch (error) {
      // The commit is no longer stored, so there is nothing to compare.
      if (isHeadpondError(error, "not-found")) return undefined;
      throw error;
    }
  }

  /** The last complete version before a version directory. Undefined if the directory has been accepted as it is. */
  async #previousOf(path: Path, signal: AbortSignal): Promise<Expectations["previous"]> {
    const { directories, files, finder } = this.#deps;
    const series = parentPath(path);
    const name = baseName(path);
    if (series === undefined || !isOrderedName(name) || this.#isAccepted(series, path)) return undefined;
    const names = (await directories.of(series)).versions.get(schemeOf(name)) ?? [];
    const end = positionOfVersion(names, name);
    let previous: Expectations["previous"];
    for (const earlier of names.slice(Math.max(0, end - predecessorsMax), end)) {
      await files.ensureListed(joinPath(series, earlier), signal).catch(ignoring("not-found"));
      const model = await finder.version(series, earlier, signal);
      if (model === undefined) continue;
      const missing = this.whyIncomplete(model, this.#isAccepted(series, model.path) ? {} : { previous });
      if (missing === undefined) previous = { name: earlier, required: requirementsOf(namesOf(model)) };
    }
    return previous;
  }

  /** Whether a policy has published the directory, a name has led to it, or `publish` has finished it. */
  #isAccepted(series: Path, path: Path): boolean {
    const { versions, aliases, namespace } = this.#deps;
    return (
      versions.of(series).some((each) => each.path === path) ||
      aliases.of(series).some(({ history }) => history.some(({ to }) => to.path === path)) ||
      namespace.find(series)?.attributes[mainAttribute] === baseName(path)
    );
  }
}
