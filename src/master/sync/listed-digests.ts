/**
 * Fetches the digests that listings omit, as those of S3 do, and those of Google for customer-managed keys. Each
 * file is queried once, before it is opened, loaded or shown in a revision, and does not proceed without an answer.
 *
 * A fully cached file was queried before it was fetched, though perhaps by another leader. It is queried again, but
 * stays readable while its under store is down.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Logger } from "../../io/logger.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { SilentStores } from "../state/silent-stores.ts";
import type { SyncedMount } from "./view.ts";

/** Concurrent requests per caller. */
const requestsAtOnce = 32;
/** Objects whose answer is remembered. An evicted one is queried again. */
const answersMax = 200_000;

export type ListedDigestsDependencies = {
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  /** Looks up one name in its under store and applies the result, including the digest. */
  readonly lookUp: (path: Path, mount: SyncedMount) => Promise<void>;
  /** How long a request waits for the digests of cached files. */
  readonly timeoutMs: number;
  readonly silence: Pick<SilentStores, "wait" | "pause" | "isPaused">;
  readonly logger: Logger;
};

export type DigestQuery = {
  readonly mountOf: (id: MountId) => SyncedMount | undefined;
  readonly isCached: (file: FileDescriptor) => boolean;
  readonly signal: AbortSignal | undefined;
};

type StoredObject = Pick<FileDescriptor, "key" | "etag">;

export class ListedDigests {
  readonly #deps: ListedDigestsDependencies;
  /** Whether the under store has a digest, by `nameOf`. */
  readonly #answers = new BoundedMap<string, boolean>({ entriesMax: answersMax });
  /** Mounts whose listings have all of their digests. */
  readonly #complete = new WeakSet<SyncedMount>();

  constructor(dependencies: ListedDigestsDependencies) {
    this.#deps = dependencies;
  }

  /** Records the answer to any lookup of an object. */
  noteAnswer(mountId: MountId, object: StoredObject, hasDigest: boolean): void {
    this.#answers.set(nameOf(mountId, object), hasDigest);
  }

  /** Whether the file lacks a digest that its under store may have. */
  isOpen(file: FileDescriptor, mount: SyncedMount | undefined): boolean {
    if (file.digest !== undefined || file.sizeBytes === 0 || mount === undefined) return false;
    return !this.#complete.has(mount) && this.#answers.get(nameOf(file.mountId, file)) !== false;
  }

  /** Whether the under store has a digest that the namespace could not take, because the file was being changed. */
  isMissed(file: FileDescriptor): boolean {
    return file.digest === undefined && this.#answers.get(nameOf(file.mountId, file)) === true;
  }

  /** Returns whether the namespace may have new digests. Throws if the under store fails for a file that is not cached. */
  async ask(files: readonly FileDescriptor[], { mountOf, isCached, signal }: DigestQuery): Promise<boolean> {
    const open = files.filter((file) => this.isOpen(file, mountOf(file.mountId)));
    let hasAsked = false;
    for (const [mountId, ofMount] of Map.groupBy(open, (file) => file.mountId)) {
      const mount = mountOf(mountId);
      if (mount === undefined) continue;
      const { cached = [], cold = [] } = Object.groupBy(ofMount, (file) => (isCached(file) ? "cached" : "cold"));
      if (cold.length > 0) await this.#askAll(cold, mount, signal);
      if (cached.length > 0) await this.#askBriefly(cached, mount, signal);
      hasAsked ||= !this.#complete.has(mount);
    }
    return hasAsked;
  }

  async #askAll(files: readonly FileDescriptor[], mount: SyncedMount, signal: AbortSignal | undefined): Promise<void> {
    const store = await untilAborted(this.#deps.storeOf(mount), signal);
    if (store.traits.listsAllMetadata === true) return void this.#complete.add(mount);
    await forEachConcurrently(files.toReversed(), requestsAtOnce, async (file) => {
      signal?.throwIfAborted();
      await untilAborted(this.#askOne(file, mount), signal);
    });
  }

  async #askOne(file: FileDescriptor, mount: SyncedMount): Promise<void> {
    try {
      await this.#deps.lookUp(file.path, mount);
    } catch (thrown) {
      const { code, message, retryable, details } = toHeadpondError(thrown);
      const options = { cause: thrown, retryable, details };
      throw new HeadpondError(code, `${message}; the file is not read without its digest`, options);
    }
    // The object was replaced or removed, so nothing can be fetched under this descriptor.
    if (!this.#answers.has(nameOf(file.mountId, file))) this.noteAnswer(file.mountId, file, false);
  }

  /** Only logs a failure of the under store. */
  async #askBriefly(files: readonly FileDescriptor[], mount: SyncedMount, signal: AbortSignal | undefined) {
    const { logger, timeoutMs, silence } = this.#deps;
    if (silence.isPaused(mount.id, "digests")) return;
    const late = new AbortController();
    try {
      const asking = this.#askAll(files, mount, late.signal);
      if (!(await untilAborted(silence.wait(mount.id, files[0]?.path ?? mount.path, asking, timeoutMs), signal)))
        throw new HeadpondError("timeout", "the under store has not responded yet");
    } catch (error) {
      signal?.throwIfAborted();
      silence.pause(mount.id, "digests");
      logger.warn("could not query the digests of cached files again", { mount: mount.path, error });
    } finally {
      late.abort();
    }
  }
}

/** Whether listings of this kind of store may omit digests. For a standby, which does not open under stores. */
export function omitsDigests({ uri }: Pick<SyncedMount, "uri">): boolean {
  return /^(s3|gs|az|headpond):/.test(uri);
}

function nameOf(mountId: MountId, { key, etag }: StoredObject): string {
  return `${mountId}\0${etag}\0${key}`;
}
