/**
 * The leader's part of write-back (docs/internals/write-back.md): runs the schedule of each archive backlog, reports the
 * backlogs, and holds writers back while one is full. Everything here is in memory. A new leader starts from the
 * journaled backlog, and the writes that its predecessor has staged expire.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path, pathsOverlap } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import { type ArchiveStatus, checkArchive } from "../../base/status/archives.ts";
import { archiveOf, isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { type ArchiveEntry, archiveEntriesMax, type CopyEntry, isKeyWithin } from "../../namespace/archive-backlog.ts";
import { checkpointOf } from "../../namespace/checkpoint-rotation.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { Term, Terms } from "../state/term.ts";
import type { ArchiveSteps, Route, Transfer } from "./archive-steps.ts";
import { backlogBytesMax, targetMountOf } from "./archive-target.ts";
import type { ArchiveCounters } from "./metrics.ts";
import { MissedFiles } from "./missed-files.ts";
import { ArchiveSchedule, type Failure, type ScheduleLimits, type Step, scheduleLimits } from "./schedule.ts";
import type { WorkerUploads } from "./worker-uploads.ts";

export type ArchiveLimits = ScheduleLimits & {
  /** How often the leader checks for changes that are due. */
  readonly intervalMs: number;
  /** How long a write waits for a full backlog to shrink, before it fails with `no-space`. */
  readonly fullWaitMs: number;
  /** An overwritten version that no live worker has is skipped after this time. Its successor is archived instead. */
  readonly lostVersionMs: number;
  /** A file that is deleted during its upload counts as missed if it is this old. A younger one may be temporary. */
  readonly missedAfterMs: number;
};

const archiveLimits: ArchiveLimits = {
  ...scheduleLimits,
  intervalMs: 250,
  fullWaitMs: 20_000,
  lostVersionMs: 120_000,
  missedAfterMs: 10_000,
};

export type ArchiverDependencies = {
  readonly terms: Terms;
  readonly leadership: Leadership;
  readonly steps: ArchiveSteps;
  readonly uploads: Pick<WorkerUploads, "isAvailable">;
  readonly orders: Pick<WorkerOrders, "isSettled">;
  readonly count: ArchiveCounters;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<ArchiveLimits> | undefined;
};

type Run = {
  readonly schedule: ArchiveSchedule;
  /** By sequence. */
  readonly transfers: Map<number, Transfer & { readonly entry: CopyEntry; readonly stop: AbortController }>;
};

/** A waiting write leaves this part of its timeout for the refusal to arrive. */
const replyTimePart = 0.2;

export class Archiver {
  readonly #deps: ArchiverDependencies;
  readonly #limits: ArchiveLimits;
  readonly #runs: () => Map<MountId, Run>;
  readonly #missed = new MissedFiles();

  constructor(dependencies: ArchiverDependencies) {
    this.#deps = dependencies;
    this.#runs = dependencies.terms.local(() => new Map());
    this.#limits = { ...archiveLimits, ...dependencies.limits };
  }

  lead(term: Term): void {
    const { steps, leadership } = this.#deps;
    const runs = this.#runs();
    const transfers = () => [...runs.values()].flatMap((run) => [...run.transfers.values()]);
    const isDue = (): boolean => runs.size > 0 || !leadership.namespace.archives.isEmpty;
    term.loop("archives", { everyMs: this.#limits.intervalMs, isDue }, () => {
      for (const transfer of transfers()) steps.renew(transfer);
      this.#advanceAll();
    });
    // This does not wait for the stores. A step that is still running cannot journal anything out of order.
    term.onEnd(() => {
      for (const { stop } of transfers()) stop.abort();
      runs.clear();
    });
  }

  /**
   * Status of all mounts with an archive. Any master knows the backlog, but only the leader knows progress and errors.
   */
  statuses(): ArchiveStatus[] {
    return this.#archivedMounts().map((mount) => this.#statusOf(mount, Number.POSITIVE_INFINITY));
  }

  /**
   * The backlogs that hold changes at or below `path`. The first call, without `asOf`, starts them at once and returns
   * the version of the last one. Later calls count only the changes up to it, so that they end while others write.
   * Throws `invalid` if files there have neither a store nor an archive.
   */
  progress(path: Path, asOf: number | undefined): { asOf: number; archives: ArchiveStatus[] } {
    const { leadership } = this.#deps;
    const near = [
      leadership.mountOf(path) ?? [],
      leadership.mounts().filter((mount) => isWithin(mount.path, path)),
    ].flat();
    const bare = near.find((mount) => isWorkerStorage(mount) && archiveOf(mount) === undefined);
    if (bare !== undefined && asOf === undefined) {
      const remedy = "copy them to a store, or give the mount the option archive=PATH";
      throw new HeadpondError(
        "invalid",
        `the files of ${bare.path} are only on workers, because it has no archive: ${remedy}`,
      );
    }
    const mounts = this.#archivedMounts().filter((mount) => pathsOverlap(path, mount.path));
    const version = asOf ?? Math.max(0, ...mounts.map((mount) => this.#lastChange(mount, path)));
    for (const { id } of asOf === undefined && version > 0 ? mounts : []) {
      this.#runOf(id).schedule.expedite(version);
      this.#advance(id);
    }
    return { asOf: version, archives: mounts.map((mount) => this.#statusOf(mount, version)) };
  }

  /** Delays a new write at `path` while its backlog is full, and then rejects. Undefined: it may begin. */
  admit(path: Path, timeoutMs: number, signal: AbortSignal): Promise<void> | undefined {
    const mount = this.#deps.leadership.mountOf(path);
    return mount !== undefined && this.#isFull(mount) ? this.#untilNotFull(path, timeoutMs, signal) : undefined;
  }

  async #untilNotFull(path: Path, timeoutMs: number, signal: AbortSignal): Promise<void> {
    const { leadership, clock } = this.#deps;
    const untilMs = clock.monotonicMs() + Math.min(this.#limits.fullWaitMs, timeoutMs * (1 - replyTimePart));
    for (let mount = leadership.mountOf(path); mount && this.#isFull(mount); mount = leadership.mountOf(path)) {
      if (clock.monotonicMs() >= untilMs) {
        this.#deps.count.refusedWrites();
        const { message } = checkArchive(this.#statusOf(mount, Number.POSITIVE_INFINITY));
        const remedy = `wait with ${backticked`headpond fs persist ${mount.path}`}, remove files, or raise archiveBacklog`;
        throw new HeadpondError("no-space", `${path} was not written: ${message}: ${remedy}`);
      }
      await clock.sleep(Math.min(this.#limits.intervalMs, untilMs - clock.monotonicMs()), signal);
    }
  }

  #advanceAll(): void {
    const ids = new Set([...this.#runs().keys(), ...this.#archivedMounts().map(({ id }) => id)]);
    for (const id of ids) this.#advance(id);
  }

  #advance(mountId: MountId): void {
    const { leadership, orders } = this.#deps;
    // Until the workers have registered, every file would look lost.
    if (!leadership.leads || !orders.isSettled) return;
    const mount = leadership.mountById(mountId);
    const archive = archiveOf(mount);
    const queue = leadership.namespace.archives.of(mountId);
    const run = this.#runOf(mountId);
    for (const step of run.schedule.next(queue, leadership.proposer.nowMs())) {
      if (step.kind === "cancel") {
        this.#noteIfMissed(run.transfers.get(step.sequence)?.entry, mount);
        this.#endTransfer(run, step.sequence);
      } else if (mount && archive) void this.#perform({ mountId, path: mount.path, archive }, run, step);
    }
    if (queue.size === 0) this.#runs().delete(mountId);
  }

  /** Never rejects. */
  async #perform(route: Route, run: Run, step: Exclude<Step, { kind: "cancel" }>): Promise<void> {
    const { leadership, logger } = this.#deps;
    const { sequence, key } = step.entry;
    try {
      await this.#step(route, run, step);
      run.schedule.succeeded(sequence);
    } catch (thrown) {
      this.#endTransfer(run, sequence);
      const isWanted = leadership.namespace.archives.of(route.mountId).get(sequence)?.kind === step.entry.kind;
      if (!isWanted || this.#runs().get(route.mountId) !== run) return;
      const { code, message, retryable } = toHeadpondError(thrown);
      const from = joinPath(route.path, key);
      const to = joinPath(route.archive, key);
      const what = step.kind === "remove" ? `remove the old name ${to}` : `copy ${from} to ${to}`;
      // Another attempt finds out what an interrupted one has done.
      const isTransient = retryable || code === "unknown-outcome" || code === "cancelled" || code === "timeout";
      const error = new HeadpondError(code, `cannot ${what}: ${message}`, { cause: thrown, retryable: isTransient });
      run.schedule.failed(sequence, error, leadership.proposer.nowMs());
      this.#deps.count.failures();
      logger.warn("archiving failed and will be retried", { path: from, error });
    }
    this.#advance(route.mountId);
  }

  async #step(route: Route, run: Run, step: Exclude<Step, { kind: "cancel" }>): Promise<void> {
    const { leadership, steps, count, logger } = this.#deps;
    if (step.kind === "drop") return steps.drop(route, step.sequences);
    if (step.kind === "remove") return steps.remove(route, step.entry);
    const { entry } = step;
    if (step.kind === "publish") {
      const transfer = run.transfers.get(entry.sequence);
      if (transfer !== undefined) await steps.publish(route, entry, transfer);
      count.files();
      if (entry.isRetained === true) count.rotatedFiles();
      count.bytes(entry.sizeBytes);
    } else if (this.#isAbandoned(route, entry, run.schedule.failureOf(entry.sequence))) {
      const { key } = checkpointOf(entry.key);
      logger.warn("skipping a deleted checkpoint that cannot be archived", { path: joinPath(route.path, key) });
      const rest = [...leadership.namespace.archives.of(route.mountId).retained].filter(
        (each) => isKeyWithin(each.key, key) && this.#isDeleted(route, each),
      );
      await steps.drop(
        route,
        rest.map(({ sequence }) => sequence),
      );
    } else if (this.#isLostForGood(entry, run.schedule.failureOf(entry.sequence))) {
      logger.warn("skipping an overwritten version that no worker has", { path: joinPath(route.path, entry.key) });
      await steps.drop(route, [entry.sequence]);
    } else {
      const stop = new AbortController();
      const transfer = { entry, stop, signal: stop.signal, sentBytes: 0 };
      run.transfers.set(entry.sequence, transfer);
      const onProgress = (): void => run.schedule.progressed(entry.sequence, leadership.proposer.nowMs());
      try {
        await steps.stage(route, entry, transfer, onProgress);
      } finally {
        // The write may have begun after the transfer was ended.
        if (stop.signal.aborted) await steps.discard(transfer);
      }
    }
  }

  /** The entry has left the backlog. It was not missed if it was published, overwritten or renamed. */
  #noteIfMissed(entry: CopyEntry | undefined, mount: MountRow | undefined): void {
    const { namespace, proposer } = this.#deps.leadership;
    const archive = archiveOf(mount);
    if (entry === undefined || entry.isRotatedOut === true || archive === undefined) return;
    const { mountId, key, id, sha256, sinceMs } = entry;
    if (proposer.nowMs() - sinceMs < this.#limits.missedAfterMs) return;
    if (namespace.find(joinPath(archive, key))?.digest?.value === sha256) return;
    if (namespace.archives.of(mountId).copiesAt(key).length > 0 || namespace.current(id) !== undefined) return;
    this.#missed.add(mountId, proposer.nowMs());
  }

  /** Removing a file must remain the remedy for one that holds up the archive. */
  #isAbandoned(route: Route, entry: CopyEntry, failure: Failure | undefined): boolean {
    if (entry.isRetained !== true || failure === undefined || !this.#isDeleted(route, entry)) return false;
    return !failure.error.retryable || !this.#deps.uploads.isAvailable(entry);
  }

  #isDeleted(route: Route, { key, sha256 }: CopyEntry): boolean {
    return this.#deps.leadership.namespace.find(joinPath(route.path, key))?.etag !== sha256;
  }

  #isLostForGood(entry: CopyEntry, failure: Failure | undefined): boolean {
    const { leadership, uploads } = this.#deps;
    if (failure === undefined || leadership.proposer.nowMs() - failure.sinceMs < this.#limits.lostVersionMs)
      return false;
    const newest = leadership.namespace.archives.of(entry.mountId).copiesAt(entry.key).at(-1);
    return newest?.sequence !== entry.sequence && !uploads.isAvailable(entry);
  }

  #endTransfer({ transfers }: Run, sequence: number): void {
    const transfer = transfers.get(sequence);
    if (transfer === undefined) return;
    transfers.delete(sequence);
    transfer.stop.abort();
    void this.#deps.steps.discard(transfer);
  }

  #runOf(mountId: MountId): Run {
    return this.#runs().getOrInsertComputed(mountId, () => ({
      schedule: new ArchiveSchedule(this.#limits),
      transfers: new Map(),
    }));
  }

  #archivedMounts(): MountRow[] {
    return this.#deps.leadership.mounts().filter((mount) => archiveOf(mount) !== undefined);
  }

  #isFull({ id, options }: MountRow): boolean {
    const { size, bytes } = this.#deps.leadership.namespace.archives.of(id);
    return size > 0 && (size >= archiveEntriesMax || bytes >= backlogBytesMax(options));
  }

  /** 0 if the archive has everything at or below `path`. */
  #lastChange(mount: MountRow, path: Path): number {
    const key = isWithin(path, mount.path) ? keyOf(mount, path) : "";
    const concerns = (entry: ArchiveEntry): boolean =>
      entry.kind !== "pause" && isKeyWithin(entry.kind === "copy" ? entry.key : entry.toKey, key);
    let version = 0;
    for (const entry of this.#deps.leadership.namespace.archives.of(mount.id).entries()) {
      if (concerns(entry)) version = Math.max(version, entry.version);
    }
    return version;
  }

  #statusOf(mount: MountRow, asOf: number): ArchiveStatus {
    const { leadership } = this.#deps;
    const nowMs = leadership.proposer.nowMs();
    const archive = archiveOf(mount) as Path;
    const run = this.#runs().get(mount.id);
    const totals = { files: 0, bytes: 0, uploadedBytes: 0, oldNames: 0, oldestAgeMs: 0 };
    let firstFailure: Failure | undefined;
    let failure = asOf > 0 ? this.#targetFailure(archive, nowMs) : undefined;
    for (const entry of leadership.namespace.archives.of(mount.id).entries()) {
      firstFailure ??= run?.schedule.failureOf(entry.sequence);
      if (entry.kind === "pause" || entry.version > asOf) continue;
      // A failure holds up every entry behind it.
      failure = firstFailure ?? failure;
      totals.oldestAgeMs = Math.max(totals.oldestAgeMs, Math.round(nowMs - entry.sinceMs));
      totals[entry.kind === "copy" ? "files" : "oldNames"]++;
      totals.bytes += entry.kind === "copy" ? entry.sizeBytes : 0;
      totals.uploadedBytes += run?.transfers.get(entry.sequence)?.sentBytes ?? 0;
    }
    const bounds = { bytesMax: backlogBytesMax(mount.options), isFull: this.#isFull(mount) };
    const missedFiles = this.#missed.count(mount.id, nowMs);
    const status = { path: mount.path, archive, ...totals, ...bounds, ...(missedFiles > 0 && { missedFiles }) };
    if (failure === undefined) return status;
    const { error, sinceMs, attempts } = failure;
    const { code, message, retryable } = error;
    const failingMs = Math.max(0, Math.round(nowMs - sinceMs));
    return { ...status, error: { code, message, retryable, failingMs, attempts } };
  }

  /** An archive without a mount is reported before the first file needs it. */
  #targetFailure(archive: Path, nowMs: number): Failure | undefined {
    try {
      targetMountOf(this.#deps.leadership, archive);
      return undefined;
    } catch (error) {
      return { error: toHeadpondError(error), sinceMs: nowMs, attempts: 0 };
    }
  }
}
