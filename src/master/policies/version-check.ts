/**
 * Checks a version that a user has chosen, as a policy checks a new one (publishing.ts). A version that was sound when it
 * was published may have been truncated or partly deleted in its store since.
 */

import type { Inspection } from "../../base/models/inspection.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { missingFile, missingRequirement, requirementsOf } from "../../base/models/uploads.ts";
import type { Path } from "../../base/path.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import { namesOf } from "./version-order.ts";
import type { VersionStore } from "./version-store.ts";

export type VersionCheckDependencies = {
  readonly inspection: Pick<Inspection, "defectOf">;
  readonly trees: Pick<RevisionTrees, "filesOf">;
  readonly versions: Pick<VersionStore, "of">;
};

export type CheckedVersion = {
  readonly series: Path;
  readonly revision: Revision;
  /** The file that the model's policy requires. */
  readonly marker: string | undefined;
};

export class VersionCheck {
  readonly #deps: VersionCheckDependencies;

  constructor(dependencies: VersionCheckDependencies) {
    this.#deps = dependencies;
  }

  /** Describes the first defect; undefined if there is none. Throws if a file cannot be read. */
  async defectOf({ series, revision, marker }: CheckedVersion, signal: AbortSignal): Promise<string | undefined> {
    const { path, current } = revision;
    const files = revision.files.map(({ file }) => file);
    const names = namesOf({ path, files });
    if (marker !== undefined && !names.includes(marker)) return `${marker} is missing`;
    const missing = missingFile(names);
    // The store no longer has an overwritten version, and workers verify their copies.
    if (missing !== undefined || !current) return missing;
    const lost = missingRequirement(this.#publishedRequirements(series, path), names);
    if (lost !== undefined) return `it has lost ${lost} since it was published`;
    return this.#deps.inspection.defectOf(path, files, signal);
  }

  #publishedRequirements(series: Path, path: Path): readonly string[] {
    const published = this.#deps.versions.of(series).findLast((version) => version.path === path);
    if (published === undefined) return [];
    try {
      return requirementsOf(namesOf({ path, files: this.#deps.trees.filesOf(path, published.commit) }));
    } catch {
      // The commit is no longer stored, so there is nothing to compare.
      return [];
    }
  }
}
