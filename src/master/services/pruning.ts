/**
 * Plans and deletes old version directories of one model. A version that is needed (version-needs.ts) is never deleted:
 * its needs are checked again just before its removal is proposed, while no alias can move.
 */

import { defined } from "../../base/defined.ts";
import { errorFromDocument, HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { seriesOf } from "../../base/models/model-roots.ts";
import { type OldVersion, pruneLimits, type VersionNeed } from "../../base/models/pruning.ts";
import {
  compareVersionNames,
  isOrderedName,
  positionOfVersion,
  schemeOf,
  versionOrder,
} from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path, parsePath } from "../../base/path.ts";
import { backticked, literalPattern } from "../../base/shell.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { type DirectoryIndex, newestVersions } from "../models/directory-index.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import { sizeOf } from "../models/subsets.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Model } from "../models/unit-scan.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { VersionCheck } from "../policies/version-check.ts";
import { modifiedMsOf, overlapMaxMs } from "../rollout/version-order.ts";
import type { BegunDeletions } from "./begun-deletions.ts";
import type { VersionDependents } from "./version-dependents.ts";
import type { VersionLinks } from "./version-links.ts";
import type { NeedOf, VersionNeeds } from "./version-needs.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** The versions of one naming scheme: the complete ones that stay, newest first, and the sorted names before them. */
type Cut = { readonly kept: readonly Model[]; readonly old: readonly string[] };

const listingsAtOnce = 16;
/** So many of the versions that stay are listed again and inspected by each request. The others count by their names. */
const verifiedMax = 16;
/** An incomplete version counts as being uploaded for this long after its last file. */
const uploadPauseMaxMs = 3_600_000;

export type PruningDependencies = {
  readonly leadership: Leadership;
  readonly directories: DirectoryIndex;
  readonly finder: ModelFinder;
  readonly files: Pick<TreeFiles, "ensureListed" | "relist" | "known">;
  readonly check: VersionCheck;
  readonly dependentsOf: (series: Path, signal: AbortSignal) => VersionDependents;
  readonly aliases: Pick<AliasStore, "whileUnchanged" | "tag">;
  readonly needs: VersionNeeds;
  readonly links: VersionLinks;
  readonly begun: BegunDeletions;
  readonly hubRoot: Path | undefined;
  readonly onRemoved: () => void;
  readonly logger: Logger;
};

export class Pruning {
  readonly #deps: PruningDependencies;
  /** Versions deleted since this master started. */
  deletedCount = 0;

  constructor(dependencies: PruningDependencies) {
    this.#deps = dependencies;
  }

  /** One page, oldest first. */
  async plan(request: Request<"planPrune">, { signal }: RequestContext): Promise<Reply<"planPrune">> {
    const { leadership } = this.#deps;
    const { keep, olderThanMs, after } = request;
    if (keep === undefined && olderThanMs === undefined) {
      throw new HeadpondError("invalid", "say which versions are old: give a number to keep, an age, or both");
    }
    const series = await this.#open(request.path, signal);
    const cuts = await this.#cuts(series, keep ?? 1, signal);
    const lists = [...cuts.values()].map(({ old }) => old);
    const all = lists.sort(([a = ""], [b = ""]) => compareVersionNames(a, b)).flat();
    const from = after === undefined ? 0 : positionOfVersion(all, after);
    const rest = all.slice(all[from] === after ? from + 1 : from);
    const names = rest.slice(0, pruneLimits.plannedMax);
    const models = await this.#candidates(series, names, signal);
    const { needOf } = await this.#needs(series, cuts, signal);
    const limitMs = leadership.proposer.nowMs() - (olderThanMs ?? Number.NEGATIVE_INFINITY);
    const versions = models.filter((model) => modifiedMsOf(model) <= limitMs).map((each) => rowOf(each, needOf(each)));
    return { versions, ...defined({ next: rest.length > names.length ? names.at(-1) : undefined }) };
  }

  /** Versions that are gone already are left out of the reply, so a request can be repeated. */
  async delete(request: Request<"pruneVersions">, context: RequestContext): Promise<Reply<"pruneVersions">> {
    const { aliases, leadership, begun, onRemoved, logger } = this.#deps;
    const { signal } = context;
    const series = await this.#open(request.path, signal);
    const strange = request.versions.find((name) => !isOrderedName(name));
    if (strange !== undefined) throw new HeadpondError("invalid", `${JSON.stringify(strange)} is not a version name`);
    const cuts = await this.#cuts(series, 1, signal);
    const models = await this.#candidates(series, [...new Set(request.versions)], signal);
    const { needOf, dependents } = await this.#needs(series, cuts, signal);
    let namesTag = "";
    const deleteOne = async (model: Model): Promise<OldVersion> => {
      const { path } = model;
      const isFirstAttempt = !begun.has(path);
      if (needOf(model) === undefined) await begun.add(path);
      const { need, intentId } = await aliases.whileUnchanged(async () => {
        if (namesTag !== aliases.tag) await dependents.update();
        namesTag = aliases.tag;
        const found = needOf(model);
        if (found !== undefined) return { need: found, intentId: undefined };
        // An earlier request may have begun this removal.
        const running = leadership.namespace.intentAbove(path);
        if (running?.kind === "remove" || leadership.namespace.find(path) === undefined)
          return { intentId: running?.id };
        const { proposer } = leadership;
        const done = await proposer.propose({ kind: "remove", path, recursive: true, timeMs: proposer.nowMs() });
        return { intentId: done.intentId };
      });
      if (need !== undefined && isFirstAttempt) await begun.remove(path);
      if (need !== undefined) return rowOf(model, need);
      try {
        if (intentId !== undefined) await leadership.intents.settle(intentId, context.remainingMs());
      } catch (error) {
        if (!isHeadpondError(error) || error.retryable || error.outcome !== "none") throw error;
        const message = `${error.message}; it may be partly deleted: once the store allows it, prune again or run ${backticked`headpond fs rm -r ${literalPattern(path)}`}`;
        throw errorFromDocument({ ...error.toJSON(), message });
      }
      this.deletedCount++;
      logger.info("deleted an old version from its store", { path, commit: model.commit });
      onRemoved();
      return rowOf(model, undefined);
    };
    const versions = await Promise.all(models.map(deleteOne));
    await begun.removeFinished();
    return { versions };
  }

  async #open(text: string, signal: AbortSignal): Promise<Path> {
    const { leadership, directories, hubRoot } = this.#deps;
    const series = parsePath(text);
    const status: FileStatus = await leadership.statFresh(series);
    const mount = leadership.mountOf(series);
    if (mount?.readOnly === true) {
      const remedy = "delete versions where they are published; for a site, that is its home";
      throw new HeadpondError("read-only", `${series} is in the read-only mount ${mount.path}: ${remedy}`);
    }
    if (mount !== undefined && status.kind === "directory") await leadership.beforeList(series, mount, signal);
    if ((await directories.of(series)).versionCount > 0 && seriesOf(joinPath(series, "v1"), hubRoot) === series)
      return series;
    throw new HeadpondError("invalid", `${series} has no version directories such as v2 or step-400: name one model`);
  }

  async #needs(series: Path, cuts: ReadonlyMap<string, Cut>, signal: AbortSignal) {
    const { needs, links, begun, leadership, check, dependentsOf } = this.#deps;
    const linkTo = await links.of(series, newestVersions(await this.#deps.directories.of(series), verifiedMax), signal);
    const otherNeed = await needs.of(series, signal);
    const dependents = dependentsOf(series, signal);
    await dependents.search([...cuts.values()].flatMap(({ kept }) => kept));
    const needOf: NeedOf = (model) => {
      const need = otherNeed(model);
      if (need !== undefined) return need;
      const link = linkTo(baseName(model.path));
      if (link !== undefined) return linkNeed(link);
      const ofOthers = dependents.needOf(model.path);
      if (ofOthers !== undefined) return ofOthers;
      const doubt = whyNotOld(model, cuts.get(schemeOf(baseName(model.path))));
      if (doubt !== undefined) return { kind: "newest", detail: doubt };
      const isRecent = leadership.proposer.nowMs() - modifiedMsOf(model) < uploadPauseMaxMs;
      return isRecent && !begun.has(model.path) && check.whyIncomplete(model) !== undefined
        ? { kind: "upload", detail: "its upload may still be running" }
        : undefined;
    };
    return { needOf, dependents };
  }

  /** Cuts each naming scheme before its newest `keep` complete versions. Leaves out schemes without older ones. */
  async #cuts(series: Path, keep: number, signal: AbortSignal): Promise<Map<string, Cut>> {
    const { directories, check } = this.#deps;
    const cuts = new Map<string, Cut>();
    for (const [scheme, names] of (await directories.of(series)).versions) {
      const kept: Model[] = [];
      let end = names.length;
      while (kept.length < keep && end > 0) {
        const verifies = kept.length < verifiedMax;
        const from = Math.max(0, end - (verifies ? Math.min(keep, verifiedMax) : keep) + kept.length);
        const models = await this.#versions(
          series,
          names.slice(from, end),
          verifies ? "relist" : "ensureListed",
          signal,
        );
        const whole = models.filter((model) => check.whyIncomplete(model) === undefined).reverse();
        const defects = verifies ? await Promise.all(whole.map((model) => check.defectOf(model, signal))) : [];
        for (const [i, model] of whole.entries()) if (defects[i] === undefined) kept.push(model);
        end = from;
      }
      if (end > 0) cuts.set(scheme, { kept, old: names.slice(0, end) });
    }
    return cuts;
  }

  /** The versions with these names as the store has them now, and the remains of those that are partly deleted. */
  async #candidates(series: Path, names: readonly string[], signal: AbortSignal): Promise<Model[]> {
    const { files, begun } = this.#deps;
    const found = new Map((await this.#versions(series, names, "relist", signal)).map((model) => [model.path, model]));
    const paths = names.map((name) => joinPath(series, name));
    for (const path of paths.filter((each) => !found.has(each) && begun.has(each))) {
      const rest = await files.known(path, Number.POSITIVE_INFINITY, signal).catch(ignoring("not-found"));
      if (rest !== undefined) found.set(path, { path, commit: "", files: rest });
    }
    return paths.flatMap((path) => found.get(path) ?? []);
  }

  /** Leaves out directories that are no models of their own, such as the parts of one model, or logs. */
  async #versions(
    series: Path,
    names: readonly string[],
    list: "relist" | "ensureListed",
    signal: AbortSignal,
  ): Promise<Model[]> {
    const { files, finder } = this.#deps;
    for (let i = 0; i < names.length; i += listingsAtOnce) {
      const paths = names.slice(i, i + listingsAtOnce).map((name) => joinPath(series, name));
      await Promise.all(paths.map((path) => files[list](path, signal)));
    }
    const paths = new Set(names.map((name) => joinPath(series, name)));
    return (await finder.holdingEach(paths)).filter(({ path }) => paths.has(path));
  }
}

export function addPruningMetrics(metrics: Metrics, pruning: Pick<Pruning, "deletedCount">): void {
  metrics.total(
    "headpond_master_versions_pruned_total",
    "Model versions that `models prune` has deleted",
    () => pruning.deletedCount,
  );
}

/** Undefined if the version is certainly older than those that stay. */
function whyNotOld(model: Model, { kept, old }: Cut = { kept: [], old: [] }): string | undefined {
  const name = baseName(model.path);
  const [newest] = kept;
  if (newest === undefined || old[positionOfVersion(old, name)] !== name) return "no newer version is complete";
  const rival = [newest, ...kept.slice(-1)].find(({ path }) => versionOrder(name, baseName(path)) === undefined);
  if (rival !== undefined) return `the names do not say whether it is older than ${baseName(rival.path)}`;
  const isLater = modifiedMsOf(model) > modifiedMsOf(newest) + overlapMaxMs;
  return isLater ? `it was written after ${baseName(newest.path)}` : undefined;
}

/**  The caller may have no right to see names outside the model. */
function linkNeed(link: string): VersionNeed {
  const shown = link.startsWith("../") ? "a symbolic link beside the model" : `the symbolic link ${link}`;
  return { kind: "alias", detail: `${shown} leads to it` };
}

function rowOf(model: Model, neededBy: VersionNeed | undefined): OldVersion {
  return { path: model.path, bytes: sizeOf(model.files), modifiedMs: modifiedMsOf(model), ...defined({ neededBy }) };
}
