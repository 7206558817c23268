/**
 * What peers ask for: `GET /v1/blocks/<id>/<block>` (a block's bytes while they arrive, its checksum in a trailer, or in a header when
 * the block is held), `GET /v1/holdings/<id>` (the bitmap of blocks that are held, or arriving from the under store), `HEAD /v1/alive`.
 */

import { BlockBitmap } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type BlockIndex, type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import {
  awaitsHeader,
  checksumHeader,
  clusterParameter,
  descriptorHeader,
  runHeader,
  runParameter,
  tailBytes,
  tailHeader,
  tailParameter,
  togetherParameter,
  waitingParameter,
  workersHeader,
} from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import { groupBytesMax, groupFilesMax, paceHeader } from "../fetch/peer-client.ts";
import type { Fill } from "../fill/fill.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import { sentOn, type Turn } from "../peers/block-chains.ts";
import type { Members } from "../peers/members.ts";
import type { Pace } from "../peers/pace.ts";
import { takesItselfForOwner } from "../peers/source-choice.ts";
import { type Priority, readerPriority } from "../slots.ts";
import { answerReadError } from "./file-routes.ts";
import { BlockSender, type BlockSenderDependencies } from "./send-block.ts";

export type PeerRoutesDependencies = BlockSenderDependencies & {
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly members: Members;
  readonly pace: Pace;
  readonly descriptors: Descriptors;
  /** Blocks on their way to peers at once; more are answered `429`. */
  readonly streamsMax: number;
  /** How long a newer list of workers, which an asker has, is waited for. */
  readonly listWaitMs: number;
  /** An asker was sent to another worker. */
  readonly onSentOn: () => void;
};

const groupRequestBytesMax = 64 * 1024;
const runBlocksMax = 64;
/** Domains that wait for one block. */
const waitingMax = 256;
/** Of a small file. */
const onlyBlock = 0 as BlockIndex;

type BlockRequest = {
  readonly block: BlockIndex;
  readonly by: WorkerId | undefined;
  readonly skipped: ReadonlySet<WorkerId>;
  readonly heldOnly: boolean;
  /** The asker goes to whom we name instead, and can be named to others. */
  readonly passesOn: boolean;
  /** Others get blocks much faster than the asker. */
  readonly isSlow: boolean;
  readonly workersVersion: number;
  readonly priority: Priority;
  /** The asker has the bytes before. */
  readonly from: number;
  /** Whose claim the block is, as the asker knows. */
  readonly claimant: WorkerId | undefined;
  /** The asker takes the checksum behind the bytes; else it is a trailer, for which they have to go in chunks. */
  readonly takesTail: boolean;
  /** Blocks that are asked for, this one and those behind it. */
  readonly run: number;
  /** Of an asker in another egress domain: those that wait for the block, his own first. */
  readonly waiting: readonly string[] | undefined;
  /** And those that load the file at the same time. */
  readonly together: readonly string[];
};

export class PeerRoutes {
  readonly #deps: PeerRoutesDependencies;
  readonly #sender: BlockSender;
  #streams = 0;

  constructor(dependencies: PeerRoutesDependencies) {
    this.#deps = dependencies;
    this.#sender = new BlockSender(dependencies);
  }

  get openStreams(): number {
    return this.#streams;
  }

  async serveHoldings(response: HttpResponse, idText: string): Promise<void> {
    const { id } = parseFileVersionId(idText);
    const file = await this.#held(id);
    if (file === undefined) throw new HeadpondError("not-found", `nothing of ${id} is held here`);
    const held = BlockBitmap.fromBytes(file.bitmap(), file.blockCount);
    for (const block of this.#deps.fetcher.arriving(file)) held.add(block);
    response.bytes(200, held.toBytes(), { "content-type": "application/octet-stream" });
  }

  /** Of what was written here the masters tell others as soon as it is complete, and we may not have heard that yet. */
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
    const { cache, fetcher, pace } = this.#deps;
    const { bytesPerSecond, file } = pace.own;
    const asked = request.query.get("awaits");
    const read = asked === null ? undefined : cache.get(parseFileVersionId(asked).id);
    response.empty(204, {
      ...(file === undefined ? {} : { [paceHeader]: `${bytesPerSecond.toFixed()} ${file}` }),
      ...(read !== undefined && fetcher.isAwaited(read) ? { [awaitsHeader]: "1" } : {}),
    });
  }

  async serveBlock(request: HttpRequest, response: HttpResponse, idText: string, blockText: string): Promise<void> {
    const { members, streamsMax } = this.#deps;
    if (this.#streams >= streamsMax) {
      throw new HeadpondError("overloaded", `this worker gives ${streamsMax} blocks to peers already`, {
        details: { retryAfterMs: 100 },
      });
    }
    this.#streams++;
    try {
      await this.#serveBlock(request, response, idText, blockText);
    } catch (error) {
      if (response.headSent) throw error;
      answerReadError(response, error, { [workersHeader]: String(members.version) });
    } finally {
      this.#streams--;
    }
  }

  /** Of each file that was asked for, in order: how many bytes come, none if it is not here; their checksum; the bytes. */
  async serveGroup(request: HttpRequest, response: HttpResponse): Promise<void> {
    const { cache, fetcher, onSent } = this.#deps;
    const ids = await request.json(groupRequestBytesMax);
    if (!Array.isArray(ids) || ids.length > groupFilesMax || !ids.every((id) => typeof id === "string")) {
      throw new HeadpondError("invalid", `a group is a list of at most ${groupFilesMax} file versions`);
    }
    const files = ids.map((id: string) => cache.get(parseFileVersionId(id).id));
    const known = files.filter((file) => file !== undefined);
    for (const file of known) file.acquire();
    try {
      const isElsewhere = request.query.has(waitingParameter);
      if (request.query.get("held") !== "1") await fetcher.bringInOwn(known, isElsewhere);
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

  async #serveBlock(request: HttpRequest, response: HttpResponse, idText: string, blockText: string): Promise<void> {
    const { cache, descriptors, fetcher, members, pace, onSentOn } = this.#deps;
    const { id } = parseFileVersionId(idText);
    const question = parseQuestion(request, blockText);
    const { block } = question;
    const asked = request.query.get(clusterParameter);
    if (asked !== null && cache.clusterId !== undefined && asked !== cache.clusterId) {
      throw new HeadpondError(
        "not-found",
        `${id} is a file of cluster ${asked}, and this worker belongs to another one`,
      );
    }
    const held = await this.#held(id);
    if (question.heldOnly && held === undefined) throw notHeld(idText, block);
    const file = held ?? (await cache.open(await descriptors.find(id, request.headers[descriptorHeader])));
    if (block >= file.blockCount) {
      throw new HeadpondError("invalid", `${id} has ${file.blockCount} blocks: ${block} is not one of them`);
    }
    let turn: Turn | undefined;
    const takeTurn = (gives: boolean): void => {
      if (question.by === undefined || !question.passesOn) return;
      const requester = { worker: question.by, isSlow: question.isSlow };
      turn = fetcher.chains.join(file.id, block, requester, gives || !pace.isSlow || fetcher.isLoading(file));
      if (turn.from === undefined) return;
      if (turn.from === question.by) fetcher.current(file, block)?.handOver?.(turn.from);
      onSentOn();
      throw sentOn(file.id, block, turn.from);
    };
    file.acquire();
    try {
      if (question.run > 1 && (await this.#serveRun(request, response, file, question))) return;
      if (question.from >= file.blockLength(block)) {
        throw new HeadpondError("invalid", `block ${block} of ${id} has no bytes from ${question.from} on`);
      }
      if (fetcher.isReady(file, block) || file.has(block)) {
        takeTurn(true);
        if (await this.#sendHeld(request, response, file, question)) return;
        turn?.end();
      }
      const running = fetcher.current(file, block);
      if (running !== undefined && running.phase !== "failed" && isToJoin(running, question)) {
        // Two lists may name each other the owner: nobody waits for himself. Between domains one of the two leaves, when it hears who waits.
        const isCircle = running.asking !== undefined && running.asking === question.by;
        if (isCircle && question.waiting === undefined) throw notOwner(idText, block);
        // Who comes back from the middle has got what there is.
        takeTurn(question.from === 0 && running.filledBytes > 0);
        running.waits.add(question.waiting ?? [], members.domain);
        return await this.#sendGrowing(request, response, running, question);
      }
      if (question.heldOnly) throw notHeld(idText, block);
      if (question.waiting !== undefined) await this.#sendElsewhereOn(file, question, request.signal);
      if (!fetcher.hearClaim(file, block, question.claimant)) {
        // Who asks for a claim knows who brings the block in: whoever does not load the file must not bring it in, too.
        if (question.claimant !== undefined) throw notOwner(idText, block);
        await this.#checkOwnership(file, question);
      }
      takeTurn(false);
      const { priority, waiting = [] } = question;
      await this.#sendGrowing(request, response, fetcher.start(file, block, { priority, waiting }), question);
    } finally {
      turn?.end();
      file.release();
    }
  }

  /** Another domain asks for a block that is not here: if somebody else of this one brings it in, or holds it, it comes from him. */
  async #sendElsewhereOn(
    file: CachedFile,
    { block, skipped, together }: BlockRequest,
    signal: AbortSignal,
  ): Promise<void> {
    const { fetcher, members, onSentOn } = this.#deps;
    await fetcher.hearLoad(file, together, signal);
    const upstream = await fetcher.upstreamElsewhere(file, block, skipped, signal);
    if (upstream === undefined || upstream === members.self) return;
    onSentOn();
    throw sentOn(file.id, block, upstream);
  }

  /** Blocks of a load that follow each other, in one answer: as many as are here or on their way. False: no more than one. */
  async #serveRun(
    request: HttpRequest,
    response: HttpResponse,
    file: CachedFile,
    question: BlockRequest,
  ): Promise<boolean> {
    const { fetcher } = this.#deps;
    const { block: first, from, by, claimant, priority } = question;
    const missing: BlockIndex[] = [];
    let end = first;
    for (const last = Math.min(first + question.run, file.blockCount); end < last; end++) {
      if (file.has(end) || fetcher.isReady(file, end)) continue;
      const running = fetcher.current(file, end);
      if (running !== undefined && running.phase !== "failed") {
        if (running.asking !== undefined && running.asking === by) break;
      } else if (claimant === undefined || !fetcher.hearClaim(file, end, claimant)) break;
      else missing.push(end);
    }
    const blocks = Array.from({ length: end - first }, (_, i) => (first + i) as BlockIndex);
    if (blocks.length < 2 || from >= file.blockLength(first)) return false;
    if (missing.length > 0) fetcher.startRun(file, missing, { priority });
    if (!file.has(first)) await this.#begun(file, first, priority, from);
    const lengthBytes = blocks.reduce((sum, block) => sum + file.blockLength(block) + tailBytes, -from);
    response.head(200, {
      "content-type": "application/octet-stream",
      "content-length": lengthBytes,
      [runHeader]: blocks.length,
    });
    for (const block of blocks) {
      const outlet = { response, signal: request.signal, from: block === first ? from : 0, hasTail: true };
      if (!file.has(block) && !fetcher.isReady(file, block)) {
        await this.#sender.sendGrowing(await this.#begun(file, block, priority, outlet.from), outlet);
        continue;
      }
      const checksum = await this.#heldChecksum(file, block, priority);
      if (checksum === undefined) throw notHeld(file.id, block);
      await this.#sender.sendHeld({ file, block, checksum, priority }, outlet);
    }
    response.end();
    return true;
  }

  /** Resolves when there are bytes from that one on: a thread can send them out of the buffer that they are in. */
  async #begun(file: CachedFile, block: BlockIndex, priority: Priority, from: number): Promise<Fill> {
    const { fetcher } = this.#deps;
    const fill = fetcher.current(file, block) ?? fetcher.start(file, block, { priority });
    await fill.arrival(from);
    fill.throwIfFailed();
    return fill;
  }

  /** Of a block that is here; undefined: it turned out damaged. */
  async #heldChecksum(file: CachedFile, block: BlockIndex, priority: Priority): Promise<Uint8Array | undefined> {
    const { fetcher } = this.#deps;
    if (!fetcher.isReady(file, block)) await fetcher.start(file, block, { priority }).verified;
    return file.has(block) ? file.checksum(block) : fetcher.current(file, block)?.checksum;
  }

  /** Throws `already-exists`, i.e. `409`, unless the asker has come to the right one. */
  async #checkOwnership(file: CachedFile, { block, skipped, workersVersion }: BlockRequest): Promise<void> {
    const { members, listWaitMs } = this.#deps;
    if (members.version < workersVersion) await members.waitForVersion(workersVersion, listWaitMs);
    if (!takesItselfForOwner(members.self, members.order(file.id, block), skipped)) throw notOwner(file.id, block);
  }

  /** False: the block turned out damaged, and must be fetched. */
  async #sendHeld(
    request: HttpRequest,
    response: HttpResponse,
    file: CachedFile,
    { block, priority, from }: BlockRequest,
  ): Promise<boolean> {
    const checksum = await this.#heldChecksum(file, block, priority);
    if (checksum === undefined) return false;
    response.head(200, {
      "content-length": file.blockLength(block) - from,
      [checksumHeader]: Buffer.from(checksum).toString("hex"),
    });
    const outlet = { response, signal: request.signal, from, hasTail: false };
    await this.#sender.sendHeld({ file, block, checksum, priority }, outlet);
    response.end();
    return true;
  }

  /** The head with the first bytes (before them an error has a status of its own), the rest as it comes, then the checksum. */
  async #sendGrowing(request: HttpRequest, response: HttpResponse, fill: Fill, question: BlockRequest): Promise<void> {
    const { from, takesTail } = question;
    const { pace } = this.#deps;
    const { signal } = request;
    await fill.arrival(from);
    fill.throwIfFailed();
    const type = { "content-type": "application/octet-stream" };
    if (takesTail)
      response.head(200, { ...type, "content-length": fill.length - from + tailBytes, [tailHeader]: "xxh64" });
    else response.head(200, { ...type, trailer: checksumHeader });
    const outlet = { response, signal, from, hasTail: takesTail };
    const checksum = await this.#sender.sendGrowing(fill, outlet, () => {
      if (pace.isSlow && canGoElsewhere(fill, question)) throw slowHere(fill);
    });
    response.end(takesTail ? undefined : { [checksumHeader]: Buffer.from(checksum).toString("hex") });
  }
}

/** Undefined: it is not here, is no small file, or has more bytes. One that is damaged on the disk comes from elsewhere. */
async function smallBytesOf(file: CachedFile, bytesMax: number): Promise<Uint8Array | undefined> {
  const { sizeBytes } = file.descriptor;
  if (!file.isSmall || !file.has(onlyBlock) || sizeBytes > bytesMax) return undefined;
  if (file.recentBytes !== undefined) return file.recentBytes;
  const bytes = await file.readBlock(onlyBlock, Buffer.allocUnsafe(sizeBytes)).catch(() => undefined);
  return file.has(onlyBlock) ? bytes : undefined;
}

function parseQuestion(request: HttpRequest, blockText: string): BlockRequest {
  const { query } = request;
  const workersVersion = Number(query.get("workers") ?? 0);
  const priority = Number(query.get("urgency") ?? readerPriority);
  if (!/^[0-9]{1,9}$/.test(blockText)) {
    throw new HeadpondError("invalid", `not a block index: ${JSON.stringify(blockText.slice(0, 32))}`);
  }
  if (!Number.isSafeInteger(workersVersion) || workersVersion < 0) {
    throw new HeadpondError("invalid", "workers is not the version of a list");
  }
  const from = Number(query.get("from") ?? 0);
  if (!Number.isSafeInteger(from) || from < 0) throw new HeadpondError("invalid", "from is not a place in a block");
  const after = (query.get("after") ?? "").slice(0, 8192);
  return {
    block: Number(blockText) as BlockIndex,
    by: (query.get("by") ?? undefined) as WorkerId | undefined,
    skipped: new Set(after.split(",").filter((text) => text !== "") as WorkerId[]),
    heldOnly: query.get("held") === "1",
    passesOn: query.get("passes") === "1",
    // Who does not say would not bring a block in, either.
    isSlow: query.get("slow") !== "0",
    workersVersion,
    priority: Number.isFinite(priority) && priority >= 0 ? priority : readerPriority,
    from,
    takesTail: query.get(tailParameter) === "1",
    run: Math.min(runBlocksMax, Number(query.get(runParameter) ?? 1)),
    claimant: (query.get("claimant")?.slice(0, 128) ?? undefined) as WorkerId | undefined,
    waiting: namesIn(query.get(waitingParameter)),
    together: namesIn(query.get(togetherParameter)) ?? [],
  };
}

function namesIn(text: string | null): readonly string[] | undefined {
  return text?.split(",", waitingMax).filter((name) => name !== "");
}

/** Whether an asker waits for a block that is on its way here: one from another domain only if bytes come, or if this worker brings the block in. */
function isToJoin(fill: Fill, { waiting, from }: BlockRequest): boolean {
  return waiting === undefined || fill.readsOrigin || fill.filledBytes > from;
}

/** Whether an asker need not wait for a slow worker: he brings in the rest himself, or gets it from elsewhere. */
function canGoElsewhere(fill: Fill, { isSlow, passesOn, heldOnly }: BlockRequest): boolean {
  if (isSlow || fill.phase !== "filling") return false;
  return fill.readsOrigin ? passesOn && fill.handOver !== undefined : heldOnly;
}

function slowHere({ block, file }: Fill): HeadpondError {
  return new HeadpondError("unavailable", `block ${block} of ${file.id} comes slowly here`);
}

function notHeld(id: string, block: BlockIndex): HeadpondError {
  return new HeadpondError("not-found", `block ${block} of ${id} is not held here`);
}

function notOwner(id: string, block: BlockIndex): HeadpondError {
  return new HeadpondError("already-exists", `block ${block} of ${id} is not held here, and another worker owns it`);
}
