/** Frees the cached files of a path, and counts what must stay, with the reasons. */

import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { protectsFiles } from "../../base/models/leases.ts";
import { isWithin, type Path, parsePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Leadership } from "../leader/leadership.ts";
import { committedFile } from "../models/committed-files.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { PinReconciler } from "../pins/reconciler.ts";
import type { VersionDrops } from "../pins/version-drops.ts";
import { type BlockMap, coverageBytes } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";
import type { AbsentWorkers } from "./absent-workers.ts";

const filesMax = 200_000;
/** Counted from a worker's first attempt to join, so that one which cannot join delays nothing later. */
const reportWaitMs = 5000;
const reportPollMs = 20;

type Dependencies = {
  readonly clock: Clock;
  readonly leadership: Leadership;
  readonly files: TreeFiles;
  readonly blockMap: BlockMap;
  readonly registry: WorkerRegistry;
  readonly jobs: Pick<Jobs, "isSendingTo">;
  readonly pins: Pick<PinReconciler, "mustKeep" | "isProtected" | "free">;
  readonly drops: VersionDrops;
  readonly absent: Pick<AbsentWorkers, "near">;
};

export class FreeService {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Evicts all files at or below a path from the workers, except files that are pinned, being loaded or shared. */
  async free(request: RequestOf<MasterMethods["free"]>, signal: AbortSignal): Promise<ReplyOf<MasterMethods["free"]>> {
    const { files, blockMap, jobs, pins } = this.#deps;
    const current = await files.known(parsePath(request.path), filesMax, signal);
    await this.#untilReported(signal);
    const all = [...current, ...(await this.#earlierFiles(parsePath(request.path), current, signal))];
    const isUsedOutside = await this.#dropVersions(parsePath(request.path), all);
    const orders = new Map<WorkerId, FileVersionId[]>();
    const counted = new Set<FileVersionId>();
    let skippedShared = 0;
    const reply = { files: 0, bytes: 0, skippedPinned: 0, skippedLoading: 0, skippedInUse: 0, skippedLeased: 0 };
    for (const file of all) {
      let bytes = 0;
      let isHeld = false;
      let isLoading = false;
      let isInUse = false;
      let isLeased = false;
      let isKept = false;
      let isShared = false;
      const mustKeep = pins.mustKeep(file);
      blockMap.forEachHolder(file.inodeId, file.contentVersion, (id, coverage) => {
        isHeld = true;
        if (mustKeep(id)) {
          isKept = true;
          return;
        }
        if (jobs.isSendingTo(id, file.id)) {
          isLoading = true;
          return;
        }
        if (isUsedOutside(id, file.id)) {
          isShared = true;
          return;
        }
        // The worker defers the order until the use ends.
        if (this.#isLeased(id, file.path)) isLeased = true;
        else if (this.#isInUse(id, file.path)) isInUse = true;
        else bytes += coverageBytes(coverage, file.sizeBytes, file.blockSizeBytes);
        appendTo(orders, id, file.id);
      });
      if (!isHeld) continue;
      const isBusy = isLoading || isInUse || isLeased || isShared;
      if (isKept && bytes === 0 && !isBusy) {
        reply.skippedPinned++;
        continue;
      }
      if (isLoading) reply.skippedLoading++;
      if (isInUse) reply.skippedInUse++;
      if (isLeased) reply.skippedLeased++;
      if (isShared) skippedShared++;
      if (bytes === 0 && isBusy) continue;
      reply.files++;
      if (!counted.has(file.id)) reply.bytes += bytes;
      counted.add(file.id);
    }
    pins.free(orders, { isRequested: true });
    const unreached = this.#unreached(parsePath(request.path), orders.keys());
    return { ...reply, ...(skippedShared > 0 && { skippedShared }), ...(unreached.length > 0 && { unreached }) };
  }

  /** The cached and unprotected files that only earlier commits at or below a path have. */
  async #earlierFiles(path: Path, current: readonly FileDescriptor[], signal: AbortSignal): Promise<FileDescriptor[]> {
    const { files, leadership, blockMap, pins } = this.#deps;
    const found = new Map<FileVersionId, FileDescriptor>();
    const visit = ({ kind, inodeId, path: root }: FileStatus): void => {
      for (const file of kind === "directory"
        ? leadership.namespace.revisions(inodeId).flatMap((each) => each.files)
        : []) {
        if (blockMap.holders(file.inodeId, file.contentVersion).length === 0) continue;
        const described = committedFile(root, file);
        found.set(described.id, described);
      }
    };
    visit(leadership.namespace.stat(path));
    await files.forEach(path, visit, signal);
    for (const { id } of current) found.delete(id);
    return [...found.values()].filter((file) => !pins.isProtected(file));
  }

  /** `files` are those at `path`. Returns whether a version outside it may hold a worker's copy. */
  async #dropVersions(
    path: Path,
    files: readonly FileDescriptor[],
  ): Promise<(worker: WorkerId, id: FileVersionId) => boolean> {
    const { blockMap, drops, pins } = this.#deps;
    const copies = new Map<WorkerId, FileVersionId[]>();
    const sharedIds = new Set<FileVersionId>();
    for (const { id, inodeId, contentVersion, pinned } of new Map(files.map((file) => [file.id, file])).values()) {
      const holders = blockMap.holders(inodeId, contentVersion);
      // A pinned version stays, and so do its holds.
      for (const worker of pinned ? [] : holders) appendTo(copies, worker, id);
      if (holders.length > 0 && drops.isShared(id, [path])) sharedIds.add(id);
    }
    const isRetained = (worker: WorkerId, ids: readonly FileVersionId[]): boolean =>
      ids.some((id) => !sharedIds.has(id)) && ids.every((id) => pins.mustKeep(parseFileVersionId(id))(worker));
    const sharing = [...copies].filter(([, ids]) => ids.some((id) => sharedIds.has(id)));
    const asked = sharing.filter(([worker, ids]) => !isRetained(worker, ids));
    const unheld = new Map(
      await Promise.all(asked.map(async ([id, ids]) => [id, await drops.drop(id, path, ids)] as const)),
    );
    return (worker, id) => sharedIds.has(id) && unheld.get(worker)?.has(id) !== true;
  }

  #unreached(path: Path, told: Iterable<WorkerId>): WorkerId[] {
    const { registry, absent } = this.#deps;
    const unreported = [...registry.all()].filter(({ state }) => state === "registering").map(({ id }) => id);
    const disconnected = [...told].filter((id) => registry.get(id)?.sink === undefined);
    return [...new Set([...absent.near(path).map(({ worker }) => worker), ...unreported, ...disconnected])].sort();
  }

  /** What a worker caches is unknown from its restart until its report, so a `free` would miss it. */
  async #untilReported(signal: AbortSignal): Promise<void> {
    const { registry, clock } = this.#deps;
    const isAwaited = ({ state, joining }: RegisteredWorker): boolean =>
      state === "registering" && joining !== undefined && clock.monotonicMs() - joining.sinceMs < reportWaitMs;
    const awaited = [...registry.all()].filter(isAwaited);
    while (awaited.some(isAwaited)) await clock.sleep(reportPollMs, signal);
  }

  #isLeased(worker: WorkerId, path: Path): boolean {
    return (
      this.#deps.registry.get(worker)?.leases?.some((lease) => protectsFiles(lease) && isWithin(path, lease.path)) ===
      true
    );
  }

  /** Whether a program on the worker's machine has opened the model that contains the file. */
  #isInUse(worker: WorkerId, path: Path): boolean {
    const shown = this.#deps.registry.get(worker)?.shown ?? [];
    return shown.some((model) => model.inUse !== undefined && isWithin(path, model.path));
  }

  /** Frees the cached bytes of one path, after its TTL. */
  async freePath(path: Path, signal: AbortSignal): Promise<void> {
    this.#deps.leadership.requireLeader();
    await this.free({ path }, signal);
  }
}
