/**
 * The coordinator's side of claims: the tables of the files that this worker coordinates. A file's coordinator is the
 * first live worker of its rendezvous order in the region, and need not load the file itself. If it dies, the next one
 * starts an empty table, which the workers' reports rebuild.
 */

import { blockCount } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { hashText } from "../../base/rendezvous.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Liveness } from "../peers/liveness.ts";
import type { Members } from "../peers/members.ts";
import { takesItselfForOwner } from "../peers/source-choice.ts";
import { type ClaimLimits, ClaimTable } from "./table.ts";
import { type ClaimReply, type ClaimRequest, replyOf, reportOf } from "./wire.ts";

export type ClaimServiceLimits = {
  readonly table: ClaimLimits;
  readonly tablesMax: number;
  readonly tickMs: number;
  /** A table without reports for this long is dropped. */
  readonly idleMs: number;
  /** How long a worker waits at least between two reports: with many workers longer. */
  readonly gapMs: number;
  readonly gapPerWorkerMs: number;
  /** The same per block of a run, because long runs change less often. */
  readonly gapPerRunBlockMs: number;
  /** How long to wait for a newer worker list that the requester already has. */
  readonly listWaitMs: number;
  /** For this long after a change of the worker list, a file may have had another coordinator before. */
  readonly unsettledListMs: number;
};

export const claimServiceLimits: Omit<ClaimServiceLimits, "table"> = {
  tablesMax: 2000,
  tickMs: 100,
  idleMs: 10_000,
  gapMs: 20,
  gapPerWorkerMs: 0.4,
  gapPerRunBlockMs: 4,
  listWaitMs: 500,
  unsettledListMs: 10_000,
};

/** The block by whose order the coordinator of a file is found. */
export const coordinatorBlock = 0 as BlockIndex;

type Entry = {
  readonly name: string;
  readonly table: ClaimTable;
  /** Long polls that wait for an update. */
  readonly waiters: Map<() => void, WorkerId>;
  lastRequestMs: number;
};

export class ClaimService {
  readonly #clock: Clock;
  readonly #members: Members;
  readonly #limits: ClaimServiceLimits;
  readonly #incarnation: string;
  readonly #liveness: Liveness;
  readonly #probes = new Set<Promise<void>>();
  readonly #probing = new Set<WorkerId>();
  readonly #tables = new Map<FileVersionId, Entry>();
  #made = 0;
  #timer: Timer | undefined;
  #closed = false;

  constructor(options: {
    readonly clock: Clock;
    readonly members: Members;
    readonly limits: ClaimServiceLimits;
    readonly incarnation: string;
    readonly liveness: Liveness;
  }) {
    this.#clock = options.clock;
    this.#members = options.members;
    this.#limits = options.limits;
    this.#incarnation = options.incarnation;
    this.#liveness = options.liveness;
  }

  get tableCount(): number {
    return this.#tables.size;
  }

  table(id: FileVersionId): ClaimTable | undefined {
    return this.#tables.get(id)?.table;
  }

  /**
   * Takes a report and responds with an update, at once or as soon as there is one. Throws `already-exists` (`409`) if
   * another worker is the coordinator, and `not-found` for a query about a file that is not being loaded.
   */
  async report(file: FileDescriptor, asked: ClaimRequest, signal: AbortSignal): Promise<ClaimReply> {
    await this.#checkPlace(file.id, asked);
    if (this.#isReloaded(file.id, asked)) this.#tables.delete(file.id);
    const entry = asked.asks === true ? this.#tables.get(file.id) : this.#entry(file);
    if (entry === undefined || (asked.asks === true && entry.table.participantCount === 0))
      throw new HeadpondError("not-found", `${file.id} is not being loaded`);
    const nowMs = this.#clock.monotonicMs();
    if (asked.asks !== true) entry.lastRequestMs = nowMs;
    const before = entry.table.version;
    entry.table.report(reportOf(asked, entry.name, entry.table.blockCount), nowMs);
    for (const [, claimant] of asked.lost) this.#probe(claimant);
    // A worker that is answered at once gets the update that way, so its other request keeps waiting.
    if (entry.table.version !== before) wakeAll(entry, asked.waitMs === 0 ? asked.by : undefined);
    const knows = asked.table === entry.name ? asked.version : -1;
    if ((knows === entry.table.version || entry.table.isGathering) && asked.waitMs > 0)
      await this.#change(entry, asked, signal);
    const since = asked.table === entry.name ? asked.claimsVersion : 0;
    const { planVersion } = entry.table;
    const ringSince = knows >= planVersion ? planVersion : undefined;
    return replyOf(entry.name, entry.table.update(since), this.#gapMs(entry.table, asked.by), ringSince);
  }

  /** Feeders and the first workers of the rows keep the origin busy, so the size of the load does not slow them. */
  #gapMs({ plan, participantCount, runBlocks }: ClaimTable, worker: WorkerId): number {
    const { gapMs, gapPerWorkerMs, gapPerRunBlockMs } = this.#limits;
    const isFirst = plan.feeders !== undefined && [...plan.feeders, ...plan.ring.slice(0, plan.rings)].includes(worker);
    return Math.ceil(Math.max(gapMs, isFirst ? 0 : participantCount * gapPerWorkerMs, runBlocks * gapPerRunBlockMs));
  }

  /** Probes a silent or unreachable worker, and drops it at once if it is dead. */
  #probe(worker: WorkerId): void {
    if (worker === this.#members.self || this.#probing.has(worker)) return;
    this.#probing.add(worker);
    const probed = this.#liveness
      .probe(worker)
      .then((sign) => {
        if (this.#closed || sign === "lives") return;
        for (const entry of this.#tables.values()) {
          const before = entry.table.version;
          if (sign === "gone") entry.table.drop(worker);
          else if (sign === "starved") entry.table.excuse(worker);
          entry.table.tick(this.#clock.monotonicMs());
          if (entry.table.version !== before) wakeAll(entry);
        }
      })
      .finally(() => {
        this.#probing.delete(worker);
        this.#probes.delete(probed);
      });
    this.#probes.add(probed);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#timer?.clear();
    for (const entry of this.#tables.values()) for (const wake of [...entry.waiters.keys()]) wake();
    this.#tables.clear();
    await Promise.all(this.#probes);
  }

  async #checkPlace(id: FileVersionId, { workers, skipped }: ClaimRequest): Promise<void> {
    const members = this.#members;
    if (members.version < workers) await members.waitForVersion(workers, this.#limits.listWaitMs);
    const order = members.coordinatorOrder(id, coordinatorBlock);
    if (!takesItselfForOwner(members.self, order, new Set(skipped))) {
      throw new HeadpondError("already-exists", `another worker coordinates the load of ${id}`);
    }
    // Two coordinators would claim each block twice, so a skipped worker must be dead, not only slow.
    for (const worker of order) {
      if (worker === members.self) return;
      if ((await this.#liveness.probe(worker)) === "gone") continue;
      throw new HeadpondError(
        "unavailable",
        `worker ${worker} may still be running, and coordinates the load of ${id}`,
        {
          details: { coordinator: worker },
        },
      );
    }
  }

  /**
   * Whether a finished load's file was freed and is being loaded again. The old table would name holders that no longer
   * have the blocks, and then hand the blocks out one by one. A worker that expects no others needs no such table
   * either, once the masters know the holders.
   */
  #isReloaded(id: FileVersionId, asked: ClaimRequest): boolean {
    const entry = this.#tables.get(id);
    if (entry === undefined || asked.asks === true || asked.table !== "") return false;
    const participants = [...entry.table.participants()];
    const known = participants.find(({ worker }) => worker === asked.by);
    if (known?.session === asked.session || participants.some(({ done }) => !done)) return false;
    const isOver = this.#clock.monotonicMs() - entry.lastRequestMs > this.#limits.table.quietMs;
    if (known === undefined) return isOver && asked.alone === "asks" && participants.length > 0;
    return reportOf(asked, entry.name, entry.table.blockCount).have.count === 0;
  }

  #entry(file: FileDescriptor): Entry {
    const known = this.#tables.get(file.id);
    if (known !== undefined) return known;
    if (this.#closed) throw new HeadpondError("unavailable", "the worker is stopping");
    if (file.sizeBytes === 0) throw new HeadpondError("invalid", `${file.id} has no blocks that could be claimed`);
    if (this.#tables.size >= this.#limits.tablesMax) {
      throw new HeadpondError(
        "overloaded",
        `this worker has reached its limit of ${this.#tables.size} coordinated files`,
        {
          details: { retryAfterMs: 1000 },
        },
      );
    }
    const nowMs = this.#clock.monotonicMs();
    const entry: Entry = {
      name: `${this.#incarnation}/${++this.#made}`,
      table: new ClaimTable({
        blockCount: blockCount(file.sizeBytes, file.blockSizeBytes),
        blockSizeBytes: file.blockSizeBytes,
        limits: this.#limits.table,
        nowMs,
        expected: this.#members.peers().length + 1,
        isUnsettled: this.#members.unchangedForMs < this.#limits.unsettledListMs,
        rankOf: (worker) => this.#rankOf(worker),
      }),
      waiters: new Map(),
      lastRequestMs: nowMs,
    };
    this.#tables.set(file.id, entry);
    this.#timer ??= this.#clock.timer(this.#limits.tickMs, () => this.#tick());
    return entry;
  }

  /** The same for all files, so that workers keep their neighbours and connections. */
  #rankOf(worker: WorkerId): string {
    const zone = this.#members.place(worker)?.split("/").slice(0, 3).join("/") ?? "";
    return `${zone} ${hashText(worker, 0).toString(16).padStart(8, "0")} ${worker}`;
  }

  #tick(): void {
    this.#timer = undefined;
    const now = this.#clock.monotonicMs();
    for (const [id, entry] of this.#tables) {
      const { table } = entry;
      const before = table.version;
      // A finished worker no longer reports, so the worker list decides whether it is still there.
      for (const { worker, done } of table.participants()) {
        if (done && this.#members.address(worker) === undefined) table.drop(worker);
      }
      table.tick(now);
      for (const worker of table.workersToProbe()) {
        if (this.#members.address(worker) === undefined) table.drop(worker);
        else this.#probe(worker);
      }
      if (table.version !== before) wakeAll(entry);
      if (now - entry.lastRequestMs > this.#limits.idleMs) this.#tables.delete(id);
    }
    if (this.#tables.size > 0) this.#timer = this.#clock.timer(this.#limits.tickMs, () => this.#tick());
  }

  #change(entry: Entry, { by, waitMs }: ClaimRequest, signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const end = (): void => {
        timer.clear();
        entry.waiters.delete(end);
        signal.removeEventListener("abort", end);
        resolve();
      };
      const timer = this.#clock.timer(waitMs, end);
      entry.waiters.set(end, by);
      signal.addEventListener("abort", end, { once: true });
    });
  }
}

function wakeAll(entry: Entry, except?: WorkerId): void {
  if (entry.table.isGathering) return;
  for (const [wake, worker] of [...entry.waiters]) if (worker !== except) wake();
}
