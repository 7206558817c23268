/**
 * Caches files that the leader has given a new id, because they may no longer share a content with another team's
 * (master/sharing/separator.ts). Their blocks come from the former content if that has their SHA-256, and otherwise from
 * their own store. The former content is left as it is, because engines may be reading it.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { sha256Of } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { Mutex } from "../../base/mutex.ts";
import { type SeparatedFile, wrongCopiesMax } from "../../base/worker-messages.ts";
import type { Logger } from "../../io/logger.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { FormerContents } from "../fetch/local-copies.ts";
import type { ContentHashes } from "../verify/content-hashes.ts";

type Dependencies = {
  readonly cache: Pick<BlockCache, "get" | "open">;
  readonly hashOf: ContentHashes["of"];
  readonly fetchAll: (file: CachedFile, signal: AbortSignal) => Promise<void>;
  readonly logger: Logger;
};

const rememberedMax = 200_000;

export class SeparatedFiles implements FormerContents {
  readonly #deps: Dependencies;
  readonly #formerIds = new BoundedMap<FileVersionId, FileVersionId>({ entriesMax: rememberedMax });
  /** One file of a mount at a time, so that a silent store holds up only its own. */
  readonly #queues = new Map<number, Mutex>();
  readonly #closing = new AbortController();
  /** The latest files whose former content had other bytes, for the leader. */
  wrong: readonly FileVersionId[] = [];

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  add(files: readonly SeparatedFile[]): void {
    for (const order of files) {
      const { file, from, isWanted } = order;
      if (from !== undefined) this.#formerIds.set(file.id, from);
      if (!isWanted) continue;
      this.#queues
        .getOrInsertComputed(file.mountId, () => new Mutex())
        .run(() => this.#cache(order))
        .catch((error: unknown) => {
          if (this.#closing.signal.aborted) return;
          this.#deps.logger.warn("could not cache a separated file; its next load will", { path: file.path, error });
        });
    }
  }

  formerOf({ id }: Pick<CachedFile, "id">): CachedFile | undefined {
    const formerId = this.#formerIds.get(id);
    const former = formerId && this.#deps.cache.get(formerId);
    return former?.isFull === true ? former : undefined;
  }

  async isRightFor(file: CachedFile, former: CachedFile): Promise<boolean> {
    const expected = sha256Of(file.descriptor) ?? file.published?.sha256;
    const hash = expected && (await this.#deps.hashOf(former));
    if (hash === expected) return true;
    if (this.#formerIds.delete(file.id) && hash !== undefined) {
      this.wrong = [...this.wrong, file.id].slice(-wrongCopiesMax);
      const facts = { path: file.descriptor.path, expected, computed: hash };
      this.#deps.logger.error("a file has shared the cached bytes of a different one; fetching its own", facts);
    }
    return false;
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the worker is stopping"));
    await Promise.all(Array.from(this.#queues.values(), (queue) => queue.drained()));
  }

  async #cache({ file: descriptor }: SeparatedFile): Promise<void> {
    const { cache, fetchAll } = this.#deps;
    const { signal } = this.#closing;
    const former = this.formerOf(descriptor);
    const fetch = async (): Promise<void> => {
      signal.throwIfAborted();
      const file = await cache.open(descriptor, former?.directory);
      file.protect();
      await fetchAll(file, signal).finally(() => file.unprotect());
    };
    former?.protect();
    try {
      await fetch().finally(() => former?.unprotect());
    } catch (error) {
      // Without space for both, the former content may be evicted for this one.
      if (former === undefined || !isHeadpondError(error, "no-space")) throw error;
      await fetch();
    }
  }
}
