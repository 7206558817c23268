/**
 * Turns policy decisions into the set of retained contents, and has replaced versions freed. It spares content that is
 * pinned, has a replica target, is being loaded, or belongs to a retained version. Whether another version holds a
 * shared file is for each worker to say.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import type { Spread } from "../../base/models/placement.ts";
import { freeAfterMsDefault } from "../../base/models/policies.ts";
import type { Path } from "../../base/path.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { PinReconciler } from "../pins/reconciler.ts";
import type { VersionDrops } from "../pins/version-drops.ts";
import type { Decision } from "../rollout/decisions.ts";
import { type Version, wantedFiles } from "../rollout/versions.ts";
import type { Terms } from "../state/term.ts";
import type { BlockMap } from "../workers/block-map.ts";

/** Interval for repeating a free order that had no effect, e.g. because the file was open. */
const freeAgainMs = 60_000;
const remembersMax = 100_000;

export type RetentionDependencies = {
  readonly terms: Terms;
  readonly held: RetainedVersions;
  readonly namespace: Pick<Namespace, "places" | "current" | "find">;
  readonly files: Pick<TreeFiles, "isInWorkerStorage">;
  readonly blockMap: Pick<BlockMap, "holders">;
  readonly pins: Pick<PinReconciler, "free" | "freeEverywhere">;
  readonly drops: Pick<VersionDrops, "drop" | "isShared">;
  readonly jobs: Pick<Jobs, "runningVersions" | "isSendingTo">;
  readonly clock: Clock;
  readonly logger: Logger;
};

class TermState {
  /** The contents with a recent free order. */
  readonly freed: BoundedMap<FileVersionId, true>;
  /** By model, like the following. */
  readonly leaving = new ReverseIndex<Path, FileVersionId>();
  /** The outgoing versions without files of their own that the workers have been told to drop. */
  readonly dropped = new ReverseIndex<Path, string>();
  /** Outgoing content that was just cached again: a client loaded it and is about to open it. */
  readonly reloaded: BoundedMap<FileVersionId, true>;

  constructor(clock: Clock) {
    const nowMs = (): number => clock.monotonicMs();
    this.freed = new BoundedMap({ entriesMax: remembersMax, expiry: { afterMs: freeAgainMs, nowMs } });
    this.reloaded = new BoundedMap({ entriesMax: remembersMax, expiry: { afterMs: freeAfterMsDefault, nowMs } });
  }
}

export class Retention {
  readonly #deps: RetentionDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: RetentionDependencies) {
    this.#state = dependencies.terms.local(() => new TermState(dependencies.clock));
    this.#deps = dependencies;
  }

  /** Called when a worker has completed a file. */
  onCached(id: FileVersionId): void {
    if (this.#state().leaving.has(id)) this.#state().reloaded.set(id, true);
  }

  wasJustFreed({ files }: Pick<Version, "files">): boolean {
    return files.some(({ id }) => this.#state().freed.has(id));
  }

  /** A policy retains copies within its placement. An overwritten version cannot be loaded again, so all of its count. */
  hold(series: Path, decisions: readonly Decision[]): void {
    const everywhere = new Set<FileVersionId>();
    const placements = new Map<FileVersionId, Map<string, Spread>>();
    for (const { held, governing } of decisions) {
      const { spread, policy } = governing?.rule ?? {};
      for (const version of held) {
        for (const { id } of wantedFiles(version)) {
          if (spread === undefined || policy?.to === undefined || !version.isCurrent) everywhere.add(id);
          else placements.getOrInsertComputed(id, () => new Map()).set(policy.to, spread);
        }
      }
    }
    for (const id of everywhere) placements.delete(id);
    this.#deps.held.set(series, [...everywhere, ...placements.keys()], placements);
  }

  /** Returns whether any content of the model remains to be freed. What all models retain must be known. */
  free(series: Path, decisions: readonly Decision[]): boolean {
    const { pins, drops, jobs, logger } = this.#deps;
    const { freed, reloaded } = this.#state();
    const loading = new Set(decisions.some(({ leaving }) => leaving.length > 0) ? jobs.runningVersions() : []);
    const going: FileVersionId[] = [];
    const left = new Set<FileVersionId>();
    const dropped = new Set<string>();
    let isEvicting = false;
    for (const { versions, leaving } of decisions) {
      if (leaving.length === 0) continue;
      const staying = versions.filter((version) => !leaving.includes(version));
      const needed = new Set(staying.flatMap(({ files }) => files.map(({ id }) => id)));
      const paths = leaving.map(({ path }) => path);
      const isOwn = new Map<FileVersionId, boolean>();
      for (const version of leaving) {
        const { path, commit, files } = version;
        const ids = files.flatMap(({ id }) => {
          if (needed.has(id) || isOwn.has(id)) return [];
          left.add(id);
          isOwn.set(id, this.#holders(id).length > 0 && !drops.isShared(id, paths) && !this.#isProtected(id));
          if (isOwn.get(id) === false) return [];
          isEvicting = true;
          return freed.has(id) || reloaded.has(id) || loading.has(id) ? [] : id;
        });
        const workers = new Set(ids.flatMap((id) => this.#holders(id)));
        const key = `${path} ${commit}`;
        const complete = files.some(({ id }) => isOwn.get(id)) ? [] : this.#holdersOfAll(wantedFiles(version));
        if (complete.length > 0) dropped.add(key);
        for (const worker of this.#state().dropped.has(key) ? [] : complete) workers.add(worker);
        if (workers.size > 0 && files.some(({ id }) => isOwn.get(id) !== true))
          this.#drop(version, staying, workers, (id) => isOwn.get(id) === false);
        if (ids.length === 0) continue;
        logger.info("freeing a replaced version", { path, commit, files: ids.length });
        for (const id of ids) {
          going.push(id);
          freed.set(id, true);
        }
      }
    }
    this.#state().leaving.set(series, left);
    this.#state().dropped.set(series, dropped);
    if (going.length > 0) pins.freeEverywhere(going);
    return isEvicting;
  }

  /** Frees the version's shared files on the workers where no other version holds them. They stay where that is unknown. */
  #drop(
    version: Version,
    staying: readonly Version[],
    workers: Iterable<WorkerId>,
    isShared: (id: FileVersionId) => boolean,
  ): void {
    const { drops, jobs, logger, pins } = this.#deps;
    const state = this.#state();
    // A model that is overwritten in place has one hold for all commits with the same file.
    const kept = new Set(
      staying.flatMap(({ path, files }) => (path === version.path ? files.map(({ id }) => id) : [])),
    );
    const ids = version.files.flatMap(({ id }) => (kept.has(id) ? [] : id));
    const mayGo = ids.filter((id) => isShared(id) && !state.reloaded.has(id) && !this.#isProtected(id));
    for (const worker of workers) {
      drops
        .drop(worker, version.path, ids)
        .then((unheld) => {
          if (this.#state() !== state) return;
          const going = mayGo.filter((id) => unheld.has(id) && state.leaving.has(id) && !jobs.isSendingTo(worker, id));
          pins.free(new Map([[worker, going.filter((id) => this.#holders(id).includes(worker))]]));
        })
        .catch((error: unknown) => logger.warn("could not free shared files", { path: version.path, worker, error }));
    }
  }

  /** Whether the content is retained by an alias or a policy, pinned, under a replica target, or a `workers://` file. */
  #isProtected(id: FileVersionId): boolean {
    const { held, namespace, files } = this.#deps;
    if (held.has(id)) return true;
    const current = namespace.current(id);
    const isCurrent = current !== undefined;
    if (isCurrent && files.isInWorkerStorage(current)) return true;
    return namespace
      .places(id, Number.POSITIVE_INFINITY)
      .some(({ path, pinned }) => pinned || (isCurrent && (namespace.find(path)?.replicas?.min ?? 0) > 0));
  }

  #holdersOfAll(files: readonly { readonly id: FileVersionId }[]): WorkerId[] {
    let common: WorkerId[] | undefined;
    for (const { id } of files) {
      const holders = new Set(this.#holders(id));
      common = common?.filter((worker) => holders.has(worker)) ?? [...holders];
      if (common.length === 0) break;
    }
    return common ?? [];
  }

  #holders(id: FileVersionId): WorkerId[] {
    const { inodeId, contentVersion } = parseFileVersionId(id);
    return this.#deps.blockMap.holders(inodeId, contentVersion);
  }
}
