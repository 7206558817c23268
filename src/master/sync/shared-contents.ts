/**
 * Deduplicates cached files with equal digests across repositories; the namespace already does so within one. A listing
 * could claim the digest of content that its repository never had, and so expose another repository's data. Both under
 * stores must therefore confirm the file first (`UnderStore.confirm`). They are asked once per file, and only if more
 * of the other file is cached than of this one.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { type FileVersionId, type MountId, parseFileVersionId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { type ShareContents, syncRowsMax } from "../../namespace/command.ts";
import type { KnownContent, Repository } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import { verifiesBeforeRead } from "../state/mount-options.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { SyncedMount } from "./view.ts";

/** Concurrent requests per caller. */
const requestsAtOnce = 32;
/** Cached confirmations. An evicted one is requested again. */
const confirmationsMax = 100_000;
/** An under store is skipped for this long after a failure. */
const pauseMs = 30_000;
/** Paths of one content that are searched for a given repository. */
const pathsMax = 1000;

export type SharedContentsDependencies = {
  readonly namespace: Pick<Namespace, "contentsLike" | "places" | "repositoryOf">;
  readonly blockMap: Pick<BlockMap, "cachedBytes">;
  readonly proposer: Proposer;
  readonly mountOf: (id: MountId) => SyncedMount | undefined;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  /** Per request to an under store. */
  readonly digestTimeoutMs: number;
  readonly slices: TimeSlices;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** A file whose content is more fully cached under another id. */
type Twin = { readonly file: FileDescriptor; readonly other: KnownContent };

export class SharedContents {
  readonly #deps: SharedContentsDependencies;
  /** By mount, key and etag. */
  readonly #confirmations = new BoundedMap<string, boolean>({ entriesMax: confirmationsMax });
  readonly #pausedUntilMs = new Map<MountId, number>();

  constructor(dependencies: SharedContentsDependencies) {
    this.#deps = dependencies;
  }

  /** Call before files are loaded or listed. Returns whether any of them now has another id. */
  async join(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    const twins: Twin[] = [];
    const findTwin = (file: FileDescriptor): void => {
      const twin = file.digest === undefined ? undefined : this.#twinOf(file);
      if (twin !== undefined) twins.push(twin);
    };
    await this.#deps.slices.forEach(files, findTwin, signal);
    if (twins.length === 0) return false;
    const shared: ShareContents["files"][number][] = [];
    await forEachConcurrently(twins, requestsAtOnce, async (twin) => {
      signal?.throwIfAborted();
      if (await this.#isVouchedFor(twin, signal))
        shared.push({ path: twin.file.path, id: twin.file.id, as: twin.other.id });
    });
    return this.#share(shared);
  }

  /** A file that cannot be deduplicated now is cached separately. Readers see no error. */
  async #share(files: ShareContents["files"]): Promise<boolean> {
    const { proposer, logger } = this.#deps;
    let isChanged = false;
    try {
      for (let at = 0; at < files.length; at += syncRowsMax) {
        const part = files.slice(at, at + syncRowsMax);
        const done = await proposer.propose({ kind: "share-contents", files: part, timeMs: proposer.nowMs() });
        isChanged ||= done.shared > 0;
      }
    } catch (error) {
      if (!isHeadpondError(error)) throw error;
      logger.warn("could not deduplicate files with identical content", { files: files.length, error });
    }
    return isChanged;
  }

  #twinOf(file: FileDescriptor): Twin | undefined {
    // A `workers://` file keeps its own id, because workers pin it by that id.
    // So does a file of a mount with `verify=before-read`, because workers find that option by the id's mount.
    const keepsOwnIds = (id: MountId): boolean => {
      const mount = this.#deps.mountOf(id);
      return isWorkerStorage(mount) || verifiesBeforeRead(mount?.options ?? {});
    };
    if (keepsOwnIds(file.mountId)) return undefined;
    const known = this.#deps.namespace.contentsLike(file).filter(({ mountId }) => !keepsOwnIds(mountId));
    if (known.every(({ id }) => id === file.id)) return undefined;
    const heldBytes = (id: FileVersionId): number => {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      return this.#deps.blockMap.cachedBytes(inodeId, contentVersion, file.sizeBytes, file.blockSizeBytes);
    };
    const { namespace } = this.#deps;
    const own = namespace.repositoryOf(file);
    let best: KnownContent | undefined;
    let bestBytes = heldBytes(file.id);
    for (const other of known) {
      const bytes = other.id === file.id || bestBytes === file.sizeBytes ? 0 : heldBytes(other.id);
      // Several repositories may have the same id. Prefer the file's own, which needs no confirmation.
      const isNearer = best?.id === other.id && own !== undefined && isSame(own, other);
      if (bytes <= bestBytes && !isNearer) continue;
      best = other;
      bestBytes = bytes;
    }
    return best === undefined ? undefined : { file, other: best };
  }

  async #isVouchedFor({ file, other }: Twin, signal: AbortSignal | undefined): Promise<boolean> {
    const { namespace } = this.#deps;
    const own = namespace.repositoryOf(file);
    if (own === undefined) return false;
    if (isSame(own, other)) return true;
    const findOther = (): FileDescriptor | undefined =>
      namespace.places(other.id, pathsMax).find((place) => {
        const repository = namespace.repositoryOf(place);
        return repository !== undefined && isSame(repository, other);
      });
    return (
      (await this.#isConfirmed(own.mountId, () => file, signal)) && this.#isConfirmed(other.mountId, findOther, signal)
    );
  }

  /** False if the under store fails: the file is cached separately and checked again later. */
  async #isConfirmed(
    mountId: MountId,
    find: () => FileDescriptor | undefined,
    signal: AbortSignal | undefined,
  ): Promise<boolean> {
    const { mountOf, storeOf, clock, logger } = this.#deps;
    const mount = mountOf(mountId);
    if (mount === undefined || (this.#pausedUntilMs.get(mountId) ?? 0) > clock.monotonicMs()) return false;
    try {
      const store = await storeOf(mount);
      if (store.confirm === undefined) return true;
      const file = find();
      if (file === undefined) return false;
      const name = JSON.stringify([mountId, file.key, file.etag]);
      const known = this.#confirmations.get(name);
      if (known !== undefined) return known;
      const isConfirmed = await this.#ask(store, file);
      this.#confirmations.set(name, isConfirmed);
      return isConfirmed;
    } catch (error) {
      signal?.throwIfAborted();
      this.#pausedUntilMs.set(mountId, clock.monotonicMs() + pauseMs);
      logger.warn("under store did not confirm its listing; its files are cached without deduplication", {
        mount: mount.path,
        error,
      });
      return false;
    }
  }

  async #ask(store: UnderStore, { path, key, etag }: FileDescriptor): Promise<boolean> {
    const { clock, digestTimeoutMs: timeoutMs } = this.#deps;
    using deadline = timeoutSignal(clock, timeoutMs, {
      message: `${path}: the under store did not respond within ${timeoutMs} ms`,
    });
    const asked = store.confirm?.(key, etag, deadline.signal) ?? Promise.resolve(true);
    return await untilAborted(asked, deadline.signal);
  }
}

function isSame(a: Repository, b: Repository): boolean {
  return a.mountId === b.mountId && a.directoryId === b.directoryId;
}
