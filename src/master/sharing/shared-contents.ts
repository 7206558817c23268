/**
 * Lets a file share the cached content of an equal one, if the sharing rule allows it. Files of different repositories
 * must also be confirmed by both under stores (`UnderStore.confirm`), because a listing could claim the digest of content
 * that its repository never had. They are asked once per file, and only if more of the other file is cached.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { type FileVersionId, type MountId, parseFileVersionId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { reusedBytesMin } from "../../io/hash/version-manifest.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { type ShareContents, syncRowsMax } from "../../namespace/command.ts";
import type { ContentName } from "../../namespace/content-names.ts";
import type { KnownContent, Repository } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { Proposer } from "../state/proposer.ts";
import type { SharingRule } from "../state/sharing-rule.ts";
import type { SilentStores } from "../state/silent-stores.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { SyncedMount } from "../sync/view.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { ClusterScopes } from "./cluster-scopes.ts";
import type { ContentProofs } from "./content-proofs.ts";
import type { Separator } from "./separator.ts";

/** Concurrent requests per caller. */
const requestsAtOnce = 32;
/** Cached confirmations. An evicted one is requested again. */
const confirmationsMax = 100_000;
/** Other repositories that are searched for a twin. Every customer may have a copy of a common tokenizer. */
const repositoriesMax = 32;
/** Paths of one content that are searched for a given repository. */
const pathsMax = 1000;
/** While all names of each content have the same writers, a few of them speak for it. */
const namesAskedMax = 16;

export type SharedContentsDependencies = {
  readonly namespace: Pick<Namespace, "someContentsLike" | "places" | "repositoryOf" | "namesOf">;
  readonly sharing: SharingRule;
  readonly scopes: Pick<ClusterScopes, "mayJoin">;
  readonly proofs: Pick<ContentProofs, "isVerifiedFor">;
  readonly separator: Pick<Separator, "check" | "isComplete">;
  readonly blockMap: Pick<BlockMap, "cachedBytes">;
  /** Finds twins without a common digest. */
  readonly unchanged: { twinsOf(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<Twin[]> };
  readonly proposer: Proposer;
  readonly mountOf: (id: MountId) => SyncedMount | undefined;
  readonly storeOf: (mount: SyncedMount) => Promise<UnderStore>;
  readonly silence: Pick<SilentStores, "isSilent" | "pause" | "isPaused">;
  /** Per request to an under store. */
  readonly timeoutMs: number;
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

  constructor(dependencies: SharedContentsDependencies) {
    this.#deps = dependencies;
  }

  /** Call before files are handed out. Returns whether any of them may now have another id. */
  separate(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    return this.#deps.separator.check(files, signal);
  }

  /** Call before files are loaded or listed. Returns whether any of them may now have another id. */
  join(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    return this.#deps.sharing.merging(this.#join(files, signal));
  }

  async #join(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    const { scopes, proofs, unchanged, slices, sharing } = this.#deps;
    const { tag } = sharing;
    const shared: (readonly [FileDescriptor, ShareContents["files"][number]])[] = [];
    const rest: FileDescriptor[] = [];
    const confirmAll = (all: readonly Twin[]): Promise<void> =>
      forEachConcurrently(all, requestsAtOnce, async (twin) => {
        signal?.throwIfAborted();
        const found = await twin.confirm();
        if (found === undefined) rest.push(twin.file);
        else shared.push([twin.file, { path: twin.file.path, id: twin.file.id, ...found }]);
      });
    const twins: Twin[] = [];
    const findTwin = (file: FileDescriptor): void => {
      const other = file.digest === undefined ? undefined : this.#twinOf(file);
      if (other === undefined) return void rest.push(file);
      const mayJoin = async (): Promise<boolean> =>
        (await scopes.mayJoin(file, other.names)) &&
        (await this.#isVouchedFor(file, other, signal)) &&
        proofs.isVerifiedFor({ ...file, ...parseFileVersionId(other.id) }, other.names);
      twins.push({ file, confirm: async () => ((await mayJoin()) ? { as: other.id } : undefined) });
    };
    await slices.forEach(files, findTwin, signal);
    await confirmAll(twins);
    await confirmAll(await unchanged.twinsOf(rest, signal));
    const allowed = shared.filter(([file, { as }]) => sharing.tag === tag || sharing.mayJoin(file, this.#namesOf(as)));
    return this.#share(allowed.map(([, merge]) => merge));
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

  /** The equal content in the file's scope of which most is cached, if that is more than of its own. */
  #twinOf(file: FileDescriptor): (KnownContent & { readonly names: readonly ContentName[] }) | undefined {
    const { namespace, sharing, blockMap } = this.#deps;
    const heldBytes = (id: FileVersionId): number => {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      return blockMap.cachedBytes(inodeId, contentVersion, file.sizeBytes, file.blockSizeBytes);
    };
    const ownBytes = heldBytes(file.id);
    if (ownBytes === file.sizeBytes || sharing.keepsOwnIds(file)) return undefined;
    const alike = namespace.someContentsLike(file, repositoriesMax);
    // A merge reads the rows of all repositories, which a small file is not worth.
    if (alike.length >= repositoriesMax && file.sizeBytes < reusedBytesMin) return undefined;
    const better = alike.filter(({ id }) => heldBytes(id) > ownBytes);
    const own = better.length > 1 ? namespace.repositoryOf(file) : undefined;
    // Among equals, the file's own repository needs no confirmation, and is likelier to be cached on the same workers.
    const rank = (other: KnownContent): number => (own !== undefined && isSame(own, other) ? 0 : 1);
    for (const other of better.sort((a, b) => heldBytes(b.id) - heldBytes(a.id) || rank(a) - rank(b))) {
      const names = this.#namesOf(other.id);
      if (sharing.mayJoin(file, names)) return { ...other, names };
    }
    return undefined;
  }

  #namesOf(id: FileVersionId): ContentName[] {
    const { namespace, separator } = this.#deps;
    const names: ContentName[] = [];
    for (const name of namespace.namesOf(id)) if (names.push(name) === namesAskedMax && separator.isComplete) break;
    return names;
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
    const { mountOf, storeOf, silence, logger } = this.#deps;
    const mount = mountOf(mountId);
    if (mount === undefined || silence.isPaused(mountId, "confirmation")) return false;
    try {
      const store = await storeOf(mount);
      if (store.confirm === undefined) return true;
      const file = find();
      if (file === undefined) return false;
      const name = JSON.stringify([mountId, file.key, file.etag]);
      const known = this.#confirmations.get(name);
      if (known !== undefined) return known;
      if (silence.isSilent(mountId)) return false;
      const isConfirmed = await this.#ask(store, file);
      this.#confirmations.set(name, isConfirmed);
      return isConfirmed;
    } catch (error) {
      signal?.throwIfAborted();
      silence.pause(mountId, "confirmation");
      logger.warn("under store did not confirm its listing; its files are cached without deduplication", {
        mount: mount.path,
        error,
      });
      return false;
    }
  }

  async #ask(store: UnderStore, { path, key, etag }: FileDescriptor): Promise<boolean> {
    const { clock, timeoutMs } = this.#deps;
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
