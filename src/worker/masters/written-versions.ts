/**
 * What is written through this worker stays in its cache, so that the under store need not send it back. The masters know that it is here
 * before the writer has its answer: whoever then reads the new file finds it. Nobody is served a byte of it before the masters say that
 * it is complete, with the content that was written. The writer tells them right after it has heard of us, so they are asked soon, and then
 * less and less often; a writer that has died never does. The same holds for what is written through another worker and copied to this one
 * meanwhile (`worker/writes/offered-copies.ts`).
 */

import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { WrittenContent, WrittenFile } from "../cache/written-file.ts";

export type WrittenVersionsLimits = {
  /** Before the first question. */
  readonly askAfterMs: number;
  /** Between two of them, at most. */
  readonly askEveryMs: number;
  /** Whoever was to complete the file has had time to come back by then. */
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
  /** Of a master: throws `not-found` while the version is not complete. */
  readonly describe: (id: FileVersionId) => Promise<FileDescriptor>;
  /** Resolves when the masters have heard that it is here, or cannot be waited for. */
  readonly tell: (id: FileVersionId) => Promise<void>;
  /** To the workers that are to hold it, too. */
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

  /** Undefined: it will not be kept. `end` or `fail` must follow. */
  async begin(id: FileVersionId, path: string, sizeBytes: number): Promise<WrittenFile | undefined> {
    const { cache, offer } = this.#deps;
    const file = await cache.staging.receive(id, path, sizeBytes);
    if (file !== undefined) this.#offered.set(file, offer(file, path));
    return file;
  }

  /** Its under store has the whole. */
  async end(file: WrittenFile, content: WrittenContent): Promise<void> {
    file.confirm(content);
    if (!(await file.end())) return this.fail(file);
    // Others hear of it before its writer does, and so before any reader.
    await this.#offered.get(file)?.confirm(content);
    this.#offered.delete(file);
    await this.#keep(file);
  }

  /** What came of it is kept as soon as the masters say that it is complete. It was confirmed before. */
  async keep(file: WrittenFile): Promise<void> {
    if (!(await file.end())) return this.fail(file);
    await this.#keep(file);
  }

  /** Its under store does not have it, or not by this write. */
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
    if (file.isWhole) await this.#deps.tell(file.id);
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
      logger.warn("what was written is not kept", { id, error: toHeadpondError(error).message });
    }
  }

  /** Undefined: it was not completed in time, or this worker stops. */
  async #completed(id: FileVersionId): Promise<FileDescriptor | undefined> {
    const { describe, clock, limits } = this.#deps;
    const { signal } = this.#closing;
    const endMs = clock.monotonicMs() + limits.giveUpAfterMs;
    for (
      let waitMs = limits.askAfterMs;
      clock.monotonicMs() < endMs;
      waitMs = Math.min(2 * waitMs, limits.askEveryMs)
    ) {
      await clock.sleep(waitMs, signal).catch(() => {});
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
