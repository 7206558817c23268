/**
 * Has workers drop a version that shares files with others. Only a worker knows which of its versions hold a file
 * (worker/cache/holds.ts), and only the leader whether those still exist. The caller frees what nothing holds.
 */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { isWithin, type Path, parsePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { droppedFilesMax } from "../../base/worker-messages.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { namesMax } from "../../namespace/contents.ts";
import { heldVersionsLevel } from "../../namespace/feature-level.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

type Report = RequestOf<MasterMethods["reportDrop"]>;

export type VersionDropsDependencies = {
  readonly namespace: Pick<Namespace, "find" | "describeStatus" | "places">;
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
   * Drops the holds at or below `path` on these files. Returns whether other versions hold each, unless that is
   * unknown: the worker is of an earlier release, does not answer, or has no record of the file. Never rejects.
   */
  async drop(worker: WorkerId, path: Path, ids: readonly FileVersionId[]): Promise<Map<FileVersionId, boolean>> {
    const { registry, clock } = this.#deps;
    const { sink, featureLevel = 0 } = registry.get(worker) ?? {};
    const isHeld = new Map<FileVersionId, boolean>();
    if (sink === undefined || featureLevel < heldVersionsLevel) return isHeld;
    for (let at = 0; at < ids.length; at += droppedFilesMax) {
      const versions = ids.slice(at, at + droppedFilesMax);
      const order = this.#orderCount++;
      const answer = new Promise<Report["held"]>((resolve) => this.#awaited.set(`${worker} ${order}`, resolve));
      sink.push({ kind: "drop-version", order, path, versions });
      using timeout = timeoutSignal(clock, answerWaitMs);
      const files = await untilAborted(answer, timeout.signal).catch(() => undefined);
      this.#awaited.delete(`${worker} ${order}`);
      if (files === undefined) break;
      for (const id of versions) isHeld.set(id, false);
      for (const { id, paths, isUncertain } of files) {
        if (paths.length > 0) isHeld.set(id, true);
        else if (isUncertain) isHeld.delete(id);
      }
    }
    return isHeld;
  }

  /** Leaves out the paths that no longer have the content. Such a version may have been deleted, or only renamed. */
  reported({ workerId, order, held }: Report): void {
    const { namespace } = this.#deps;
    const idAt = (path: string): FileVersionId | undefined => {
      const status = namespace.find(parsePath(path));
      return status && namespace.describeStatus(status)?.id;
    };
    const existing = held.map(({ id, paths, isUncertain }) => {
      const current = paths.filter((path) => idAt(path) === id);
      return { id, paths: current, isUncertain: isUncertain || current.length < paths.length };
    });
    this.#awaited.get(`${workerId} ${order}`)?.(existing);
  }
}
