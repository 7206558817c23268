/**
 * The target's side of chain replication: pulls a file while it is written through another worker. Readers get none of
 * it before the commit, and every block is compared with the checksums of the writer's worker. Until that worker
 * confirms the file, losing its connection aborts the copy.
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
import { type CopyConfirmation, type CopyOffer, replicaDescriptor } from "./copy-wire.ts";

/** The upstream worker gets its offer at the same time, and may start a little later. */
const beginsWithinMs = 500;
const retryMs = 50;
/** Between rounds in which no upstream worker delivered anything. */
const pauseMs = 500;
/** Blocks that are still missing this long after the confirmation are left to ordinary fetches. */
const lateMs = 60_000;
const connectTimeoutMs = 1500;
/** An upstream worker that is silent for this long gets a liveness probe. */
const quietMs = 5000;

export type OfferedCopiesDependencies = {
  readonly cache: Pick<BlockCache, "staging">;
  /** Reports the version to the masters. Resolves when they have the report, or after a timeout. */
  readonly report: (id: FileVersionId) => Promise<void>;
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
   * A best-effort copy. Resolves when the file is confirmed; missing blocks continue to arrive. Rejects and drops the
   * copy if `confirmation` rejects. Throws `no-space` if the cache cannot stage it.
   */
  async take(id: FileVersionId, offer: CopyOffer, confirmation: Promise<CopyConfirmation>): Promise<void> {
    const { cache, written } = this.#deps;
    this.#closing.signal.throwIfAborted();
    const file = await cache.staging.receive(id, offer.path, offer.sizeBytes, "elsewhere");
    if (file === undefined) throw new HeadpondError("no-space", `${id} cannot be staged on this worker`);
    const over = new AbortController();
    const signal = AbortSignal.any([over.signal, this.#closing.signal]);
    const pulling = this.#pull(file, offer.from, signal);
    try {
      const { checksums, ...content } = await untilAborted(confirmation, this.#closing.signal);
      file.confirm(content, Buffer.from(checksums, "base64"));
      const kept = this.#keep(file, content, pulling, over).finally(() => this.#running.delete(kept));
      this.#running.add(kept);
    } catch (error) {
      over.abort(error);
      await pulling;
      await written.fail(file);
      throw error;
    }
  }

  /** A `workers://` replica. Resolves when it is durable and pinned; drops it on any failure or if `signal` fires. */
  async keep(
    id: FileVersionId,
    offer: CopyOffer,
    confirmation: Promise<CopyConfirmation>,
    signal: AbortSignal,
  ): Promise<void> {
    const { cache, report, onCopied } = this.#deps;
    const over = new AbortController();
    const any = AbortSignal.any([over.signal, signal, this.#closing.signal]);
    const file = await cache.staging.receiveToKeep(id, offer.path, offer.sizeBytes, "elsewhere", any);
    const pulling = this.#pull(file, offer.from, any);
    try {
      const { checksums, ...content } = await untilAborted(confirmation, any);
      file.confirm(content, Buffer.from(checksums, "base64"));
      await pulling;
      if (!(await file.end()) || !file.isWhole) {
        throw new HeadpondError(
          "unavailable",
          `${file.arrivedBytes} of ${file.sizeBytes} bytes have arrived, or the disk has failed`,
        );
      }
      await cache.staging.keep(replicaDescriptor(file, offer.path, content));
      onCopied(content, file.sizeBytes);
      await report(id);
    } catch (error) {
      over.abort(error);
      await pulling;
      await cache.staging.discard(file);
      throw error;
    }
  }

  async close(): Promise<void> {
    this.#closing.abort(new HeadpondError("unavailable", "the worker is stopping"));
    await Promise.all(this.#running);
  }

  /** Never rejects. */
  async #keep(
    file: WrittenFile,
    content: WrittenContent,
    pulling: Promise<void>,
    over: AbortController,
  ): Promise<void> {
    const { written, clock, onCopied } = this.#deps;
    const late = clock.timer(lateMs, () => over.abort(new HeadpondError("timeout", `${file.id} arrives too slowly`)));
    await pulling;
    late.clear();
    onCopied(content, file.arrivedBytes);
    await written.keep(file);
  }

  /** Pulls from the first missing byte on, trying the upstream workers in order. Never rejects. */
  async #pull(file: WrittenFile, from: readonly WorkerId[], signal: AbortSignal): Promise<void> {
    const { clock, logger } = this.#deps;
    const isOver = (): boolean => file.isOver || file.arrivedBytes === file.sizeBytes || signal.aborted;
    for (;;) {
      const { arrivedBytes } = file;
      for (const worker of from) {
        try {
          await this.#pullFrom(worker, file, signal);
        } catch (error) {
          const { message } = toHeadpondError(error);
          logger.debug("an upstream worker stopped sending a copy", { id: file.id, worker, error: message });
        }
        if (isOver()) return;
      }
      // The upstream workers have moved the file from their staging areas into their caches.
      if (file.isConfirmed && file.arrivedBytes === arrivedBytes) return;
      await clock.sleep(pauseMs, signal).catch(() => {});
      if (isOver()) return;
    }
  }

  async #pullFrom(worker: WorkerId, file: WrittenFile, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    const endMs = clock.monotonicMs() + beginsWithinMs;
    for (;;) {
      try {
        return await this.#read(worker, file, signal);
      } catch (error) {
        const mayBegin = file.arrivedBytes === 0 && isHeadpondError(error, "not-found") && clock.monotonicMs() < endMs;
        if (!mayBegin) throw error;
      }
      await clock.sleep(retryMs, signal);
    }
  }

  async #read(worker: WorkerId, file: WrittenFile, signal: AbortSignal): Promise<void> {
    const { http, peers, members, onBytes } = this.#deps;
    const address = members.address(worker);
    if (address === undefined) throw new HeadpondError("unavailable", `worker ${worker} is not in the worker list`);
    const response = await http.request({
      method: "GET",
      url: `http://${address}/v1/copies/${file.id}?from=${file.arrivedBytes}`,
      signal,
      connectTimeoutMs,
      idleTimeoutMs: quietMs,
      keepWaiting: () => peers.isAlive(address, worker),
    });
    if (response.status !== 200) {
      const text = await response.text(64 * 1024);
      throw new HeadpondError(response.status === 404 ? "not-found" : "unavailable", `${worker} answered: ${text}`);
    }
    await response.consume(async (bytes) => {
      onBytes(bytes.length);
      await file.add(bytes);
      if (file.isOver) throw new HeadpondError("cancelled", `the copy of ${file.id} was aborted`);
    });
  }
}
