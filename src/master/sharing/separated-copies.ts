/**
 * Follows each separation until the workers have the file under its new id, and reports those in which the cache had
 * wrong bytes. The records are journaled, so that another leader continues.
 */

import { contentKeyOf, type FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { isWithin, type Path, parentPath, rootPath } from "../../base/path.ts";
import { type Mismatch, mismatchLimits } from "../../base/status/sharing.ts";
import type { SeparatedFile } from "../../base/worker-messages.ts";
import { separationKeys } from "../../namespace/command.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { Term } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";

/** The setting `separated/NEW-ID`. */
export type Separation = {
  readonly from: FileVersionId;
  readonly timeMs: number;
  /** The newest few. */
  readonly paths: readonly Path[];
  readonly mayCopy: boolean;
  /** The former content had other bytes than these paths have in their store. */
  readonly isWrong: boolean;
  /** The record remains only to report that. */
  readonly isDone?: true;
};

type Dependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "terms">;
  readonly registry: Pick<WorkerRegistry, "get" | "serving" | "present">;
  readonly known: Pick<KnownWorkers, "missing">;
  readonly blockMap: Pick<BlockMap, "holders" | "isComplete">;
  readonly held: { has(id: FileVersionId): boolean };
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly settled: () => Promise<unknown>;
};

type Entry = {
  record: Separation;
  /** Whether each worker that was told about it was also told to cache it. */
  readonly told: Map<WorkerId, boolean>;
  /** The workers that have had it, and may have evicted it since. */
  readonly done: Set<WorkerId>;
};
type Orders = Map<WorkerId, SeparatedFile[]>;

const passEveryMs = 1000;
/** Policies need a moment to retain the new id. After the maximum, a lost or full worker fetches the file when needed. */
const followedMs = { min: 10_000, max: 3_600_000 };
const reportedMs = 86_400_000;
const siblingsMax = 16;
const orderFilesMax = 500;

export class SeparatedCopies {
  /** Changes when `hasLeft` may have become true. */
  addedCount = 0;
  readonly #deps: Dependencies;
  readonly #entries: () => Map<FileVersionId, Entry>;

  constructor(dependencies: Dependencies) {
    const { terms, namespace } = dependencies.leadership;
    this.#deps = dependencies;
    this.#entries = terms.local(() => {
      const stored = terms.isLeading ? namespace.documents.settings(separationKeys.record, Infinity) : [];
      return new Map(
        stored.map(({ key, value }) => [key.slice(separationKeys.record.length) as FileVersionId, entryOf(value)]),
      );
    });
  }

  lead(term: Term): void {
    const when = { everyMs: passEveryMs, isDue: () => this.#entries().size > 0, after: this.#deps.settled() };
    this.#tell(this.#deps.registry.serving(), this.#entries().keys());
    term.loop("separated-copies", when, () => this.#pass());
  }

  /** Call as soon as these ids exist, so that workers know their former ones before any load. */
  add(ids: readonly FileVersionId[]): void {
    const { leadership, registry } = this.#deps;
    for (const id of ids) {
      const value = leadership.namespace.documents.setting(separationKeys.record + id);
      if (value !== undefined) this.#entries().getOrInsertComputed(id, () => entryOf(value));
    }
    this.addedCount += ids.length;
    this.#tell(registry.serving(), ids);
    leadership.terms.current.notify();
  }

  /** It may have missed orders. */
  workerLive(worker: RegisteredWorker): void {
    if (!this.#deps.leadership.terms.isLeading) return;
    for (const { told } of this.#entries().values()) told.delete(worker.id);
    this.#tell([worker], this.#entries().keys());
  }

  /** The former ids that workers may still copy from. */
  get sources(): ReadonlySet<FileVersionId> {
    const records = Array.from(this.#entries().values(), ({ record }) => record);
    return new Set(records.flatMap(({ from, mayCopy, isDone }) => (mayCopy && !isDone ? from : [])));
  }

  get isIdle(): boolean {
    return this.#entries().size === 0;
  }

  /** Whether a separation that is still followed has made this id. */
  has(id: FileVersionId): boolean {
    const record = this.#entries().get(id)?.record;
    return record !== undefined && record.isDone !== true;
  }

  /** Whether the worker was told to cache this new id, and has not done so yet. */
  isCaching(worker: WorkerId, id: FileVersionId): boolean {
    const entry = this.#entries().get(id);
    return entry?.told.get(worker) === true && !entry.done.has(worker) && entry.record.isDone !== true;
  }

  /** Whether a file at or below `path` has left one of these contents, for one that is not among them. */
  hasLeft(path: Path, ids: ReadonlySet<FileVersionId>): boolean {
    const { namespace } = this.#deps.leadership;
    for (const [id, { record }] of this.#entries()) {
      if (!ids.has(record.from) || ids.has(id)) continue;
      for (const name of namespace.namesOf(id)) if (isWithin(name.path, path)) return true;
    }
    return false;
  }

  mismatches(): Mismatch[] {
    return [...this.#entries().values()].flatMap(({ record: { isWrong, paths, timeMs } }) =>
      (isWrong ? paths : []).map((path) => {
        const all = this.#leasesOf(path, timeMs);
        const leases = all.slice(0, mismatchLimits.leasesMax).map(({ id, worker, holder }) => ({ id, worker, holder }));
        return { path, foundMs: timeMs, leaseCount: all.length, leases };
      }),
    );
  }

  async #pass(): Promise<void> {
    const { leadership, registry, known, slices } = this.#deps;
    const { proposer } = leadership;
    const reported = new Set(registry.present().flatMap(({ wrongCopies = [] }) => wrongCopies));
    const orders: Orders = new Map();
    for (const [id, entry] of this.#entries()) {
      await slices.pauseIfDue();
      const { record } = entry;
      const ageMs = proposer.nowMs() - record.timeMs;
      const isOpen = this.#order(id, orders) || known.missing().length > 0;
      const isDone = record.isDone ?? ageMs >= followedMs[isOpen ? "max" : "min"];
      const isWrong = record.isWrong || reported.has(id);
      const isReported = (): boolean =>
        ageMs < reportedMs || record.paths.some((path) => this.#leasesOf(path, record.timeMs).length > 0);
      const next = isDone && !(isWrong && isReported()) ? undefined : { ...record, isWrong, ...(isDone && { isDone }) };
      if (JSON.stringify(next) === JSON.stringify(record)) continue;
      const value = next === undefined ? null : JSON.stringify(next);
      await proposer.propose({ kind: "set-setting", key: separationKeys.record + id, value, timeMs: proposer.nowMs() });
      if (next === undefined) this.#entries().delete(id);
      else entry.record = next;
    }
    this.#send(orders);
  }

  /** Each of these workers gets an order, if only for its tag. */
  #tell(workers: readonly RegisteredWorker[], ids: Iterable<FileVersionId>): void {
    const orders: Orders = new Map(workers.map(({ id }) => [id, []]));
    for (const id of ids) this.#order(id, orders);
    this.#send(orders);
  }

  /** Adds what the workers with the former content have not been told. Returns whether one still has to cache it. */
  #order(id: FileVersionId, orders: Orders): boolean {
    const { leadership, registry, held } = this.#deps;
    const entry = this.#entries().get(id);
    if (entry === undefined || entry.record.isDone) return false;
    const { record, told, done } = entry;
    for (const worker of this.#holders(id)) done.add(worker);
    const lacking = this.#holders(record.from).filter((worker) => !done.has(worker));
    if (lacking.every((worker) => told.get(worker) === true)) return lacking.length > 0;
    const places = leadership.namespace.places(id, Infinity);
    const file = places.findLast(({ path }) => record.paths.includes(path)) ?? places[0];
    if (file === undefined) return false;
    const users = places.some(({ pinned }) => pinned) || held.has(id) ? new Set(lacking) : this.#usersOf(file, record);
    for (const worker of lacking) {
      const isWanted = told.get(worker) === true || users.has(worker);
      if (told.get(worker) === isWanted || registry.get(worker)?.sink === undefined) continue;
      told.set(worker, isWanted);
      appendTo(orders, worker, { file, isWanted, ...(record.mayCopy && { from: record.from }) });
    }
    return lacking.some((worker) => users.has(worker));
  }

  /** A worker may have the former content only for another team. It then has no other file of these directories. */
  #usersOf(file: FileDescriptor, { paths, from }: Separation): ReadonlySet<WorkerId> {
    const { namespace } = this.#deps.leadership;
    const ids = paths
      .filter((path) => namespace.find(path)?.cachedAs === file.id)
      .flatMap((path) => {
        const listed = namespace.list(parentPath(path) ?? rootPath, { limit: siblingsMax });
        const siblings = listed.filter((each) => each.kind === "file" && each.path !== path).map(contentKeyOf);
        return siblings.length === 0 ? from : siblings.map((key) => fileVersionId(key.inodeId, key.contentVersion));
      });
    return new Set(ids.flatMap((id) => this.#holders(this.#entries().get(id)?.record.from ?? id)));
  }

  #send(orders: Orders): void {
    const { leadership, registry } = this.#deps;
    const tag = leadership.namespace.documents.setting(separationKeys.last);
    if (tag === undefined) return;
    for (const [id, files] of orders) {
      const sink = registry.get(id)?.sink;
      for (let at = 0; at < Math.max(1, files.length); at += orderFilesMax)
        sink?.push({ kind: "separated", tag, files: files.slice(at, at + orderFilesMax) });
    }
  }

  #holders(id: FileVersionId): WorkerId[] {
    const { blockMap } = this.#deps;
    const { inodeId, contentVersion } = parseFileVersionId(id);
    return blockMap
      .holders(inodeId, contentVersion)
      .filter((each) => blockMap.isComplete(each, inodeId, contentVersion));
  }

  #leasesOf(path: Path, untilMs: number): LeaseStatus[] {
    const hasIt = (lease: LeaseStatus): boolean => isWithin(path, lease.path) && lease.createdMs <= untilMs;
    return this.#deps.registry.present().flatMap(({ leases = [] }) => leases.filter(hasIt));
  }
}

function entryOf(value: string): Entry {
  return { record: JSON.parse(value) as Separation, told: new Map(), done: new Set() };
}
