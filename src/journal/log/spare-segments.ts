/**
 * Preallocated WAL segments: zero-filled and durable, so that a log flush writes no file metadata, or recycled after
 * compaction. The spare is also the reserve for a full disk: once it is used, the journal refuses proposals.
 */

import { HeadpondError, messageOf } from "../../base/errors.ts";
import { formatBytes, KiB, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { type Disk, type DiskFile, isFullDisk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";

/**
 * Write size for zero-filling. The kernel keeps the pages of one write together (ext4: up to 2 MiB), and each later log
 * write and flush visits all their blocks: 15 us more for each than with 64 KiB writes.
 */
const fillBytes = 64 * KiB;
/** Spares are flushed in steps of this size, because one large flush would delay the log's flushes. */
const flushBytes = 4 * MiB;
/** After a full disk: how long until the next attempt. */
const retryMs = 250;

export type SpareSegmentsOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directory: string;
  readonly segmentBytes: number;
  /** Maximum recycled segments; more are deleted. */
  readonly maxSpares: number;
  /** Free space that new segments must leave. */
  readonly reserveBytes: number;
};

export class SpareSegments {
  readonly #options: SpareSegmentsOptions;
  /** Paths of complete spares. */
  readonly #ready: string[] = [];
  #nextNumber = 1;
  #preparing: Promise<void> | undefined;
  /** Why the last attempt failed, and when the next one may begin. */
  #refusal: { readonly error: HeadpondError; readonly untilMs: number } | undefined;
  #closed = false;

  constructor(options: SpareSegmentsOptions) {
    this.#options = options;
  }

  get count(): number {
    return this.#ready.length;
  }

  /** Adopts the complete spares that an earlier run left, removes the incomplete ones, and sees that one is ready. */
  async open(): Promise<void> {
    const { disk, directory, segmentBytes, maxSpares } = this.#options;
    for (const name of await disk.list(directory)) {
      const match = /^spare-([0-9]+)\.wal(\.new)?$/.exec(name);
      if (match === null) continue;
      const path = `${directory}/${name}`;
      this.#nextNumber = Math.max(this.#nextNumber, Number(match[1]) + 1);
      const complete = match[2] === undefined && (await disk.stat(path)).sizeBytes === segmentBytes;
      if (complete && this.#ready.length < maxSpares) this.#ready.push(path);
      else await disk.unlink(path);
    }
    this.prepare();
  }

  /** Begins to make a spare in the background if none is ready. Its failure shows when one is taken. */
  prepare(): void {
    if (this.#ready.length > 0 || this.#preparing !== undefined || this.#closed) return;
    if (this.#refusal !== undefined && this.#options.clock.monotonicMs() < this.#refusal.untilMs) return;
    this.#preparing = this.#make()
      .then(
        () => {
          this.#refusal = undefined;
        },
        (error: unknown) => {
          this.#refusal = { error: refusalOf(error), untilMs: this.#options.clock.monotonicMs() + retryMs };
          this.#options.logger.warn("no spare WAL segment", { error: this.#refusal.error.message });
        },
      )
      .finally(() => {
        this.#preparing = undefined;
      });
  }

  /**
   * Returns an open spare segment for the caller to rename. Throws `no-space` if there is none and none can be created.
   */
  async take(): Promise<DiskFile> {
    if (this.#ready.length === 0) {
      this.prepare();
      await this.#preparing;
    }
    const path = this.#ready.shift();
    if (path === undefined) {
      throw (
        this.#refusal?.error ?? new HeadpondError("unavailable", `${this.#options.directory}: the journal is closing`)
      );
    }
    return this.#options.disk.open(path, "write");
  }

  /** Returns a spare that was taken and closed, but not used. */
  giveBack(path: string): void {
    this.#ready.unshift(path);
  }

  /** Takes over a segment of the cut part of the log, or deletes it. */
  async recycle(path: string, reusable: boolean): Promise<void> {
    const { disk, directory, maxSpares } = this.#options;
    if (!reusable || this.#ready.length >= maxSpares) return disk.unlink(path);
    const spare = `${directory}/spare-${this.#nextNumber++}.wal`;
    await disk.rename(path, spare);
    this.#ready.push(spare);
  }

  async close(): Promise<void> {
    this.#closed = true;
    await this.#preparing;
  }

  async #make(): Promise<void> {
    const { disk, directory, segmentBytes, reserveBytes } = this.#options;
    const { freeBytes } = await disk.space(directory);
    if (freeBytes < segmentBytes + reserveBytes) {
      throw new HeadpondError(
        "no-space",
        `${directory}: ${formatBytes(freeBytes)} free, a new WAL segment needs ${formatBytes(segmentBytes)} and a reserve of ${formatBytes(reserveBytes)}: free some space, the journal then resumes automatically`,
      );
    }
    const path = `${directory}/spare-${this.#nextNumber++}.wal`;
    const unfinished = `${path}.new`;
    const file = await disk.open(unfinished, "create");
    try {
      await fillSegment(file, segmentBytes);
      await file.close();
      await disk.rename(unfinished, path);
    } catch (error) {
      await file.close();
      await disk.unlink(unfinished).catch(() => {});
      throw error;
    }
    this.#ready.push(path);
  }
}

/** Makes a new file a segment of zeros, durable. */
export async function fillSegment(file: DiskFile, segmentBytes: number): Promise<void> {
  const zeros = new Uint8Array(Math.min(fillBytes, segmentBytes));
  for (let at = 0; at < segmentBytes; at += zeros.length) {
    await file.write(zeros.subarray(0, Math.min(zeros.length, segmentBytes - at)), at);
    if ((at + zeros.length) % flushBytes === 0) await file.datasync();
  }
  await file.datasync();
}

function refusalOf(error: unknown): HeadpondError {
  if (error instanceof HeadpondError) return error;
  const message = messageOf(error);
  return new HeadpondError(isFullDisk(error) ? "no-space" : "unavailable", `cannot make a WAL segment: ${message}`, {
    cause: error,
  });
}
