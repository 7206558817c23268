/**
 * Routes for other clusters that reach this one through one address (docs/formats/relay.md), and those by which the
 * owners of blocks help to serve them. Blocks are fetched as for a local reader, so they leave the under store once.
 */

import { blockCount, blockRange } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type BlockIndex, type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { Slots } from "../../base/slots.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { readerPriority } from "../../base/urgency.ts";
import { baseFilesMax } from "../../base/worker-messages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import { baseTicketsHeader, clusterParameter, runHeader, tailBytes, tailHeader } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { ChargeSite } from "../egress/site-traffic.ts";
import type { Bases } from "../encoding/base-matcher.ts";
import type { BlockEncoder } from "../encoding/block-encoder.ts";
import { FrameResponse, type FrameSending } from "../encoding/frame-response.ts";
import type { StoredFrames } from "../encoding/frame-store.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { OwnerEncodings } from "../fetch/owner-encodings.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import type { Sending } from "../peers/bandwidth.ts";
import { type Admission, type Redact, withoutPaths } from "./admission.ts";
import { type BlockRequest, parseBlockRequest } from "./block-request.ts";
import { answerReadError, requireCluster } from "./file-routes.ts";
import { openedPathOf } from "./opened-path.ts";
import { streamReserve } from "./peer-routes.ts";
import type { RelayPasses } from "./relay-passes.ts";
import { BlockSender, type BlockSenderDependencies } from "./send-block.ts";

export type SiteRoutesDependencies = BlockSenderDependencies & {
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly descriptors: Descriptors;
  readonly encoder: BlockEncoder;
  readonly owners: OwnerEncodings;
  /** Absent if encoding is off. */
  readonly frameSending: FrameSending | undefined;
  readonly admission: Pick<Admission, "mayRead">;
  readonly passes: RelayPasses;
  readonly chargeSite: ChargeSite;
  /** Concurrent responses; further requests get `429`. */
  readonly streamsMax: number;
  readonly onWithoutBbr: () => void;
};

/** A request for `/v1/ROUTE/<id>/<block>`. */
export type BlockCall = {
  readonly request: HttpRequest;
  readonly response: HttpResponse;
  readonly id: string;
  readonly block: string;
};

/** Another cluster has no say in how the workers here share their work, so the other parameters are ignored. */
type Wanted = Pick<BlockRequest, "block" | "from" | "priority" | "bases"> & {
  readonly file: FileDescriptor;
  /** This cluster acts as a relay. */
  readonly isRelayed?: boolean;
  readonly parts: readonly { readonly block: BlockIndex; readonly from: number; readonly plainBytes: number }[];
};

/** Awaited before each block. It may refuse the block. */
type Permit = (bytes: number, plainBytes: number) => Promise<void>;

/** Blocks of a run that are prepared while an earlier one is sent. */
const aheadBlocks = 2;
const digestsAtOnce = 8;
const spaceMs = 1000;
const failuresMax = 1024;
const failureMs = 5000;

export class SiteRoutes {
  readonly #deps: SiteRoutesDependencies;
  readonly #sender: BlockSender;
  /** Not those of peers, because a response here may wait for a peer. */
  readonly #streams: Slots;
  /** Errors of blocks that came after a response's head. The retry gets them as its status. */
  readonly #failures: BoundedMap<string, unknown>;

  constructor(dependencies: SiteRoutesDependencies) {
    this.#deps = dependencies;
    this.#sender = new BlockSender(dependencies);
    this.#streams = new Slots({ name: "streams", limit: dependencies.streamsMax, reserve: streamReserve });
    const expiry = { afterMs: failureMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#failures = new BoundedMap({ entriesMax: failuresMax, expiry });
  }

  get openStreams(): number {
    return this.#streams.takenCount;
  }

  /** For the holder of a ticket. `site` is its location, if it is a site. A base that it may not read is ignored. */
  serveBlocks(call: BlockCall, redact: Redact, site: PriceLocation | undefined): Promise<void> {
    return answering(call, redact, async () => {
      const wanted = await this.#wanted(call);
      const tickets = baseTicketsOf(call);
      const bases = wanted.bases?.map((id, i) => (id && this.#deps.admission.mayRead(id, tickets[i]) ? id : undefined));
      await this.#send(call, { ...wanted, bases }, async () => site);
    });
  }

  /** For another site of this cluster's home. Its passes name the files, because its version ids are those of home. */
  serveWithPass(call: BlockCall): Promise<void> {
    const { passes, frameSending } = this.#deps;
    const admit = () => passes.admit(call.request.headers[ticketHeader]);
    return answering(call, withoutPaths, async () => {
      const wanted = wantedOf(call, (await admit()).file);
      if (frameSending === undefined) throw new HeadpondError("unsupported", "a relay needs worker.encoding");
      const bases = await Promise.all(
        baseTicketsOf(call).map((pass) =>
          passes.admit(pass).then(
            ({ file }) => file.id,
            () => undefined,
          ),
        ),
      );
      await this.#send(call, { ...wanted, bases, isRelayed: true }, async () => (await admit()).place as PriceLocation);
    });
  }

  serveDigests(call: BlockCall, redact: Redact): Promise<void> {
    return answering(call, redact, async () => {
      const wanted = await this.#wanted(call);
      const { file, parts, priority } = wanted;
      const digests: string[] = [];
      const hashing = this.#withStream(wanted, async () => {
        while (digests.length < parts.length) {
          call.request.signal.throwIfAborted();
          const next = parts.slice(digests.length, digests.length + digestsAtOnce);
          digests.push(
            ...(await Promise.all(next.map(({ block }) => this.#deps.owners.digest({ file, block, priority })))),
          );
        }
      });
      await this.#sendWhenReady(
        call.response,
        hashing.then(() => digests.join("\n")),
      );
    });
  }

  /** Sends spaces until then, because the client would give up on silence. After the first, an error leaves out the text. */
  async #sendWhenReady(response: HttpResponse, pending: Promise<string>): Promise<void> {
    const { clock } = this.#deps;
    const sendSpace = (): void => {
      timer = clock.timer(spaceMs, sendSpace);
      if (!response.headSent) response.head(200, { "content-type": "text/plain" });
      response.write(Buffer.from(" ")).catch(() => {});
    };
    let timer = clock.timer(spaceMs, sendSpace);
    try {
      const text = await pending.finally(() => timer.clear());
      if (!response.headSent) return response.text(200, text);
      await response.write(Buffer.from(text));
    } catch (error) {
      if (!response.headSent) throw error;
    }
    return response.end();
  }

  /** For a worker of this cluster, which takes this one for the block's owner. */
  async serveOwnFrames(call: BlockCall): Promise<void> {
    const { owners, sender, frameSending } = this.#deps;
    const { response } = call;
    if (frameSending === undefined) throw new HeadpondError("unsupported", "worker.encoding is off");
    const wanted = await this.#wanted(call);
    const frames = await owners.ownFrames({ ...wanted, bases: wanted.bases ?? [] });
    try {
      response.head(200, { "content-length": frames.lengthBytes });
      await response.send(sender, frames.body);
      response.end();
    } finally {
      frames.release();
    }
  }

  async serveOwnDigest(call: BlockCall): Promise<void> {
    call.response.text(200, await this.#deps.encoder.digest(await this.#wanted(call)));
  }

  async serveReceiver(call: BlockCall): Promise<void> {
    const wanted = await this.#wanted(call);
    call.response.text(200, await this.#deps.owners.receiverOf({ ...wanted, bases: wanted.bases ?? [] }));
  }

  async noteReceiver(call: BlockCall): Promise<void> {
    const { file, parts } = await this.#wanted(call);
    const blocks = parts.map(({ block }) => block);
    this.#deps.owners.noteReceiver(file, blocks, (call.request.query.get("receiver") ?? "") as WorkerId);
    call.response.text(200, "");
  }

  async #wanted(call: BlockCall): Promise<Wanted> {
    requireCluster(call.request.query.get(clusterParameter), this.#deps.cache.clusterId);
    return wantedOf(
      call,
      await this.#deps.descriptors.findForReader(parseFileVersionId(call.id).id, false, openedPathOf(call.request)),
    );
  }

  /** `admit` is called before each block, and gives the location that is charged for it. */
  #send(call: BlockCall, wanted: Wanted, admit: () => Promise<PriceLocation | undefined>): Promise<void> {
    const { frameSending, chargeSite } = this.#deps;
    const { request, response } = call;
    const { file, bases } = wanted;
    // A budget may let readers continue, but a request that states no urgency is not one of theirs.
    const priority = () => (request.query.has("urgency") ? wanted.priority : readerPriority + 1);
    const permit: Permit = async (bytes, plainBytes) => {
      const to = await admit();
      if (to !== undefined) await chargeSite({ file, to, bytes, plainBytes, priority, signal: request.signal });
    };
    // A relay that has lost home would otherwise keep the site waiting until its own fetch fails.
    const isWaiting = (): boolean => {
      admit().catch(() => response.destroy());
      return true;
    };
    void this.#requestBbr(response);
    return this.#withStream(wanted, async () => {
      if (frameSending === undefined || bases === undefined) await this.#sendPlain(call, wanted, permit);
      else await this.#sendEncoded(call, { ...wanted, bases }, { permit, isWaiting }, frameSending);
      response.end();
    });
  }

  async #withStream({ file, priority }: Wanted, send: () => Promise<void>): Promise<void> {
    const release = this.#streams.tryTake({ store: file.mountId, priority: () => priority });
    if (release !== undefined) return send().finally(release);
    const message = `this worker is already sending ${this.#deps.streamsMax} responses to other clusters`;
    throw new HeadpondError("overloaded", message, { details: { retryAfterMs: 100 } });
  }

  async #sendEncoded(
    { request: { signal }, response }: BlockCall,
    wanted: Wanted & { readonly bases: Bases<FileVersionId> },
    { permit, isWaiting }: { readonly permit: Permit; readonly isWaiting: () => boolean },
    sending: FrameSending,
  ): Promise<void> {
    const { owners, onSent } = this.#deps;
    const { file, parts, bases, priority } = wanted;
    const failure = this.#failures.get(`${file.id} ${wanted.block} ${file.path}`);
    this.#failures.delete(`${file.id} ${wanted.block} ${file.path}`);
    if (failure !== undefined) throw failure as Error;
    const out = new FrameResponse(sending, response, {
      blockCount: parts.length,
      sending: sendingOf(wanted),
      signal,
      onSent,
    });
    const prepared: Promise<StoredFrames>[] = [];
    const prepare = (first: number, count: number): void => {
      for (const part of parts.slice(first + prepared.length, first + count)) {
        const order = { file, bases, priority, ...part };
        const preparing = wanted.isRelayed === true ? owners.relayedFrames(order) : owners.frames(order);
        preparing.catch(() => {});
        prepared.push(preparing);
      }
    };
    try {
      for (const [index, { block, plainBytes }] of parts.entries()) {
        // A load begins many responses at once, and the link is idle until their first blocks are ready.
        prepare(index, index === 0 ? 1 : 1 + aheadBlocks);
        const frames = await out
          .during(untilAborted(prepared[0] as Promise<StoredFrames>, signal), isWaiting)
          .catch((error: unknown) => {
            if (response.headSent && !signal.aborted) this.#failures.set(`${file.id} ${block} ${file.path}`, error);
            throw error;
          });
        prepare(index, 2);
        await permit(frames.lengthBytes, plainBytes);
        await out.send(frames, plainBytes);
        void prepared.shift();
        frames.release();
      }
    } catch (error) {
      // The response ends early instead of breaking, so that the client can use the connection for its retry.
      if (!response.headSent || response.ended) throw error;
    } finally {
      for (const unsent of prepared)
        unsent.then(
          (frames) => frames.release(),
          () => {},
        );
    }
  }

  async #sendPlain({ request: { signal }, response }: BlockCall, wanted: Wanted, permit: Permit): Promise<void> {
    const { cache, fetcher } = this.#deps;
    const { priority, parts } = wanted;
    for (const { block, from, plainBytes } of parts) {
      const read = await cache.reads.beginBlock(wanted.file, block);
      const { file } = read;
      try {
        await read.reach(block, signal);
        const fill = fetcher.isReady(file, block)
          ? fetcher.current(file, block)
          : fetcher.start(file, block, { priority });
        // The head waits for the first bytes, so that an earlier error can set the status.
        if (fill !== undefined) await untilAborted(fill.arrival(from), signal);
        fill?.throwIfFailed();
        await permit(plainBytes, plainBytes);
        if (!response.headSent) {
          const lengthBytes = parts.reduce((sum, part) => sum + part.plainBytes + tailBytes, 0);
          response.head(200, { "content-length": lengthBytes, [tailHeader]: "xxh64", [runHeader]: parts.length });
        }
        await this.#sender.send(response, {
          file,
          block,
          endBlock: block + 1,
          from,
          hasTails: true,
          sending: sendingOf(wanted),
          isInLoad: false,
          signal,
        });
      } finally {
        read.end();
      }
    }
  }

  async #requestBbr(response: HttpResponse): Promise<void> {
    if ((await response.requestBbr()) === "refused") this.#deps.onWithoutBbr();
  }
}

function sendingOf({ file, block, parts, priority, isRelayed = false }: Wanted): Sending {
  return { file, block, endBlock: block + parts.length, priority, keepsPace: isRelayed };
}

function wantedOf(call: BlockCall, file: FileDescriptor): Wanted {
  const { block: first, from, run, priority, bases } = parseBlockRequest(call.request, call.block);
  const count = blockCount(file.sizeBytes, file.blockSizeBytes);
  const lengthOf = (block: BlockIndex): number => blockRange(block, file.sizeBytes, file.blockSizeBytes).length;
  if (first >= count) throw new HeadpondError("invalid", `${call.id} has ${count} blocks: ${first} is not one of them`);
  if (from >= lengthOf(first))
    throw new HeadpondError("invalid", `block ${first} of ${call.id} has no bytes from ${from} on`);
  const parts = Array.from({ length: Math.min(run > 1 ? run : 1, count - first) }, (_, index) => {
    const block = (first + index) as BlockIndex;
    const offset = index === 0 ? from : 0;
    return { block, from: offset, plainBytes: lengthOf(block) - offset };
  });
  return { file, block: first, from, parts, priority, bases };
}

function baseTicketsOf({ request }: BlockCall): string[] {
  return request.headers[baseTicketsHeader]?.split(",", baseFilesMax) ?? [];
}

async function answering({ response }: BlockCall, redact: Redact, serve: () => Promise<void>): Promise<void> {
  try {
    await serve();
  } catch (error) {
    if (response.headSent) throw error;
    answerReadError(response, redact(error));
  }
}
