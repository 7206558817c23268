/**
 * Fetches file digests from under stores that return them per object but not in listings (S3). Each file is queried
 * once, before it is loaded or listed: verification needs the digest from the start, and the name that Hub clients give
 * the content must not change.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { SyncedMount } from "./view.ts";

/** Concurrent requests per caller. */
const requestsAtOnce = 32;
/** Files per call and mount. The rest are verified only block by block. */
const requestsMax = 10_000;
/** File versions remembered as queried. An evicted one is queried again. */
const askedMax = 200_000;
/** An under store is skipped for this long after a failure. */
const pauseMs = 30_000;

export type ListedDigestsDependencies = {
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  /** Looks up one name in its under store and applies the result, including the digest. */
  readonly lookUp: (path: Path, mount: SyncedMount) => Promise<void>;
  /** Per request. */
  readonly timeoutMs: number;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class ListedDigests {
  readonly #deps: ListedDigestsDependencies;
  readonly #asked = new BoundedMap<FileVersionId, true>({ entriesMax: askedMax });
  readonly #pausedUntilMs = new Map<MountId, number>();

  constructor(dependencies: ListedDigestsDependencies) {
    this.#deps = dependencies;
  }

  /** Returns whether the namespace may have new digests. Under store failures are only logged: digests are optional. */
  async ask(
    files: readonly FileDescriptor[],
    mountOf: (id: MountId) => SyncedMount | undefined,
    signal: AbortSignal | undefined,
  ): Promise<boolean> {
    const open = files.filter(
      ({ id, digest, sizeBytes }) => digest === undefined && sizeBytes > 0 && !this.#asked.has(id),
    );
    const { clock, logger } = this.#deps;
    let hasAsked = false;
    for (const [mountId, ofMount] of Map.groupBy(open, (file) => file.mountId)) {
      const mount = mountOf(mountId);
      if (mount === undefined || (this.#pausedUntilMs.get(mountId) ?? 0) > clock.monotonicMs()) continue;
      try {
        const { digestsByHead, digestsByHeadBytesMin = 0 } = (await this.#deps.storeOf(mount)).traits;
        const asked = ofMount.filter(({ sizeBytes }) => sizeBytes >= digestsByHeadBytesMin);
        if (!digestsByHead || asked.length === 0) continue;
        hasAsked = true;
        const queue = asked.slice(0, requestsMax).values();
        await Promise.all(Array.from({ length: requestsAtOnce }, () => this.#askAll(queue, mount, signal)));
      } catch (error) {
        signal?.throwIfAborted();
        this.#pausedUntilMs.set(mountId, clock.monotonicMs() + pauseMs);
        logger.warn("could not fetch digests from the under store", { mount: mount.path, error });
      }
    }
    return hasAsked;
  }

  async #askAll(queue: Iterable<FileDescriptor>, mount: SyncedMount, signal: AbortSignal | undefined): Promise<void> {
    for (const { id, path } of queue) {
      signal?.throwIfAborted();
      await this.#lookUp(path, mount);
      this.#asked.set(id, true);
    }
  }
  async #lookUp(path: Path, mount: SyncedMount): Promise<void> {
    const { clock, lookUp, timeoutMs } = this.#deps;
    const late = new AbortController();
    const timer = clock.timer(timeoutMs, () => {
      late.abort(new HeadpondError("timeout", `${path}: the under store did not respond within ${timeoutMs} ms`));
    });
    try {
      await untilAborted(lookUp(path, mount), late.signal);
    } finally {
      timer.clear();
    }
  }
}
