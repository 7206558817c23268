/**
 * Fetches missing blocks, single-flight per block. A block's owner in a region is the first live worker of its
 * rendezvous order. Only the owner reads the under store, after checking for workers that already have the block. Other
 * workers stream it from the owner, and skip a dead owner for the next. While several workers load a file, claims
 * replace owners (claimed-fetch.ts). No block is used before its checksum matches.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import type { Ring } from "../../io/ring/ring.ts";
import { hashOnThread } from "../../io/ring/writer.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { Allowances } from "../egress/allowances.ts";
import { type FillBuffers, warmKey } from "../fill/buffers.ts";
import { Fill } from "../fill/fill.ts";
import { type BlockCrcs, FillCapacity, type FillLimits, FillResources } from "../fill/resources.ts";
import type { OnBlock } from "../fill/run.ts";
import { changedContent, type OriginDependencies } from "../origin/source.ts";
import { BlockChains } from "../peers/block-chains.ts";
import type { Holders } from "../peers/holders.ts";
import type { Members } from "../peers/members.ts";
import type { Pace } from "../peers/pace.ts";
import { type Priority, readerPriority } from "../slots.ts";
import { BlockSources, type SourceDependencies, type SourceEvents } from "./block-sources.ts";
import { fetchClaimed, fetchRun } from "./claimed-fetch.ts";
import type { CrossRegionSources } from "./cross-region-sources.ts";
import { GroupFetch, type GroupFetchDependencies } from "./group-fetch.ts";
import { fetchOwnRun } from "./own-run.ts";
import { OwnedFetch } from "./owned-fetch.ts";
import type { PeerClient } from "./peer-client.ts";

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
};

/** How often a reader retries a block that left memory before it could be copied. */
const pieceAttemptsMax = 16;
/** Versions for which peers are distrusted. The oldest is forgotten. */
const originOnlyFilesMax = 10_000;

export type FetcherEvents = SourceEvents & {
  /** A small file came together with others. */
  readonly onGrouped: GroupFetchDependencies["onBlock"];
  /** The under store no longer has the content. Once a version. */
  readonly onStale: (file: CachedFile) => void;
};

/** The longest run that peers serve (docs/formats/blocks.md). */
const runBlocksLimit = 64;
const loadLookMs = 50;
/** How long to wait for a silent owner of a block that has become this worker's claim. */
const ownerTimeoutMs = 1000;

const claimed = new HeadpondError("cancelled", "the block is ours to bring in for a load");

/** Loads whose workers share out the blocks of a file. */
export type FileClaims = {
  /** Whether the blocks of the file come by claims when it is loaded here. */
  areFor(file: CachedFile): boolean;
  /** Of a file that is loaded here. */
  of(file: CachedFile): ClaimSession | undefined;
  /** Of a file that only others load. */
  elsewhere(file: CachedFile): Promise<ClaimSession | undefined>;
};

export type FetcherDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly buffers: FillBuffers;
  readonly threads: IoThreads;
  readonly holders: Holders;
  readonly claims: FileClaims;
  readonly peers: PeerClient;
  readonly origin: OriginDependencies;
  readonly outside: CrossRegionSources;
  readonly egress: SourceDependencies["egress"];
  readonly allowances: Pick<Allowances, "enter" | "concerns">;
  readonly placeOf: SourceDependencies["placeOf"];
  readonly isNowhereElse: SourceDependencies["isNowhereElse"];
  readonly pace: Pace;
  readonly bandwidth: SourceDependencies["bandwidth"];
  readonly crcs: BlockCrcs;
  readonly limits: FetcherLimits;
  readonly events: FetcherEvents;
  readonly holdersOf: GroupFetchDependencies["holders"];
};

export type FetchOptions = {
  readonly priority: Priority;
  /** Workers that the requester found dead. */
  readonly after?: ReadonlySet<WorkerId>;
  /** Other regions that wait for the block. */
  readonly waiting?: readonly string[];
  /** A peer has asked this worker as the block's owner. */
  readonly isForPeer?: boolean;
};

/** A block of a run has either arrived with it and is being stored, or is fetched alone, first skipping `passOver`. */
type Way = { readonly stored?: Promise<void>; readonly passOver?: WorkerId | undefined };
type Turn = PromiseWithResolvers<Way> & { readonly resources: FillResources };

export class Fetcher {
  readonly chains: BlockChains;
  readonly #deps: FetcherDependencies;
  readonly #fills = new Map<string, Fill>();
  /** Fills that wait for the first block of their broken run. `isOwn`: this worker was to read that run itself. */
  readonly #waiting = new Map<Fill, Pick<Turn, "resolve"> & { readonly isOwn: boolean }>();
  /** Fills that wait for the owners of their blocks. */
  readonly #askOwners = new Map<Fill, { readonly attempt: AbortController; readonly sinceMs: number }>();
  readonly #running = new Set<Promise<void>>();
  readonly #closing = new AbortController();
  readonly #room: FillCapacity;
  readonly #sources: BlockSources;
  readonly #owned: OwnedFetch;
  readonly #groups: GroupFetch;
  /** Fills of pass-through files whose bytes were copied to the cache. */
  readonly #copied = new WeakSet<Fill>();
  /** By version, because a pass-through file is forgotten between its readers. */
  readonly #originOnly = new BoundedMap<FileVersionId, true>({ entriesMax: originOnlyFilesMax });
  /** Files that another region says are being loaded here, and the deadline for their order. */
  readonly #awaitedLoads = new WeakMap<CachedFile, number>();
  /** Until when a content is taken to be gone from its store. */
  readonly #staleUntilMs = new WeakMap<CachedFile, number>();

  constructor(dependencies: FetcherDependencies) {
    this.#deps = dependencies;
    this.#room = new FillCapacity(dependencies, this.#closing.signal);
    this.#sources = new BlockSources({ ...dependencies, room: this.#room });
    this.chains = new BlockChains(() => dependencies.clock.monotonicMs());
    this.#owned = new OwnedFetch({
      ...dependencies,
      chains: this.chains,
      sources: this.#sources,
      originOnly: (file) => this.#originOnly.has(file.id),
      signal: this.#closing.signal,
    });
    this.#groups = new GroupFetch({
      ...dependencies,
      holders: dependencies.holdersOf,
      comesAlone: (file) => this.#originOnly.has(file.id) || this.#fills.has(warmKey(file, 0)),
      onBlock: dependencies.events.onGrouped,
      signal: this.#closing.signal,
    });
  }

  /** Fetches as many small files as possible in groups; the others stay missing. Never rejects. */
  async fetchGroup(files: readonly CachedFile[]): Promise<void> {
    await this.#deps.members.waitForFirst(this.#deps.limits.firstListWaitMs);
    await this.#groups.bringIn(files);
  }

  /** The same for a peer, limited to files that this worker owns. `isElsewhere`: the peer is in another region. */
  fetchOwned(files: readonly CachedFile[], isElsewhere: boolean): Promise<void> {
    return this.#groups.fetchOwned(files, isElsewhere);
  }

  get activeFills(): number {
    return this.#fills.size;
  }

  /** Whether the disks hold back transfers: blocks queue for them, or more blocks await a write than are arriving. */
  get waitsForDisk(): boolean {
    if (this.#room.diskWrites.waiterCount > 0) return true;
    const transfers = new Set<Ring>();
    let unwritten = 0;
    for (const { file, phase, ring, filledBytes, length, awaitsResources } of this.#fills.values()) {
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
    for (const fill of this.#fills.values()) if (fill.file === file && fill.readsOrigin) rings.add(fill.ring);
    const votes = [...rings].reduce((sum, ring) => sum + (ring?.get("backlog") ?? 0), 0);
    return votes === 0 ? undefined : votes > 0;
  }

  get readsOrigin(): boolean {
    return [...this.#fills.values()].some((fill) => fill.readsOrigin && fill.phase === "filling");
  }

  /** Bytes of blocks that are on their way in and not held yet, by file version. */
  arrivingBytes(): ReadonlyMap<FileVersionId, number> {
    const bytes = new Map<FileVersionId, number>();
    for (const { file, block, filledBytes } of this.#fills.values()) {
      if (filledBytes > 0 && !file.has(block)) bytes.set(file.id, (bytes.get(file.id) ?? 0) + filledBytes);
    }
    return bytes;
  }

  /** The block on its way in, or just stored and still in memory. */
  current(file: CachedFile, block: BlockIndex): Fill | undefined {
    const running = this.#fills.get(warmKey(file, block));
    const fill = running?.file === file ? running : this.#deps.buffers.warm(file, block);
    return fill?.file === file ? fill : undefined;
  }

  /** Whether blocks of the file are being fetched, so that a reader may have to wait. */
  isAwaited(file: CachedFile): boolean {
    const fills = [...this.#fills.values()].filter((fill) => fill.file === file && fill.phase === "filling");
    return fills.some((fill) => fill.readsOrigin || fill.asking !== undefined);
  }

  /** Blocks of the file that are arriving from the under store, and can be streamed to peers. */
  arriving(file: CachedFile): BlockIndex[] {
    const fills = [...this.#fills.values()].filter((fill) => fill.file === file);
    return fills.filter((fill) => fill.readsOrigin && fill.ring !== undefined).map(({ block }) => block);
  }

  /** The running or a new fill of a block that is missing or unverified. It runs to its end even without waiters. */
  start(file: CachedFile, block: BlockIndex, options: FetchOptions): Fill {
    return this.#begin(file, block, options, (fill) =>
      this.#run(fill, () => this.#receive(new FillResources(fill, this.#room))),
    );
  }

  /** The same for ascending blocks of one claimant. Those that are consecutive and not under way form one run. */
  startRun(file: CachedFile, blocks: readonly BlockIndex[], options: FetchOptions): readonly Fill[] {
    const turns: Turn[] = [];
    const fills = blocks.map((block) => {
      const isHere = file.has(block) || this.#passedFill(file, block) !== undefined;
      if (blocks.length === 1 || file.isPassing || isHere) return this.start(file, block, options);
      return this.#begin(file, block, options, (fill) => {
        const turn = { resources: new FillResources(fill, this.#room), ...Promise.withResolvers<Way>() };
        turns.push(turn);
        return this.#run(fill, () => this.#receiveInTurn(turn));
      });
    });
    this.#fetchInRuns(turns);
    return fills;
  }

  /** Call when a request joins a running fill. */
  raisePriority(fill: Fill, priority: Priority): void {
    if (priority >= fill.priority) return;
    fill.priority = priority;
    if (priority !== readerPriority) return;
    // Only a reader breaks up the run: a load wants the blocks in sequence anyway.
    this.#stopWaiting(fill);
    this.#deps.origin.shares.of(fill.file.descriptor.mountId).slots.admitWaiters();
    this.#room.admitWaiters();
  }

  /** `work` is called for a fill that did not run, and never rejects. */
  #begin(file: CachedFile, block: BlockIndex, options: FetchOptions, bringIn: (fill: Fill) => Promise<void>): Fill {
    const key = warmKey(file, block);
    const running = this.#fills.get(key);
    // A stored block without a buffer has passed through a ring, and a new fill reads it from the disk.
    if (running?.file === file && (running.phase !== "stored" || running.isReadable)) {
      running.waits.add(options.waiting ?? [], this.#deps.members.domain);
      this.raisePriority(running, options.priority);
      return running;
    }
    const fill = new Fill({
      file,
      block,
      priority: options.priority,
      ...(options.after ? { after: options.after } : {}),
    });
    fill.isForPeer = options.isForPeer === true;
    fill.waits.add(options.waiting ?? [], this.#deps.members.domain);
    if (this.#closing.signal.aborted) {
      fill.fail(this.#closing.signal.reason);
      return fill;
    }
    if (file.isStale && !file.has(block)) {
      if (this.#deps.clock.monotonicMs() < (this.#staleUntilMs.get(file) ?? 0)) {
        fill.fail(changedContent(fill));
        return fill;
      }
      file.setStale(false);
    }
    this.#fills.set(key, fill);
    file.protect();
    const work = bringIn(fill).finally(() => {
      file.unprotect();
      if (this.#fills.get(key) === fill) this.#fills.delete(key);
      this.#running.delete(work);
    });
    this.#running.add(work);
    return fill;
  }

  /**
   * Checked bytes of one block from `offset` on, all of `target`: out of memory, off the disk, or after a fetch. Throws what the
   * fetch threw, or the signal's reason.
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
        // The disk did not give what it was given: the block comes from elsewhere.
        if (file.isChecked(block)) file.drop(block);
        continue;
      }
      await untilAborted(this.start(file, block, options).verified, options.signal);
    }
    throw new HeadpondError(
      "overloaded",
      `${file.descriptor.path}: block ${block} leaves memory faster than it is read`,
    );
  }

  /** Whether the block can be read without waiting. */
  isReady(file: CachedFile, block: BlockIndex): boolean {
    if (file.has(block) && file.isChecked(block)) return true;
    return this.current(file, block)?.isReadable ?? false;
  }

  /** The bytes of a block are not to be trusted: gone from disk and memory. */
  discard(file: CachedFile, block: BlockIndex): void {
    this.#deps.buffers.forget(file, block);
    file.drop(block);
  }

  /**
   * A peer requests a block that `claimant` fetches. False if the file is not being loaded here or the block is
   * unclaimed.
   */
  hearClaim(file: CachedFile, block: BlockIndex, claimant: WorkerId | undefined): boolean {
    if (!this.isLoading(file)) return false;
    if (claimant !== undefined) this.#deps.claims.of(file)?.view.hear(block, claimant);
    return true;
  }

  /**
   * A worker of another region says that these regions load the file. If this region is among them and its load has not
   * started, waits for the order: fetching before it would duplicate the claimants' reads.
   */
  async hearLoad(file: CachedFile, domains: readonly string[], signal: AbortSignal): Promise<void> {
    const { claims, members, outside, clock, limits } = this.#deps;
    if (domains.length < 2) return;
    outside.hearLoad(file, domains);
    if (!domains.includes(members.domain) || !claims.areFor(file)) return;
    if (!this.#awaitedLoads.has(file)) this.#awaitedLoads.set(file, clock.monotonicMs() + limits.loadBeginsMs);
    while (clock.monotonicMs() < (this.#awaitedLoads.get(file) ?? 0)) {
      if (this.isLoading(file) || (await claims.elsewhere(file)) !== undefined) return;
      await clock.sleep(loadLookMs, signal);
    }
  }

  /**
   * The worker of this region that a requester from another region should ask: the block's claimant or a holder.
   * Undefined if none is known, or the requester could not reach it.
   */
  async upstreamElsewhere(
    file: CachedFile,
    block: BlockIndex,
    skipped: ReadonlySet<WorkerId>,
    signal: AbortSignal,
  ): Promise<WorkerId | undefined> {
    const { claims, holders, members } = this.#deps;
    const load = this.isLoading(file) ? claims.of(file) : await claims.elsewhere(file);
    if (load !== undefined) {
      const claimant = await load.claimant(block, signal, true);
      return skipped.has(claimant) ? undefined : claimant;
    }
    const held = await holders.find(file, block, false);
    return held.find((worker) => !skipped.has(worker) && !members.isSuspected(worker));
  }

  /** Whether its blocks come by claims. */
  isLoading(file: CachedFile): boolean {
    const session = this.#deps.claims.of(file);
    return session !== undefined && !session.isClosed && !this.#originOnly.has(file.id);
  }

  /**
   * Whether this worker's claim is being fetched. Stops waiting for the block's owner, which may be in the load and
   * waiting for this worker.
   */
  isClaimUnderWay(file: CachedFile, block: BlockIndex): boolean {
    const fill = this.#fills.get(warmKey(file, block));
    if (fill?.file !== file) return false;
    // The claim has moved here, and others wait for the block.
    if (this.#waiting.get(fill)?.isOwn === false) this.#stopWaiting(fill);
    const waiting = this.#askOwners.get(fill);
    if (waiting === undefined || fill.readsOrigin || fill.filledBytes > 0) return true;
    const { clock, claims } = this.#deps;
    const others: readonly (WorkerId | undefined)[] = claims.of(file)?.view.participants ?? [];
    // A non-participant may itself be waiting for a participant.
    const isLate = clock.monotonicMs() - waiting.sinceMs >= ownerTimeoutMs;
    if (isLate || others.includes(fill.asking)) waiting.attempt.abort(claimed);
    return true;
  }

  /** How far the blocks of a file are that are on their way in, or to the disk, and which of them come from the under store. */
  underWay(file: CachedFile): { readonly block: BlockIndex; readonly bytes: number; readonly fromOrigin: boolean }[] {
    const fills = [...this.#fills.values()].filter(
      (fill) => fill.file === file && (fill.phase === "filling" || fill.phase === "verified"),
    );
    return fills.map(({ block, filledBytes, readsOrigin, phase }) => {
      return { block, bytes: filledBytes, fromOrigin: readsOrigin && phase === "filling" };
    });
  }

  /** From now on this file comes only from its under store: peers gave bytes that fail the file's digest. */
  distrustPeers(file: CachedFile): void {
    this.#originOnly.set(file.id, true);
  }

  /** The file is right now, or gone: peers are trusted again. */
  forgetFile(file: CachedFile): void {
    this.#originOnly.delete(file.id);
  }

  /** No other worker of the region shares blocks with this one, so consecutive blocks can be fetched together. */
  get bringsInAll(): boolean {
    return this.#deps.members.peers().length === 0;
  }

  /** Ends all fills; nothing new starts. */
  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("unavailable", "the worker is stopping"));
    await Promise.all(this.#running);
  }

  async #run(fill: Fill, receive: () => Promise<void>): Promise<void> {
    try {
      await receive();
    } catch (error) {
      if (isHeadpondError(error, "version-mismatch") && fill.file.isStale) this.#noteStale(fill.file);
      fill.fail(toHeadpondError(error));
    }
  }

  async #receive(resources: FillResources, passOver?: WorkerId): Promise<void> {
    const { fill } = resources;
    await this.#groups.underWay(fill.file);
    try {
      if (fill.file.has(fill.block) && (await this.#fromDisk(resources))) return;
      if (await this.#fromPassThrough(resources)) return;
      await this.#fromSources(resources, passOver);
    } finally {
      resources.giveUp();
    }
  }

  async #receiveInTurn({ resources, promise }: Turn): Promise<void> {
    try {
      const { stored, passOver } = await promise;
      await (stored ?? this.#receive(resources, passOver));
    } finally {
      resources.giveUp();
    }
  }

  /** Splits ascending blocks into runs: consecutive blocks of one claimant. */
  #fetchInRuns(turns: readonly Turn[], passOver?: WorkerId): void {
    const runs: Turn[][] = [];
    for (const turn of turns) {
      const { file, block } = turn.resources.fill;
      const view = this.#deps.claims.of(file)?.view;
      const run = runs.at(-1) ?? [];
      const follows = run.at(-1)?.resources.fill.block === block - 1 && run.length < runBlocksLimit;
      if (follows && view?.claimant(block) === view?.claimant(block - 1)) run.push(turn);
      else runs.push([turn]);
    }
    for (const run of runs) void this.#fetchRun(run, passOver);
  }

  /**
   * If the run breaks, its first missing block is fetched alone, with the full search for a source. The others wait for
   * it and then form a run again: fetching them all alone would add load just when the cluster is overloaded.
   */
  async #fetchRun(run: readonly Turn[], stalled: WorkerId | undefined): Promise<void> {
    const { members, logger, clock, claims, limits } = this.#deps;
    const { file, block } = (run[0] as Turn).resources.fill;
    await members.waitForFirst(limits.firstListWaitMs);
    const session = this.isLoading(file) ? claims.of(file) : undefined;
    const claimant = session?.view.claimant(block);
    const isOwn = session === undefined ? this.bringsInAll : claimant === members.self;
    const missing = new Map(run.map((turn) => [turn.resources, turn]));
    const onBlock: OnBlock = (resources, stored) => {
      missing.get(resources)?.resolve({ stored });
      missing.delete(resources);
    };
    const dependencies = { members, clock, logger, sources: this.#sources, signal: this.#closing.signal };
    let passOver = stalled;
    const fetchAlone = (): void => {
      for (const { resolve } of missing.values()) resolve({ passOver });
    };
    if (file.directory.state !== "healthy" || (!isOwn && session === undefined)) return fetchAlone();
    if (session !== undefined && claimant === undefined) {
      // A neighbour often hears of this worker's claim first.
      return session.claimant(block, dependencies.signal).then(() => this.#fetchInRuns(run, passOver), fetchAlone);
    }
    if (isOwn) {
      const error = await fetchOwnRun([...missing.keys()], { ...dependencies, session }, onBlock);
      if (error !== undefined) return [...missing.values()].forEach(({ reject }) => reject(error));
    } else if (session !== undefined) {
      passOver = await fetchRun([...missing.keys()], { ...dependencies, session, passOver }, onBlock);
    }
    const [first, ...rest] = missing.values();
    if (first === undefined) return;
    first.resolve({ passOver });
    for (const { resources, resolve } of rest) this.#waiting.set(resources.fill, { isOwn, resolve });
    const hasArrived = await first.resources.fill.verified.then(
      () => true,
      () => false,
    );
    const waiting = rest.filter(({ resources }) => this.#waiting.delete(resources.fill));
    if (hasArrived) this.#fetchInRuns(waiting, passOver);
    else fetchAlone();
  }

  /** Lets a block that waits for the first of its broken run go alone at once. */
  #stopWaiting(fill: Fill): void {
    this.#waiting.get(fill)?.resolve({});
    this.#waiting.delete(fill);
  }

  /** Many blocks of it may have been on their way. */
  #noteStale(file: CachedFile): void {
    const { clock, limits, events } = this.#deps;
    const isNews = !this.#staleUntilMs.has(file);
    this.#staleUntilMs.set(file, clock.monotonicMs() + limits.staleMs);
    if (isNews) events.onStale(file);
  }

  /** False: it was damaged, and is no longer present. */
  async #fromDisk(resources: FillResources): Promise<boolean> {
    const { file, block } = resources.fill;
    await resources.takeSlot(this.#room.diskReads);
    const buffer = await resources.takeBuffer();
    try {
      await file.readBlock(block, buffer, (bytes) => hashOnThread(this.#deps.threads, bytes));
    } catch (error) {
      if (!isHeadpondError(error, "corrupt")) throw error;
      resources.giveUp();
      return false;
    }
    resources.keep(Uint8Array.from(file.checksum(block)));
    return true;
  }

  /** The fill of a pass-through read of the same version, if the block can be copied from it. */
  #passedFill(file: CachedFile, block: BlockIndex): Fill | undefined {
    const key = { id: file.id, isPassing: true };
    const passed = this.#fills.get(warmKey(key, block)) ?? this.#deps.buffers.warm(key, block);
    // One that waits for a peer is not awaited: the peer may be waiting for this fill.
    if (file.isPassing || passed === undefined || !(passed.isReadable || passed.readsOrigin)) return undefined;
    // A block that is needed a second time may have failed its file's digest.
    return this.#copied.has(passed) || this.#originOnly.has(file.id) ? undefined : passed;
  }

  /** False if no pass-through read has the block. */
  async #fromPassThrough(resources: FillResources): Promise<boolean> {
    const passed = this.#passedFill(resources.fill.file, resources.fill.block);
    if (passed === undefined) return false;
    this.#copied.add(passed);
    await passed.verified.catch(() => {});
    if (!passed.isReadable) return false;
    const isCopied = passed.copyTo(await resources.takeBuffer(), 0) !== undefined;
    if (!isCopied || passed.checksum === undefined) return false;
    resources.fill.setFilled(passed.checksum);
    await resources.store(passed.checksum);
    return true;
  }

  /** False: the block has become our claim. */
  async #fromOwners(resources: FillResources): Promise<boolean> {
    const { fill } = resources;
    const attempt = new AbortController();
    this.#askOwners.set(fill, { attempt, sinceMs: this.#deps.clock.monotonicMs() });
    try {
      await this.#owned.fetch(resources, attempt.signal);
      return true;
    } catch (error) {
      if (!attempt.signal.aborted || this.#closing.signal.aborted || fill.phase !== "filling") throw error;
      resources.giveUp();
      return false;
    } finally {
      this.#askOwners.delete(fill);
    }
  }

  async #fromSources(resources: FillResources, passOver?: WorkerId): Promise<void> {
    const { members, limits, logger, clock, claims } = this.#deps;
    const { fill } = resources;
    const { signal } = this.#closing;
    const sources = this.#sources;
    // A worker that has just started would take itself for the only one, and fetch what others hold.
    await members.waitForFirst(limits.firstListWaitMs);
    for (;;) {
      const session = this.#originOnly.has(fill.file.id) ? undefined : claims.of(fill.file);
      if (session === undefined || session.isClosed) {
        if (await this.#fromOwners(resources)) return;
        continue;
      }
      try {
        return await fetchClaimed(resources, { session, members, clock, logger, sources, signal, passOver });
      } catch (error) {
        // The waiter may be a reader, not the load that has ended.
        if (!session.isClosed || signal.aborted || fill.phase !== "filling") throw error;
      }
    }
  }
}
