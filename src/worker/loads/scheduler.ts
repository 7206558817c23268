/**
 * Fetches whole files as one pipeline per mount. Files are queued by priority and order, and their runs are requested
 * in that order, so files complete one after the other while the transfers in flight span file boundaries.
 *
 * With peers, a file's runs are those that its claim table hands out. The worker joins the table shortly before the
 * file's turn and reports how many blocks are queued ahead of it, which the table subtracts from the shared window.
 * On fast links the window is divided among the first few files, and each part passes on to a later file in the same
 * way. Without claims, the scheduler cuts the runs itself, and a lone worker's load shares them among several files. A
 * file that readers wait for goes first, and a file that stalls is passed by the files behind it.
 *
 * Starts and prefetches, and those of different teams, form lines. Each line is such a pipeline, and they advance side by
 * side: slots and the traffic shaper divide the link among them.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, MountId } from "../../base/ids.ts";
import { getOrCreate } from "../../base/maps.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { compareWork, isAwaited, lineOf, type Work } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { isFeeding } from "../claims/route.ts";
import type { ClaimSession, SessionUser } from "../claims/session.ts";
import { ClaimWindow, longRing, type WindowLimits } from "../claims/window.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";

export type SchedulerLimits = {
  /** Claimed runs of one mount requested at once, or three times the window if that is more. Most only wait for a peer. */
  readonly runsAheadMax: number;
  /** The same without claims, or the origin concurrency if that is more. */
  readonly directRunsMax: number;
  /** Without claims, runs are shortened until the queued files take this many rounds, so that the last one is short. */
  readonly directRounds: number;
  /** Each run costs a round trip, so they get much shorter than this only to use all connections. */
  readonly directRunBlocksMin: number;
  /** Files of a load that a lone worker fetches side by side: buffered writes and SHA-256 use one core per file. */
  readonly directFilesMax: number;
  /** How long before a file's turn the worker joins its claim table. */
  readonly joinAheadMs: number;
  /** In a long ring, it also joins the tables of this many files behind the next one that it will receive. */
  readonly joinAheadFiles: number;
  /** After this long without a byte, the first file of a queue no longer holds up the others. */
  readonly stallMs: number;
  /** Interval between throughput measurements. */
  readonly tickMs: number;
  /** The same for a worker without peers, which has no claim window to adjust. */
  readonly directTickMs: number;
  /** How long a mount's window is remembered after its last file. */
  readonly rememberMs: number;
};

export const schedulerLimits: SchedulerLimits = {
  runsAheadMax: 64,
  directRunsMax: 24,
  directRounds: 3,
  directRunBlocksMin: 4,
  directFilesMax: 1,
  joinAheadMs: 1000,
  joinAheadFiles: 2,
  stallMs: 3000,
  tickMs: 50,
  directTickMs: 500,
  rememberMs: 30_000,
};

export type ScheduledFile = Pick<CachedFile, "descriptor" | "blockCount" | "heldBytes" | "isFull" | "has">;

export type SchedulerDependencies<F extends ScheduledFile> = {
  readonly clock: Clock;
  readonly limits: SchedulerLimits & WindowLimits;
  readonly claims: {
    /** Whether the file is shared out by claims. */
    areFor(file: F): boolean;
    /** Number of workers that may participate. */
    regionSize(): number;
    begin(file: F, user: SessionUser): ClaimSession;
    end(file: F): Promise<void>;
  };
  readonly fetcher: {
    /** No peer owns blocks, so consecutive blocks have one source even without claims. */
    readonly hasNoPeers: boolean;
    startRun(file: F, blocks: readonly BlockIndex[], work: Work): readonly { readonly stored: Promise<void> }[];
    inFlight(file: F): readonly { readonly block: BlockIndex; readonly bytes: number }[];
    isOriginAhead(file: F): boolean | undefined;
    /** Raises the priority of the file's runs. */
    promote?(file: F, work: Work): void;
    /** Ends the file's runs that nothing else waits for. */
    cancel?(file: F): void;
    resume?(file: F): void;
  };
};

export type FileRequest = Work & {
  /** Position among the files of one priority; lower goes first. Ties go by path, which all workers agree on. */
  readonly order: number;
  /** Readers wait for the file, so the worker joins its table at once. */
  readonly isForReaders?: boolean;
  readonly signal: AbortSignal;
};

export class Scheduler<F extends ScheduledFile> {
  readonly #deps: SchedulerDependencies<F>;
  readonly #queues = new Map<MountId, MountQueue<F>>();

  constructor(dependencies: SchedulerDependencies<F>) {
    this.#deps = dependencies;
  }

  /**
   * Resolves when every block has been fetched once. Rejects with the first block's error or the signal's reason. Runs
   * that have started continue, until `cancel`. Requests for one file share its transfers, at the best position among them.
   */
  fetch(file: F, request: FileRequest): Promise<void> {
    for (const [mountId, queue] of this.#queues) if (queue.isExpired) this.#queues.delete(mountId);
    const queue =
      this.#queueOf(file) ?? getOrCreate(this.#queues, file.descriptor.mountId, () => new MountQueue(this.#deps));
    return queue.fetch(file, request);
  }

  /** Ends the file's runs, as soon as it has no request. */
  cancel(file: F): void {
    if (this.has(file)) this.#queueOf(file)?.cancelLater(file);
    else this.#deps.fetcher.cancel?.(file);
  }

  /** Whether the file has a request. */
  has(file: F): boolean {
    return this.#queueOf(file)?.has(file) === true;
  }

  /** A shared content may move to another mount while it is queued. */
  #queueOf(file: F): MountQueue<F> | undefined {
    return [...this.#queues.values()].find((queue) => queue.lists(file));
  }
}

/** A queued file. */
class Entry<F extends ScheduledFile> {
  readonly file: F;
  readonly requests = new Set<FileRequest>();
  readonly ended = Promise.withResolvers<void>();
  /** Blocks that are in `pending`, have been requested, or were already cached. */
  readonly planned: BlockBitmap;
  readonly pending: (readonly BlockIndex[])[] = [];
  running = 0;
  /** A load of it was cancelled, so its runs end if the other requests are aborted too. */
  isCancelled = false;
  session: ClaimSession | undefined;
  /** Claims of the session that have been planned. */
  claimsSeen = 0;
  /** The blocks here at the last tick, with fractions. */
  received: number;
  idleMs = 0;
  /** Blocks missing from the files before and after this one. */
  position = { before: 0, after: 0 };
  /** Blocks missing from the earlier files whose part of the window it will take over. */
  backlog = 0;
  /** The number of files among which its line divides the claim window. */
  parts = 1;
  /** The part of the window that those files left, at the last report. */
  reportedCapacity = 0;

  constructor(file: F) {
    this.file = file;
    this.planned = new BlockBitmap(file.blockCount);
    this.received = file.heldBytes / file.descriptor.blockSizeBytes;
  }

  /** The request that decides the file's position. */
  get request(): FileRequest {
    return [...this.requests].reduce((best, other) => (compareRequests(other, best) < 0 ? other : best));
  }

  get missing(): number {
    const { sizeBytes, blockSizeBytes } = this.file.descriptor;
    return Math.max(0, sizeBytes / blockSizeBytes - this.received);
  }
}

class MountQueue<F extends ScheduledFile> {
  readonly #deps: SchedulerDependencies<F>;
  readonly #window: ClaimWindow;
  #entries: Entry<F>[] = [];
  /** Workers that share the current or last file. The next table need not wait for more. */
  #workers: number | undefined;
  #ticks: ProgressWatchdog | undefined;
  #tickMs = 0;
  #tickedMs = 0;
  /** The time per block of the run that ended last. */
  #blockMs = 0;

  constructor(dependencies: SchedulerDependencies<F>) {
    this.#deps = dependencies;
    this.#window = new ClaimWindow(dependencies.limits);
  }

  get isExpired(): boolean {
    const { clock, limits } = this.#deps;
    return this.#entries.length === 0 && clock.monotonicMs() - this.#tickedMs > limits.rememberMs;
  }

  has(file: F): boolean {
    return this.#entries.some(
      (entry) => entry.file === file && [...entry.requests].some(({ signal }) => !signal.aborted),
    );
  }

  lists(file: F): boolean {
    return this.#entries.some((entry) => entry.file === file);
  }

  cancelLater(file: F): void {
    for (const entry of this.#entries) if (entry.file === file) entry.isCancelled = true;
  }

  async fetch(file: F, request: FileRequest): Promise<void> {
    const { clock, claims } = this.#deps;
    if (this.#entries.length === 0) {
      this.#tickedMs = clock.monotonicMs();
      this.#blockMs = 0;
      this.#startTicks();
    }
    const entry = this.#entries.find((known) => known.file === file) ?? new Entry(file);
    if (entry.requests.size === 0) this.#entries.push(entry);
    entry.requests.add(request);
    if (entry.request === request) this.#deps.fetcher.promote?.(file, request);
    this.#deps.fetcher.resume?.(file);
    this.#sort();
    // Files that are requested together are queued together before any of them is planned.
    void Promise.resolve().then(this.#advance);
    try {
      await untilAborted(entry.ended.promise, request.signal);
    } finally {
      entry.requests.delete(request);
      if (entry.requests.size === 0) {
        this.#entries = this.#entries.filter((other) => other !== entry);
        if (this.#entries.length === 0) this.#ticks?.stop();
        if (entry.isCancelled && request.signal.aborted) this.#deps.fetcher.cancel?.(file);
        const ending = entry.session === undefined ? undefined : claims.end(file);
        this.#advance();
        await ending;
      }
    }
  }

  #wantedTickMs(): number {
    const { limits, fetcher } = this.#deps;
    return fetcher.hasNoPeers ? limits.directTickMs : limits.tickMs;
  }

  #startTicks(): void {
    const { clock } = this.#deps;
    this.#ticks?.stop();
    this.#tickMs = this.#wantedTickMs();
    this.#ticks = new ProgressWatchdog({ clock, intervalMs: this.#tickMs, progress: () => 0, check: this.#tick });
  }

  #sort(): void {
    const pathOf = ({ file }: Entry<F>): string => file.descriptor.path;
    this.#entries.sort((a, b) => compareRequests(a.request, b.request) || (pathOf(a) < pathOf(b) ? -1 : 1));
  }

  readonly #advance = (): void => {
    const lines = Map.groupBy(this.#entries, ({ request }) => lineOf(request));
    for (const line of lines.values()) {
      // A prefetch also queues behind those of other teams that have a higher priority.
      const [{ request: first }] = line as [Entry<F>];
      const isAhead = ({ request }: Entry<F>): boolean =>
        !isAwaited(first.priority) && !isAwaited(request.priority) && compareWork(request, first) < 0;
      this.#advanceLine(line, lines.size === 1 ? [] : this.#entries.filter(isAhead));
    }
  };

  /** Joins the tables of files whose turn is near, and requests runs in queue order. */
  #advanceLine(line: readonly Entry<F>[], ahead: readonly Entry<F>[]): void {
    const { limits } = this.#deps;
    const { claims, run } = this.#window.size;
    // Far down a long ring, blocks arrive much later than they are claimed.
    const isLong = (this.#workers ?? this.#deps.claims.regionSize()) > longRing;
    const rate = Math.max(this.#window.rate, isLong ? (claims * run) / limits.coveredMs : 0);
    // The pacer may double the window at any moment.
    const near = 2 * claims * run + rate * limits.joinAheadMs;
    let unclaimed = 0;
    let unstarted = 0;
    const moving = ahead.filter(({ idleMs }) => idleMs < limits.stallMs);
    let runsBefore = moving.reduce((sum, { running }) => sum + running, 0);
    let before = moving.reduce((sum, { missing }) => sum + missing, 0);
    let after = line.reduce((sum, { missing }) => sum + missing, 0);
    const lineParts = this.#countParts(line);
    const backlogs = new Array<number>(lineParts).fill(before / lineParts);
    for (const entry of line) {
      // A file for readers has a whole window, beside the divided one: alone, it could not fill a fast link.
      const parts = entry.request.isForReaders === true ? 1 : lineParts;
      entry.parts = parts;
      entry.backlog = parts === 1 ? before : Math.min(...backlogs);
      // In a long ring, a file may be fully claimed before the worker knows any rate, so it always joins some ahead.
      // Workers learn of claims almost at once, and would all join at once: most decide by what they have received.
      const isNear =
        entry.backlog * parts <= near || (isLong && (unstarted <= limits.joinAheadFiles || unclaimed <= near / 2));
      after -= entry.missing;
      entry.position = { before: Math.round(before), after: Math.max(0, Math.round(after)) };
      if (entry.file.isFull && entry.running === 0) entry.ended.resolve();
      else if (!entry.planned.isFull) this.#plan(entry, isNear);
      const allRuns = this.#runsMax(entry, claims);
      const runsMax = Math.min(allRuns - runsBefore, this.#shareOf(entry, line, allRuns));
      while (entry.running < runsMax && entry.pending.length > 0) this.#start(entry, this.#nextRun(entry));
      if (entry.planned.isFull && entry.pending.length + entry.running === 0) entry.ended.resolve();
      if (entry.idleMs >= limits.stallMs) continue;
      before += entry.missing;
      if (parts > 1) backlogs[backlogs.indexOf(entry.backlog)] = entry.backlog + entry.missing;
      unclaimed += entry.file.blockCount - entry.planned.count;
      if (entry.received === 0) unstarted++;
      runsBefore += entry.running;
    }
  }

  #countParts(line: readonly Entry<F>[]): number {
    const { files } = this.#window.size;
    if (files === 1) return 1;
    const moving = line.filter(
      ({ idleMs, missing, request }) =>
        request.isForReaders !== true && missing > 0 && idleMs < this.#deps.limits.stallMs,
    );
    const first = moving[0]?.request;
    if (first === undefined) return 1;
    const { length } = moving.filter(({ request }) => request.priority === first.priority);
    // A last group of one or two files could not fill the link.
    return length < 2 * files ? length : files;
  }

  #runsMax({ session }: Entry<F>, claims: number): number {
    const { runsAheadMax } = this.#deps.limits;
    if (session?.isClosed !== false) return directRunsAtOnce(this.#deps.limits);
    // Outside the ring many blocks are ready. Fetching all at once would deliver none early, here or to followers.
    return isFeeding(session.view.plan, session.view.self) ? Math.max(runsAheadMax, 3 * claims) : 1.5 * claims;
  }

  /** The runs that a file may have, so that its neighbours of the same priority get equal parts as far as they need them. */
  #shareOf(entry: Entry<F>, line: readonly Entry<F>[], allRuns: number): number {
    const { fetcher, limits } = this.#deps;
    const { priority, isForReaders } = entry.request;
    const files = fetcher.hasNoPeers ? limits.directFilesMax : entry.parts;
    if (entry.pending.length === 0 || isForReaders === true || files === 1) return allRuns;
    const others = line
      .filter((other) => other !== entry && other.request.priority === priority && other.idleMs < limits.stallMs)
      .slice(0, files - 1);
    const equal = Math.floor(allRuns / (others.length + 1));
    const needed = ({ planned, pending, running }: Entry<F>): number =>
      planned.isFull ? pending.length + running : equal;
    return others.reduce((left, other) => left - Math.min(equal, needed(other)), allRuns);
  }

  /** Adds the runs that have become known to `pending`. */
  #plan(entry: Entry<F>, isNear: boolean): void {
    const { claims, fetcher, limits } = this.#deps;
    const { file, planned, pending, position } = entry;
    if (entry.session === undefined && claims.areFor(file)) {
      // Without a session, a waiting reader would fetch from owners what its peers are claiming.
      if (!isNear && entry.request.isForReaders !== true) return;
      entry.session = claims.begin(file, this.#userOf(entry));
    }
    if (entry.session?.isClosed === false) {
      const { view } = entry.session;
      const added = view.claimed.slice(entry.claimsSeen).filter((block) => planned.add(block as BlockIndex));
      entry.claimsSeen = view.claimed.length;
      // A late worker finds long claims when new ones have become short.
      for (const blocks of view.runs(added, this.#window.size.run)) pending.push(blocks as readonly BlockIndex[]);
      return;
    }
    const runBlocks = fetcher.hasNoPeers
      ? directRunBlocks(position.before + entry.missing + position.after, limits)
      : 1;
    for (let first = 0; first < file.blockCount; first += runBlocks) {
      const length = Math.min(runBlocks, file.blockCount - first);
      pending.push(Array.from({ length }, (_, i) => (first + i) as BlockIndex).filter((block) => planned.add(block)));
    }
  }

  #userOf(entry: Entry<F>): SessionUser {
    return {
      onUpdate: this.#advance,
      schedule: () => {
        entry.reportedCapacity = this.#capacityOf(entry);
        const followsOn = entry.request.isForReaders === true || entry.position.before > 0;
        const expects = followsOn && this.#workers !== undefined ? { expects: this.#workers } : {};
        const queue = entry.parts === 1 ? entry.position : { ...entry.position, share: entry.reportedCapacity };
        return { queue, window: this.#window.size, ...expects };
      },
    };
  }

  /** The whole runs that fit into the file's part of the window behind its backlog, in blocks. */
  #capacityOf(entry: Entry<F>): number {
    const { claims, run } = this.#window.size;
    return Math.max(0, Math.ceil(claims / entry.parts) - Math.ceil(Math.round(entry.backlog) / run)) * run;
  }

  /** Slow runs get shorter towards the end of the queue, or the link would idle while the slowest connection finishes. */
  #nextRun({ pending, session, position, missing }: Entry<F>): readonly BlockIndex[] {
    const { limits } = this.#deps;
    const run = pending.shift() ?? [];
    if (session?.isClosed === false) return run;
    const perConnection = (position.before + missing + position.after) / directRunsAtOnce(limits);
    const length = Math.floor(Math.max(1, perConnection / limits.directRounds, limits.runMs / this.#blockMs));
    if (length < run.length) pending.unshift(run.slice(length));
    return run.slice(0, length);
  }

  #start(entry: Entry<F>, run: readonly BlockIndex[]): void {
    const { file } = entry;
    const blocks = run.filter((block) => !file.has(block));
    if (blocks.length === 0) return;
    entry.running++;
    const startedMs = this.#deps.clock.monotonicMs();
    const fills = this.#deps.fetcher.startRun(file, blocks, entry.request);
    Promise.all(fills.map(({ stored }) => stored)).then(
      () => {
        entry.running--;
        this.#blockMs = (this.#deps.clock.monotonicMs() - startedMs) / blocks.length;
        this.#advance();
      },
      (error: unknown) => entry.ended.reject(toHeadpondError(error)),
    );
  }

  /** Measures throughput, adjusts the window, and detects a stalled file. */
  readonly #tick = (): void => {
    const { clock, fetcher } = this.#deps;
    const elapsedMs = clock.monotonicMs() - this.#tickedMs;
    this.#tickedMs += elapsedMs;
    let blocks = 0;
    for (const entry of this.#entries) {
      const { file, running, session, position } = entry;
      const arriving = running === 0 && session === undefined ? [] : fetcher.inFlight(file);
      const bytes = arriving.reduce((sum, fill) => sum + (file.has(fill.block) ? 0 : fill.bytes), file.heldBytes);
      const received = bytes / file.descriptor.blockSizeBytes;
      if (received > entry.received) entry.idleMs = 0;
      else if (position.before === 0) entry.idleMs += this.#tickMs;
      blocks += Math.max(0, received - entry.received);
      entry.received = received;
    }
    if (this.#tickMs !== this.#wantedTickMs()) this.#startTicks();
    this.#window.measure(blocks, elapsedMs);
    this.#updateWindow();
    this.#sort();
    this.#advance();
  };

  /** The first table with unclaimed blocks decides whether this worker is the pacer. */
  #updateWindow(): void {
    const open = this.#entries.filter(({ session, planned }) => session?.isClosed === false && !planned.isFull);
    const view = open[0]?.session?.view;
    if (view?.isPlaced === true) this.#workers = view.participants.length;
    if (view?.pacer === undefined) return;
    if (view.pacer.worker !== view.self) return this.#window.follow(view.pacer);
    const missing = this.#entries.reduce((sum, entry) => sum + entry.missing, 0);
    const isOriginAhead = this.#entries
      .map(({ file, running }) => (running > 0 ? this.#deps.fetcher.isOriginAhead(file) : undefined))
      .find((isAhead) => isAhead !== undefined);
    this.#window.adjust(view.participants.length, missing, isOriginAhead);
    // Regular reports would be too late when the window has space for another run.
    const { run } = this.#window.size;
    for (const entry of open) if (this.#capacityOf(entry) >= entry.reportedCapacity + run) entry.session?.reportNow();
  }
}

function directRunsAtOnce({ directRunsMax, readsPerWorkerMax }: SchedulerLimits & WindowLimits): number {
  return Math.max(directRunsMax, readsPerWorkerMax);
}

/** Cuts the queued blocks into whole rounds, because a few more runs would take as long as a full round. */
function directRunBlocks(queuedBlocks: number, limits: SchedulerLimits & WindowLimits): number {
  const perConnection = queuedBlocks / directRunsAtOnce(limits);
  const rounds = Math.max(1, Math.min(limits.directRounds, Math.round(perConnection / limits.directRunBlocksMin)));
  return Math.max(1, Math.min(limits.runBlocksMax, Math.ceil(perConnection / rounds)));
}

function compareRequests(a: FileRequest, b: FileRequest): number {
  return compareWork(a, b) || a.order - b.order;
}
