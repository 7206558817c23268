/**
 * The only sender of orders to pin, unpin and free. It compares each copy's reported pin bit with the reasons to keep
 * it (protection.ts). Changes only mark what to check, and a slow sweep catches the rest. An order is sent in the same
 * turn in which it is decided, so it never overtakes a newer one.
 */

import { contentKeyOf, type FileStatus } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { RetainedVersions } from "../models/retained-versions.ts";
import type { EventLog } from "../state/events.ts";
import { type Loop, restAfter } from "../state/loop.ts";
import { PassPacing } from "../state/pass-pacing.ts";
import type { Term, Terms } from "../state/term.ts";
import { type TimeSlices, timeSliceMs } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { isServing, type WorkerRegistry } from "../workers/worker-registry.ts";
import type { VersionKey } from "./dead-versions.ts";
import { type Protection, setsPin } from "./protection.ts";

const sweepEveryMs = 1000;
/** The work of one time slice, and of one step of the sweep, counted in copies. */
const sliceCost = 5000;
const sweepStepMs = 10;
/** Finding a version's reasons takes as long as comparing this many copies. */
const versionCost = 25;
const pageRows = 200;
/** With more marks than these, it is cheaper to check everything. */
const markedPathsMax = 10_000;
const markedWorkersMax = 16;

type ByWorker = Map<WorkerId, FileVersionId[]>;
/** A version, on these workers or on all that have it. */
type Check = { readonly version: VersionKey; readonly workers?: Iterable<WorkerId> };

export type PinReconcilerDependencies = {
  readonly terms: Terms;
  readonly protection: Protection;
  readonly namespace: Pick<Namespace, "find" | "walk">;
  readonly events: Pick<EventLog, "onPlacement">;
  readonly held: Pick<RetainedVersions, "onChange">;
  readonly blockMap: BlockMap;
  readonly registry: Pick<WorkerRegistry, "get">;
  readonly orders: Pick<WorkerOrders, "pin" | "free">;
  readonly slices: Pick<TimeSlices, "pause">;
  readonly clock: Pick<Clock, "monotonicMs">;
};

class Marks {
  readonly versions = new Set<FileVersionId>();
  readonly copies = new Map<FileVersionId, Set<WorkerId>>();
  readonly paths = new Set<Path>();
  readonly workers = new Set<WorkerId>();
  /** Copies that a caller has freed while their worker was reconnecting. Forgotten when the worker is lost. */
  readonly unsentFrees = new Map<WorkerId, Set<FileVersionId>>();
  /** At first, because the previous leader's last orders may not have arrived. */
  everything = true;
  /** Scans have their own loop, so that a long one does not delay the pin of a file that was just loaded. */
  loops: Record<"files" | "scans", Pick<Loop, "wake">> | undefined;
}

export class PinReconciler {
  readonly #deps: PinReconcilerDependencies;
  readonly #marks: () => Marks;
  /** Copies in the orders since this master started. */
  readonly orderCounts = { pin: 0, unpin: 0, free: 0 };

  constructor(dependencies: PinReconcilerDependencies) {
    const { terms, blockMap, registry, events, held } = dependencies;
    this.#deps = dependencies;
    this.#marks = terms.local(() => new Marks());
    blockMap.onChange(({ worker, version, after }) => {
      if (!after.complete || !isServing(registry.get(worker)?.state)) return;
      this.#mark("files", ({ copies }) => copies.getOrInsertComputed(version.id, () => new Set()).add(worker));
    });
    events.onPlacement((path) => {
      if (this.#marks().paths.size >= markedPathsMax) this.checkAll();
      else if (blockMap.versionCount > 0) this.#mark("scans", ({ paths }) => paths.add(path));
    });
    held.onChange((ids) => (ids === undefined ? this.checkAll() : this.check(ids)));
  }

  lead(term: Term): void {
    const marks = this.#marks();
    const every = { everyMs: sweepEveryMs };
    const whenWoken = { ...every, isDue: () => false };
    marks.loops = {
      files: term.loop("pins", whenWoken, (signal) => this.#reconcileAll(markedFiles(marks), signal)),
      scans: term.loop("pin-scans", whenWoken, (signal) => this.#reconcileAll(this.#markedScans(marks), signal)),
    };
    let sweep = this.#everything();
    const pacing = new PassPacing(this.#deps.clock, (costMs) => restAfter(costMs, "sweep"));
    term.loop("pin-sweep", every, async () => {
      this.#sendDeferredFrees();
      if (pacing.restMs > 0) return;
      await pacing.measure(async () => {
        if (this.#reconcileSlice(sweep, { isSweep: true })) sweep = this.#everything();
      });
    });
  }

  /** Call when the reasons to keep these versions may have changed. */
  check(ids: Iterable<FileVersionId>): void {
    for (const id of ids) this.#mark("files", ({ versions }) => versions.add(id));
  }

  /** Call when a worker has registered: it may have missed orders. */
  checkWorker(id: WorkerId): void {
    this.#sendDeferredFrees();
    if (this.#marks().workers.size >= markedWorkersMax) this.checkAll();
    else this.#mark("scans", ({ workers }) => workers.add(id));
  }

  checkAll(): void {
    this.#mark("scans", (marks) => {
      marks.everything = true;
    });
  }

  /** Whether `free` would leave the version on a worker. Callers name an old revision only to get rid of it. */
  mustKeep(version: VersionKey): (worker: WorkerId) => boolean {
    const reasonOn = this.#deps.protection.reasonFor(version);
    return (worker) => {
      const reason = reasonOn(worker);
      return reason !== undefined && reason !== "revision";
    };
  }

  /** Whether any worker has a reason to keep its copy, be it only a stored revision under a pin. */
  isProtected(version: VersionKey): boolean {
    const reasonOn = this.#deps.protection.reasonFor(version);
    return this.#holdersOf(version).some((worker) => reasonOn(worker) !== undefined);
  }

  /** Frees those of the copies that nothing protects. `isRequested`: by a caller, who expects the space at once. */
  free(copies: ReadonlyMap<WorkerId, readonly FileVersionId[]>, { isRequested = false } = {}): void {
    if (!this.#deps.terms.isLeading) return;
    const verdicts = new Map<FileVersionId, (worker: WorkerId) => boolean>();
    const freed: ByWorker = new Map();
    for (const [worker, ids] of copies) {
      const isDeferred = isRequested && this.#deps.registry.get(worker)?.sink === undefined;
      for (const id of new Set(ids)) {
        if (verdicts.getOrInsertComputed(id, () => this.mustKeep(parseFileVersionId(id)))(worker)) continue;
        if (isDeferred)
          this.#marks()
            .unsentFrees.getOrInsertComputed(worker, () => new Set())
            .add(id);
        else appendTo(freed, worker, id);
      }
    }
    // A worker does not free a pinned file, and its last pin may not be reported yet.
    this.#send("unpin", freed);
    this.#send("free", freed, isRequested);
  }

  freeEverywhere(ids: Iterable<FileVersionId>): void {
    const copies: ByWorker = new Map();
    for (const id of ids) for (const worker of this.#holdersOf(parseFileVersionId(id))) appendTo(copies, worker, id);
    this.free(copies);
  }

  /** Decides again, because a copy may have become protected. */
  #sendDeferredFrees(): void {
    const { unsentFrees } = this.#marks();
    for (const [id, versions] of unsentFrees) {
      const { state = "lost", sink } = this.#deps.registry.get(id) ?? {};
      const isBack = sink !== undefined && isServing(state);
      if (isBack || state === "lost") unsentFrees.delete(id);
      if (isBack) this.free(new Map([[id, [...versions]]]), { isRequested: true });
    }
  }

  #mark(loop: "files" | "scans", add: (marks: Marks) => void): void {
    const marks = this.#marks();
    if (marks.loops === undefined) return;
    add(marks);
    marks.loops[loop].wake();
  }

  *#markedScans(marks: Marks): Generator<Check> {
    if (marks.everything) {
      marks.everything = false;
      marks.paths.clear();
      marks.workers.clear();
      yield* this.#everything();
    }
    for (const path of take(marks.paths)) yield* this.#below(path);
    for (const worker of take(marks.workers)) {
      for (const version of this.#deps.blockMap.heldBy(worker)) yield { version, workers: [worker] };
    }
  }

  *#everything(): Generator<Check> {
    for (const version of this.#deps.blockMap.versions(pageRows)) yield { version };
  }

  *#below(path: Path): Generator<Check> {
    const { namespace, blockMap, protection } = this.#deps;
    const top = namespace.find(path);
    if (top === undefined) return;
    let rows = 0;
    for (const page of top.kind === "file" ? [[top]] : namespace.walk(path, pageRows)) {
      // A tree can be much larger than all caches.
      if (rows > blockMap.versionCount) return this.checkAll();
      rows += page.length;
      for (const status of page) {
        if (status.pinned && status.cachedAs !== undefined) protection.laterPins().note(status.cachedAs, status.path);
        yield { version: keyOfStatus(status) };
      }
    }
  }

  async #reconcileAll(checks: Iterator<Check>, signal: AbortSignal): Promise<void> {
    while (!this.#reconcileSlice(checks, { isSweep: false })) await this.#deps.slices.pause(signal);
  }

  /** Returns whether it has reached the end. A bit that is not known is set after a change, but not by the sweep. */
  #reconcileSlice(checks: Iterator<Check>, { isSweep }: { readonly isSweep: boolean }): boolean {
    const { protection } = this.#deps;
    const orders: Record<"pin" | "unpin", ByWorker> = { pin: new Map(), unpin: new Map() };
    const endMs = this.#deps.clock.monotonicMs() + (isSweep ? sweepStepMs : timeSliceMs);
    let isDone = false;
    for (
      let cost = 0;
      cost < sliceCost && (cost === 0 || this.#deps.clock.monotonicMs() < endMs);
      cost += versionCost
    ) {
      const next = checks.next();
      isDone = next.done === true;
      if (next.done === true) break;
      const { version, workers = this.#holdersOf(version) } = next.value;
      let reasonOn: ReturnType<Protection["reasonFor"]> | undefined;
      for (const worker of workers) {
        cost++;
        reasonOn ??= protection.reasonFor(version);
        const reason = reasonOn(worker);
        const bit = protection.pinBit(worker, version);
        if (bit === undefined && isSweep) continue;
        if (reason === undefined && bit !== false) appendTo(orders.unpin, worker, version.id);
        if (reason !== undefined && setsPin[reason] && bit !== true) appendTo(orders.pin, worker, version.id);
      }
    }
    this.#send("pin", orders.pin);
    this.#send("unpin", orders.unpin);
    return isDone;
  }

  #send(order: keyof PinReconciler["orderCounts"], copies: ByWorker, isRequested = false): void {
    const { orders, protection } = this.#deps;
    for (const [worker, ids] of copies) {
      this.orderCounts[order] += ids.length;
      if (order === "unpin") for (const id of ids) protection.onRelease(worker, parseFileVersionId(id));
    }
    if (order === "free") orders.free(copies, isRequested);
    else orders.pin(copies, order === "pin");
  }

  #holdersOf({ inodeId, contentVersion }: VersionKey): WorkerId[] {
    return this.#deps.blockMap.holders(inodeId, contentVersion);
  }
}

function* markedFiles({ versions, copies }: Marks): Generator<Check> {
  const marked = [...copies];
  copies.clear();
  for (const [id, workers] of marked) if (!versions.has(id)) yield { version: parseFileVersionId(id), workers };
  for (const id of take(versions)) yield { version: parseFileVersionId(id) };
}

function take<T>(marked: Set<T>): T[] {
  const all = [...marked];
  marked.clear();
  return all;
}

function keyOfStatus(status: FileStatus): VersionKey {
  const { inodeId, contentVersion } = contentKeyOf(status);
  return { id: fileVersionId(inodeId, contentVersion), inodeId, contentVersion };
}
