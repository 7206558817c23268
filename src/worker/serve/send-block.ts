/**
 * Sends consecutive blocks to a peer, after the caller has written the head. Cached blocks go from the file, and
 * arriving ones from their ring as they come. Each stretch of either kind is one order to an I/O thread.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isAwaited } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { checksumBytes, type Ring } from "../../io/ring/ring.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import type { Body } from "../../io/sendfile/send.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { PeerBandwidth, Sending } from "../peers/bandwidth.ts";

export type BlockSenderDependencies = {
  readonly fetcher: Pick<Fetcher, "current" | "start">;
  readonly clock: Clock;
  /** Absent: the main thread sends all bytes. */
  readonly sender?: FileSender | undefined;
  readonly bandwidth: PeerBandwidth;
  readonly onSent: (bytes: number) => void;
};

export type BlockSend = {
  readonly file: CachedFile;
  /** The blocks [block, endBlock), from offset `from` in the first one. */
  readonly block: BlockIndex;
  readonly endBlock: number;
  readonly from: number;
  /** The checksum of each whole block follows its last byte. */
  readonly hasTails: boolean;
  readonly sending: Sending;
  /** The requester is in the same load, so rings wait for it. */
  readonly isInLoad: boolean;
  /** Aborted when the requester disconnects. */
  readonly signal: AbortSignal;
  /** Called at intervals; throws if the requester should stop waiting. */
  readonly check?: () => void;
};

const checkEveryMs = 250;
/** How often in a row the next block may leave memory before any of it is sent. */
const idleRoundsMax = 16;

export class BlockSender {
  readonly #deps: BlockSenderDependencies;

  constructor(dependencies: BlockSenderDependencies) {
    this.#deps = dependencies;
  }

  /** Throws the error of a block's fetch or of the socket, or `corrupt` if the disk fails. */
  async send(response: HttpResponse, order: BlockSend): Promise<void> {
    const { file, endBlock, hasTails, check } = order;
    const stop = new AbortController();
    const signal = check === undefined ? order.signal : AbortSignal.any([order.signal, stop.signal]);
    const poll = (): void => {
      try {
        check?.();
        timer = this.#deps.clock.timer(checkEveryMs, poll);
      } catch (error) {
        stop.abort(error);
      }
    };
    let timer = check === undefined ? undefined : this.#deps.clock.timer(checkEveryMs, poll);
    const sentLength = (block: BlockIndex): number => file.blockLength(block) + (hasTails ? checksumBytes : 0);
    try {
      for (let { block, from } = order, idleRounds = 0; block < endBlock;) {
        const sent = await this.#sendSome(response, { ...order, block, from, signal });
        for (from += sent; block < endBlock && from >= sentLength(block); block++) from -= sentLength(block);
        idleRounds = sent > 0 ? 0 : idleRounds + 1;
        if (idleRounds < idleRoundsMax) continue;
        throw new HeadpondError(
          "overloaded",
          `block ${block} of ${file.id} was evicted from memory before it could be sent`,
        );
      }
    } finally {
      timer?.clear();
    }
  }

  /** Sends the next stretch, or waits until there is one. Returns the bytes sent, including checksums. */
  async #sendSome(response: HttpResponse, order: BlockSend): Promise<number> {
    const { fetcher } = this.#deps;
    const { file, block, from, signal } = order;
    const { priority } = order.sending;
    const onDisk = (): boolean => file.has(block) && file.isChecked(block);
    const run = order.isInLoad ? this.#runAhead(order) : undefined;
    if (run !== undefined) return this.#fromRing(response, order, run.ring, run.at);
    if (onDisk()) return this.#fromFile(response, order);
    const known = fetcher.current(file, block);
    const fill = known?.ring === undefined ? fetcher.start(file, block, { priority, waiter: signal }) : known;
    await untilAborted(fill.arrival(Math.min(from, fill.length - 1)), signal);
    if (onDisk()) return this.#fromFile(response, order);
    if (fill.ring !== undefined) return this.#fromRing(response, order, fill.ring, fill.ringBlock);
    fill.throwIfFailed();
    return 0;
  }

  /**
   * The ring that the block has already passed through, if the rest of its run is still arriving. Following it makes
   * the run wait for a requester that came late, which would otherwise read all of it from the disk.
   */
  #runAhead({ file, block, endBlock }: BlockSend): { readonly ring: Ring; readonly at: number } | undefined {
    const { ring, ringBlock = 0, phase } = this.#deps.fetcher.current(file, (endBlock - 1) as BlockIndex) ?? {};
    const at = ringBlock - (endBlock - 1 - block);
    return ring !== undefined && phase === "filling" && at >= 0 && at < ring.get("written") ? { ring, at } : undefined;
  }

  async #fromFile(response: HttpResponse, order: BlockSend): Promise<number> {
    const { file, block, endBlock, from, hasTails } = order;
    const { blockSizeBytes: blockBytes, sizeBytes } = file.descriptor;
    const sent = await file.withSource(async (source) => {
      const checksums: Uint8Array[] = [];
      for (let next = block; next < endBlock && file.has(next) && file.isChecked(next); next++) {
        checksums.push(file.checksum(next));
      }
      if (checksums.length === 0) return 0;
      const position = block * blockBytes + from;
      const lengthBytes = Math.min(sizeBytes, (block + checksums.length) * blockBytes) - position;
      const tails = hasTails ? { blockBytes, checksums: Uint8Array.from(Buffer.concat(checksums)) } : undefined;
      // Only the checksum is left if the block's bytes went out by another route.
      const body: Body =
        from === file.blockLength(block)
          ? { kind: "bytes", bytes: Uint8Array.from(file.checksum(block)) }
          : { kind: "file", file: source, position, lengthBytes, tails };
      const count = await this.#send(response, order, body);
      return body.kind === "file" && count < lengthBytes + (tails?.checksums.length ?? 0) ? undefined : count;
    });
    if (sent === undefined) throw new HeadpondError("corrupt", `block ${block} of ${file.id} cannot be read here`);
    return sent;
  }

  #fromRing(response: HttpResponse, order: BlockSend, ring: Ring, at: number): Promise<number> {
    const { file, block, from: offset, hasTails, isInLoad } = order;
    const endBlock = Math.min(ring.blockCount, at + order.endBlock - block);
    const position = (block - at) * file.descriptor.blockSizeBytes;
    // A start does not wait for a follower that only prefetches.
    const writer = this.#deps.fetcher.current(file, (block - at + endBlock - 1) as BlockIndex);
    const holdsUpStart = writer !== undefined && isAwaited(writer.priority) && !isAwaited(order.sending.priority);
    const follow = (source?: Pick<DiskFile, "read" | "descriptor">): Promise<number> =>
      this.#send(response, order, {
        kind: "ring",
        ring: ring.ref,
        block: at,
        offset,
        endBlock,
        hasTails,
        isAwaited: isInLoad && !holdsUpStart,
        source: source === undefined ? undefined : { file: source, position },
      });
    return at < ring.keptFrom ? file.withSource(follow) : follow();
  }

  #send(response: HttpResponse, { signal, sending }: BlockSend, body: Body): Promise<number> {
    const { sender, bandwidth, onSent } = this.#deps;
    return bandwidth.send(sending, { signal, onSent }, (options) => response.send(sender, body, options));
  }
}
