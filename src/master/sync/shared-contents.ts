/**
 * Files of different repositories with the same digest share what the caches have. The namespace joins those of one by itself; of others a
 * listing may tell the digest of bytes that its repository never had, and readers of the one would get what only readers of the other may
 * have. So both stores are asked first (`UnderStore.confirm`), once for each file, and only where there is something to share: blocks that the
 * caches have of the other file, and more of them than of the file itself.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, type MountId, parseFileVersionId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { type ShareContents, syncRowsMax } from "../../namespace/command.ts";
import type { KnownContent, Repository } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { SyncedMount } from "./view.ts";

/** Questions under way for one caller. */
const questionsAtOnce = 32;
/** Files whose stores have answered; one that is forgotten is asked for again. */
const answersMax = 100_000;
/** After a store failed, nobody waits for its answers for so long. */
const pauseMs = 30_000;
/** Files of a content that are looked through for one of a certain repository. */
const placesMax = 1000;

export type SharedContentsDependencies = {
  readonly namespace: Pick<Namespace, "contentsLike" | "places" | "repositoryOf">;
  readonly blockMap: Pick<BlockMap, "cachedBytes">;
  readonly proposer: Proposer;
  readonly mountOf: (id: MountId) => SyncedMount | undefined;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  /** How long a store may take for one answer. */
  readonly patienceMs: number;
  readonly slices: TimeSlices;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** The caches have more of the same bytes under another id. */
type Twin = { readonly file: FileDescriptor; readonly other: KnownContent };

export class SharedContents {
  readonly #deps: SharedContentsDependencies;
  /** By mount, key and etag. */
  readonly #answers = new Map<string, boolean>();
  readonly #pausedUntilMs = new Map<MountId, number>();

  constructor(dependencies: SharedContentsDependencies) {
    this.#deps = dependencies;
  }

  /** Before files are loaded or shown. Resolves with whether some of them are cached under another id now. */
  async join(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    const twins: Twin[] = [];
    const look = (file: FileDescriptor): void => {
      const twin = file.digest === undefined ? undefined : this.#twinOf(file);
      if (twin !== undefined) twins.push(twin);
    };
    await this.#deps.slices.forEach(files, look, signal);
    if (twins.length === 0) return false;
    const shared: ShareContents["files"][number][] = [];
    const queue = twins.values();
    const askAll = async (): Promise<void> => {
      for (const twin of queue) {
        signal?.throwIfAborted();
        if (await this.#isVouchedFor(twin, signal))
          shared.push({ path: twin.file.path, id: twin.file.id, as: twin.other.id });
      }
    };
    await Promise.all(Array.from({ length: questionsAtOnce }, askAll));
    return this.#share(shared);
  }

  /** Who cannot be joined now is cached by itself: nobody who wants to read hears of it. */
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
      logger.warn("files with the same bytes could not be joined now", { files: files.length, error });
    }
    return isChanged;
  }

  #twinOf(file: FileDescriptor): Twin | undefined {
    // What is nowhere but on workers goes by its own id, which they are told to keep.
    const isKept = (id: MountId): boolean => isWorkerStorage(this.#deps.mountOf(id));
    if (isKept(file.mountId)) return undefined;
    const known = this.#deps.namespace.contentsLike(file).filter(({ mountId }) => !isKept(mountId));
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
      // The same id may be known of several repositories: of the file's own there is nothing to ask.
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
      namespace.places(other.id, placesMax).find((place) => {
        const repository = namespace.repositoryOf(place);
        return repository !== undefined && isSame(repository, other);
      });
    return (
      (await this.#isConfirmed(own.mountId, () => file, signal)) && this.#isConfirmed(other.mountId, findOther, signal)
    );
  }

  /** A store that fails has not vouched: the file is cached by itself, and asked for again later. */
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
      const known = this.#answers.get(name);
      if (known !== undefined) return known;
      const answer = await this.#ask(store, file);
      this.#answers.set(name, answer);
      if (this.#answers.size > answersMax) this.#answers.delete(this.#answers.keys().next().value as string);
      return answer;
    } catch (error) {
      signal?.throwIfAborted();
      this.#pausedUntilMs.set(mountId, clock.monotonicMs() + pauseMs);
      logger.warn("an under store did not say whether it has what it lists: its files are cached by themselves", {
        mount: mount.path,
        error,
      });
      return false;
    }
  }

  async #ask(store: UnderStore, { path, key, etag }: FileDescriptor): Promise<boolean> {
    const { clock, patienceMs } = this.#deps;
    const late = new AbortController();
    const timer = clock.timer(patienceMs, () => {
      late.abort(new HeadpondError("timeout", `${path}: its store did not answer for ${patienceMs} ms`));
    });
    try {
      const asked = store.confirm?.(key, etag, late.signal) ?? Promise.resolve(true);
      return await untilAborted(asked, late.signal);
    } finally {
      timer.clear();
    }
  }
}

function isSame(a: Repository, b: Repository): boolean {
  return a.mountId === b.mountId && a.directoryId === b.directoryId;
}
