/**
 * Chooses the workers that copy a file while it is written, for the RPCs `copiers` (mounts with an under store) and
 * `keepers` (`workers://`). Targets are in the writer's region, so the copies cause no egress cost. The replication
 * manager makes all other copies after the commit.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { contentKeyOf, type FileStatus } from "../../base/file.ts";
import { type BlockIndex, type FileVersionId, type WorkerId } from "../../base/ids.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import { type Area, areasOf, type Spread } from "../../base/models/placement.ts";
import { baseName, type Path, parentPath } from "../../base/path.ts";
import { egressDomain, nearness } from "../../base/place.ts";
import { ownerOrder } from "../../base/rendezvous.ts";
import { formatBytes } from "../../base/units.ts";
import { copiesOf } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";

/** Each target pulls from the one before it, so a longer chain would finish too late. */
const chainLengthMax = 64;
/** Files of a directory that count when workers are ranked by how much of it they cache. */
const siblingsMax = 500;
/** The last bytes reach the targets shortly after the commit; no load starts for them within this time. */
const lateMs = 1000;
const trackedWritesMax = 1000;

export type WriteTargetsDependencies = {
  readonly namespace: Pick<Namespace, "writeTarget" | "children" | "find" | "mountOf">;
  readonly registry: Pick<WorkerRegistry, "live" | "get">;
  readonly blockMap: Pick<BlockMap, "isComplete">;
  readonly jobs: Pick<Jobs, "promisedBytes">;
  /** The placement of the policy that governs a path, if any. */
  readonly spreadOf: (path: Path) => Spread | undefined;
  readonly clock: Pick<Clock, "monotonicMs">;
};

export type ReplicaTargets = {
  /** Candidates, best first, without the writer's worker. */
  readonly workers: WorkerId[];
  /** How many of them must have the file before the write succeeds. */
  readonly needed: number;
  /** How many of them should get it. */
  readonly wanted: number;
};

type TrackedWrite = {
  readonly workers: ReadonlySet<WorkerId>;
  /** Set when the replication manager first asks about the committed file. */
  untilMs: number | undefined;
};

export class WriteTargets {
  readonly #deps: WriteTargetsDependencies;
  readonly #tracked = new BoundedMap<FileVersionId, TrackedWrite>({ entriesMax: trackedWritesMax });

  constructor(dependencies: WriteTargetsDependencies) {
    this.#deps = dependencies;
  }

  /** Best-effort targets that a replica target or a policy asks for, nearest to the writer's worker first. */
  forCache(writer: WorkerId, id: FileVersionId, sizeBytes: number): WorkerId[] {
    const { namespace, registry } = this.#deps;
    const place = registry.get(writer)?.address.place;
    const file = namespace.writeTarget(id);
    if (place === undefined || file === undefined) return [];
    const areas = this.#areasFor(file);
    if (areas.length === 0) return [];
    const fit = this.#inRegionOf(writer).filter((worker) => worker.id !== writer && this.#fits(worker, sizeBytes));
    const chosen = new Set<RegisteredWorker>();
    for (const { workers, copies } of areas) {
      const others = fit.filter((worker) => workers.has(worker.id));
      const count = copies - Number(workers.has(writer));
      const best = others.length > count ? this.#byCachedSiblings(file.path, others) : others;
      for (const worker of best.slice(0, Math.max(0, count))) chosen.add(worker);
    }
    const nearnessOf = ({ address }: RegisteredWorker): number => nearness(address.place, place);
    const workers = [...chosen]
      .sort((a, b) => nearnessOf(b) - nearnessOf(a) || (a.address.place < b.address.place ? -1 : 1))
      .slice(0, chainLengthMax)
      .map((worker) => worker.id);
    this.#track(id, workers);
    return workers;
  }

  /**
   * Replicas of a `workers://` file: other hosts first, in an order that depends on the file, so that files spread.
   * Throws `unavailable` for too few workers, `no-space` for too few with space, `invalid` for another kind of mount.
   */
  forWorkerStorage(writer: WorkerId, id: FileVersionId, sizeBytes: number): ReplicaTargets {
    const { namespace, registry } = this.#deps;
    const file = namespace.writeTarget(id);
    if (file === undefined) throw new HeadpondError("not-found", `the write of ${id} was aborted: write it again`);
    const copies = copiesOf(namespace.mountOf(file.path));
    if (copies === 0) throw new HeadpondError("invalid", `${file.path} is in a mount that has an under store`);
    const self = registry.get(writer);
    const peers = this.#inRegionOf(writer).filter((worker) => worker.id !== writer);
    const fit = peers.filter((worker) => this.#fits(worker, sizeBytes));
    // A copy on a draining worker does not count.
    const own = self?.state === "live" ? 1 : 0;
    const needed = copies - own;
    if (fit.length < needed) throw tooFew(file.path, copies, fit.length + own, peers.length + own, sizeBytes);
    const onHost = (isSame: boolean): readonly WorkerId[] => {
      const ids = fit.filter(({ address }) => (address.place === self?.address.place) === isSame).map((w) => w.id);
      return ownerOrder(id, 0 as BlockIndex, ids);
    };
    const workers = [...onHost(false), ...onHost(true)].slice(0, chainLengthMax);
    const wanted = Math.min(workers.length, Math.max(copies, file.replicas?.min ?? 0) - own);
    this.#track(id, workers.slice(0, wanted));
    return { workers, needed, wanted };
  }

  /** Some workers that have space for a file; undefined if all have. */
  withSpace(sizeBytes: number): WorkerId[] | undefined {
    const live = this.#deps.registry.live();
    const fit = live.filter((worker) => this.#fits(worker, sizeBytes));
    return fit.length === live.length ? undefined : fit.slice(0, chainLengthMax).map(({ id }) => id);
  }

  /** Whether the last bytes of a committed file are about to reach the worker. */
  isSendingTo(worker: WorkerId, id: FileVersionId): boolean {
    const write = this.#tracked.get(id);
    if (write?.workers.has(worker) !== true) return false;
    write.untilMs ??= this.#deps.clock.monotonicMs() + lateMs;
    return true;
  }

  /** Whether `isSendingTo` has returned true for a write that is still tracked, so that its caller must check again. */
  get isWaiting(): boolean {
    return [...this.#tracked].some(([, { untilMs }]) => untilMs !== undefined);
  }

  /** Stops waiting for copies that are overdue. */
  forgetLate(): void {
    const nowMs = this.#deps.clock.monotonicMs();
    for (const [id, { untilMs = nowMs }] of this.#tracked) if (untilMs < nowMs) this.#tracked.delete(id);
  }

  #track(id: FileVersionId, workers: readonly WorkerId[]): void {
    if (workers.length > 0) this.#tracked.set(id, { workers: new Set(workers), untilMs: undefined });
  }

  #inRegionOf(writer: WorkerId): RegisteredWorker[] {
    const { registry } = this.#deps;
    const place = registry.get(writer)?.address.place;
    if (place === undefined) return [];
    return registry.live().filter(({ address }) => egressDomain(address.place) === egressDomain(place));
  }

  #fits({ id, capacityBytes, keptBytes, fileBytesMax }: RegisteredWorker, sizeBytes: number): boolean {
    const freeBytes = capacityBytes - keptBytes - this.#deps.jobs.promisedBytes(id);
    return sizeBytes <= Math.min(freeBytes, fileBytesMax ?? freeBytes);
  }

  #areasFor({ path, replicas }: Pick<FileStatus, "path" | "replicas">): Pick<Area, "workers" | "copies">[] {
    // Policies apply to models, whose only large files are the weights.
    const spread = isWeightsName(baseName(path)) ? this.#deps.spreadOf(path) : undefined;
    const places = this.#deps.registry.live().map(({ id, address, labels }) => ({ id, place: address.place, labels }));
    return [
      ...(replicas === undefined ? [] : [{ workers: new Set(places.map(({ id }) => id)), copies: replicas.min }]),
      ...(spread === undefined ? [] : areasOf(spread, places)),
    ];
  }

  /** The files of a model are useful only together, so workers that cache most of the directory come first. */
  #byCachedSiblings(path: Path, workers: readonly RegisteredWorker[]): RegisteredWorker[] {
    const { namespace, blockMap } = this.#deps;
    const directory = parentPath(path) ?? path;
    const exists = namespace.find(directory)?.kind === "directory";
    const [siblings = []] = exists ? namespace.children(directory, { limit: siblingsMax }) : [];
    const cachedBytes = new Map<WorkerId, number>();
    for (const { id } of workers) {
      let bytes = 0;
      for (const sibling of siblings) {
        const { inodeId, contentVersion } = contentKeyOf(sibling);
        if (blockMap.isComplete(id, inodeId, contentVersion)) bytes += sibling.sizeBytes;
      }
      cachedBytes.set(id, bytes);
    }
    const cached = ({ id }: RegisteredWorker): number => cachedBytes.get(id) ?? 0;
    return workers.toSorted((a, b) => cached(b) - cached(a) || (a.id < b.id ? -1 : 1));
  }
}

function tooFew(path: Path, copies: number, fit: number, live: number, sizeBytes: number): HeadpondError {
  const size = sizeBytes === 0 ? "" : ` for ${formatBytes(sizeBytes)}`;
  const others = live > fit ? `, of ${live} in this region` : "";
  return new HeadpondError(
    live >= copies ? "no-space" : "unavailable",
    `${path}: ${copies} copies are wanted, and ${fit} ${fit === 1 ? "worker has" : "workers have"} room${size}${others}: ` +
      `start another worker in this region, free space, or mount it again with copies=${fit}`,
    // Every other worker would get the same result.
    { details: { isEverywhere: true } },
  );
}
