/**
 * Keeps the fills of missing blocks, single-flight per block, and groups them into runs. planner.ts names the sources
 * of each run, and fetch-loop.ts tries them. No block is used before its checksum matches.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isAwaited, readerPriority, type Work } from "../../base/urgency.ts";
import type { Ring } from "../../io/ring/ring.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { Allowances } from "../egress/allowances.ts";
import { Fill } from "../fill/fill.ts";
import { FillCapacity, type FillDependencies, type FillLimits, FillResources } from "../fill/resources.ts";
import { RunningFills } from "../fill/running-fills.ts";
import { OriginReader, type OriginReaderDependencies } from "../origin/reader.ts";
import { changedContent } from "../origin/source.ts";
import { BlockChains } from "../peers/block-chains.ts";
import type { Holders } from "../peers/holders.ts";
import { SourceThroughput } from "../peers/source-throughput.ts";
import { Cancellations } from "./cancellations.ts";
import type { CrossRegionSources } from "./cross-region-sources.ts";
import { type FetchLoop, fetchRun } from "./fetch-loop.ts";
import { GroupFetch, type GroupFetchDependencies } from "./group-fetch.ts";
import { type FormerContents, LocalCopies } from "./local-copies.ts";
import type { ManifestEntries } from "./manifest-entries.ts";
import { OwnPaths } from "./own-paths.ts";
import { PeerReader, type PeerReaderDependencies } from "./peer-reader.ts";
import { PendingRun } from "./pending-run.ts";
import { Planner, type PlannerDependencies } from "./planner.ts";
import { Promotions } from "./promotions.ts";

export type FetcherLimits = FillLimits & {
  /** Sources tried for one block before it counts as unavailable. */
  readonly sourcesMax: number;
  /** How long a worker waits for a list of workers that a peer has and it has not. */
  readonly listWaitMs: number;
  /** How long a worker that has just started waits for its first list, once. */
  readonly firstListWaitMs: number;
  /**
   * How long an owner waits for a load to claim a block that its readers want; with a slow store, others come first.
   */
  readonly claimWaitMs: number;
  /** How long to wait for a load order that another region has already received. */
  readonly loadBeginsMs: number;
  /** How long content that its store did not have counts as gone; the store may recover it. */
  readonly staleMs: number;
  /** How long a silent store holds up the other paths of a shared content. */
  readonly sharedStallMs: number;
};

export const fetcherLimits: FetcherLimits = {
  originReadsMax: 32,
  originReadsKept: 8,
  // Above a load's claim window, even while that probes at double size: waiting for a slot leaves the source idle.
  peerReadsMax: 32,
  peerReadsKept: 13,
  diskReadsMax: 2,
  diskReadsKept: 2,
  diskWritesMax: 12,
  reservedPerMount: 4,
  reservedBuffers: 96,
  ringBlocks: 2,
  holdMs: 100,
  holdShare: 0.5,
  originHoldShare: 8,
  sourcesMax: 12,
  listWaitMs: 500,
  firstListWaitMs: 3000,
  claimWaitMs: 30_000,
  loadBeginsMs: 2000,
  staleMs: 10_000,
  sharedStallMs: 2000,
};

/** How often a reader retries a block that left memory before it could be copied. */
const pieceAttemptsMax = 16;

/** The longest run that peers serve (docs/formats/blocks.md). */
const runBlocksLimit = 64;

export type FetcherDependencies = FillDependencies &
  OriginReaderDependencies &
  PeerReaderDependencies & {
    readonly holders: Holders;
    readonly separated: FormerContents;
    readonly manifests: Pick<
      ManifestEntries,
      "learn" | "beforeFetch" | "isSettled" | "askAgain" | "recheck" | "acceptsDisputed" | "noteMoved"
    >;
    readonly holdersOf: GroupFetchDependencies["holders"];
    readonly claims: PlannerDependencies["claims"];
    readonly outside: CrossRegionSources;
    readonly allowances: Pick<Allowances, "concerns">;
    readonly hasNoUnderStore: (file: CachedFile) => boolean;
    readonly limits: FetcherLimits;
    readonly events: {
      /** Called for a small file that arrived in a group. */
      readonly onGrouped: GroupFetchDependencies["onBlock"];
      readonly onGroupedDamage: GroupFetchDependencies["onDamaged"];
      /** The under store no longer has the content. Called once per version. */
      readonly onStale: (file: CachedFile) => void;
    };
  };

export type FetchOptions = Work & {
  /** Other regions that wait for the block. */
  readonly waiting?: readonly string[];
  /** A peer has asked this worker as the block's owner. */
  readonly isForPeer?: boolean;
  /** Fires when the caller no longer waits, so that a cancelled load may end the fill. `load`: the caller is the load. */
  readonly waiter?: AbortSignal | "load";
};

export class Fetcher {
  readonly chains: BlockChains;
  readonly paths: OwnPaths;
  readonly #deps: FetcherDependencies;
  readonly #fills = new RunningFills();
  /** Resolve when their fills have ended and released everything. */
  readonly #ends = new Map<Fill, { readonly resources: FillResources; readonly ended: PromiseWithResolvers<void> }>();
  /** Blocks that have left their run and wait for the block before them. `isOwn`: this worker has its claim. */
  readonly #deferred = new Map<Fill, { readonly resources: FillResources; readonly isOwn: boolean }>();
  readonly #closing = new AbortController();
  readonly #capacity: FillCapacity;
  readonly #planner: Planner;
  readonly #loop: FetchLoop<FillResources>;
  readonly #local: LocalCopies;
  readonly #groups: GroupFetch;
  readonly #cancellations: Cancellations;
  readonly #promotions: Promotions;
  /** Until when a content counts as missing from its store. */
  readonly #staleUntilMs = new WeakMap<CachedFile, number>();

  constructor(dependencies: FetcherDependencies) {
    const { signal } = this.#closing;
    const { hasMaster, nameOf, limits } = dependencies.origin;
    const origin = new OriginReader(dependencies);
    const isOriginOnly = (file: CachedFile): boolean => {
      const { kind } = dependencies.origin.damage.nextSource(file.id);
      return (kind === "origin" || kind === "none") && !dependencies.hasNoUnderStore(file);
    };
    this.#cancellations = new Cancellations(dependencies.clock, (fill) => this.#fills.delete(fill));
    this.#promotions = new Promotions(dependencies);
    this.#deps = dependencies;
    this.#capacity = new FillCapacity(dependencies, signal);
    this.chains = new BlockChains(() => dependencies.clock.monotonicMs());
    this.paths = new OwnPaths({
      clock: dependencies.clock,
      stallMs: dependencies.limits.sharedStallMs,
      damage: dependencies.origin.damage,
      fillsOf: (file) => this.#fills.of(file),
      onMoved: (file) => dependencies.manifests.noteMoved(file),
    });
    this.#planner = new Planner({
      ...dependencies,
      chains: this.chains,
      outsideThroughput: new SourceThroughput(),
      cutOff: { hasMaster, nameOf, cutOffMs: limits.cutOffMs, receivedMs: () => origin.receivedMs },
      claimsOf: (file: CachedFile) => dependencies.claims.of(file)?.view,
      silenceMs: (mountId) => origin.silenceMs(mountId),
      isOriginOnly,
      signal,
    });
    const readers = { origin, peer: new PeerReader(dependencies, this.#capacity) };
    this.#loop = { plan: (run) => this.#planner.plan(run), readers, signal };
    this.#local = new LocalCopies((file, block) => {
      const key = { id: file.id, isPassThrough: true };
      if (isOriginOnly(file)) return undefined;
      return this.#fills.get(key, block) ?? dependencies.buffers.warm(key, block);
    }, dependencies.separated);
    this.#groups = new GroupFetch({
      ...dependencies,
      holders: dependencies.holdersOf,
      comesAlone: (file) =>
        dependencies.separated.formerOf(file) !== undefined ||
        isOriginOnly(file) ||
        !dependencies.manifests.isSettled(file) ||
        this.#fills.get(file, 0) !== undefined,
      onBlock: dependencies.events.onGrouped,
      onDamaged: dependencies.events.onGroupedDamage,
      signal,
    });
  }

  /** Fetches as many small files as possible in groups; the others stay missing. Never rejects. */
  async fetchGroup(files: readonly CachedFile[]): Promise<void> {
    await this.#deps.members.waitForFirst(this.#deps.limits.firstListWaitMs);
    await this.#deps.manifests.askAgain(files);
    await this.#deps.manifests.learn(files.filter(({ isFull }) => !isFull));
    await this.#groups.fetch(files);
  }

  /** The same for a peer, limited to files that this worker owns. `isElsewhere`: the peer is in another region. */
  async fetchOwned(files: readonly CachedFile[], isElsewhere: boolean): Promise<void> {
    await this.#deps.manifests.learn(files.filter(({ isFull }) => !isFull));
    return this.#groups.fetchOwned(files, isElsewhere);
  }

  get activeFills(): number {
    return this.#fills.all().length;
  }

  /** Whether the disks hold back transfers: blocks queue for them, or more blocks await a write than are arriving. */
  get waitsForDisk(): boolean {
    if (this.#capacity.hasQueuedWrites) return true;
    const transfers = new Set<Ring>();
    let unwritten = 0;
    for (const { file, phase, ring, filledBytes, length, awaitsResources } of this.#fills.all()) {
      if (ring?.get("waiting") === 1) return true;
      // Small files wait for their batch, not for the disk.
      if (file.isSmall || phase === "stored" || phase === "failed") continue;
      if (filledBytes === length) unwritten++;
      else if (ring !== undefined && !awaitsResources) transfers.add(ring);
    }
    return unwritten > transfers.size;
  }

  /** Whether most origin reads of the file get bytes faster than this worker takes them. Undefined without any. */
  isOriginAhead(file: CachedFile): boolean | undefined {
    const rings = new Set<Ring | undefined>();
    for (const fill of this.#fills.of(file)) if (fill.readsOrigin) rings.add(fill.ring);
    const votes = [...rings].reduce((sum, ring) => sum + (ring?.get("backlog") ?? 0), 0);
    return votes === 0 ? undefined : votes > 0;
  }

  get readsOrigin(): boolean {
    return this.#fills.all().some((fill) => fill.readsOrigin && fill.phase === "filling");
  }

  /** Bytes of blocks that are arriving and not cached yet, by file version. */
  arrivingBytes(): ReadonlyMap<FileVersionId, number> {
    const bytes = new Map<FileVersionId, number>();
    for (const { file, block, filledBytes, length, approachedShare } of this.#fills.all()) {
      const arrived = Math.max(filledBytes, Math.floor(length * approachedShare));
      if (arrived > 0 && !file.has(block)) bytes.set(file.id, (bytes.get(file.id) ?? 0) + arrived);
    }
    return bytes;
  }

  /** What the fills of files at or below `path` have yet to receive. Undefined if there are none. */
  pendingBytes(path: Path): number | undefined {
    const fills = this.#fills.all().filter(({ file }) => isWithin(file.descriptor.path, path));
    return fills.length === 0 ? undefined : fills.reduce((sum, fill) => sum + fill.length - fill.filledBytes, 0);
  }

  /** The fill of a block that is arriving, or was just stored and is still in memory. */
  current(file: CachedFile, block: BlockIndex): Fill | undefined {
    const running = this.#fills.get(file, block);
    const fill = running?.file === file ? running : this.#deps.buffers.warm(file, block);
    return fill?.file === file ? fill : undefined;
  }

  /** Whether blocks of the file are being fetched, so that a reader may have to wait. */
  isAwaited(file: CachedFile): boolean {
    const fills = this.#fills.of(file).filter((fill) => fill.phase === "filling");
    return fills.some((fill) => fill.readsOrigin || fill.asking !== undefined);
  }

  /** Blocks of the file that are arriving from the under store, and can be streamed to peers. */
  arriving(file: CachedFile): BlockIndex[] {
    const fills = this.#fills.of(file);
    return fills.filter((fill) => fill.readsOrigin && fill.ring !== undefined).map(({ block }) => block);
  }

  /** The running or a new fill of a block that is missing or unverified. It runs to its end, unless `cancel` ends it. */
  start(file: CachedFile, block: BlockIndex, options: FetchOptions): Fill {
    return this.startRun(file, [block], options)[0] as Fill;
  }

  /** The same for ascending blocks. Those that are consecutive, not in flight and from one source form a run. */
  startRun(file: CachedFile, blocks: readonly BlockIndex[], options: FetchOptions): readonly Fill[] {
    this.paths.choose(file);
    const { priority, team, start } = options;
    const begun: FillResources[] = [];
    const fills = blocks.map((block) => {
      const running = this.#fills.get(file, block);
      // A stored block without a buffer has passed through a ring, and a new fill reads it from the disk.
      const joins = running?.file === file && (running.phase !== "stored" || running.isReadable);
      const fill = joins ? running : new Fill({ file, block, priority, team, start });
      fill.waits.add(options.waiting ?? [], this.#deps.members.domain);
      fill.addWaiter(options.waiter);
      if (joins) this.raisePriority(fill, options);
      else begun.push(...this.#register(fill, options));
      return fill;
    });
    for (const run of this.#runsOf(begun)) void this.#fetch(run);
    return fills;
  }

  /** Call when a request joins a running fill. */
  raisePriority(fill: Fill, { priority, team, start }: Work): void {
    if (priority > fill.priority) return;
    fill.start ??= start;
    // A peer's request may have begun the fill, and names no team.
    if (priority === fill.priority) return void (fill.team ??= team);
    const wasAwaited = isAwaited(fill.priority);
    fill.priority = priority;
    fill.team = team;
    // Only a reader breaks up the run: a load wants the blocks in sequence anyway.
    if (priority === readerPriority) this.#resumeAlone(fill);
    else if (wasAwaited || !isAwaited(priority)) return;
    if (!wasAwaited) this.#promotions.add(fill);
    this.#deps.origin.shares.of(fill.file.descriptor.mountId).slots.admitWaiters();
    this.#capacity.admitWaiters();
  }

  /** Raises the priority of the file's running fills: of all, or of those from `first` to before `end`. */
  promote(file: CachedFile, work: Work, first = 0, end = file.blockCount): void {
    for (const fill of this.#fills.of(file))
      if (fill.block >= first && fill.block < end) this.raisePriority(fill, work);
  }

  /**
   * Fills `target` with verified bytes of one block from `offset` on: from memory, from disk, or after a fetch. Throws
   * the fetch's error, or the signal's reason.
   */
  async readPiece(
    file: CachedFile,
    block: BlockIndex,
    offset: number,
    target: Uint8Array,
    options: FetchOptions & { readonly signal?: AbortSignal },
  ): Promise<void> {
    for (let attempt = 0; attempt < pieceAttemptsMax; attempt++) {
      const fill = this.current(file, block);
      if (fill?.isReadable && fill.copyTo(target, offset) === target.length) return;
      if (file.has(block) && file.isChecked(block)) {
        const count = await file.readAt(target, block * file.descriptor.blockSizeBytes + offset);
        if (count === target.length) return;
        // The disk returned other bytes than were written, so fetch the block again.
        if (file.isChecked(block)) file.drop(block);
        continue;
      }
      await untilAborted(this.start(file, block, options).verified, options.signal);
    }
    throw new HeadpondError(
      "overloaded",
      `${file.descriptor.path}: block ${block} was evicted from memory before it could be read`,
    );
  }

  /** Whether the block can be read without waiting. */
  isReady(file: CachedFile, block: BlockIndex): boolean {
    if (file.has(block) && file.isChecked(block)) return true;
    return this.current(file, block)?.isReadable ?? false;
  }

  /** Removes an untrusted block from disk and memory. */
  discard(file: CachedFile, block: BlockIndex): void {
    this.#deps.buffers.forget(file, block);
    file.drop(block);
  }

  /** The claim session that loads the file, if there is one. */
  loadOf(file: CachedFile): ClaimSession | undefined {
    return this.#planner.loadOf(file);
  }

  /** Whether this worker's claim is being fetched. If so, ends its waits: other workers wait for the block. */
  isClaimInFlight(file: CachedFile, block: BlockIndex): boolean {
    const fill = this.#fills.get(file, block);
    if (fill?.file !== file) return false;
    if (this.#deferred.get(fill)?.isOwn === false) this.#resumeAlone(fill);
    this.#planner.noteClaim(fill);
    return true;
  }

  /**
   * The progress of a file's blocks that are being received or written, and whether each comes from the under store.
   */
  inFlight(file: CachedFile): { readonly block: BlockIndex; readonly bytes: number; readonly fromOrigin: boolean }[] {
    const fills = this.#fills.of(file).filter((fill) => fill.phase === "filling" || fill.phase === "verified");
    return fills.map(({ block, filledBytes, readsOrigin, phase }) => {
      return { block, bytes: filledBytes, fromOrigin: readsOrigin && phase === "filling" };
    });
  }

  /** A load of the file was cancelled: ends its transfers, except those that a reader waits for. */
  cancel(file: CachedFile): void {
    this.#cancellations.cancel(file, this.#fills.of(file));
  }

  /** A load wants the file, so an earlier cancellation no longer applies. */
  resume(file: CachedFile): void {
    this.#cancellations.resume(file, this.#fills.of(file));
  }

  /** The file has left the cache. Fills on a hung drive would never end, so they fail and give back their slots. */
  noteGone(file: CachedFile): void {
    if (file.directory.isUsable || !file.directory.watchdog.isStalled) return;
    for (const [fill, { resources }] of [...this.#ends]) {
      if (fill.file !== file) continue;
      // The kernel may still be using the buffer.
      resources.giveSlots();
      fill.fail(file.goneError());
      this.#fills.delete(fill);
      this.#end(fill);
    }
  }

  /** Ends all fills; nothing new starts. */
  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("unavailable", "the worker is stopping"));
    this.#cancellations.close();
    await Promise.all(Array.from(this.#ends.values(), ({ ended }) => ended.promise));
  }

  /** Empty if the new fill has failed at once. Otherwise `#finish` must follow. */
  #register(fill: Fill, { isForPeer = false }: FetchOptions): FillResources[] {
    const { file, block } = fill;
    fill.isForPeer = isForPeer;
    const refusal = (this.#closing.signal.reason as HeadpondError | undefined) ?? this.#recentFailure(fill);
    if (refusal !== undefined) {
      fill.fail(refusal);
      return [];
    }
    if (file.isStale && !file.has(block)) file.setStale(false);
    this.#fills.add(fill);
    const resources = new FillResources(fill, this.#capacity);
    this.#ends.set(fill, { resources, ended: Promise.withResolvers() });
    file.protect();
    return [resources];
  }

  /** Why another transfer of a missing block would only be wasted. */
  #recentFailure(fill: Fill): HeadpondError | undefined {
    const { file, block } = fill;
    if (file.has(block)) return undefined;
    const nowMs = this.#deps.clock.monotonicMs();
    return file.isStale && nowMs < (this.#staleUntilMs.get(file) ?? 0) ? changedContent(fill) : undefined;
  }

  #runsOf(blocks: readonly FillResources[]): FillResources[][] {
    const runs: FillResources[][] = [];
    for (const resources of blocks) {
      const run = runs.at(-1) ?? [];
      const previous = run.length < runBlocksLimit ? run.at(-1)?.fill : undefined;
      if (previous !== undefined && this.#follows(previous, resources.fill)) run.push(resources);
      else runs.push([resources]);
    }
    return runs;
  }

  #follows(previous: Fill, fill: Fill): boolean {
    const { file, block } = fill;
    // A run streams into the data file, so it needs a working disk.
    if (previous.block !== block - 1 || file.isPassThrough || file.directory.state !== "healthy") return false;
    return !this.#local.has(previous) && !this.#local.has(fill) && this.#planner.continuesRun(file, block);
  }

  /** Never rejects: each block ends in `#finish`, or is deferred and comes here again. */
  async #fetch(blocks: readonly FillResources[], stalledPeer?: WorkerId): Promise<void> {
    const run: PendingRun<FillResources> = new PendingRun(blocks, {
      onBlock: (resources, stored) =>
        void stored.then(() => undefined, toHeadpondError).then((failure) => this.#finish(resources, failure)),
      onDeferred: (deferred, previous) => void this.#defer(deferred, previous.fill, run.stalledPeer),
    });
    run.stalledPeer = stalledPeer;
    const cancelled = this.#cancellations.watch(run);
    const { file } = run.current.fill;
    let hasDisputed = false;
    const attempt = async (moved: AbortSignal, isRepeated: boolean): Promise<void> => {
      if (isRepeated) {
        run.keepCurrent();
        run.current.giveUp();
        run.setReadsOrigin(false);
      }
      const { block } = run.current.fill;
      await this.#groups.inFlight(file);
      const learning = file.has(block) ? undefined : this.#deps.manifests.beforeFetch(file);
      if (learning !== undefined) await untilAborted(untilAborted(learning, moved), this.#closing.signal);
      const isLocal = blocks.length === 1 && this.#local.has(run.current.fill);
      if (isLocal && (await this.#local.read(run.current))) return this.#finish(run.current, undefined);
      const signal = cancelled === undefined ? moved : AbortSignal.any([moved, cancelled.signal]);
      try {
        await fetchRun(run, this.#loop, { signal, check: () => cancelled?.check() });
      } catch (error) {
        const isGone = isHeadpondError(error) && error.details?.["gone"] === true;
        if (hasDisputed || !isGone || isOver()) throw error;
        if (!(await untilAborted(this.#deps.manifests.acceptsDisputed(file, run.current.fill.block), signal)))
          throw error;
        hasDisputed = true;
        await attempt(moved, true);
      }
    };
    const isOver = (): boolean =>
      run.isComplete || file.isGone || this.#closing.signal.aborted || cancelled?.signal.aborted === true;
    try {
      await this.paths.fetch(file, attempt, () => !isOver());
    } catch (error) {
      for (const resources of run.missing) this.#finish(resources, toHeadpondError(error));
    } finally {
      this.#cancellations.forget(run);
    }
  }

  /** When `previous` has arrived, the blocks form a run again. If it fails, each tries by itself. */
  async #defer(blocks: readonly FillResources[], previous: Fill, stalledPeer: WorkerId | undefined): Promise<void> {
    const isOwn = this.loadOf(previous.file)?.view.claimant(previous.block) === this.#deps.members.self;
    for (const resources of blocks) this.#deferred.set(resources.fill, { resources, isOwn });
    const failure = await previous.verified.then(() => undefined, toHeadpondError);
    const waiting = blocks.filter(({ fill }) => this.#deferred.delete(fill));
    const runs = failure === undefined ? this.#runsOf(waiting) : waiting.map((resources) => [resources]);
    for (const run of runs) void this.#fetch(run, stalledPeer);
  }

  #resumeAlone(fill: Fill): void {
    const deferred = this.#deferred.get(fill);
    this.#deferred.delete(fill);
    if (deferred !== undefined) void this.#fetch([deferred.resources]);
  }

  #finish(resources: FillResources, failure: HeadpondError | undefined): void {
    const { fill } = resources;
    const { file } = fill;
    resources.giveUp();
    if (isHeadpondError(failure, "version-mismatch") && file.isStale) this.#noteStale(file);
    if (failure !== undefined) fill.fail(failure);
    file.unprotect();
    this.#fills.delete(fill);
    this.#end(fill);
  }

  #end(fill: Fill): void {
    this.#ends.get(fill)?.ended.resolve();
    this.#ends.delete(fill);
  }

  /** Many of its blocks may have been in flight. */
  #noteStale(file: CachedFile): void {
    const { clock, limits, events } = this.#deps;
    const isFirst = !this.#staleUntilMs.has(file);
    this.#staleUntilMs.set(file, clock.monotonicMs() + limits.staleMs);
    if (isFirst) events.onStale(file);
  }
}
