/**
 * Caches what is written through this worker, or copied to it during a write (`writes/offered-copies.ts`), so that the
 * under store need not send it back. The masters learn of the copy before the writer gets its response, so the first
 * reader finds it. No byte is served until the masters confirm that the file is complete with this content. They are
 * polled with backoff: a writer completes its file right after the response, unless it has died.
 */

import { exponentialMs } from "../../base/backoff.ts";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { BodyFile } from "../../io/disk/body-file.ts";
import { BlockChecksums } from "../../io/hash/block-checksums.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { WrittenContent, WrittenFile } from "../cache/written-file.ts";

export type WrittenVersionsLimits = {
  /** Delay before the first poll. */
  readonly askAfterMs: number;
  /** Longest interval between polls. */
  readonly askEveryMs: number;
  /** Long enough for an interrupted writer to return and complete the file. */
  readonly giveUpAfterMs: number;
};

export const writtenVersionsLimits: WrittenVersionsLimits = {
  askAfterMs: 5,
  askEveryMs: 1000,
  giveUpAfterMs: 60_000,
};

/** The best-effort replication of a write (`ChainReplication`). */
type Replication = { confirm(content: WrittenContent): Promise<void>; cancel(): void };

export type WrittenVersionsDependencies = {
  readonly cache: Pick<BlockCache, "staging">;
  /** Asks a master. Throws `not-found` while the version is incomplete. */
  readonly describe: (id: FileVersionId) => Promise<FileDescriptor>;
  /** Resolves when the masters know of the copy, or cannot be waited for. */
  readonly report: (id: FileVersionId) => Promise<void>;
  /** Offers the file to the other workers that should cache it. */
  readonly offer: (file: WrittenFile, path: string) => Replication;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: WrittenVersionsLimits;
};

export class WrittenVersions {
  readonly #deps: WrittenVersionsDependencies;
  readonly #offered = new Map<WrittenFile, Replication>();
  readonly #asking = new Set<Promise<void>>();
  readonly #closing = new AbortController();

  constructor(dependencies: WrittenVersionsDependencies) {
    this.#deps = dependencies;
  }

  /** Undefined if it will not be cached. `end` or `fail` must follow. */
  async begin(
    id: FileVersionId,
    path: string,
    sizeBytes: number,
    bodyFile?: BodyFile,
  ): Promise<WrittenFile | undefined> {
    const { cache, offer } = this.#deps;
    const file = await cache.staging.receive(id, path, sizeBytes, "here", bodyFile);
    if (file !== undefined) this.#offered.set(file, offer(file, path));
    return file;
  }

  /** For `beginUploaded`. */
  newChecksums(): BlockChecksums {
    return new BlockChecksums(this.#deps.cache.staging.blockSizeBytes);
  }

  /** Like `begin`, with all bytes added, for a file that was uploaded while it grew. Never rejects. */
  async beginUploaded(
    id: FileVersionId,
    path: string,
    bodyFile: BodyFile,
    checksums: BlockChecksums,
  ): Promise<WrittenFile | undefined> {
    const file = await this.begin(id, path, checksums.sizeBytes, bodyFile);
    if (file === undefined || (await file.linkWhole(checksums.bytes()))) return file;
    try {
      for await (const piece of bodyFile.pieces()) {
        if (file.isOver) break;
        await file.add(piece);
      }
    } catch (error) {
      // `end` drops an incomplete file.
      this.#deps.logger.info("a written file is not cached", { id, path, error });
    }
    return file;
  }

  /** The under store has the whole file. */
  async end(file: WrittenFile, content: WrittenContent): Promise<void> {
    file.confirm(content);
    if (!(await file.end())) return this.fail(file);
    // Confirm to the other workers before the writer, and so before any reader.
    await this.#offered.get(file)?.confirm(content);
    this.#offered.delete(file);
    await this.#keep(file);
  }

  /** Caches a confirmed file as soon as the masters say that it is complete. */
  async keep(file: WrittenFile): Promise<void> {
    if (!(await file.end())) return this.fail(file);
    await this.#keep(file);
  }

  /** This write did not reach the under store. */
  fail(file: WrittenFile): Promise<void> {
    this.#offered.get(file)?.cancel();
    this.#offered.delete(file);
    return this.#deps.cache.staging.discard(file);
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the worker is stopping"));
    await Promise.all(this.#asking);
  }

  async #keep(file: WrittenFile): Promise<void> {
    if (file.isWhole) await this.#deps.report(file.id);
    const asked = this.#settle(file).finally(() => this.#asking.delete(asked));
    this.#asking.add(asked);
  }

  /** Never rejects. */
  async #settle(file: WrittenFile): Promise<void> {
    const { cache, logger } = this.#deps;
    const { id } = file;
    try {
      const descriptor = await this.#completed(id);
      if (descriptor === undefined) return await cache.staging.discard(file);
      await cache.staging.adopt(descriptor);
    } catch (error) {
      logger.warn("a written file could not be cached", { id, error: toHeadpondError(error).message });
    }
  }

  /** Undefined if the file was not completed in time, or the worker is stopping. */
  async #completed(id: FileVersionId): Promise<FileDescriptor | undefined> {
    const { describe, clock, limits } = this.#deps;
    const { signal } = this.#closing;
    const endMs = clock.monotonicMs() + limits.giveUpAfterMs;
    for (let attempt = 0; clock.monotonicMs() < endMs; attempt++) {
      await clock.sleep(exponentialMs(attempt, limits.askAfterMs, limits.askEveryMs), signal).catch(() => {});
      if (signal.aborted) return undefined;
      try {
        return await describe(id);
      } catch (error) {
        if (!isHeadpondError(error, "not-found") && !toHeadpondError(error).retryable) throw error;
      }
    }
    return undefined;
  }
}
