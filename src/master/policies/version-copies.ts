/**
 * Recognizes a version directory that only repeats known contents under other etags, before it is published. Files that
 * were written again then restart no pod, and a copy of rejected weights and configuration shares their rejection.
 * A version that cannot be compared in a few attempts counts as new.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { toHeadpondError } from "../../base/errors.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { isVersionName } from "../../base/models/version-names.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { isTagsDirectory } from "../../base/repository-mounts.ts";
import type { Logger } from "../../io/logger.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ByteComparison } from "../models/byte-comparison.ts";
import { keepsCommits } from "../models/commits.ts";
import type { EarlierCommits } from "../models/earlier-commits.ts";
import { listedContents, type Scope, stableDigest, type VersionFiles } from "../models/needed-files.ts";
import type { Revisions } from "../models/revisions.ts";
import type { Model } from "../models/unit-scan.ts";
import { withCopy } from "../rollout/rejected-files.ts";
import { pathOf } from "../rollout/state.ts";
import type { AliasStore } from "./alias-store.ts";
import type { VersionStore } from "./version-store.ts";

export type VersionCopiesDependencies = {
  readonly comparison: Pick<ByteComparison, "areEqual">;
  readonly earlier: Pick<EarlierCommits, "contentsOf" | "filesOf" | "filesWith">;
  readonly revisions: Pick<Revisions, "equate">;
  readonly versions: Pick<VersionStore, "of">;
  readonly aliases: Pick<AliasStore, "names">;
  readonly leadership: Pick<Leadership, "mountOf" | "namespace">;
  readonly logger: Logger;
};

/** `fallback`: what a name serves instead of the original. If that is the same too, a rejection would leave it nothing. */
type Candidate = {
  readonly original: ModelVersion;
  readonly fallback?: ModelVersion | undefined;
  readonly scope?: Scope;
};

/** Of a directory's earlier contents, and of each name's rejections. */
const latestMax = 4;
const attemptsMax = 4;

export class VersionCopies {
  readonly #deps: VersionCopiesDependencies;
  /** By `listedContents`. */
  readonly #failures = new BoundedMap<string, number>({ entriesMax: 10_000 });

  constructor(dependencies: VersionCopiesDependencies) {
    this.#deps = dependencies;
  }

  /** The model's commit must be retained. */
  async recognize(model: Model, series: Path, signal: AbortSignal): Promise<void> {
    const { leadership, revisions, versions, aliases, logger } = this.#deps;
    const { path, commit } = model;
    // The etags of registries and the Hub are digests already.
    if (snapshotOf(path) || isTagsDirectory(series, leadership.mountOf(series))) return;
    if (!keepsCommits(path, leadership)) await this.#recognizeWeights(model, series, signal);
    if (path === series) return;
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

  /** `publish` is about to make this version `main`, which waits for no policy. */
  async beforeMain(series: Path, name: string | undefined, signal: AbortSignal): Promise<void> {
    const isNamed = name !== undefined && isVersionName(name);
    const version = isNamed ? this.#deps.earlier.filesOf({ path: joinPath(series, name) }) : undefined;
    if (version !== undefined) await this.#recognizeWeights(version, series, signal);
  }

  async #recognizeWeights(model: VersionFiles, series: Path, signal: AbortSignal): Promise<void> {
    const { aliases, earlier } = this.#deps;
    for (const state of aliases.names.of(series)) {
      const own = state.rejected.filter(({ weights, homeEpoch }) => weights?.length !== 0 && homeEpoch === undefined);
      for (const rejection of own.slice(-latestMax)) {
        // The directory may still have the weights, although an unmount has dropped the commit.
        const present = earlier.filesOf({ path: rejection.path });
        const original = present && rejection.weights?.includes(stableDigest(present, "model")) ? present : rejection;
        const fallback = rejection.returnTo ?? state.serving;
        if (await this.#copiedContents(model, { original, fallback, scope: "model" }, signal))
          await aliases.names.change(state, (now) => withCopy(now, rejection, model));
      }
    }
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
    model: VersionFiles,
    { original, fallback, scope }: Candidate,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const { path } = model;
    try {
      const contents = await this.#shared(model, original, signal, scope);
      return contents && fallback && (await this.#shared(model, fallback, signal, scope)) ? undefined : contents;
    } catch (error) {
      signal.throwIfAborted();
      const failures = (this.#failures.get(listedContents(model)) ?? 0) + 1;
      this.#failures.set(listedContents(model), failures);
      if (toHeadpondError(error).retryable && failures < attemptsMax) throw error;
      this.#deps.logger.info("could not compare a version with an earlier one", { path, other: original.path, error });
      return undefined;
    }
  }

  /** The contents of `other`, if the model has the same bytes. */
  async #shared(
    model: VersionFiles,
    other: ModelVersion,
    signal: AbortSignal,
    scope?: Scope,
  ): Promise<string | undefined> {
    const { earlier, comparison } = this.#deps;
    const { path, commit, contents = earlier.contentsOf(path, commit) } = other;
    const files = contents && (earlier.filesWith(path, contents) ?? earlier.filesOf({ path, contents })?.files);
    return files && (await comparison.areEqual(model, { path, files }, signal, scope)) ? contents : undefined;
  }
}
