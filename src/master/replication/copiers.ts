/**
 * Which workers copy a file while it is still being written through another one: those that its replica target or the policy of its model
 * wants to have it, if bytes cost nothing on the way there. Upkeep (replication-manager.ts) has the rest copied when the file is complete, and what did not
 * come this way.
 */

import { isWeightsName } from "../../base/cluster.ts";
import { contentKeyOf, type FileStatus } from "../../base/file.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { type Area, areasOf, type Spread } from "../../base/models/placement.ts";
import { baseName, type Path, parentPath } from "../../base/path.ts";
import { egressDomain, nearness } from "../../base/place.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";

/** Each gets the bytes from the one before it: a longer chain would end too late. */
export const copiersMax = 64;
/** Files of its directory by which it is looked who has most of them. */
const siblingsMax = 500;
/** The last bytes come a little after the file is complete: so long no load is begun for them. */
const lateMs = 1000;
/** Files of which it is remembered. */
const copiedMax = 1000;

export type CopiersDependencies = {
  readonly namespace: Pick<Namespace, "get" | "children">;
  readonly registry: Pick<WorkerRegistry, "live" | "get">;
  readonly blockMap: Pick<BlockMap, "isComplete">;
  readonly jobs: Pick<Jobs, "promisedBytes">;
  /** Where the policy that decides on a path wants copies; undefined: nowhere. */
  readonly spreadOf: (path: Path) => Spread | undefined;
  readonly clock: Pick<Clock, "monotonicMs">;
};

type Copied = {
  readonly workers: ReadonlySet<WorkerId>;
  /** Undefined while it is written, as far as anybody has asked. */
  untilMs: number | undefined;
};

export class Copiers {
  readonly #deps: CopiersDependencies;
  readonly #copied = new Map<FileVersionId, Copied>();

  constructor(dependencies: CopiersDependencies) {
    this.#deps = dependencies;
  }

  /** Those near the writer's worker first. */
  choose(writer: WorkerId, id: FileVersionId, sizeBytes: number): WorkerId[] {
    const { namespace, registry } = this.#deps;
    const place = registry.get(writer)?.address.place;
    const file = namespace.get(parseFileVersionId(id).inodeId);
    if (place === undefined || file === undefined) return [];
    const live = registry.live();
    const areas = this.#areasFor(file, live);
    if (areas.length === 0) return [];
    const isFit = (worker: RegisteredWorker): boolean =>
      worker.id !== writer &&
      egressDomain(worker.address.place) === egressDomain(place) &&
      hasRoom(worker, sizeBytes, this.#deps.jobs);
    const fit = live.filter(isFit);
    const chosen = new Set<RegisteredWorker>();
    for (const { workers, copies } of areas) {
      const others = fit.filter((worker) => workers.has(worker.id));
      const count = copies - Number(workers.has(writer));
      const best = others.length > count ? this.#withMostOf(file.path as Path, others) : others;
      for (const worker of best.slice(0, Math.max(0, count))) chosen.add(worker);
    }
    const nearnessOf = ({ address }: RegisteredWorker): number => nearness(address.place, place);
    const workers = [...chosen]
      .sort((a, b) => nearnessOf(b) - nearnessOf(a) || (a.address.place < b.address.place ? -1 : 1))
      .slice(0, copiersMax)
      .map((worker) => worker.id);
    this.note(id, workers);
    return workers;
  }

  /** These copy a file while it is written. */
  note(id: FileVersionId, workers: readonly WorkerId[]): void {
    if (workers.length > 0) this.#copied.set(id, { workers: new Set(workers), untilMs: undefined });
    const [oldest] = this.#copied.keys();
    if (this.#copied.size > copiedMax && oldest !== undefined) this.#copied.delete(oldest);
  }

  /** Whether the last bytes of a file that is complete are about to come to the worker. */
  brings(worker: WorkerId, id: FileVersionId): boolean {
    const copied = this.#copied.get(id);
    if (copied?.workers.has(worker) !== true) return false;
    copied.untilMs ??= this.#deps.clock.monotonicMs() + lateMs;
    return true;
  }

  /** Whoever was told that something is about to come has to look again. */
  get isWaiting(): boolean {
    return [...this.#copied.values()].some(({ untilMs }) => untilMs !== undefined);
  }

  /** What has not come in time is not waited for any more. */
  forgetLate(): void {
    const nowMs = this.#deps.clock.monotonicMs();
    for (const [id, { untilMs = nowMs }] of this.#copied) if (untilMs < nowMs) this.#copied.delete(id);
  }

  #areasFor({ path, replicas }: FileStatus, live: readonly RegisteredWorker[]): Pick<Area, "workers" | "copies">[] {
    // Policies are about models. What is large of those is weights.
    const spread = isWeightsName(baseName(path as Path)) ? this.#deps.spreadOf(path as Path) : undefined;
    const places = live.map(({ id, address }) => ({ id, place: address.place }));
    return [
      ...(replicas === undefined ? [] : [{ workers: new Set(live.map(({ id }) => id)), copies: replicas.min }]),
      ...(spread === undefined ? [] : areasOf(spread, places)),
    ];
  }

  /** Files of a model are of use only together. */
  #withMostOf(path: Path, workers: readonly RegisteredWorker[]): RegisteredWorker[] {
    const { namespace, blockMap } = this.#deps;
    const [siblings = []] = namespace.children(parentPath(path) ?? path, { limit: siblingsMax });
    const heldBytes = new Map<WorkerId, number>();
    for (const { id } of workers) {
      let bytes = 0;
      for (const sibling of siblings) {
        const { inodeId, contentVersion } = contentKeyOf(sibling);
        if (blockMap.isComplete(id, inodeId, contentVersion)) bytes += sibling.sizeBytes;
      }
      heldBytes.set(id, bytes);
    }
    const held = ({ id }: RegisteredWorker): number => heldBytes.get(id) ?? 0;
    return workers.toSorted((a, b) => held(b) - held(a) || (a.id < b.id ? -1 : 1));
  }
}

/** Whether a file could be given room there. */
export function hasRoom(
  { id, capacityBytes, keptBytes, fileBytesMax }: RegisteredWorker,
  sizeBytes: number,
  jobs: Pick<Jobs, "promisedBytes">,
): boolean {
  const roomBytes = capacityBytes - keptBytes - jobs.promisedBytes(id);
  return sizeBytes <= Math.min(roomBytes, fileBytesMax ?? roomBytes);
}
