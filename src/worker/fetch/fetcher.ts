/**
 * Brings missing blocks in: one fetch of a block at a time, however many ask. The owner of a block within its egress
 * domain is the first live worker of its rendezvous order; only the owner reads the under store, and before that it asks
 * workers that hold the block already. Everybody else takes it from the owner while it arrives; an owner that is dead is
 * passed over for the next. While a file is loaded by several workers, claims take the place of owners (`claimed-fetch.ts`). Nothing counts
 * before its checksum matches.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { Allowances } from "../egress/allowances.ts";
import { type FillBuffers, warmKey } from "../fill/buffers.ts";
import { Fill } from "../fill/fill.ts";
import { FillCapacity, type FillLimits, FillResources } from "../fill/resources.ts";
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
import { OwnedFetch } from "./owned-fetch.ts";
import type { PeerClient } from "./peer-client.ts";

export type FetcherLimits = FillLimits & {
  /** Sources tried for one block before it counts as not to be had now. */
  readonly sourcesMax: number;
  /** How long a worker waits for a list of workers that a peer has and it has not. */
  readonly listWaitMs: number;
  /** How long a worker that has just started waits for its first list, once. */
  readonly firstListWaitMs: number;
  /** How long an owner waits until somebody of a load claims the block that its readers want: behind a slow store others come first. */
  readonly claimWaitMs: number;
  /** How long the order of a load is waited for that another egress domain knows already. */
  readonly loadBeginsMs: number;
  /** How long a content that its store did not have is taken to be gone: the store may have been away, or get it back. */
  readonly staleMs: number;
};

export const fetcherLimits: FetcherLimits = {
  originReadsMax: 32,
  originReadsKept: 8,
  // More than a load has claims under way, also when twice as many are tried: what waits for a slot leaves its source idle.
  peerReadsMax: 32,
  peerReadsKept: 13,
  diskReadsMax: 2,
  diskReadsKept: 2,
  diskWritesMax: 12,
  sourcesMax: 12,
  listWaitMs: 500,
  firstListWaitMs: 3000,
  claimWaitMs: 30_000,
  loadBeginsMs: 2000,
  staleMs: 10_000,
};

/** Times that a reader looks again for a block that came and went before it could copy it. */
const pieceAttemptsMax = 16;

export type FetcherEvents = SourceEvents & {
  /** A small file came together with others. */
  readonly onGrouped: GroupFetchDependencies["onBlock"];
  /** The under store no longer has the content. Once a version. */
  readonly onStale: (file: CachedFile) => void;
};

const loadLookMs = 50;
/** So long an owner is waited for who gives nothing of a block that has become our claim. */
const ownerPatienceMs = 1000;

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
  /** xxh64 of a block, by another thread; absent: by this one. */
  readonly sum?: ((bytes: Uint8Array) => Promise<Uint8Array>) | undefined;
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
  readonly limits: FetcherLimits;
  readonly events: FetcherEvents;
  /** Who holds which of many files. */
  readonly holdersOf: GroupFetchDependencies["holders"];
};

export type FetchOptions = {
  readonly priority: Priority;
  /** Workers that the asker found dead. */
  readonly after?: ReadonlySet<WorkerId>;
  /** Other egress domains that wait for the block. */
  readonly waiting?: readonly string[];
};

/** How a block of a run comes: it has come with others, and is being stored; or by itself, and then not from this neighbour first. */
type Way = { readonly stored?: Promise<void>; readonly passOver?: WorkerId | undefined };
type Turn = PromiseWithResolvers<Way> & { readonly reception: FillResources };

export class Fetcher {
  /** Who gets blocks from here through whom. */
  readonly chains: BlockChains;
  readonly #deps: FetcherDependencies;
  readonly #fills = new Map<string, Fill>();
  /** Of fills that wait for others of their run: lets them go their own way at once. */
  readonly #waiting = new Map<Fill, () => void>();
  /** Fills that wait for the owners of their blocks. */
  readonly #askOwners = new Map<Fill, { readonly attempt: AbortController; readonly sinceMs: number }>();
  readonly #running = new Set<Promise<void>>();
  readonly #closing = new AbortController();
  readonly #room: FillCapacity;
  readonly #sources: BlockSources;
  readonly #owned: OwnedFetch;
  readonly #groups: GroupFetch;
  readonly #originOnly = new Set<CachedFile>();
  /** Files of which another domain has said that they are loaded here, and until when that is waited for. */
  readonly #awaitedLoads = new WeakMap<CachedFile, number>();
  /** Until when a content is taken to be gone from its store. */
  readonly #staleUntilMs = new WeakMap<CachedFile, number>();

  constructor(dependencies: FetcherDependencies) {
    this.#deps = dependencies;
    const { buffers, limits } = dependencies;
    this.#room = new FillCapacity(buffers, limits, this.#closing.signal);
    this.#sources = new BlockSources({ ...dependencies, room: this.#room });
    this.chains = new BlockChains(() => dependencies.clock.monotonicMs());
    this.#owned = new OwnedFetch({
      ...dependencies,
      chains: this.chains,
      sources: this.#sources,
      originOnly: (file) => this.#originOnly.has(file),
      signal: this.#closing.signal,
    });
    this.#groups = new GroupFetch({
      ...dependencies,
      holders: dependencies.holdersOf,
      comesAlone: (file) => this.#originOnly.has(file) || this.#fills.has(warmKey(file.id, 0)),
      onBlock: dependencies.events.onGrouped,
      signal: this.#closing.signal,
    });
  }

  /** Brings in those of many small files that can come together; the others are not there afterwards. Never rejects. */
  async bringInTogether(files: readonly CachedFile[]): Promise<void> {
    await this.#deps.members.waitForFirst(this.#deps.limits.firstListWaitMs);
    await this.#groups.bringIn(files);
  }

  /** The same for another worker, of those that are ours to bring in. `isElsewhere`: he is in another egress domain. */
  bringInOwn(files: readonly CachedFile[], isElsewhere: boolean): Promise<void> {
    return this.#groups.bringInOwn(files, isElsewhere);
  }

  get activeFills(): number {
    return this.#fills.size;
  }

  /** Whether checked blocks stand in the queue of the disks. */
  get waitsForDisk(): boolean {
    return this.#room.diskWrites.waiterCount > 0;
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
    const warm = this.#deps.buffers.warm(file.id, block);
    return this.#fills.get(warmKey(file.id, block)) ?? (warm?.file === file ? warm : undefined);
  }

  /** Whether blocks of the file are waited for that come from elsewhere: who reads it here may have to wait, too. */
  isAwaited(file: CachedFile): boolean {
    const fills = [...this.#fills.values()].filter((fill) => fill.file === file && fill.phase === "filling");
    return fills.some((fill) => fill.readsOrigin || fill.asking !== undefined);
  }

  /** Blocks of the file that arrive from the under store right now: who asks for one gets it as it comes. */
  arriving(file: CachedFile): BlockIndex[] {
    const fills = [...this.#fills.values()].filter((fill) => fill.file === file);
    return fills.filter((fill) => fill.readsOrigin && fill.buffer !== undefined).map(({ block }) => block);
  }

  /**
   * The fill of a block that is not present, or present and not yet compared with its checksum: the running one, or a new one. It
   * ends even if nobody waits any more.
   */
  start(file: CachedFile, block: BlockIndex, options: FetchOptions): Fill {
    return this.#begin(file, block, options, (fill) =>
      this.#run(fill, () => this.#receive(new FillResources(fill, this.#room))),
    );
  }

  /**
   * The same for blocks of a load that follow each other and have one claimant: they come one after the other, by one request if a neighbour gives them.
   */
  startRun(file: CachedFile, blocks: readonly BlockIndex[], options: FetchOptions): readonly Fill[] {
    const [first] = blocks;
    if (blocks.length === 1 && first !== undefined) return [this.start(file, first, options)];
    const run: Turn[] = [];
    const fills = blocks.map((block) =>
      this.#begin(file, block, options, (fill) => {
        const turn = { reception: new FillResources(fill, this.#room), ...Promise.withResolvers<Way>() };
        run.push(turn);
        return this.#run(fill, () => this.#receiveInTurn(turn));
      }),
    );
    if (run.length > 0) void this.#bringInRun(run);
    return fills;
  }

  /** `work` is called for a fill that did not run, and never rejects. */
  #begin(file: CachedFile, block: BlockIndex, options: FetchOptions, bringIn: (fill: Fill) => Promise<void>): Fill {
    const key = warmKey(file.id, block);
    const running = this.#fills.get(key);
    if (running !== undefined && running.file === file) {
      running.waits.add(options.waiting ?? [], this.#deps.members.domain);
      if (options.priority < running.priority) {
        running.priority = options.priority;
        // Only a reader does not wait: a load wants them one after the other, too.
        if (options.priority === readerPriority) this.#waiting.get(running)?.();
      }
      return running;
    }
    const fill = new Fill({
      file,
      block,
      priority: options.priority,
      ...(options.after ? { after: options.after } : {}),
    });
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

  /** Whether a reader gets the block without waiting for anybody. */
  isReady(file: CachedFile, block: BlockIndex): boolean {
    if (file.has(block) && file.isChecked(block)) return true;
    return this.current(file, block)?.isReadable ?? false;
  }

  /** The bytes of a block are not to be trusted: gone from disk and memory. */
  discard(file: CachedFile, block: BlockIndex): void {
    this.#deps.buffers.forget(file.id, block);
    file.drop(block);
  }

  /** A peer asks for a block that `claimant` brings in. False: the file is not being loaded here, or nobody claimed the block. */
  hearClaim(file: CachedFile, block: BlockIndex, claimant: WorkerId | undefined): boolean {
    if (!this.isLoading(file)) return false;
    if (claimant !== undefined) this.#deps.claims.of(file)?.view.hear(block, claimant);
    return true;
  }

  /**
   * A worker of another domain asks for a block of a file that these load. If ours is one of them, and no load has begun here, its order is about to come: who would bring
   * blocks in before that would do it beside those who claim them.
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
   * Who of this domain a worker of another one is to ask for the block: whoever brings it in for a load, or holds it. Undefined: nobody that is known, or one of those
   * that the asker did not reach.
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
    return session !== undefined && !session.isClosed && !this.#originOnly.has(file);
  }

  /** Whether our claim is on its way. Where a reader's block was to come from its owner, that one may load the file, too, and wait for us: we do not wait for him, then. */
  isClaimUnderWay(file: CachedFile, block: BlockIndex): boolean {
    const fill = this.#fills.get(warmKey(file.id, block));
    if (fill?.file !== file) return false;
    const waiting = this.#askOwners.get(fill);
    if (waiting === undefined || fill.readsOrigin || fill.filledBytes > 0) return true;
    const { clock, claims } = this.#deps;
    const others: readonly (WorkerId | undefined)[] = claims.of(file)?.view.participants ?? [];
    // Who takes no part in the load may still wait for somebody who does.
    const isLate = clock.monotonicMs() - waiting.sinceMs >= ownerPatienceMs;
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
    this.#originOnly.add(file);
  }

  /** The file is right now, or gone: peers are trusted again. */
  forgetFile(file: CachedFile): void {
    this.#originOnly.delete(file);
  }

  /** Nobody of its domain shares blocks with it: those that follow each other can come together. */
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

  async #receive(reception: FillResources, passOver?: WorkerId): Promise<void> {
    const { fill } = reception;
    await this.#groups.underWay(fill.file);
    try {
      if (fill.file.has(fill.block) && (await this.#fromDisk(reception))) return;
      await this.#fromSources(reception, passOver);
    } finally {
      reception.giveUp();
    }
  }

  async #receiveInTurn({ reception, promise }: Turn): Promise<void> {
    const { stored, passOver } = await promise;
    if (stored === undefined) return this.#receive(reception, passOver);
    try {
      await stored;
    } finally {
      reception.giveUp();
    }
  }

  /** What a neighbour does not give together comes by itself, at once; our own claims one after the other. */
  async #bringInRun(run: readonly Turn[]): Promise<void> {
    const { members, logger, clock, claims } = this.#deps;
    const { file, block } = (run[0] as Turn).reception.fill;
    const session = this.isLoading(file) ? claims.of(file) : undefined;
    const claimant = session?.view.claimant(block);
    if (session === undefined ? this.bringsInAll : claimant === members.self) return this.#inTurn(run);
    let passOver: WorkerId | undefined;
    if (session !== undefined) {
      const turns = new Map(run.map((turn) => [turn.reception, turn]));
      const dependencies = { session, members, clock, logger, sources: this.#sources, signal: this.#closing.signal };
      passOver = await fetchRun([...turns.keys()], dependencies, (reception, stored) => {
        turns.get(reception)?.resolve({ stored });
      });
    }
    for (const { resolve } of run) resolve({ passOver });
  }

  async #inTurn(run: readonly Turn[]): Promise<void> {
    for (const { reception, resolve } of run) {
      const goNow = (): void => {
        this.#waiting.delete(reception.fill);
        resolve({});
      };
      this.#waiting.set(reception.fill, goNow);
    }
    for (const [at, { reception, resolve }] of run.entries()) {
      const { fill } = reception;
      this.#waiting.delete(fill);
      // Up to a gap, or to one that a reader could not wait for: that comes by itself.
      for (const [behind, { reception: next }] of run.slice(at + 1).entries()) {
        if (next.fill.block !== fill.block + behind + 1 || !this.#waiting.has(next.fill)) break;
        fill.aheadBytes += next.fill.length;
      }
      resolve({});
      await fill.verified.catch(() => {});
    }
  }

  /** Many blocks of it may have been on their way. */
  #noteStale(file: CachedFile): void {
    const { clock, limits, events } = this.#deps;
    const isNews = !this.#staleUntilMs.has(file);
    this.#staleUntilMs.set(file, clock.monotonicMs() + limits.staleMs);
    if (isNews) events.onStale(file);
  }

  /** False: it was damaged, and is no longer present. */
  async #fromDisk(reception: FillResources): Promise<boolean> {
    const { file, block } = reception.fill;
    await reception.takeSlot(this.#room.diskReads);
    const buffer = await reception.takeBuffer();
    try {
      await file.readBlock(block, buffer, this.#deps.sum);
    } catch (error) {
      if (!isHeadpondError(error, "corrupt")) throw error;
      reception.giveUp();
      return false;
    }
    reception.keep(Uint8Array.from(file.checksum(block)));
    return true;
  }

  /** False: the block has become our claim. */
  async #fromOwners(reception: FillResources): Promise<boolean> {
    const { fill } = reception;
    const attempt = new AbortController();
    this.#askOwners.set(fill, { attempt, sinceMs: this.#deps.clock.monotonicMs() });
    try {
      await this.#owned.fetch(reception, attempt.signal);
      return true;
    } catch (error) {
      if (!attempt.signal.aborted || this.#closing.signal.aborted || fill.phase !== "filling") throw error;
      reception.giveUp();
      return false;
    } finally {
      this.#askOwners.delete(fill);
    }
  }

  async #fromSources(reception: FillResources, passOver?: WorkerId): Promise<void> {
    const { members, limits, logger, clock, claims } = this.#deps;
    const { fill } = reception;
    const { signal } = this.#closing;
    const sources = this.#sources;
    // A worker that has just started would take itself for the only one, and fetch what others hold.
    await members.waitForFirst(limits.firstListWaitMs);
    for (;;) {
      const session = this.#originOnly.has(fill.file) ? undefined : claims.of(fill.file);
      if (session === undefined || session.isClosed) {
        if (await this.#fromOwners(reception)) return;
        continue;
      }
      try {
        return await fetchClaimed(reception, { session, members, clock, logger, sources, signal, passOver });
      } catch (error) {
        // Whoever waits for the block may not be the load, which may be over.
        if (!session.isClosed || signal.aborted || fill.phase !== "filling") throw error;
      }
    }
  }
}
