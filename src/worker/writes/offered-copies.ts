/**
 * Files that are being written through other workers, and that this one is to keep, too: their bytes come while they go to the under store.
 * Nobody is served any of them before the masters say that the file is complete, and what came is compared with the checksums of the worker that it was
 * written through. Until that one has said what the under store has, the end of its connection is the end of the copy.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { WrittenContent, WrittenFile } from "../cache/written-file.ts";
import type { PeerClient } from "../fetch/peer-client.ts";
import type { WrittenVersions } from "../masters/written-versions.ts";
import type { Members } from "../peers/members.ts";
import { type CopyConfirmation, type CopyOffer, keptDescriptor } from "./copy-wire.ts";

/** The worker before this one hears of the file at the same time, and may begin a little later. */
const beginsWithinMs = 500;
const askAgainMs = 50;
/** When no worker gives anything. */
const pauseMs = 500;
/** What has not come so long after the under store had all of it comes as any other file: sooner, if somebody wants it. */
const lateMs = 60_000;
const connectTimeoutMs = 1500;
/** After so long without a byte the other worker must show that it lives. */
const quietMs = 5000;

export type OfferedCopiesDependencies = {
  readonly cache: Pick<BlockCache, "staging">;
  /** Resolves when the masters have heard that a version is here, or cannot be waited for. */
  readonly tell: (id: FileVersionId) => Promise<void>;
  readonly written: Pick<WrittenVersions, "keep" | "fail">;
  readonly http: HttpClient;
  readonly peers: Pick<PeerClient, "isAlive">;
  readonly members: Pick<Members, "address">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly onBytes: (bytes: number) => void;
  readonly onCopied: (content: WrittenContent, bytes: number) => void;
};

export class OfferedCopies {
  readonly #deps: OfferedCopiesDependencies;
  readonly #running = new Set<Promise<void>>();
  readonly #closing = new AbortController();

  constructor(dependencies: OfferedCopiesDependencies) {
    this.#deps = dependencies;
  }

  /**
   * Resolves when the file is confirmed; what is missing then goes on coming for a while. Rejects, and keeps nothing, if `confirmation` does. Throws `no-space` when it cannot
   * be taken.
   */
  async take(id: FileVersionId, offer: CopyOffer, confirmation: Promise<CopyConfirmation>): Promise<void> {
    const { cache, written } = this.#deps;
    this.#closing.signal.throwIfAborted();
    const file = await cache.staging.receive(id, offer.path, offer.sizeBytes, "elsewhere");
    if (file === undefined) throw new HeadpondError("no-space", `${id} is not copied here while it is written`);
    const over = new AbortController();
    const signal = AbortSignal.any([over.signal, this.#closing.signal]);
    const coming = this.#bringIn(file, offer.from, signal);
    try {
      const { checksums, ...content } = await untilAborted(confirmation, this.#closing.signal);
      file.confirm(content, Buffer.from(checksums, "base64"));
      const kept = this.#keep(file, content, coming, over).finally(() => this.#running.delete(kept));
      this.#running.add(kept);
    } catch (error) {
      over.abort(error);
      await coming;
      await written.fail(file);
      throw error;
    }
  }

  /**
   * As `take`, of a file that is nowhere else: resolves when all of it is durable here and stays. Rejects, and keeps nothing, if that cannot be, or `signal`
   * fires.
   */
  async keep(
    id: FileVersionId,
    offer: CopyOffer,
    confirmation: Promise<CopyConfirmation>,
    signal: AbortSignal,
  ): Promise<void> {
    const { cache, tell, onCopied } = this.#deps;
    const over = new AbortController();
    const any = AbortSignal.any([over.signal, signal, this.#closing.signal]);
    const file = await cache.staging.receiveToKeep(id, offer.path, offer.sizeBytes, "elsewhere", any);
    const coming = this.#bringIn(file, offer.from, any);
    try {
      const { checksums, ...content } = await untilAborted(confirmation, any);
      file.confirm(content, Buffer.from(checksums, "base64"));
      await coming;
      if (!(await file.end()) || !file.isWhole) {
        throw new HeadpondError(
          "unavailable",
          `${file.arrivedBytes} of ${file.sizeBytes} bytes have come, or its disk fails`,
        );
      }
      await cache.staging.keep(keptDescriptor(file, offer.path, content));
      onCopied(content, file.sizeBytes);
      await tell(id);
    } catch (error) {
      over.abort(error);
      await coming;
      await cache.staging.discard(file);
      throw error;
    }
  }

  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("unavailable", "the worker is stopping"));
    await Promise.all(this.#running);
  }

  /** Never rejects. */
  async #keep(file: WrittenFile, content: WrittenContent, coming: Promise<void>, over: AbortController): Promise<void> {
    const { written, clock, onCopied } = this.#deps;
    const late = clock.timer(lateMs, () => over.abort(new HeadpondError("timeout", `${file.id} comes too slowly`)));
    await coming;
    late.clear();
    onCopied(content, file.arrivedBytes);
    await written.keep(file);
  }

  /** From whoever gives it, in this order, from the missing byte on. Never rejects. */
  async #bringIn(file: WrittenFile, from: readonly WorkerId[], signal: AbortSignal): Promise<void> {
    const { clock, logger } = this.#deps;
    const isOver = (): boolean => file.isOver || file.arrivedBytes === file.sizeBytes || signal.aborted;
    for (;;) {
      const { arrivedBytes } = file;
      for (const worker of from) {
        try {
          await this.#takeFrom(worker, file, signal);
        } catch (error) {
          const { message } = toHeadpondError(error);
          logger.debug("a worker gives no more of a file", { id: file.id, worker, error: message });
        }
        if (isOver()) return;
      }
      // It is complete, and those who had it have it as any other file.
      if (file.isConfirmed && file.arrivedBytes === arrivedBytes) return;
      await clock.sleep(pauseMs, signal).catch(() => {});
      if (isOver()) return;
    }
  }

  async #takeFrom(worker: WorkerId, file: WrittenFile, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    const endMs = clock.monotonicMs() + beginsWithinMs;
    for (;;) {
      try {
        return await this.#read(worker, file, signal);
      } catch (error) {
        const mayBegin = file.arrivedBytes === 0 && isHeadpondError(error, "not-found") && clock.monotonicMs() < endMs;
        if (!mayBegin) throw error;
      }
      await clock.sleep(askAgainMs, signal);
    }
  }

  async #read(worker: WorkerId, file: WrittenFile, signal: AbortSignal): Promise<void> {
    const { http, peers, members, onBytes } = this.#deps;
    const address = members.address(worker);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the list`);
    const response = await http.request({
      method: "GET",
      url: `http://${address}/v1/copies/${file.id}?from=${file.arrivedBytes}`,
      signal,
      connectTimeoutMs,
      idleTimeoutMs: quietMs,
      goesOn: () => peers.isAlive(address),
    });
    if (response.status !== 200) {
      const text = await response.text(64 * 1024);
      throw new HeadpondError(response.status === 404 ? "not-found" : "unavailable", `${worker} answered: ${text}`);
    }
    await response.consume(async (bytes) => {
      onBytes(bytes.length);
      await file.add(bytes);
      if (file.isOver) throw new HeadpondError("cancelled", `${file.id} is not copied any more`);
    });
  }
}
