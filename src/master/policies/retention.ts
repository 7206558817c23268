/**
 * What workers hear of the versions of models: which bytes they may not evict, which they may again, and which are to go. Nothing goes that somebody else
 * wants: what is pinned, has a replica target, is being loaded, or is a part of a version that stays.
 */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import { freeAfterMsDefault } from "../../base/models/policies.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { CachedContents } from "../models/cached-contents.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { Decision } from "./decisions.ts";

/** A worker that was told to free something, and still has it, is told again after so long: somebody may have had it open. */
const freeAgainMs = 60_000;
const remembersMax = 100_000;
/** Files with the same bytes that are looked at before these are given up. */
const placesMax = 20;

export type HoldingDependencies = {
  readonly held: CachedContents;
  readonly namespace: Pick<Namespace, "places" | "current" | "find">;
  readonly files: Pick<TreeFiles, "isKept">;
  readonly blockMap: Pick<BlockMap, "holders">;
  readonly orders: Pick<WorkerOrders, "free" | "pin">;
  readonly jobs: Pick<Jobs, "runningVersions">;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class Retention {
  readonly #deps: HoldingDependencies;
  /** Monotonic times when workers were told. */
  readonly #freedMs = new Map<FileVersionId, number>();
  #leaving: ReadonlySet<FileVersionId> = new Set();
  /** Monotonic times when some of it came back: somebody has loaded it, and is about to open it. */
  readonly #cameMs = new Map<FileVersionId, number>();

  constructor(dependencies: HoldingDependencies) {
    this.#deps = dependencies;
  }

  /** Another leader may have told them something else. */
  begin(): void {
    this.#freedMs.clear();
    this.#leaving = new Set();
    this.#cameMs.clear();
  }

  /** A worker has all of a content by now. */
  came(id: FileVersionId): void {
    if (!this.#leaving.has(id)) return;
    if (this.#cameMs.size >= remembersMax) this.#cameMs.clear();
    this.#cameMs.set(id, this.#deps.clock.monotonicMs());
  }

  /** Whether a content is to go wherever it is, as of the last `free`. */
  isLeaving(id: FileVersionId): boolean {
    return this.#leaving.has(id);
  }

  /** Tells the workers what they may not evict, and what they may again. */
  hold(decisions: readonly Decision[]): void {
    const { held, orders, namespace } = this.#deps;
    const ids = new Set(
      decisions.flatMap((decision) => decision.held.flatMap(({ files }) => files.map(({ id }) => id))),
    );
    const before = held.ids;
    held.replace(ids);
    const isPinned = (id: FileVersionId): boolean => namespace.current(id)?.pinned === true;
    orders.pin(this.#holdersOf([...ids].filter((id) => !before.has(id))), true);
    orders.pin(this.#holdersOf([...before].filter((id) => !ids.has(id) && !isPinned(id))), false);
  }

  /** Returns whether something is still to go. */
  free(decisions: readonly Decision[]): boolean {
    const { orders, clock, jobs, logger } = this.#deps;
    const nowMs = clock.monotonicMs();
    const loading = new Set(decisions.some(({ leaving }) => leaving.length > 0) ? jobs.runningVersions() : []);
    const going: FileVersionId[] = [];
    const left = new Set<FileVersionId>();
    let isGoing = false;
    for (const { versions, leaving } of decisions) {
      if (leaving.length === 0) continue;
      const staying = versions.filter((version) => !leaving.includes(version));
      const needed = new Set(staying.flatMap(({ files }) => files.map(({ id }) => id)));
      for (const { path, commit, files } of leaving) {
        const ids = files.flatMap(({ id }) => {
          if (needed.has(id)) return [];
          left.add(id);
          if (this.#holdersOf([id]).size === 0 || this.#isWantedByOthers(id, path)) return [];
          isGoing = true;
          const isToldLately = nowMs - (this.#freedMs.get(id) ?? -freeAgainMs) < freeAgainMs;
          const isWantedNow = nowMs - (this.#cameMs.get(id) ?? -freeAfterMsDefault) < freeAfterMsDefault;
          return isToldLately || isWantedNow || loading.has(id) ? [] : id;
        });
        if (ids.length === 0) continue;
        logger.info("a version that was replaced is freed", { path, commit, files: ids.length });
        for (const id of ids) {
          going.push(id);
          if (this.#freedMs.size >= remembersMax) this.#freedMs.clear();
          this.#freedMs.set(id, nowMs);
        }
      }
    }
    this.#leaving = left;
    const holders = this.#holdersOf(going);
    orders.pin(holders, false);
    orders.free(holders);
    return isGoing;
  }

  /**
   * Another model has the same file, an alias or a policy of another one holds on to it, somebody has pinned it or wants copies, or it is nowhere
   * else.
   */
  #isWantedByOthers(id: FileVersionId, version: Path): boolean {
    const { held, namespace, files } = this.#deps;
    if (held.has(id)) return true;
    const current = namespace.current(id);
    const isCurrent = current !== undefined;
    if (isCurrent && files.isKept(current)) return true;
    return namespace
      .places(id, placesMax)
      .some(
        ({ path, pinned }) =>
          pinned || !isWithin(path, version) || (isCurrent && (namespace.find(path)?.replicas?.min ?? 0) > 0),
      );
  }

  #holdersOf(ids: readonly FileVersionId[]): Map<WorkerId, FileVersionId[]> {
    const holders = new Map<WorkerId, FileVersionId[]>();
    for (const id of ids) {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      for (const worker of this.#deps.blockMap.holders(inodeId, contentVersion)) {
        const list = holders.get(worker);
        if (list === undefined) holders.set(worker, [id]);
        else list.push(id);
      }
    }
    return holders;
  }
}
