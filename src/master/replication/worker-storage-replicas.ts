/**
 * Looks after files that are nowhere but on workers (base/worker-storage.ts): as many of those do not let go of each as its mount says, or its replica target, if
 * that is more. A copy that somebody has read is taken for one of them, before another one is made; one too many may be evicted again. What has no
 * whole copy left is remembered, for people to see; nothing is done about it, because its workers may come back.
 */

import type { FileStatus } from "../../base/file.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { ownerOrder } from "../../base/rendezvous.ts";
import { formatBytes } from "../../base/units.ts";
import { copiesOf, isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { LastHolders } from "../workers/last-holders.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { Wanted } from "./copies.ts";

export type KeptCopiesDependencies = {
  readonly leadership: Pick<Leadership, "mounts">;
  readonly files: Pick<TreeFiles, "forEach" | "describe" | "isHeld">;
  readonly blockMap: Pick<BlockMap, "forEachHolder" | "isPinned">;
  readonly registry: Pick<WorkerRegistry, "get">;
  readonly orders: Pick<WorkerOrders, "pin" | "letGo">;
  readonly lastHolders: Pick<LastHolders, "of">;
  readonly clock: Pick<Clock, "monotonicMs">;
};

export type Lacking = Wanted & {
  /** Drained workers that have it and must not go yet: the others have fewer copies than the mount wants. */
  readonly leaving: readonly WorkerId[];
};

/** Files that no live worker has whole. */
export type LostFiles = { files: number; bytes: number; readonly workers: Set<WorkerId>; example: string | undefined };

/** What took a millisecond to look through is not looked through again for so many, unless a worker is drained: others of upkeep wait for it. */
const restPerCost = 20;
/** Files that one look asks copies of; more are asked for by the next. */
const lackingMax = 200_000;

type Look = {
  readonly lacking: Lacking[];
  readonly lost: LostFiles;
  readonly kept: Map<WorkerId, FileVersionId[]>;
  readonly letGo: Map<WorkerId, FileVersionId[]>;
};

export class WorkerStorageReplicas {
  readonly #deps: KeptCopiesDependencies;
  #lost: LostFiles = nothingLost();
  #lacking: readonly Lacking[] = [];
  #restUntilMs = 0;
  #isWaiting = false;

  constructor(dependencies: KeptCopiesDependencies) {
    this.#deps = dependencies;
  }

  /** As of the last look of this leader. */
  get lost(): Readonly<LostFiles> {
    return this.#lost;
  }

  /** Files that have fewer copies than they should, lost ones left out. */
  get lackingCount(): number {
    return this.#lacking.length;
  }

  /** Something may have changed since the last look: another one is due. */
  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  /** For people; undefined: every file has a whole copy on a live worker. */
  get problem(): string | undefined {
    const { files, bytes, workers, example } = this.#lost;
    if (files === 0) return undefined;
    const who = workers.size === 0 ? "the workers that kept them" : [...workers].sort().join(", ");
    const what =
      files === 1
        ? `${example} (${formatBytes(bytes)}) is`
        : `${files} files (${formatBytes(bytes)}) such as ${example} are`;
    return `${what} on no live worker, and nowhere else: start ${who} again with the same disks, or remove what is lost`;
  }

  forget(): void {
    this.#lost = nothingLost();
    this.#lacking = [];
    this.#restUntilMs = 0;
  }

  /**
   * Orders pins; resolves with what has too few copies. `isSteady`: no worker was lost or came lately, so that a copy too many is really one.
   * `isUrgent`: as things are now, whatever it costs.
   */
  async look(isSteady: boolean, isUrgent: boolean, signal: AbortSignal): Promise<readonly Lacking[]> {
    const { leadership, files, orders, clock } = this.#deps;
    const beganMs = clock.monotonicMs();
    this.#isWaiting = !isUrgent && beganMs < this.#restUntilMs;
    if (this.#isWaiting) return this.#lacking;
    const look: Look = { lacking: [], lost: nothingLost(), kept: new Map(), letGo: new Map() };
    for (const mount of leadership.mounts()) {
      if (!isWorkerStorage(mount)) continue;
      const copies = copiesOf(mount);
      await files.forEach(mount.path, (status) => this.#lookAt(status, copies, isSteady, look), signal);
    }
    orders.pin(look.kept, true);
    orders.letGo(look.letGo);
    this.#lost = look.lost;
    this.#lacking = look.lacking;
    const endedMs = clock.monotonicMs();
    this.#restUntilMs = endedMs + (endedMs - beganMs) * restPerCost;
    return look.lacking;
  }

  #lookAt(status: FileStatus, copies: number, isSteady: boolean, { lacking, lost, kept, letGo }: Look): void {
    const { files, blockMap, registry, lastHolders } = this.#deps;
    const file = status.kind === "file" && status.sizeBytes > 0 ? files.describe(status) : undefined;
    if (file === undefined) return;
    const { id, inodeId, contentVersion } = file;
    const [keeping, having, leaving]: [WorkerId[], WorkerId[], WorkerId[]] = [[], [], []];
    let near: Place | undefined;
    blockMap.forEachHolder(inodeId, contentVersion, (holder, { complete }) => {
      const worker = complete ? registry.get(holder) : undefined;
      if (worker === undefined) return;
      near ??= worker.address.place;
      if (worker.state === "draining") leaving.push(holder);
      else if (blockMap.isPinned(holder, inodeId, contentVersion)) keeping.push(holder);
      else if (worker.keeps) having.push(holder);
    });
    if (near === undefined) {
      lost.files++;
      lost.bytes += file.sizeBytes;
      lost.example ??= file.path;
      for (const worker of lastHolders.of(id)) lost.workers.add(worker);
      return;
    }
    const wanted = Math.max(copies, status.replicas?.min ?? 0);
    const missing = wanted - keeping.length;
    for (const worker of missing > 0 ? having.slice(0, missing) : []) add(kept, worker, id);
    if (missing > having.length && lacking.length < lackingMax) {
      // What a replica target wants beyond holds up no drain.
      const isSafe = keeping.length + having.length >= copies;
      lacking.push({ file, copies: isSafe ? wanted : copies, near, leaving: isSafe ? [] : leaving });
    }
    if (missing >= 0 || !isSteady || file.pinned || files.isHeld(id)) return;
    // Whoever leads next finds the same ones.
    for (const worker of ownerOrder(id, 0 as BlockIndex, keeping).slice(wanted)) add(letGo, worker, id);
  }
}

function nothingLost(): LostFiles {
  return { files: 0, bytes: 0, workers: new Set(), example: undefined };
}

function add(versions: Map<WorkerId, FileVersionId[]>, worker: WorkerId, id: FileVersionId): void {
  const known = versions.get(worker);
  if (known === undefined) versions.set(worker, [id]);
  else known.push(id);
}
