/**
 * Fetches whole files as one pipeline per mount. Files are queued by priority and order, and their runs are requested
 * in that order, so files complete one after the other while the transfers in flight span file boundaries.
 *
 * A file's runs are those that its claim table hands out. The worker joins the table shortly before the
 * file's turn and reports how many blocks are queued ahead of it, which the table subtracts from the shared window.
 * On fast links the window is divided among the first few files, and each part passes on to a later file in the same
 * way. While the worker is alone in a table, the scheduler cuts the runs itself, at full concurrency. A file that
 * readers wait for goes first, and a file that stalls is passed by the files behind it.
 *
 * Each start forms a line, and so do the prefetches of each team. Each line is such a pipeline, and they advance side by
 * side: slots and the traffic shaper divide the link among them.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, MountId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { compareWork, isAwaited, lineOf, type Work } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { isFeeding } from "../claims/route.ts";
import type { ClaimSession, SessionUser } from "../claims/session.ts";
import { ClaimWindow, longRing, type WindowLimits } from "../claims/window.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import { DirectWindow } from "./direct-window.ts";

export type SchedulerLimits = {
  /** Claimed runs of one mount requested at once, or three times the window if that is more. Most only wait for a peer. */
  readonly runsAheadMax: number;
  /** The same for runs that the scheduler cuts itself. They grow from this up to the origin concurrency (direct-window.ts). */
  readonly directRunsMin: number;
  /** Those are shortened until the queued files take this many rounds, so that the last one is short. */
  readonly directRounds: number;
  /** Each run costs a round trip, so they get much shorter than this only to use all connections. */
  readonly directRunBlocksMin: number;
  /** Files of a load that a worker fetches side by side while it is alone: buffered writes and SHA-256 use one core per file. */
  readonly directFilesMax: number;
  /** How long before a file's turn the worker joins its claim table. */
  readonly joinAheadMs: number;
  /** In a long ring, it also joins the tables of this many files behind the next one that it will receive. */
  readonly joinAheadFiles: number;
  /** After this long without a byte, the first file of a queue no longer holds up the others. */
  readonly stallMs: number;
  /** Interval between throughput measurements. */
  readonly tickMs: number;
  /** How long a mount's window is remembered after its last file. */
  readonly rememberMs: number;
};

export const schedulerLimits: SchedulerLimits = {
  runsAheadMax: 64,
  directRunsMin: 32,
  directRounds: 3,
  directRunBlocksMin: 4,
  directFilesMax: 1,
  joinAheadMs: 1000,
  joinAheadFiles: 2,
  stallMs: 3000,
  tickMs: 50,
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
    /** Never rejects. */
    end(file: F): Promise<void>;
  };
  readonly fetcher: {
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
  /** Other workers of the region have been ordered to load the file too. */
  readonly isShared?: boolean;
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
      this.#queueOf(file) ??
      this.#queues.getOrInsertComputed(file.descriptor.mountId, () => new MountQueue(this.#deps));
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
  /** The scheduler has cut no run from this block on. */
  cursor = 0;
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
    return this.requests.values().reduce((best, other) => (compareRequests(other, best) < 0 ? other : best));
  }

  /** A file that readers wait for stays with the other files of its start. */
  get line(): string {
    const { request } = this;
    const start = request.start ?? this.requests.values().find((other) => other.start !== undefined)?.start;
    return `${lineOf(request)} ${start}`;
  }

  get missing(): number {
    const { sizeBytes, blockSizeBytes } = this.file.descriptor;
    return Math.max(0, sizeBytes / blockSizeBytes - this.received);
  }

  get isAlone(): boolean {
    return this.session?.isAlone === true;
  }

  get hasRun(): boolean {
    return this.pending.length > 0 || (this.isAlone && !this.planned.isFull);
  }

  /** The next missing blocks, as far as they are consecutive. */
  cut(lengthMax: number): readonly BlockIndex[] {
    const run: BlockIndex[] = [];
    while (run.length < lengthMax && this.cursor < this.file.blockCount) {
      const block = this.cursor++ as BlockIndex;
      if (this.planned.add(block) && !this.file.has(block)) run.push(block);
      else if (run.length > 0) break;
    }
    return run;
  }
}

class MountQueue<F extends ScheduledFile> {
  readonly #deps: SchedulerDependencies<F>;
  readonly #window: ClaimWindow;
  readonly #direct: DirectWindow;
  #entries: Entry<F>[] = [];
  /** Workers that share the current or last file. The next table need not wait for more. */
  #workers: number | undefined;
  #ticks: ProgressWatchdog | undefined;
  #tickedMs = 0;
  /** The time per block of the run that ended last, among those that the scheduler has cut. */
  #blockMs: number | undefined;

  constructor(dependencies: SchedulerDependencies<F>) {
    this.#deps = dependencies;
    this.#window = new ClaimWindow(dependencies.limits);
    this.#direct = new DirectWindow(dependencies.limits.directRunsMin, dependencies.limits.readsPerWorkerMax);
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
      this.#blockMs = undefined;
      const intervalMs = this.#deps.limits.tickMs;
      this.#ticks = new ProgressWatchdog({ clock, intervalMs, progress: () => 0, check: this.#tick });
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
        // A complete file does not wait for a coordinator that has just left.
        if (!file.isFull) await ending;
      }
    }
  }

  #sort(): void {
    const pathOf = ({ file }: Entry<F>): string => file.descriptor.path;
    this.#entries.sort((a, b) => compareRequests(a.request, b.request) || (pathOf(a) < pathOf(b) ? -1 : 1));
  }

  readonly #advance = (): void => {
    const lines = Map.groupBy(this.#entries, ({ line }) => line);
    for (const line of lines.values()) {
      // A higher priority goes first among all prefetches, and among the starts of one team.
      const [{ request: first }] = line as [Entry<F>];
      const isAhead = ({ request }: Entry<F>): boolean =>
        request.priority < first.priority &&
        (!isAwaited(request.priority) || (isAwaited(first.priority) && request.team === first.team));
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
    let after = line.reduce((sum, { missing }) => sum + missing, 0);
    // Workers that share one file of a model will share the next, and must not find all of it taken.
    const mayBeAlone = !line.some((entry) => this.#isShared(entry));
    if (!mayBeAlone) for (const { session } of line) session?.share();
    const directBlocks = mayBeAlone ? this.#direct.runs * directRunBlocks(after / this.#direct.runs, limits) : 0;
    // The pacer may double the window at any moment.
    const near = 2 * Math.max(claims * run, directBlocks) + rate * limits.joinAheadMs;
    let unclaimed = 0;
    let unstarted = 0;
    let filesBefore = 0;
    const moving = ahead.filter(({ idleMs }) => idleMs < limits.stallMs);
    let runsBefore = moving.reduce((sum, { running }) => sum + running, 0);
    let before = moving.reduce((sum, { missing }) => sum + missing, 0);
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
        entry.backlog * parts <= near ||
        (mayBeAlone && filesBefore < limits.directFilesMax) ||
        (isLong && (unstarted <= limits.joinAheadFiles || unclaimed <= near / 2));
      after -= entry.missing;
      entry.position = { before: Math.round(before), after: Math.max(0, Math.round(after)) };
      if (entry.file.isFull && entry.running === 0) entry.ended.resolve();
      else if (!entry.planned.isFull) this.#plan(entry, isNear, mayBeAlone);
      const allRuns = this.#runsMax(entry, claims);
      const runsMax = Math.min(allRuns - runsBefore, this.#shareOf(entry, line, allRuns));
      while (entry.running < runsMax && entry.hasRun)
        this.#start(entry, entry.pending.shift() ?? entry.cut(this.#runBlocks(entry)));
      if (entry.planned.isFull && entry.pending.length + entry.running === 0) entry.ended.resolve();
      if (entry.idleMs >= limits.stallMs) continue;
      before += entry.missing;
      filesBefore++;
      if (parts > 1) backlogs[backlogs.indexOf(entry.backlog)] = entry.backlog + entry.missing;
      unclaimed += entry.file.blockCount - entry.planned.count;
      if (entry.received === 0) unstarted++;
      runsBefore += entry.running;
    }
  }

  /** Readers have no order that says so, but those that shared the last file will share the next. */
  #isShared({ requests, session }: Entry<F>): boolean {
    if ((session?.view.participants.length ?? 0) > 1) return true;
    for (const { isShared, isForReaders } of requests)
      if (isShared === true || (isForReaders === true && (this.#workers ?? 1) > 1)) return true;
    return false;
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
    const { limits } = this.#deps;
    if (session?.isClosed !== false || session.isAlone) return this.#direct.runs;
    if (isFeeding(session.view.plan, session.view.self)) return Math.max(limits.runsAheadMax, 3 * claims);
    // Outside the ring many blocks are ready. Fetching all at once would deliver none early, here or to followers.
    return Math.min(1.5 * claims, Math.max(limits.directRunsMin, limits.readsPerWorkerMax));
  }

  /** The runs that a file may have, so that its neighbours of the same priority get equal parts as far as they need them. */
  #shareOf(entry: Entry<F>, line: readonly Entry<F>[], allRuns: number): number {
    const { limits } = this.#deps;
    const { priority, isForReaders } = entry.request;
    const files = entry.isAlone ? limits.directFilesMax : entry.parts;
    if (!entry.hasRun || isForReaders === true || files === 1) return allRuns;
    const others = line
      .filter((other) => other !== entry && other.request.priority === priority && other.idleMs < limits.stallMs)
      .slice(0, files - 1);
    const equal = Math.floor(allRuns / (others.length + 1));
    const needed = ({ planned, pending, running }: Entry<F>): number =>
      planned.isFull ? pending.length + running : equal;
    return others.reduce((left, other) => left - Math.min(equal, needed(other)), allRuns);
  }

  /** Adds the runs that have become known to `pending`. */
  #plan(entry: Entry<F>, isNear: boolean, mayBeAlone: boolean): void {
    const { claims } = this.#deps;
    const { file, planned, pending } = entry;
    if (entry.session === undefined && claims.areFor(file)) {
      // Without a session, a waiting reader would fetch from owners what its peers are claiming.
      if (!isNear && entry.request.isForReaders !== true) return;
      entry.session = claims.begin(file, this.#userOf(entry, mayBeAlone));
    }
    if (entry.isAlone) return;
    if (entry.session?.isClosed === false) {
      const { view } = entry.session;
      const added = view.claimed.slice(entry.claimsSeen).filter((block) => planned.add(block as BlockIndex));
      entry.claimsSeen = view.claimed.length;
      // A late worker finds long claims when new ones have become short.
      for (const blocks of view.runs(added, this.#window.size.run)) pending.push(blocks as readonly BlockIndex[]);
      return;
    }
    // Without claims, each block has an owner of its own.
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) if (planned.add(block)) pending.push([block]);
  }

  #userOf(entry: Entry<F>, mayBeAlone: boolean): SessionUser {
    return {
      mayBeAlone,
      onUpdate: this.#advance,
      schedule: () => {
        entry.reportedCapacity = this.#capacityOf(entry);
        const followsOn = entry.request.isForReaders === true || entry.position.before > 0;
        const expects = followsOn && this.#workers !== undefined ? { expects: this.#workers } : {};
        const queue = entry.parts === 1 ? entry.position : { ...entry.position, share: entry.reportedCapacity };
        const direct = { claims: this.#direct.runs, run: this.#runBlocks(entry) };
        // The session's first report is made before `claims.begin` returns.
        return { queue, window: (entry.session?.mayBeAlone ?? mayBeAlone) ? direct : this.#window.size, ...expects };
      },
    };
  }

  /** The whole runs that fit into the file's part of the window behind its backlog, in blocks. */
  #capacityOf(entry: Entry<F>): number {
    const { claims, run } = this.#window.size;
    return Math.max(0, Math.ceil(claims / entry.parts) - Math.ceil(Math.round(entry.backlog) / run)) * run;
  }

  /**
   * A run lasts no longer than a claimed one, so the first ones have one block. Otherwise the link would idle while the
   * slowest connection finishes, and a worker that joins would find much of the file taken.
   */
  #runBlocks({ position, missing }: Entry<F>): number {
    const { limits } = this.#deps;
    const inTime = Math.floor(limits.runMs / (this.#blockMs ?? Number.POSITIVE_INFINITY));
    return Math.max(
      1,
      Math.min(inTime, directRunBlocks((position.before + missing + position.after) / this.#direct.runs, limits)),
    );
  }

  #start(entry: Entry<F>, run: readonly BlockIndex[]): void {
    const { file, isAlone } = entry;
    const blocks = run.filter((block) => !file.has(block));
    if (blocks.length === 0) return;
    entry.running++;
    entry.session?.take(blocks);
    const startedMs = this.#deps.clock.monotonicMs();
    const fills = this.#deps.fetcher.startRun(file, blocks, entry.request);
    Promise.all(fills.map(({ stored }) => stored)).then(
      () => {
        entry.running--;
        if (isAlone) this.#blockMs = (this.#deps.clock.monotonicMs() - startedMs) / blocks.length;
        this.#advance();
      },
      (error: unknown) => entry.ended.reject(toHeadpondError(error)),
    );
  }

  /** Measures throughput, adjusts the window, and detects a stalled file. */
  readonly #tick = (): void => {
    const { clock, fetcher, limits } = this.#deps;
    const elapsedMs = clock.monotonicMs() - this.#tickedMs;
    this.#tickedMs += elapsedMs;
    let blocks = 0;
    for (const entry of this.#entries) {
      const { file, running, session, position } = entry;
      const arriving = running === 0 && session === undefined ? [] : fetcher.inFlight(file);
      const bytes = arriving.reduce((sum, fill) => sum + (file.has(fill.block) ? 0 : fill.bytes), file.heldBytes);
      const received = bytes / file.descriptor.blockSizeBytes;
      if (received > entry.received) entry.idleMs = 0;
      else if (position.before === 0) entry.idleMs += limits.tickMs;
      blocks += Math.max(0, received - entry.received);
      entry.received = received;
    }
    this.#window.measure(blocks, elapsedMs);
    this.#updateWindow();
    this.#updateDirectWindow(blocks, elapsedMs);
    this.#sort();
    this.#advance();
  };

  /**
   * More requests cannot help while the origin is ahead of this worker's CPU or disk. Those of a prefetch would take a
   * start's part of a saturated store.
   */
  #updateDirectWindow(blocks: number, elapsedMs: number): void {
    const running = this.#entries.filter((entry) => entry.running > 0);
    if (running.length === 0 || running.some(({ session, isAlone }) => session?.isClosed === false && !isAlone)) return;
    const isOriginAhead = running.some(({ file }) => this.#deps.fetcher.isOriginAhead(file) === true);
    const awaited = this.#entries.filter(({ request }) => isAwaited(request.priority));
    const isStarting = awaited.some(({ running, idleMs }) => running > 0 && idleMs < this.#deps.limits.stallMs);
    const growing = isStarting ? awaited : this.#entries;
    const untaken = growing.reduce((sum, { file, planned }) => sum + file.blockCount - planned.count, 0);
    this.#direct.measure(blocks, elapsedMs, isOriginAhead ? 0 : untaken);
  }

  /** The first table with unclaimed blocks decides whether this worker is the pacer. */
  #updateWindow(): void {
    const joined = this.#entries.filter(({ session }) => session?.isClosed === false && !session.mayBeAlone);
    const open = joined.filter(({ planned }) => !planned.isFull);
    // A worker with a head start may have claimed all blocks, and this one must receive as many at once.
    const view = (open[0] ?? joined.at(-1))?.session?.view;
    if (view?.isPlaced === true) this.#workers = view.participants.length;
    if (view?.pacer !== undefined && view.pacer.worker !== view.self) return this.#window.follow(view.pacer);
    // A head start decides the throughput, so that says nothing about the window.
    if (this.#entries.some(({ session }) => session?.view.hasHeadStart === true))
      return this.#window.continueFrom(this.#direct.runs);
    if (view?.pacer === undefined || open.length === 0) return;
    const missing = this.#entries.reduce((sum, entry) => sum + entry.missing, 0);
    const isOriginAhead = this.#entries
      .map(({ file, running }) => (running > 0 ? this.#deps.fetcher.isOriginAhead(file) : undefined))
      .find((isAhead) => isAhead !== undefined);
    // A late worker's link is busy with catching up, so its claims would delay the others.
    this.#window.adjust(view.participants.length - view.outside.length, missing, isOriginAhead);
    // Regular reports would be too late when the window has space for another run.
    const { run } = this.#window.size;
    for (const entry of open) if (this.#capacityOf(entry) >= entry.reportedCapacity + run) entry.session?.reportNow();
  }
}

/** A connection's part of the blocks that have not arrived, in one round or several. So the last runs end together. */
function directRunBlocks(perConnection: number, limits: SchedulerLimits & WindowLimits): number {
  const rounds = Math.max(1, Math.min(limits.directRounds, Math.round(perConnection / limits.directRunBlocksMin)));
  return Math.max(1, Math.min(limits.runBlocksMax, Math.round(perConnection / rounds)));
}

function compareRequests(a: FileRequest, b: FileRequest): number {
  return compareWork(a, b) || a.order - b.order;
}
