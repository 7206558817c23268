/**
 * Recognizes a version directory that only repeats known contents under other etags, before it is published. Files that
 * were written again then restart no pod, and a copy shares the rejection of its original. A version that cannot be
 * compared in a few attempts counts as new.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { toHeadpondError } from "../../base/errors.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import { isTagsDirectory } from "../../base/repository-mounts.ts";
import type { Logger } from "../../io/logger.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ByteComparison } from "../models/byte-comparison.ts";
import type { EarlierCommits } from "../models/earlier-commits.ts";
import { listedContents } from "../models/needed-files.ts";
import type { Revisions } from "../models/revisions.ts";
import type { Model } from "../models/unit-scan.ts";
import { pathOf } from "../rollout/state.ts";
import type { AliasStore } from "./alias-store.ts";
import type { VersionStore } from "./version-store.ts";

export type VersionCopiesDependencies = {
  readonly comparison: Pick<ByteComparison, "areEqual">;
  readonly earlier: Pick<EarlierCommits, "contentsOf" | "filesWith">;
  readonly revisions: Pick<Revisions, "equate">;
  readonly versions: Pick<VersionStore, "of">;
  readonly aliases: Pick<AliasStore, "names">;
  readonly leadership: Pick<Leadership, "mountOf">;
  readonly logger: Logger;
};

/** `fallback`: what a name serves instead of the original. If that is the same too, a rejection would leave it nothing. */
type Candidate = { readonly original: ModelVersion; readonly fallback?: ModelVersion };

/** Of a directory's earlier contents, and of each name's rejections. */
const latestMax = 4;
const attemptsMax = 4;

export class VersionCopies {
  readonly #deps: VersionCopiesDependencies;
  /** By commit. */
  readonly #failures = new BoundedMap<string, number>({ entriesMax: 10_000 });

  constructor(dependencies: VersionCopiesDependencies) {
    this.#deps = dependencies;
  }

  /** The model's commit must be retained. */
  async recognize(model: Model, series: Path, signal: AbortSignal): Promise<void> {
    const { leadership, revisions, versions, aliases, logger } = this.#deps;
    const { path, commit } = model;
    // The etags of registries and the Hub are digests already.
    if (path === series || snapshotOf(path) || isTagsDirectory(series, leadership.mountOf(series))) return;
    for (const candidate of this.#candidates(path, series)) {
      const contents = await this.#copiedContents(model, candidate, signal);
      if (contents === undefined) continue;
      signal.throwIfAborted();
      logger.info("a version has the same bytes as an earlier one", {
        path,
        commit,
        original: candidate.original.path,
      });
      return revisions.equate(path, commit, contents);
    }
    // A reader may have had a commit recorded during the upload, before the notes that set this directory apart.
    const named = aliases.names.of(series).flatMap(({ serving, next, rejected }) => [serving, next?.to, ...rejected]);
    if (![...versions.of(series), ...named].some((each) => each?.path === path))
      await revisions.equate(path, commit, listedContents(model, "copy"));
  }

  #candidates(path: Path, series: Path): Candidate[] {
    const { versions, aliases } = this.#deps;
    const own = versions.of(series).filter((each) => each.path === path);
    const others = aliases.names.of(series).flatMap((state): Candidate[] => {
      const { serving, next, rejected, history } = state;
      if (serving === undefined) return [];
      const before = versionBefore({ path: pathOf(state), target: serving, history: [...history] });
      return [
        ...[...rejected.slice(-latestMax), ...(next ? [next.to] : [])].map((original) => ({
          original,
          fallback: serving,
        })),
        ...(before === undefined ? [] : [{ original: serving, fallback: before }]),
      ];
    });
    return [
      ...own
        .slice(-latestMax)
        .reverse()
        .map((original) => ({ original })),
      ...others,
    ];
  }

  /** Throws if the comparison should be tried again. */
  async #copiedContents(
    model: Model,
    { original, fallback }: Candidate,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const { path, commit } = model;
    try {
      const contents = await this.#sharedContents(model, original, signal);
      return contents && fallback && (await this.#sharedContents(model, fallback, signal)) ? undefined : contents;
    } catch (error) {
      signal.throwIfAborted();
      const failures = (this.#failures.get(commit) ?? 0) + 1;
      this.#failures.set(commit, failures);
      if (toHeadpondError(error).retryable && failures < attemptsMax) throw error;
      this.#deps.logger.info("could not compare a version with an earlier one", { path, other: original.path, error });
      return undefined;
    }
  }

  /** The contents of `other`, if the model has the same bytes. */
  async #sharedContents(model: Model, other: ModelVersion, signal: AbortSignal): Promise<string | undefined> {
    const { earlier, comparison } = this.#deps;
    const { path, commit, contents = earlier.contentsOf(path, commit) } = other;
    const files = contents === undefined ? undefined : earlier.filesWith(path, contents);
    return files !== undefined && (await comparison.areEqual(model, { path, files }, signal)) ? contents : undefined;
  }
}
