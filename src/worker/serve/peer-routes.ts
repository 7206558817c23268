/**
 * Routes for other workers. `GET /v1/blocks/<id>/<block>` streams a block while it arrives, with its checksum after
 * it, or in a header if the block is cached. `GET /v1/holdings/<id>` returns the bitmap of blocks that are cached
 * or arriving from the under store. `POST /v1/damaged/<id>/<block>` reports a block that did not match its checksum.
 * `POST /v1/promoted/<id>/<block>` raises the priority of blocks. `HEAD /v1/alive` is the liveness probe.
 */

import { BlockBitmap, blockCount } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type BlockIndex, type FileVersionId, parseFileVersionId } from "../../base/ids.ts";
import { type Release, Slots } from "../../base/slots.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type Priority, readerPriority } from "../../base/urgency.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import {
  answeredByHeader,
  awaitsHeader,
  checksumHeader,
  clusterParameter,
  descriptorHeader,
  runHeader,
  tailBytes,
  tailHeader,
  waitingParameter,
  workersHeader,
} from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import { readOf } from "../cache/cache-reads.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { BlockEncoder } from "../encoding/block-encoder.ts";
import { FrameResponse, type FrameSending } from "../encoding/frame-response.ts";
import type { Fetcher, FetchOptions } from "../fetch/fetcher.ts";
import { defersToNext } from "../fetch/owner-plan.ts";
import { groupBytesMax, groupFilesMax, throughputHeader } from "../fetch/peer-client.ts";
import type { Fill } from "../fill/fill.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import type { Sending } from "../peers/bandwidth.ts";
import { type ChainLink, sentOn } from "../peers/block-chains.ts";
import type { Members } from "../peers/members.ts";
import { takesItselfForOwner } from "../peers/source-choice.ts";
import type { ThroughputMonitor } from "../peers/throughput-monitor.ts";
import type { FileDigests } from "../verify/file-digest.ts";
import { type BlockRequest, parseBlockIndex, parseBlockRequest } from "./block-request.ts";
import { answerReadError, requireCluster } from "./file-routes.ts";
import type { PeerLoads } from "./peer-loads.ts";
import { type BlockSend, BlockSender, type BlockSenderDependencies } from "./send-block.ts";

export type PeerRoutesDependencies = BlockSenderDependencies & {
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly loads: PeerLoads;
  readonly digests: Pick<FileDigests, "isAwaited">;
  readonly members: Members;
  readonly throughput: ThroughputMonitor;
  readonly descriptors: Descriptors;
  readonly encoder: BlockEncoder;
  /** Absent if encoding is off. */
  readonly frameSending: FrameSending | undefined;
  /** Concurrent block transfers to peers; further requests get `429`. */
  readonly streamsMax: number;
  /** How long to wait for a newer worker list that the requester already has. */
  readonly listWaitMs: number;
  /** A requester was redirected to another worker. */
  readonly onSentOn: () => void;
};

type Asked = BlockRequest & { readonly sending: Sending };

const groupRequestBytesMax = 64 * 1024;
/** Transfers that each mount, and the readers and the starts of each mount, may have beyond the limit. */
export const streamReserve = { perStore: 16, forReaders: 16, forStarts: 64 };
const onlyBlock = 0 as BlockIndex;

export class PeerRoutes {
  readonly #deps: PeerRoutesDependencies;
  readonly #sender: BlockSender;
  readonly #streams: Slots;

  constructor(dependencies: PeerRoutesDependencies) {
    this.#deps = dependencies;
    this.#streams = new Slots({ name: "streams", limit: dependencies.streamsMax, reserve: streamReserve });
    this.#sender = new BlockSender(dependencies);
  }

  get openStreams(): number {
    return this.#streams.takenCount;
  }

  async serveHoldings(response: HttpResponse, idText: string): Promise<void> {
    const { id } = parseFileVersionId(idText);
    const file = await this.#held(id);
    if (file === undefined) throw new HeadpondError("not-found", `no block of ${id} is cached on this worker`);
    const held = BlockBitmap.fromBytes(file.bitmap(), file.blockCount);
    for (const block of this.#deps.fetcher.arriving(file)) held.add(block);
    response.bytes(200, held.toBytes(), { "content-type": "application/octet-stream" });
  }

  /** The masters may tell peers that a file written here is complete before this worker learns it. */
  async #held(id: FileVersionId): Promise<CachedFile | undefined> {
    const { cache, descriptors } = this.#deps;
    const file = cache.get(id);
    if (file !== undefined || cache.staging.writtenAs(id) === undefined) return file;
    return descriptors.find(id).then(
      (descriptor) => cache.open(descriptor),
      () => undefined,
    );
  }

  serveAlive(request: HttpRequest, response: HttpResponse): void {
    const { cache, fetcher, digests, throughput, members } = this.#deps;
    const { bytesPerSecond, file } = throughput.own;
    const asked = request.query.get("awaits");
    const id = asked === null ? undefined : parseFileVersionId(asked).id;
    const read = id && cache.get(id);
    const isAwaited = id !== undefined && (digests.isAwaited(id) || (read !== undefined && fetcher.isAwaited(read)));
    response.empty(204, {
      [answeredByHeader]: encodeURIComponent(members.self),
      ...(file === undefined ? {} : { [throughputHeader]: `${bytesPerSecond.toFixed()} ${file}` }),
      ...(isAwaited ? { [awaitsHeader]: "1" } : {}),
    });
  }

  async serveBlock(request: HttpRequest, response: HttpResponse, idText: string, blockText: string): Promise<void> {
    const { members } = this.#deps;
    try {
      await this.#serveBlock(request, response, idText, parseBlockRequest(request, blockText));
    } catch (error) {
      if (response.headSent) throw error;
      answerReadError(response, error, { [workersHeader]: String(members.version) });
    }
  }

  /** A peer received the block damaged. Verifies it, which drops and repairs it if the disk is at fault. */
  serveDamaged(response: HttpResponse, idText: string, blockText: string): void {
    const { cache, fetcher } = this.#deps;
    const file = cache.get(parseFileVersionId(idText).id);
    const block = parseBlockIndex(blockText);
    if (file === undefined || block >= file.blockCount || !file.has(block)) throw notHeld(idText, block);
    file.distrustBlock(block);
    fetcher.start(file, block, { priority: readerPriority });
    response.empty(204);
  }

  /** A reader or a start now waits for blocks that a peer has already requested. */
  servePromoted(request: HttpRequest, response: HttpResponse, idText: string, blockText: string): void {
    const { cache, fetcher, bandwidth } = this.#deps;
    const { id } = parseFileVersionId(idText);
    const { block, priority } = parseBlockRequest(request, blockText);
    const end = parseBlockIndex(request.query.get("end") ?? "");
    const file = cache.get(id) ?? cache.passThrough(id);
    if (file !== undefined) fetcher.promote(file, { priority }, block, end);
    bandwidth.promote(id, block, end, priority);
    response.empty(204);
  }

  /** Sends, for each requested file in order: its length (0 if it is not here), its checksum and its bytes. */
  async serveGroup(request: HttpRequest, response: HttpResponse): Promise<void> {
    const { cache, fetcher, onSent } = this.#deps;
    const ids = await request.json(groupRequestBytesMax);
    if (!Array.isArray(ids) || ids.length > groupFilesMax || !ids.every((id) => typeof id === "string")) {
      throw new HeadpondError("invalid", `a group is a list of at most ${groupFilesMax} file versions`);
    }
    requireCluster(request.query.get(clusterParameter), cache.clusterId);
    const files = ids.map((id: string) => cache.get(parseFileVersionId(id).id));
    const known = files.filter((file) => file !== undefined);
    for (const file of known) file.acquire();
    try {
      const isElsewhere = request.query.has(waitingParameter);
      if (request.query.get("held") !== "1") await fetcher.fetchOwned(known, isElsewhere);
      const parts: Uint8Array[] = [];
      let leftBytes = groupBytesMax;
      for (const file of files) {
        const bytes = file === undefined ? undefined : await smallBytesOf(file, leftBytes);
        const head = Buffer.alloc(bytes === undefined ? 4 : 4 + tailBytes);
        parts.push(head);
        if (file === undefined || bytes === undefined) continue;
        head.writeUInt32LE(bytes.length);
        head.set(file.checksum(onlyBlock), 4);
        parts.push(bytes);
        leftBytes -= bytes.length;
      }
      onSent(groupBytesMax - leftBytes);
      response.bytes(200, Buffer.concat(parts), { "content-type": "application/octet-stream" });
    } finally {
      for (const file of known) file.release();
    }
  }

  async #serveBlock(request: HttpRequest, response: HttpResponse, idText: string, wanted: BlockRequest): Promise<void> {
    const { cache, descriptors, fetcher, loads, members, throughput, bandwidth, onSentOn } = this.#deps;
    const { id } = parseFileVersionId(idText);
    const { block } = wanted;
    requireCluster(request.query.get(clusterParameter), cache.clusterId);
    const held = await this.#held(id);
    if (wanted.heldOnly && held === undefined) throw notHeld(idText, block);
    const claimed = request.headers[descriptorHeader];
    const descriptor =
      held !== undefined && (wanted.heldOnly || held.isFull)
        ? held.descriptor
        : await descriptors.findForPeer(id, claimed);
    const count = blockCount(descriptor.sizeBytes, descriptor.blockSizeBytes);
    if (block >= count) throw new HeadpondError("invalid", `${id} has ${count} blocks: ${block} is not one of them`);
    if (held === undefined && loads.isLarge(count)) await this.#handOver(id, wanted);
    const blocks = { file: descriptor, block, endBlock: block + wanted.run };
    using sending = bandwidth.open({ ...blocks, priority: wanted.priority, keepsPace: wanted.waiting !== undefined });
    const asked = { ...wanted, sending };
    const read = held !== undefined && asked.heldOnly ? readOf(held) : await cache.reads.beginBlock(descriptor, block);
    const { file } = read;
    let chainLink: ChainLink | undefined;
    const joinChain = (gives: boolean): void => {
      if (asked.by === undefined || !asked.passesOn) return;
      const requester = { worker: asked.by, isSlow: asked.isSlow };
      chainLink = fetcher.chains.join(
        file.id,
        block,
        requester,
        gives || !throughput.isSlow || fetcher.loadOf(file) !== undefined,
      );
      if (chainLink.from === undefined) return;
      if (chainLink.from === asked.by) fetcher.current(file, block)?.handOver?.(chainLink.from);
      onSentOn();
      throw sentOn(file.id, block, chainLink.from);
    };
    let release: Release | undefined;
    try {
      release = this.#takeStream(file, asked);
      await read.reach(block, request.signal);
      if (asked.run > 1 && !file.isPassThrough && (await this.#serveRun(request, response, file, asked))) return;
      if (asked.from >= file.blockLength(block)) {
        throw new HeadpondError("invalid", `block ${block} of ${id}: offset ${asked.from} is past its end`);
      }
      if (fetcher.isReady(file, block) || file.has(block)) {
        joinChain(true);
        if (await this.#sendHeld(request, response, file, asked)) return;
        chainLink?.end();
      }
      const running = fetcher.current(file, block);
      if (running !== undefined && running.phase !== "failed" && isToJoin(running, asked)) {
        if (defersToNext(running, members) && !running.readsOrigin) throw noSpace(idText, block);
        // With different worker lists, two workers may each take the other for the owner: refuse to wait in a cycle.
        // Between regions, one of the two backs off when it learns which regions wait.
        const isCircle = running.asking !== undefined && running.asking === asked.by;
        // A requester that has skipped itself refuses this worker's request.
        const defers = asked.by !== undefined && asked.skipped.has(asked.by);
        if (isCircle && !defers && asked.waiting === undefined) throw notOwner(idText, block);
        // A requester that resumes mid-block has already received what is available.
        joinChain(asked.from === 0 && running.filledBytes > 0);
        running.waits.add(asked.waiting ?? [], members.domain);
        running.addWaiter(request.signal);
        fetcher.raisePriority(running, asked);
        return await this.#sendGrowing(request, response, running, asked);
      }
      if (asked.heldOnly) throw notHeld(idText, block);
      if (asked.waiting !== undefined) await this.#sendElsewhereOn(file, asked, request.signal);
      if (!loads.receiveClaim(file, block, asked.claimant)) {
        // The requester knows the claimant; a worker outside the load must not fetch the block a second time.
        if (asked.claimant !== undefined) throw notOwner(idText, block);
        await this.#checkOwnership(file, asked);
      }
      joinChain(false);
      const { priority, waiting = [] } = asked;
      const fill = fetcher.start(file, block, { priority, waiting, isForPeer: true, waiter: request.signal });
      if (defersToNext(fill, members)) throw noSpace(idText, block);
      await this.#sendGrowing(request, response, fill, asked);
    } catch (error) {
      throw fetcher.paths.errorFor(file, descriptor, error);
    } finally {
      chainLink?.end();
      read.end();
      release?.();
    }
  }

  /**
   * An owner that has nothing of a large file leaves each block to its first requester, and sends later ones there. So a
   * model that others read takes no space here. Returns only if the requester cannot take a block over.
   */
  async #handOver(id: FileVersionId, asked: BlockRequest): Promise<void> {
    const { cache, fetcher, onSentOn } = this.#deps;
    const { block, by, passesOn, isSlow, waiting, claimant } = asked;
    if (by === undefined || !passesOn || isSlow || waiting !== undefined || claimant !== undefined) return;
    await this.#checkOwnership({ id }, asked);
    if ((cache.get(id) ?? cache.passThrough(id)) !== undefined) return;
    const { from, end } = fetcher.chains.join(id, block, { worker: by, isSlow }, false);
    if (from === undefined) return end();
    onSentOn();
    throw sentOn(id, block, from);
  }

  #takeStream({ descriptor }: CachedFile, { priority }: BlockRequest): Release {
    const release = this.#streams.tryTake({
      store: descriptor.mountId,
      priority: () => priority,
    });
    if (release !== undefined) return release;
    throw new HeadpondError("overloaded", `this worker is already sending ${this.#deps.streamsMax} blocks to peers`, {
      details: { retryAfterMs: 100 },
    });
  }

  /** Redirects a request from another region to the worker of this region that has or is fetching the block. */
  async #sendElsewhereOn(
    file: CachedFile,
    { block, skipped, together }: BlockRequest,
    signal: AbortSignal,
  ): Promise<void> {
    const { loads, members, onSentOn } = this.#deps;
    await loads.receiveLoadingRegions(file, together, signal);
    const upstream = await loads.redirectTarget(file, block, skipped, signal);
    if (upstream === undefined || upstream === members.self) return;
    onSentOn();
    throw sentOn(file.id, block, upstream);
  }

  /** Sends consecutive blocks of a load in one response, as many as are cached or arriving. False if at most one is. */
  async #serveRun(request: HttpRequest, response: HttpResponse, file: CachedFile, asked: Asked): Promise<boolean> {
    const { fetcher, loads } = this.#deps;
    const { block: first, from, by, claimant, priority } = asked;
    const missing: BlockIndex[] = [];
    let end = first;
    for (const last = Math.min(first + asked.run, file.blockCount); end < last; end++) {
      if (file.has(end) || fetcher.isReady(file, end)) continue;
      const running = fetcher.current(file, end);
      if (running !== undefined && running.phase !== "failed") {
        if (running.asking !== undefined && running.asking === by) break;
        running.addWaiter(request.signal);
        fetcher.raisePriority(running, asked);
      } else if (claimant === undefined || !loads.receiveClaim(file, end, claimant)) break;
      else missing.push(end);
    }
    const blocks = Array.from({ length: end - first }, (_, i) => (first + i) as BlockIndex);
    if (blocks.length < 2 || from >= file.blockLength(first)) return false;
    if (missing.length > 0) fetcher.startRun(file, missing, { priority, waiter: request.signal });
    if (!file.has(first)) await this.#begun(file, first, { priority, waiter: request.signal }, from);
    const lengthBytes = blocks.reduce((sum, block) => sum + file.blockLength(block) + tailBytes, -from);
    response.head(200, {
      "content-type": "application/octet-stream",
      "content-length": lengthBytes,
      [runHeader]: blocks.length,
    });
    await this.#sender.send(response, { ...sendOf(request, file, asked), endBlock: end, hasTails: true });
    response.end();
    return true;
  }

  /** Resolves when bytes at `from` have arrived, so that an earlier error can still set the status. */
  async #begun(file: CachedFile, block: BlockIndex, options: FetchOptions, from: number): Promise<void> {
    const { fetcher } = this.#deps;
    const fill = fetcher.current(file, block) ?? fetcher.start(file, block, options);
    await fill.arrival(from);
    fill.throwIfFailed();
  }

  /** The checksum of a cached block; undefined if the block turned out to be damaged. */
  async #heldChecksum(file: CachedFile, block: BlockIndex, priority: Priority): Promise<Uint8Array | undefined> {
    const { fetcher } = this.#deps;
    if (!fetcher.isReady(file, block)) await fetcher.start(file, block, { priority }).verified;
    return file.has(block) ? file.checksum(block) : fetcher.current(file, block)?.checksum;
  }

  /** Throws `already-exists` (`409`) unless this worker owns the block. */
  async #checkOwnership(file: Pick<CachedFile, "id">, { block, skipped, workersVersion }: BlockRequest): Promise<void> {
    const { members, listWaitMs } = this.#deps;
    if (members.version < workersVersion) await members.waitForVersion(workersVersion, listWaitMs);
    if (!takesItselfForOwner(members.self, members.order(file.id, block), skipped)) throw notOwner(file.id, block);
  }

  /** False unless both ends use encoding. `fill` is set if the block is still arriving. */
  async #sendEncoded(
    { signal }: HttpRequest,
    response: HttpResponse,
    file: CachedFile,
    asked: Asked,
    fill?: Fill,
  ): Promise<boolean> {
    const { encoder, frameSending, onSent } = this.#deps;
    const { block, from, priority, sending } = asked;
    if (frameSending === undefined || asked.bases === undefined) return false;
    const out = new FrameResponse(frameSending, response, { blockCount: 1, sending, signal, onSent });
    if (fill !== undefined) {
      let shownBytes = 0;
      await out.during(untilAborted(fill.verified, signal), () => {
        const before = shownBytes;
        shownBytes = fill.filledBytes + fill.encodedBytes;
        return shownBytes !== before;
      });
    }
    // This request holds pass-through memory, so it must not wait for more of it.
    const bases = file.isPassThrough ? [] : asked.bases;
    const frames = await out.during(encoder.frames({ file: file.descriptor, block, from, bases, priority }));
    await out.send(frames, file.blockLength(block) - from).finally(() => frames.release());
    response.end();
    return true;
  }

  /** False if the block turned out to be damaged and must be fetched. */
  async #sendHeld(request: HttpRequest, response: HttpResponse, file: CachedFile, asked: Asked): Promise<boolean> {
    const { block, priority, from } = asked;
    const checksum = await this.#heldChecksum(file, block, priority);
    if (checksum === undefined) return false;
    if (await this.#sendEncoded(request, response, file, asked)) return true;
    response.head(200, {
      "content-length": file.blockLength(block) - from,
      [checksumHeader]: Buffer.from(checksum).toString("hex"),
    });
    await this.#sender.send(response, sendOf(request, file, asked));
    response.end();
    return true;
  }

  /**
   * Sends the head with the first bytes, so that an earlier error can set the status; then the rest and the checksum.
   */
  async #sendGrowing(request: HttpRequest, response: HttpResponse, fill: Fill, asked: Asked): Promise<void> {
    const { from } = asked;
    const { throughput } = this.#deps;
    await fill.arrival(from);
    fill.throwIfFailed();
    if (await this.#sendEncoded(request, response, fill.file, asked, fill)) return;
    const type = { "content-type": "application/octet-stream" };
    response.head(200, { ...type, "content-length": fill.length - from + tailBytes, [tailHeader]: "xxh64" });
    const check = (): void => {
      if (throughput.isSlow && canGoElsewhere(fill, asked)) throw slowHere(fill);
    };
    await this.#sender.send(response, { ...sendOf(request, fill.file, asked), hasTails: true, check });
    response.end();
  }
}

/** The order to send the one requested block without its checksum. */
function sendOf({ signal }: HttpRequest, file: CachedFile, { block, from, sending, claimant }: Asked): BlockSend {
  return {
    file,
    block,
    endBlock: block + 1,
    from,
    hasTails: false,
    sending,
    isInLoad: claimant !== undefined,
    signal,
  };
}

/** Undefined if the file is absent, not small, above `bytesMax`, or damaged on disk. */
async function smallBytesOf(file: CachedFile, bytesMax: number): Promise<Uint8Array | undefined> {
  const { sizeBytes } = file.descriptor;
  if (!file.isSmall || !file.has(onlyBlock) || sizeBytes > bytesMax) return undefined;
  if (file.recentBytes !== undefined) return file.recentBytes;
  const bytes = await file.readBlock(onlyBlock, Buffer.allocUnsafe(sizeBytes)).catch(() => undefined);
  return file.has(onlyBlock) ? bytes : undefined;
}

/**
 * Whether the requester joins a running fill. One from another region joins only if bytes are arriving, or if this
 * worker fetches the block for its region.
 */
function isToJoin(fill: Fill, { waiting, from }: BlockRequest): boolean {
  return waiting === undefined || fill.readsOrigin || fill.filledBytes > from;
}

/** Whether the requester can bypass this slow worker, by fetching the rest itself or from another peer. */
function canGoElsewhere(fill: Fill, { isSlow, passesOn, heldOnly }: BlockRequest): boolean {
  if (isSlow || fill.phase !== "filling") return false;
  return fill.readsOrigin ? passesOn && fill.handOver !== undefined : heldOnly;
}

function slowHere({ block, file }: Fill): HeadpondError {
  return new HeadpondError("unavailable", `block ${block} of ${file.id} is arriving slowly on this worker`);
}

function notHeld(id: string, block: BlockIndex): HeadpondError {
  return new HeadpondError("not-found", `block ${block} of ${id} is not held here`);
}

function noSpace(id: string, block: BlockIndex): HeadpondError {
  return new HeadpondError("no-space", `this worker has no space for block ${block} of ${id}, and asks others for it`);
}

function notOwner(id: string, block: BlockIndex): HeadpondError {
  return new HeadpondError("already-exists", `block ${block} of ${id} is not held here, and another worker owns it`);
}
