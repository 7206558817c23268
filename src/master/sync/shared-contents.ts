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
  /** Finds twins without a common digest. */
  readonly unchanged: { twinsOf(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<Twin[]> };
  readonly proposer: Proposer;
  readonly mountOf: (id: MountId) => SyncedMount | undefined;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  /** Per request to an under store. */
  readonly digestTimeoutMs: number;
  readonly slices: TimeSlices;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** A file whose content may be more fully cached under another id. `confirm` asks the stores. */
export type Twin = {
  readonly file: FileDescriptor;
  confirm(): Promise<Pick<ShareContents["files"][number], "as" | "sameAs"> | undefined>;
};

export class SharedContents {
  /** Files that have got the id of a cached content since this master started. */
  sharedCount = 0;
  readonly #deps: SharedContentsDependencies;
  /** By mount, key and etag. */
  readonly #confirmations = new BoundedMap<string, boolean>({ entriesMax: confirmationsMax });
  readonly #pausedUntilMs = new Map<MountId, number>();

  constructor(dependencies: SharedContentsDependencies) {
    this.#deps = dependencies;
  }

  /** Call before files are loaded or listed. Returns whether any of them may now have another id. */
  async join(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    const twins: Twin[] = [];
    const rest: FileDescriptor[] = [];
    const findTwin = (file: FileDescriptor): void => {
      const other = file.digest === undefined ? undefined : this.#twinOf(file);
      if (other === undefined) return void rest.push(file);
      twins.push({
        file,
        confirm: async () => ((await this.#isVouchedFor(file, other, signal)) ? { as: other.id } : undefined),
      });
    };
    await this.#deps.slices.forEach(files, findTwin, signal);
    for (const twin of await this.#deps.unchanged.twinsOf(rest, signal)) twins.push(twin);
    if (twins.length === 0) return false;
    const shared: ShareContents["files"][number][] = [];
    await forEachConcurrently(twins, requestsAtOnce, async (twin) => {
      signal?.throwIfAborted();
      const found = await twin.confirm();
      if (found !== undefined) shared.push({ path: twin.file.path, id: twin.file.id, ...found });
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
        this.sharedCount += done.shared;
        // A concurrent caller may have shared them first.
        isChanged = true;
      }
    } catch (error) {
      if (!isHeadpondError(error)) throw error;
      logger.warn("could not deduplicate files with identical content", { files: files.length, error });
    }
    return isChanged;
  }

  #twinOf(file: FileDescriptor): KnownContent | undefined {
    const { mountOf } = this.#deps;
    if (keepsOwnIds(mountOf(file.mountId))) return undefined;
    const known = this.#deps.namespace.contentsLike(file).filter(({ mountId }) => !keepsOwnIds(mountOf(mountId)));
    if (known.every(({ id }) => id === file.id)) return undefined;
    const heldBytes = (id: FileVersionId): number => {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      return this.#deps.blockMap.cachedBytes(inodeId, contentVersion, file.sizeBytes, file.blockSizeBytes);
    };
    const { namespace } = this.#deps;
    const own = namespace.repositoryOf(file);
    let best: KnownContent | undefined;
    let bestBytes = heldBytes(file.id);
    // Among equals, the file's own repository needs no confirmation, and is likelier to be cached on the same workers.
    const rank = (other: KnownContent): number => (own !== undefined && isSame(own, other) ? 0 : 1);
    for (const other of known.sort((a, b) => rank(a) - rank(b))) {
      const bytes = other.id === file.id || bestBytes === file.sizeBytes ? 0 : heldBytes(other.id);
      if (bytes <= bestBytes) continue;
      best = other;
      bestBytes = bytes;
    }
    return best;
  }

  async #isVouchedFor(file: FileDescriptor, other: KnownContent, signal: AbortSignal | undefined): Promise<boolean> {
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

/** Workers pin a `workers://` file by its id, and find the option `verify=before-read` by the mount of an id. */
export function keepsOwnIds(mount: SyncedMount | undefined): boolean {
  return isWorkerStorage(mount) || verifiesBeforeRead(mount?.options ?? {});
}

function isSame(a: Repository, b: Repository): boolean {
  return a.mountId === b.mountId && a.directoryId === b.directoryId;
}
