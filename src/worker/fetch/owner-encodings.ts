/**
 * Gets a block's frames or digest from its owner, whichever worker a site's connection has reached. So each block is
 * cached and encoded once in the region. If the owner cannot deliver, this worker does the work.
 *
 * A relay passes on frames as they arrived. In a load any worker may receive them, so it notifies the block's owner.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { encodingName } from "../../base/codec/frames.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { KiB } from "../../base/units.ts";
import { urgencyOf } from "../../base/urgency.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { receiveBody } from "../../io/http/receive-body.ts";
import { Ring } from "../../io/ring/ring.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { ownerDigestRoute, ownerFramesRoute, ownerReceiverRoute } from "../../rpc/relay.ts";
import {
  basesParameter,
  clusterParameter,
  encodingsParameter,
  pathQuery,
  runParameter,
} from "../../rpc/worker-service.ts";
import type { BlockEncoder, BlockEncoderDependencies, BlockOrder, FramesOrder } from "../encoding/block-encoder.ts";
import type { KeepFrames } from "../encoding/encoded-reads.ts";
import type { StoredFrames } from "../encoding/frame-store.ts";
import { withDeadline } from "../encoding/limits.ts";
import type { OfferedBases } from "../encoding/offered-bases.ts";
import type { Members } from "../peers/members.ts";
import type { PeerClient, PeerLimits } from "./peer-client.ts";

export type OwnerEncodingsDependencies = Pick<
  BlockEncoderDependencies,
  "clock" | "limits" | "cache" | "threads" | "store" | "blockBytesMax"
> & {
  readonly encoder: BlockEncoder;
  readonly bases: Pick<OfferedBases, "suggest">;
  readonly members: Members;
  readonly peers: Pick<PeerClient, "isAlive">;
  readonly peerLimits: Pick<PeerLimits, "connectTimeoutMs" | "quietMs">;
  readonly bulk: HttpClient;
};

type WorkerCall = {
  readonly worker: WorkerId;
  readonly method?: string;
  readonly route: string;
  readonly parameters: Readonly<Record<string, string>>;
};

/** 1 TiB in blocks of 4 MiB. */
const receiversMax = 262_144;
/** Frames of bytes that do not compress exceed the block by their heads. */
const headBytesMax = 64 * KiB;

export class OwnerEncodings {
  readonly #deps: OwnerEncodingsDependencies;
  readonly #buffers: BufferPool;
  readonly #receivers = new BoundedMap<string, WorkerId>({ entriesMax: receiversMax });

  constructor(dependencies: OwnerEncodingsDependencies) {
    const { blockBytesMax, limits, threads } = dependencies;
    this.#deps = dependencies;
    this.#buffers = new BufferPool({
      bufferBytes: blockBytesMax + headBytesMax,
      countMax: limits.blocksMax,
      isShared: threads.countMax > 0,
    });
  }

  /** Like `BlockEncoder.frames`. */
  async frames(order: FramesOrder, worker = this.#ownerOf(order)): Promise<StoredFrames> {
    const call = { worker, route: ownerFramesRoute, parameters: parametersOf(order) };
    return (await this.#ask(order, call, (response) => this.#receive(response))) ?? this.ownFrames(order);
  }

  /** The same, without asking another worker. */
  ownFrames(order: FramesOrder): Promise<StoredFrames> {
    this.#suggestBases(order);
    return this.#deps.encoder.frames(order);
  }

  async digest(order: BlockOrder): Promise<string> {
    const call = { worker: this.#ownerOf(order), route: ownerDigestRoute, parameters: {} };
    return (await this.#ask(order, call, (response) => response.text(KiB))) ?? this.#deps.encoder.digest(order);
  }

  /** Like `frames`, from the worker at which the block has entered this site. */
  async relayedFrames(order: FramesOrder): Promise<StoredFrames> {
    const call = { worker: this.#ownerOf(order), route: ownerReceiverRoute, parameters: parametersOf(order) };
    const named = (await this.#ask(order, call, (response) => response.text(KiB))) as WorkerId | undefined;
    return this.frames(order, named ?? (await this.receiverOf(order)));
  }

  /** Waits for the block. This worker stands in for a receiver that is unknown or gone. */
  async receiverOf(order: FramesOrder): Promise<WorkerId> {
    const { encoder, members } = this.#deps;
    this.#suggestBases(order);
    await encoder.prefetch(order);
    const known = this.#receivers.get(`${order.file.id} ${order.block}`);
    return known !== undefined && members.address(known) !== undefined && !members.isSuspected(known)
      ? known
      : members.self;
  }

  noteReceiver({ id }: FileDescriptor, blocks: readonly BlockIndex[], worker: WorkerId): void {
    for (const block of blocks) this.#receivers.set(`${id} ${block}`, worker);
  }

  /** A notice that is late or lost only makes the owner encode the block. */
  readonly keepFrames: KeepFrames = (
    { file: { descriptor: file }, current: { block }, missingCount, priority },
    bases,
  ) => {
    const { encoder, members } = this.#deps;
    const blocks = Array.from({ length: missingCount }, (_, index) => (block + index) as BlockIndex);
    const parameters = { [runParameter]: String(missingCount), receiver: members.self };
    this.noteReceiver(file, blocks, members.self);
    for (const worker of new Set(blocks.map((each) => this.#ownerOf({ file, block: each })))) {
      const call = { worker, method: "POST", route: ownerReceiverRoute, parameters };
      void this.#ask({ file, block, priority }, call, (response) => response.text(KiB));
    }
    return (frames) => encoder.adopt({ file, block: blocks[frames.index] as BlockIndex, bases }, frames);
  };

  #suggestBases({ file, bases }: FramesOrder): void {
    const named = bases.filter((id) => id !== undefined);
    this.#deps.bases.suggest(file.id, named);
  }

  #ownerOf({ file, block }: Pick<BlockOrder, "file" | "block">): WorkerId {
    const { members } = this.#deps;
    return members.order(file.id, block).find((worker) => !members.isSuspected(worker)) ?? members.self;
  }

  /** Undefined if the worker is this one, fails, or runs a release without the route. */
  async #ask<T>(
    { file, block, priority }: BlockOrder,
    { worker, method = "GET", route, parameters }: WorkerCall,
    take: (response: HttpClientResponse) => Promise<T>,
  ): Promise<T | undefined> {
    const { members, peers, peerLimits, bulk, cache, limits } = this.#deps;
    const address = worker === members.self ? undefined : members.address(worker);
    if (address === undefined) return undefined;
    const query = new URLSearchParams({ ...parameters, ...pathQuery(file.path), urgency: String(priority) });
    if (cache.clusterId !== undefined) query.set(clusterParameter, cache.clusterId);
    const ask = async (signal: AbortSignal): Promise<T | undefined> => {
      const response = await bulk.request({
        method,
        url: `http://${address}/v1/${route}/${file.id}/${block}?${query}`,
        signal,
        isBulk: route === ownerFramesRoute,
        pool: `${file.mountId} ${method} ${route} ${urgencyOf(priority)}`,
        connectTimeoutMs: peerLimits.connectTimeoutMs,
        idleTimeoutMs: peerLimits.quietMs,
        keepWaiting: () => peers.isAlive(address, worker),
      });
      try {
        return response.status === 200 ? await take(response) : undefined;
      } finally {
        response.destroy();
      }
    };
    return withDeadline(this.#deps, ask, limits.blockWaitMs).catch((): undefined => {
      members.suspect(worker);
    });
  }

  async #receive(response: HttpClientResponse): Promise<StoredFrames> {
    const { lengthBytes = 0 } = response;
    const buffer = await this.#buffers.take();
    try {
      if (!(lengthBytes > 0 && lengthBytes <= buffer.length))
        throw new HeadpondError("corrupt", `a block cannot have ${lengthBytes} bytes of frames`);
      const order = {
        ring: Ring.create([buffer], lengthBytes, lengthBytes).ref,
        target: undefined,
        crc: undefined,
        hold: { firstMs: 0, share: 0 },
        checksums: "none",
        endsBody: true,
        isUrgent: false,
        progressMs: this.#deps.peerLimits.quietMs,
        stepBytes: undefined,
      } as const;
      const outcome = await receiveBody(response, () => order, {});
      if (outcome !== "complete") throw new HeadpondError("corrupt", "the frames of a block are incomplete");
      return await this.#deps.store.put(buffer.subarray(0, lengthBytes), []);
    } finally {
      this.#buffers.give(buffer);
    }
  }
}

function parametersOf({ from, bases }: FramesOrder): WorkerCall["parameters"] {
  return { from: String(from), [encodingsParameter]: encodingName, [basesParameter]: bases.join() };
}
