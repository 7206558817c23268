/**
 * Has workers drop a version that shares files with others. Only a worker knows which of its versions hold a file
 * (worker/cache/holds.ts). The caller frees what nothing holds.
 */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { droppedFilesMax } from "../../base/worker-messages.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

type Report = RequestOf<MasterMethods["reportDrop"]>;

export type VersionDropsDependencies = {
  readonly namespace: Pick<Namespace, "places">;
  readonly registry: Pick<WorkerRegistry, "get">;
  readonly clock: Clock;
};

const answerWaitMs = 5000;

export class VersionDrops {
  readonly #deps: VersionDropsDependencies;
  /** By worker and order. */
  readonly #awaited = new Map<string, (held: Report["held"]) => void>();
  #orderCount = 0;

  constructor(dependencies: VersionDropsDependencies) {
    this.#deps = dependencies;
  }

  /** Whether a version outside these paths could hold the content. */
  isShared(id: FileVersionId, paths: readonly Path[]): boolean {
    const places = this.#deps.namespace.places(id, namesMax);
    return places.length === namesMax || places.some((place) => !paths.some((path) => isWithin(place.path, path)));
  }

  /**
   * Drops the holds at or below `path` on these files, and returns those that certainly have no other. A file whose
   * worker does not answer, or has an incomplete record of it, stays until it is evicted. Never rejects.
   */
  async drop(worker: WorkerId, path: Path, ids: readonly FileVersionId[]): Promise<Set<FileVersionId>> {
    const { registry, clock } = this.#deps;
    const sink = registry.get(worker)?.sink;
    const unheld = new Set<FileVersionId>();
    if (sink === undefined) return unheld;
    for (let at = 0; at < ids.length; at += droppedFilesMax) {
      const versions = ids.slice(at, at + droppedFilesMax);
      const order = this.#orderCount++;
      const answer = new Promise<Report["held"]>((resolve) => this.#awaited.set(`${worker} ${order}`, resolve));
      sink.push({ kind: "drop-version", order, path, versions });
      using timeout = timeoutSignal(clock, answerWaitMs);
      const files = await untilAborted(answer, timeout.signal).catch(() => undefined);
      this.#awaited.delete(`${worker} ${order}`);
      if (files === undefined) break;
      for (const id of versions) unheld.add(id);
      for (const { id } of files) unheld.delete(id);
    }
    return unheld;
  }

  reported({ workerId, order, held }: Report): void {
    this.#awaited.get(`${workerId} ${order}`)?.(held);
  }
}
