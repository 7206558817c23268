/**
 * Finds cached file versions that can no longer be read: replaced contents that no retained revision names, and removed
 * files, unless another file shares the bytes. They are freed after a grace period, and only by a leader that has
 * committed an entry in its term. Such a leader has every acknowledged change, so an unknown version is really dead.
 * Contents that are still being written are newer than the namespace and stay until their writers abandon them.
 */

import type { FileVersionId } from "../../base/ids.ts";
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

export type VersionKey = Pick<MappedVersion, "id" | "inodeId" | "contentVersion">;

export function lifeOf(version: VersionKey, namespace: Namespace): "uncommitted" | "readable" | "dead" {
  const { id, inodeId, contentVersion } = version;
  if (inodeId >= namespace.nextInodeId || namespace.mayComplete(inodeId, contentVersion)) return "uncommitted";
  const status = namespace.get(inodeId);
  if (status?.contentVersion === contentVersion && status.cachedAs === undefined) return "readable";
  return namespace.isUsed(id) ? "readable" : "dead";
}

export class DeadVersions {
  readonly #namespace: Namespace;
  readonly #blockMap: BlockMap;
  readonly #clock: Clock;
  readonly #limits: DeadVersionLimits;
  /** Monotonic times when they were found dead. */
  readonly #found = new Map<FileVersionId, number>();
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

  /** Scans the next slice. Workers may evict the versions just `found`. The grace period of the `expired` is over. */
  step(): Record<"found" | "expired", FileVersionId[]> {
    const nowMs = this.#clock.monotonicMs();
    const found: FileVersionId[] = [];
    const expired: FileVersionId[] = [];
    const { versions, next } = this.#blockMap.slice(this.#cursor, this.#limits.sliceVersions);
    this.#cursor = next;
    for (const version of versions) {
      if (lifeOf(version, this.#namespace) !== "dead") {
        this.#found.delete(version.id);
        continue;
      }
      const foundMs = this.#found.get(version.id);
      if (foundMs === undefined) {
        if (this.#found.size >= this.#limits.waitingMax) continue;
        this.#found.set(version.id, nowMs);
        found.push(version.id);
        continue;
      }
      if (nowMs - foundMs < this.#limits.graceMs) continue;
      // The order is repeated after another grace period if the workers still have the version.
      this.#found.set(version.id, nowMs);
      expired.push(version.id);
    }
    // The scan never visits versions that left the block map, so forget them after each full round.
    if (next === 0) this.#forgetUnmapped();
    return { found, expired };
  }

  #forgetUnmapped(): void {
    for (const id of this.#found.keys()) {
      const [inodeId, contentVersion] = id.split("-").map(Number);
      if (this.#blockMap.holders(inodeId as never, contentVersion ?? 0).length === 0) this.#found.delete(id);
    }
  }
}
