/**
 * Liveness and free space of a drain's receivers. The registry lists a stopped worker as live for up to 30 s, and knows
 * a cache's usage only as of its last heartbeat.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";

const missedBeatsMax = 3;
/** A file takes whole pages. */
const pageBytes = 4096;

type Dependencies = {
  readonly registry: Pick<WorkerRegistry, "all" | "beatMs">;
  readonly blockMap: Pick<BlockMap, "heldCount">;
  readonly clock: Clock;
};

export class HeardWorkers {
  readonly #deps: Dependencies;
  /** The last heartbeat that proves nothing. Heartbeats are told apart by their `readersWallMs`. */
  #outdated = new Map<WorkerId, number>();
  /** The files that have become complete since a heartbeat. */
  readonly #arrivals = new Map<
    WorkerId,
    { readonly beat: number; readonly bytes: number; readonly hasCopy: boolean }
  >();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.doubtAll();
  }

  /** Until their next heartbeat. */
  doubtAll(): void {
    this.#outdated = new Map(Array.from(this.#deps.registry.all(), ({ id, readersWallMs }) => [id, readersWallMs]));
    this.#arrivals.clear();
  }

  doubt({ id, readersWallMs }: RegisteredWorker): void {
    this.#outdated.set(id, readersWallMs);
  }

  isHeard({ id, state, sink, readersWallMs, seenMonotonicMs }: RegisteredWorker): boolean {
    const { registry, clock } = this.#deps;
    const isSilent = clock.monotonicMs() - seenMonotonicMs > missedBeatsMax * registry.beatMs("leader");
    return state === "live" && sink !== undefined && !isSilent && readersWallMs !== (this.#outdated.get(id) ?? 0);
  }

  /** `isCopy`: of a draining worker's file. */
  noteArrival(worker: RegisteredWorker, sizeBytes: number, isCopy: boolean): void {
    const { bytes = 0, hasCopy = false } = this.#unreported(worker) ?? {};
    this.#arrivals.set(worker.id, { beat: worker.readersWallMs, bytes: bytes + sizeBytes, hasCopy: hasCopy || isCopy });
  }

  /** Too low while `hasUnreportedCopy`, because the last heartbeat may have counted a part of that copy. */
  freeBytes(worker: RegisteredWorker): number {
    const { id, capacityBytes, usedBytes } = worker;
    return (
      capacityBytes - usedBytes - (this.#unreported(worker)?.bytes ?? 0) - pageBytes * this.#deps.blockMap.heldCount(id)
    );
  }

  hasUnreportedCopy(worker: RegisteredWorker): boolean {
    return this.#unreported(worker)?.hasCopy === true;
  }

  #unreported({ id, readersWallMs }: RegisteredWorker) {
    const arrivals = this.#arrivals.get(id);
    return arrivals?.beat === readersWallMs ? arrivals : undefined;
  }
}
