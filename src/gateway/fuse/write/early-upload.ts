/**
 * Uploads a large file while a program is still appending to it, so that its publish only has to send the rest and
 * commit. Nothing is visible before `finish`. It is an optimisation only: if the file changes in another way, gets
 * another name or grows slowly, or if the upload fails, it is abandoned, and the publish uploads the file again. Pure.
 */

import { HeadpondError } from "../../../base/errors.ts";
import type { Path } from "../../../base/path.ts";
import { MiB } from "../../../base/units.ts";
import type { WrittenFile } from "../../../client/write-request.ts";
import type { Clock } from "../../../io/clock.ts";
import type { BodyFile } from "../../../io/disk/body-file.ts";
import type { FuseMetrics } from "../metrics.ts";
import type { AttributeChanges } from "../protocol.ts";
import type { CommitCondition } from "./conditions.ts";
import { type Spool, spoolLimits } from "./spool.ts";

export const earlyUploadLimits = {
  /** Files that the mounts of one worker upload while they are being written. Others are uploaded when they are published. */
  activeMax: 8,
  /** An early upload begins at this size, and continues whenever the file has grown by as much. */
  stepBytes: 16 * MiB,
  /** An early upload is abandoned if its file takes longer to grow by one step. */
  stepMs: 60_000,
  /** The file is synced whenever it has grown by this much, so that the cache has little left to sync at the end. */
  writeBackBytes: 64 * MiB,
} as const;

/** Shared by the mounts of a worker. */
export type EarlyUploadPool = { freeCount: number; readonly stepBytes: number };

/** A write cannot change its path or condition once it has begun. */
export type UploadTarget = CommitCondition & { readonly path: Path };

export type GrowingUpload = UploadTarget & {
  readonly body: AsyncIterable<Uint8Array>;
  readonly bodyFile: BodyFile;
  /** Valid after the body has ended. */
  readonly attributes: () => AttributeChanges;
  readonly signal: AbortSignal;
};

export type EarlyUploadParts = {
  readonly pool: EarlyUploadPool;
  readonly spool: Pick<Spool, "sizeBytes" | "pieces" | "writeBack">;
  readonly link: BodyFile["link"];
  /** Undefined if the file has been removed. */
  readonly target: () => UploadTarget | undefined;
  /** Returns undefined, without reading the body, if the path's store gains nothing from an early upload. */
  readonly write: (upload: GrowingUpload) => Promise<WrittenFile | undefined>;
  readonly clock: Clock;
  readonly metrics: Pick<FuseMetrics, "earlyUploadEnded">;
};

const abandoned = new HeadpondError("cancelled", "the early upload was abandoned");

/** Belongs to one spool, from when it is empty. */
export class EarlyUpload {
  readonly #parts: EarlyUploadParts;
  #isOver = false;
  #running:
    | {
        readonly target: UploadTarget;
        readonly aborter: AbortController;
        readonly result: Promise<WrittenFile | undefined>;
      }
    | undefined;
  /** Set by `finish`. */
  #attributes: AttributeChanges | undefined;
  #wake: (() => void) | undefined;

  constructor(parts: EarlyUploadParts) {
    this.#parts = parts;
  }

  get isRunning(): boolean {
    return this.#running !== undefined && !this.#isOver;
  }

  /** Call after each append. */
  noteGrowth(): void {
    const { pool, spool } = this.#parts;
    if (this.#isOver || spool.sizeBytes < pool.stepBytes) return;
    const target = this.#parts.target();
    if (target === undefined || !this.#hasTarget(target)) this.abandon();
    else if (this.#running !== undefined) {
      spool.writeBack(earlyUploadLimits.writeBackBytes);
      this.#wake?.();
    } else if (pool.freeCount > 0) {
      const aborter = new AbortController();
      this.#running = { target, aborter, result: this.#upload(target, aborter.signal) };
    }
  }

  /** Call before any other change of the spool. */
  abandon(): void {
    this.#isOver = true;
    this.#running?.aborter.abort(abandoned);
    this.#wake?.();
  }

  /** Commits the file, which must not change meanwhile. Undefined: the caller must upload it. Never rejects. */
  async finish(target: UploadTarget, attributes: AttributeChanges): Promise<WrittenFile | undefined> {
    if (!this.isRunning || !this.#hasTarget(target)) {
      await this.stop();
      return undefined;
    }
    this.#attributes = attributes;
    this.#parts.spool.writeBack(0);
    this.#wake?.();
    return this.#running?.result;
  }

  /** Abandons the upload, and resolves when it has ended. */
  async stop(): Promise<void> {
    this.abandon();
    await this.#running?.result;
  }

  #hasTarget({ path, exclusive, ifEtag }: UploadTarget): boolean {
    const begun = this.#running?.target;
    return begun === undefined || (begun.path === path && begun.exclusive === exclusive && begun.ifEtag === ifEtag);
  }

  async #upload(target: UploadTarget, signal: AbortSignal): Promise<WrittenFile | undefined> {
    const { pool, spool, link, write, metrics } = this.#parts;
    const bodyFile = { pieces: () => spool.pieces(), link };
    const attributes = (): AttributeChanges => this.#attributes ?? {};
    pool.freeCount--;
    try {
      const written = await write({ ...target, body: this.#body(signal), bodyFile, attributes, signal });
      if (written !== undefined) metrics.earlyUploadEnded("committed");
      return written;
    } catch {
      // If the cause lasts, the publish reports it.
      metrics.earlyUploadEnded(signal.aborted ? "abandoned" : "failed");
      return undefined;
    } finally {
      pool.freeCount++;
      this.#isOver = true;
    }
  }

  /** Ends without an error only after `finish`. */
  async *#body(signal: AbortSignal): AsyncGenerator<Uint8Array, void, undefined> {
    const { spool, pool } = this.#parts;
    // New buffers for each step would cause a full garbage collection every few steps.
    const buffers = Buffer.allocUnsafeSlow(2 * spoolLimits.pieceBytes);
    for (let position = 0, isLast = false; !isLast;) {
      await this.#grownTo(position + pool.stepBytes, signal);
      isLast = this.#attributes !== undefined;
      const end = isLast ? spool.sizeBytes : spool.sizeBytes - (spool.sizeBytes % pool.stepBytes);
      for await (const piece of spool.pieces(position, end, buffers)) {
        signal.throwIfAborted();
        yield piece;
      }
      position = end;
    }
  }

  /** Also resolves at `finish`. */
  async #grownTo(sizeBytes: number, signal: AbortSignal): Promise<void> {
    const { spool, clock } = this.#parts;
    const timer = clock.timer(earlyUploadLimits.stepMs, () => this.abandon());
    while (spool.sizeBytes < sizeBytes && this.#attributes === undefined && !signal.aborted)
      await new Promise<void>((resolve) => (this.#wake = resolve));
    timer.clear();
    signal.throwIfAborted();
  }
}
