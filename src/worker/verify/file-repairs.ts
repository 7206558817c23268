/**
 * Repairs files that were changed, damaged or lost on disk, at once and beside running loads. A changed or damaged file
 * is verified, and its bad blocks are fetched again. A lost one is fetched again if it is wanted, but evicts a model only
 * if it is in use. A repair that fails is retried until the file leaves the cache or its under store no longer has the
 * content. An exported file that stays damaged is discarded, so that its readers fail, and then counts as lost.
 *
 * A file whose sources keep sending wrong bytes is left to the next load or read, and is reported meanwhile.
 */

import { exponentialMs } from "../../base/backoff.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, MountId } from "../../base/ids.ts";
import { wrongInStore } from "../../base/status/problem-codes.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { type DamageRecords, damageLimits } from "../cache/damage-records.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import type { ReadGuard } from "./read-guard.ts";

export type FileRepairLimits = {
  /** Files of one mount that are repaired at once. */
  readonly filesMax: number;
  /** The first and the longest pause before a failed repair is tried again. */
  readonly retryMinMs: number;
  readonly retryMaxMs: number;
  /** A lost file that is not pinned, exported or in use is fetched again only if it was loaded or read this recently. */
  readonly wantedForMs: number;
  /** How long programs may go on reading an exported file whose repair fails or waits. */
  readonly damagedMsMax: number;
  /** How long after its first wrong transfer a further one ends a repair. A peer may get a good copy meanwhile. */
  readonly wrongMsMax: number;
  /** How long a file without a good source is reported after the last attempt. It may have been deleted since. */
  readonly reportedMs: number;
};

export const fileRepairLimits: FileRepairLimits = {
  filesMax: 4,
  retryMinMs: 500,
  retryMaxMs: 30_000,
  wantedForMs: 24 * 3_600_000,
  damagedMsMax: 20_000,
  wrongMsMax: 300_000,
  reportedMs: 3_600_000,
};

export type FileRepairDependencies = {
  readonly cache: Pick<BlockCache, "holds" | "get" | "open" | "free" | "clusterId" | "reads">;
  readonly guard: Pick<ReadGuard, "verifyWhole" | "isReady">;
  readonly damage: Pick<DamageRecords, "nextSource" | "note">;
  readonly isExported: (id: FileVersionId) => boolean;
  /** Whether it is leased, or a program uses its export. */
  readonly isHeld: (id: FileVersionId) => boolean;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: FileRepairLimits;
  readonly onEnded: (result: "repaired" | "abandoned") => void;
};

type Repair = {
  readonly descriptor: FileDescriptor;
  /** Version ids are only valid within one cluster. */
  readonly clusterId: string | undefined;
  /** Set while the version must be admitted to the cache again. */
  lost: { readonly isPinned: boolean } | undefined;
  /** It was in use when it was lost. */
  mayEvictModels: boolean;
  failures: number;
  wrongSinceMs?: number;
  error: string | undefined;
  /** Discards the file if its repair makes no progress. */
  watchdog: ProgressWatchdog | undefined;
};
/** The repairs of one mount, so that a hanging store holds up only its own. */
type Queue = { readonly waiting: Set<Repair>; running: number };

export class FileRepairs {
  readonly #deps: FileRepairDependencies;
  readonly #repairs = new Map<FileVersionId, Repair>();
  readonly #queues = new Map<MountId, Queue>();
  readonly #running = new Set<Promise<void>>();
  /** The files without a good source, by path, because a corrected upload has another id. */
  readonly #unsourced: BoundedMap<FileDescriptor["path"], true>;
  readonly #closing = new AbortController();

  constructor(dependencies: FileRepairDependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: dependencies.limits.reportedMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#unsourced = new BoundedMap({ entriesMax: damageLimits.filesMax, expiry });
  }

  /** The file has failed its digest. */
  noteMismatch({ id, descriptor }: CachedFile): void {
    if (this.#isRefused(id)) this.#unsourced.set(descriptor.path, true);
  }

  /** The file has matched its digest or manifest. */
  noteVerified({ descriptor }: CachedFile): void {
    this.#unsourced.delete(descriptor.path);
  }

  /** The file was changed or damaged. One that was never complete is left to its readers and loads until it is. */
  noteSuspect(file: CachedFile): void {
    if (file.isComplete && !file.isSuspect && file.descriptor.digest === undefined) this.noteVerified(file);
    if (!file.wasComplete || !file.isSuspect || this.#closing.signal.aborted) return;
    const repair = this.#add(file);
    if (!file.wasExported) return;
    const { clock, limits } = this.#deps;
    repair.watchdog ??= new ProgressWatchdog({
      clock,
      intervalMs: limits.damagedMsMax / 10,
      progress: () => file.heldBytes,
      isExcused: () => file.isFull,
      check: (idleMs) => {
        if (idleMs >= limits.damagedMsMax) file.discard(repair.error ?? "its repair makes no progress");
      },
    });
  }

  /** Call before the file leaves the cache. */
  noteLost(file: CachedFile): void {
    const { clock, limits, isExported, isHeld } = this.#deps;
    const isInUse = file.isPinned || file.isOpen || file.isProtected || isHeld(file.id);
    const isWanted = isInUse || isExported(file.id) || clock.monotonicMs() - file.lastAccessMs < limits.wantedForMs;
    if (!file.wasComplete || !isWanted || this.#isRefused(file.id)) return;
    const repair = this.#add(file);
    repair.watchdog?.stop();
    repair.watchdog = undefined;
    repair.lost = { isPinned: file.isPinned };
    repair.mayEvictModels ||= isInUse;
  }

  /** One line for all repairs that have failed so far, and one for all files without a good source. */
  problems(): readonly string[] {
    const { cache, guard } = this.#deps;
    // A correct file that was uploaded through this worker is never fetched.
    for (const [path] of [...this.#unsourced]) {
      const file = cache.holds.at(path);
      if (file !== undefined && guard.isReady(file) && !this.#isRefused(file.id)) this.#unsourced.delete(path);
    }
    const failed = [...this.#repairs.values()].filter(({ error }) => error !== undefined);
    const failedPaths = failed.map(({ descriptor }) => descriptor.path);
    const unsourced = Array.from(this.#unsourced, ([path]) => path);
    return [
      ...describe(failedPaths, `damaged or lost on disk, and not yet repaired: ${failed[0]?.error}`),
      ...describe(unsourced, wrongInStore),
    ];
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the worker is stopping"));
    for (const { watchdog } of this.#repairs.values()) watchdog?.stop();
    await Promise.all(this.#running);
  }

  #isRefused(id: FileVersionId): boolean {
    return this.#deps.damage.nextSource(id).kind === "none";
  }

  #add({ id, descriptor }: CachedFile): Repair {
    return this.#repairs.getOrInsertComputed(id, () => {
      const repair = {
        descriptor,
        clusterId: this.#deps.cache.clusterId,
        lost: undefined,
        mayEvictModels: false,
        failures: 0,
        error: undefined,
        watchdog: undefined,
      };
      this.#enqueue(repair);
      return repair;
    });
  }

  #enqueue(repair: Repair): void {
    const queue = this.#queues.getOrInsertComputed(
      repair.descriptor.mountId,
      (): Queue => ({ waiting: new Set(), running: 0 }),
    );
    queue.waiting.add(repair);
    if (queue.running >= this.#deps.limits.filesMax) return;
    queue.running++;
    const work = this.#drain(queue).finally(() => this.#running.delete(work));
    this.#running.add(work);
  }

  async #drain(queue: Queue): Promise<void> {
    // The cache is still in the middle of the change that it has reported.
    await Promise.resolve();
    for (const repair of queue.waiting) {
      if (this.#closing.signal.aborted) break;
      queue.waiting.delete(repair);
      await this.#attempt(repair).catch((error: unknown) => this.#failed(repair, error));
    }
    queue.running--;
  }

  async #attempt(repair: Repair): Promise<void> {
    const { cache, guard, logger } = this.#deps;
    const { descriptor, lost } = repair;
    // Only a lost file: one that is still cached may have readers, which `#failed` must stop.
    if (repair.clusterId !== cache.clusterId || (lost !== undefined && this.#isRefused(descriptor.id)))
      return this.#end(repair, "abandoned");
    if (lost === undefined && cache.get(descriptor.id) === undefined) return this.#end(repair, "abandoned");
    // A failed attempt has given back the space of the missing blocks.
    if (!repair.mayEvictModels && !(await cache.reads.reserveAhead(descriptor))) {
      logger.info("a lost file is not fetched again: its space has been taken", {
        id: descriptor.id,
        path: descriptor.path,
      });
      return this.#end(repair, "abandoned");
    }
    const file = await cache.open(descriptor);
    repair.lost = undefined;
    if (lost?.isPinned === true) file.setPinned(true);
    await guard.verifyWhole(file, this.#closing.signal);
    if (repair.lost !== undefined || file.isSuspect) return this.#enqueue(repair);
    this.#deps.damage.note(file.id, { kind: "intact" });
    logger.info("a cached file is intact again", { id: file.id, path: descriptor.path });
    this.#end(repair, "repaired");
  }

  #failed(repair: Repair, error: unknown): void {
    const { cache, clock, damage, limits, logger } = this.#deps;
    const { signal } = this.#closing;
    if (signal.aborted) return;
    const { id, path } = repair.descriptor;
    const { message } = toHeadpondError(error);
    const next = damage.nextSource(id);
    const file = cache.get(id);
    const nowMs = clock.monotonicMs();
    const isWrong = isHeadpondError(error, "corrupt");
    const staysWrong = isWrong && nowMs - (repair.wrongSinceMs ??= nowMs) >= limits.wrongMsMax;
    // Fetching it again as a new file has not helped either.
    const isWrongAgain = next.kind === "peers" && next.isRepeated && file?.wasComplete === false;
    const hasNoSource = next.kind === "none" || staysWrong || isWrongAgain;
    if (hasNoSource) this.#unsourced.set(path, true);
    // Further attempts would only evict other files, or pay for the same wrong bytes again.
    const isFutile = (repair.lost !== undefined && isHeadpondError(error, "no-space")) || hasNoSource;
    // The source keeps sending the wrong block, and may notice only when the whole file is read from it.
    if (next.kind === "peers" && next.isRepeated) file?.discard(error);
    if (isFutile || isHeadpondError(error, "version-mismatch", "not-found")) {
      logger.warn("a cached file cannot be repaired", { id, path, error: message });
      if (file?.wasExported === true && !file.isFull) file.discard(error);
      // A failing disk takes its directory out of service by itself.
      if (cache.get(id)?.heldBytes === 0) cache.free([id]).catch(() => {});
      return this.#end(repair, "abandoned");
    }
    if (repair.failures === 0) logger.warn("a cached file could not be repaired yet", { id, path, error: message });
    repair.error = message;
    clock.sleep(exponentialMs(repair.failures++, limits.retryMinMs, limits.retryMaxMs), signal).then(
      () => this.#enqueue(repair),
      () => {},
    );
  }

  #end({ descriptor, watchdog }: Repair, result: "repaired" | "abandoned"): void {
    watchdog?.stop();
    this.#repairs.delete(descriptor.id);
    this.#deps.onEnded(result);
  }
}

function describe([first, ...others]: readonly string[], problem: string): string[] {
  if (first === undefined) return [];
  return [`${first}${others.length === 0 ? "" : ` (and ${others.length} more files)`}: ${problem}`];
}
