/**
 * Finds cached file versions that can no longer be read: replaced contents that no retained revision names, and removed
 * files, unless another file shares the bytes. They are freed after a grace period, and only by a leader that has
 * committed an entry in its term. Such a leader has every acknowledged change, so an unknown version is really dead.
 * Contents that are still being written are newer than the namespace and stay until their writers abandon them.
 */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { BlockMap, MappedVersion } from "../workers/block-map.ts";

export type DeadVersionLimits = {
  readonly sliceVersions: number;
  readonly graceMs: number;
  /** Maximum dead versions awaiting their grace period. Later rounds find the rest. */
  readonly waitingMax: number;
};

export const deadVersionLimits: DeadVersionLimits = { sliceVersions: 2000, graceMs: 60_000, waitingMax: 100_000 };

export class DeadVersions {
  readonly #namespace: Namespace;
  readonly #blockMap: BlockMap;
  readonly #clock: Clock;
  readonly #limits: DeadVersionLimits;
  /** Monotonic times when they were found dead. */
  readonly #found = new Map<FileVersionId, number>();
  #justFound = new Map<WorkerId, FileVersionId[]>();
  #cursor = 0;

  constructor(dependencies: {
    readonly namespace: Namespace;
    readonly blockMap: BlockMap;
    readonly clock: Clock;
    readonly limits?: Partial<DeadVersionLimits>;
  }) {
    this.#namespace = dependencies.namespace;
    this.#blockMap = dependencies.blockMap;
    this.#clock = dependencies.clock;
    this.#limits = { ...deadVersionLimits, ...dependencies.limits };
  }

  /** Versions found dead in the last step. Workers may evict them before the grace period ends. */
  get justFound(): ReadonlyMap<WorkerId, readonly FileVersionId[]> {
    return this.#justFound;
  }

  reset(): void {
    this.#found.clear();
    this.#cursor = 0;
  }

  /** Scans the next slice and returns the versions to free now. */
  step(): Map<WorkerId, FileVersionId[]> {
    const nowMs = this.#clock.monotonicMs();
    const orders = new Map<WorkerId, FileVersionId[]>();
    this.#justFound = new Map();
    const { versions, next } = this.#blockMap.slice(this.#cursor, this.#limits.sliceVersions);
    this.#cursor = next;
    for (const version of versions) {
      if (!this.#isDead(version)) {
        this.#found.delete(version.id);
        continue;
      }
      const foundMs = this.#found.get(version.id);
      if (foundMs === undefined) {
        if (this.#found.size >= this.#limits.waitingMax) continue;
        this.#found.set(version.id, nowMs);
        this.#addForHolders(version, this.#justFound);
        continue;
      }
      if (nowMs - foundMs < this.#limits.graceMs) continue;
      // The order is repeated after another grace period if the workers still have the version.
      this.#found.set(version.id, nowMs);
      this.#addForHolders(version, orders);
    }
    // The scan never visits versions that left the block map, so forget them after each full round.
    if (next === 0) this.#forgetUnmapped();
    return orders;
  }

  #addForHolders(version: MappedVersion, orders: Map<WorkerId, FileVersionId[]>): void {
    for (const id of this.#blockMap.holders(version.inodeId, version.contentVersion)) {
      appendTo(orders, id, version.id);
    }
  }

  #isDead({ id, inodeId, contentVersion }: MappedVersion): boolean {
    if (inodeId >= this.#namespace.nextInodeId) return false;
    if (this.#namespace.mayComplete(inodeId, contentVersion)) return false;
    const status = this.#namespace.get(inodeId);
    if (status?.contentVersion === contentVersion && status.cachedAs === undefined) return false;
    return !this.#namespace.isUsed(id);
  }

  #forgetUnmapped(): void {
    for (const id of this.#found.keys()) {
      const [inodeId, contentVersion] = id.split("-").map(Number);
      if (this.#blockMap.holders(inodeId as never, contentVersion ?? 0).length === 0) this.#found.delete(id);
    }
  }
}
