/**
 * The open under store of each mount. A store is opened on first use, reopened when the mount's URI or options change,
 * and closed on unmount. `check` validates a new mount, so a missing bucket fails the mount and not the first read.
 */

import { type BlobPart, type StoredBlob } from "../../base/blobs.ts";
import { type ClusterLink, isChainError } from "../../base/cluster-chain.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { isInProgress } from "../../base/in-progress.ts";
import { orUndefined } from "../../base/lenient.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { showsTags } from "../../base/repository-mounts.ts";
import { answerWithinMs, describeStore, silentStore } from "../../base/silent-store.ts";
import type { FollowedLink } from "../../base/symlinks.ts";
import { formatCount } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { type ArchiveIndexes, type ReadOptions, type UnderStore } from "../../under-store/under-store.ts";
import { VerifiedCopies } from "../../under-store/verified-copies.ts";
import { storeOptions } from "./mount-options.ts";
import type { MountSecrets } from "./mount-secrets.ts";
import { SilentStores } from "./silent-stores.ts";

/** The options include secrets. */
export type StoreSource = { readonly uri: string; readonly options: Readonly<Record<string, string>> };

export type OpenUnderStore = (uri: string, options: Readonly<Record<string, string>>) => Promise<UnderStore>;

/** A mount, whose secrets may be encrypted. */
export type MountedSource = StoreSource & { readonly id: MountId; readonly path: Path };

export type MountedFacts = Pick<MountRow, "repositoryDepth" | "root"> & {
  readonly warning?: string;
  /** Its root can be listed only when its archives are indexed. */
  readonly needsIndex?: boolean;
};

/** Timeout for checking a new mount's store. */
const checkTimeoutMs = 20_000;
/** Directories of a new local mount that are checked for skipped names. */
const sampledDirectoriesMax = 16;
/** Names that are checked in each of those directories. */
const sampledNamesMax = 100;

type Opened = { readonly fingerprint: string; readonly store: Promise<UnderStore>; ready?: UnderStore };

type RangeListener = (mount: MountedSource, file: Path, bytes: number) => void;

type UnderStoresDependencies = {
  readonly open: OpenUnderStore;
  readonly secrets: Pick<MountSecrets, "open">;
  /** Options that a mount gets unless it sets them. */
  readonly defaultsOf?: (mount: MountedSource) => StoreSource["options"];
  readonly allowsLink: (mountId: MountId, link: FollowedLink) => Promise<boolean>;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class UnderStores {
  readonly copies = new VerifiedCopies();
  readonly silence: SilentStores;
  readonly #deps: UnderStoresDependencies;
  readonly #opened = new Map<MountId, Opened>();
  #onRangeRead: RangeListener = () => {};
  #indexesOf: ((id: MountId) => ArchiveIndexes) | undefined;
  #closed = false;

  constructor(dependencies: UnderStoresDependencies) {
    this.#deps = dependencies;
    this.silence = new SilentStores(dependencies);
  }

  /** The store of a mount. If opening fails, it throws, and the next call tries again. */
  async of(mount: MountedSource): Promise<UnderStore> {
    if (this.#closed) throw new HeadpondError("unavailable", "this master is closing");
    const options = this.#optionsOf(mount);
    const fingerprint = fingerprintOf({ uri: mount.uri, options });
    const known = this.#opened.get(mount.id);
    if (known?.fingerprint === fingerprint) return known.store;
    if (known !== undefined) this.#closeStore(mount.id, known);
    const store = this.#deps.open(mount.uri, storeOptions(options));
    const opened: Opened = { fingerprint, store };
    this.#opened.set(mount.id, opened);
    const [cluster] = /^headpond:\/\/[^/]*/.exec(mount.uri) ?? [];
    if (cluster !== undefined) this.silence.shareWith(mount.id, cluster);
    store.then(
      (ready) => {
        opened.ready = ready;
        if (this.#opened.get(mount.id) === opened)
          this.silence.countResponses(mount.id, ready.responseCount?.bind(ready));
        ready.restrictLinks?.((link) => this.#deps.allowsLink(mount.id, link));
        if (this.#indexesOf !== undefined) ready.useIndexes?.(this.#indexesOf(mount.id));
      },
      () => {
        if (this.#opened.get(mount.id) === opened) this.#opened.delete(mount.id);
      },
    );
    return store;
  }

  /** The features that the mount's store has refused this master. Undefined if there are none. */
  missingFeatures(id: MountId): string[] | undefined {
    const missing = this.#opened.get(id)?.ready?.missingFeatures?.();
    return missing?.length === 0 ? undefined : missing;
  }

  /** Reads a small range of a file for the master itself. */
  async readRange(
    mount: MountedSource,
    { path, key, etag }: FileDescriptor,
    range: Pick<ReadOptions, "position" | "length" | "signal">,
    fromWorker: (part: BlobPart) => Promise<Uint8Array>,
  ): Promise<Uint8Array> {
    const store = await this.of(mount);
    const chunks: Uint8Array[] = [];
    let unpacked: Uint8Array | undefined;
    const inOrder = async (part: BlobPart): Promise<void> => {
      unpacked = await fromWorker(part);
    };
    await store.read(key, {
      ...range,
      etag,
      inOrder,
      isSample: true,
      onChunk: (chunk) => void chunks.push(Uint8Array.from(chunk)),
    });
    if (unpacked !== undefined) return unpacked;
    this.#onRangeRead(mount, path, range.length);
    return Buffer.concat(chunks);
  }

  /** Like `readRange`, for stored bytes. Throws `unsupported` if the store ignores ranges. */
  async readBlobRange(
    mount: MountedSource,
    blob: StoredBlob,
    range: Pick<ReadOptions, "position" | "length" | "signal">,
  ): Promise<Uint8Array> {
    const store = await this.of(mount);
    const chunks: Uint8Array[] = [];
    await store.readBlob?.(blob, {
      ...range,
      isSequential: false,
      onChunk: (chunk) => void chunks.push(Uint8Array.from(chunk)),
    });
    this.#onRangeRead(mount, joinPath(mount.path, blob.sha256), range.length);
    return Buffer.concat(chunks);
  }

  /** Call before the first store is opened. */
  indexWith(indexesOf: (id: MountId) => ArchiveIndexes): void {
    this.#indexesOf = indexesOf;
  }

  /** Sets the only listener for `readRange`. */
  onRangeRead(listener: RangeListener): void {
    this.#onRangeRead = listener;
  }

  /** Closes the stores of removed or changed mounts. */
  retain(mounts: Iterable<MountedSource>): void {
    const wanted = new Map<MountId, string>();
    for (const mount of mounts) {
      // If the secrets cannot be decrypted, any open store is out of date.
      const options = orUndefined(() => this.#optionsOf(mount));
      if (options !== undefined) wanted.set(mount.id, fingerprintOf({ uri: mount.uri, options }));
    }
    for (const [id, opened] of [...this.#opened]) {
      if (wanted.get(id) !== opened.fingerprint) this.#closeStore(id, opened);
    }
  }

  /**
   * Checks that the store opens and its root exists, and returns the facts that the mount records. Otherwise throws
   * with the store's error code and a remedy.
   */
  async check(
    path: Path,
    source: StoreSource,
    self: ClusterLink,
    signal?: AbortSignal,
    remainingMs = Infinity,
  ): Promise<MountedFacts> {
    let store: UnderStore | undefined;
    using deadline = timeoutSignal(this.#deps.clock, Math.min(checkTimeoutMs, answerWithinMs(remainingMs)), { signal });
    try {
      store = await this.#deps.open(source.uri, storeOptions(source.options));
      const root = await store.currentRoot?.(deadline.signal);
      const reached = await reach(store, root ?? "", deadline.signal);
      await checkChain(store, self, deadline.signal);
      const { repositoryDepth = 0 } = store.traits;
      const warning = await skippedNamesWarning(store, root ?? "", deadline.signal);
      return {
        ...(repositoryDepth === 0 ? {} : { repositoryDepth }),
        ...reached,
        ...defined({ root, warning }),
      };
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      const uri = store?.uri ?? source.uri;
      if (deadline.signal.aborted && signal?.aborted !== true)
        throw silentStore(`cannot mount ${describeStore({ ...source, uri })} at ${path}: the store`, "none");
      throw new HeadpondError(
        error.code,
        `cannot mount ${uri} at ${path}: ${error.message}: check the address, that it exists, and the options`,
        {
          cause: thrown,
          retryable: error.retryable,
          details: error.details,
        },
      );
    } finally {
      await store?.close();
    }
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.silence.close();
    const opened = [...this.#opened.values()];
    this.#opened.clear();
    await Promise.allSettled(opened.map(async ({ store }) => (await store).close()));
  }

  #optionsOf(mount: MountedSource): StoreSource["options"] {
    return { ...this.#deps.defaultsOf?.(mount), ...this.#deps.secrets.open(mount) };
  }

  #closeStore(id: MountId, { store }: Opened): void {
    const { logger } = this.#deps;
    this.#opened.delete(id);
    this.silence.forget(id);
    store
      .then((opened) => opened.close())
      .catch((error: unknown) => logger.warn("an under store did not close cleanly", { mountId: id, error }));
  }
}

/** For stores without listings, such as a web server, it requests the root instead. */
async function reach(
  store: UnderStore,
  root: string,
  signal: AbortSignal,
): Promise<Pick<MountedFacts, "needsIndex" | "warning">> {
  try {
    const { entries } = await store.list(root, { limit: 1, signal });
    if (entries.length === 0 && showsTags(store))
      return { warning: "no tag matches that is named like a version, such as v12, 1.2.0 or 2026-12-22" };
  } catch (error) {
    if (isInProgress(error)) return { needsIndex: true };
    if (toHeadpondError(error).code !== "unsupported" || root !== "") throw error;
    await store.head(root, { signal });
  }
  return {};
}

/**
 * Warns about a local directory whose files are not visible, typically a snapshot of the Hub's cache, which consists of
 * links. Samples the first directories only.
 */
async function skippedNamesWarning(store: UnderStore, root: string, signal: AbortSignal): Promise<string | undefined> {
  if (!store.uri.startsWith("file:")) return undefined;
  const directories = [root];
  for (const directory of directories) {
    // Unreadable subdirectories do not prevent a mount.
    const page = await store.list(directory, { limit: sampledNamesMax, signal }).catch(() => undefined);
    if (page === undefined) continue;
    if (page.skipped > 0) {
      const where = directory === "" ? store.uri : `${store.uri}/${directory}`;
      return (
        `${formatCount(page.skipped, "name")} in ${where} left out (the leader's log has the reasons). ` +
        "To follow links that leave the mount, as in a Hugging Face cache, mount with --option links=all"
      );
    }
    const below = page.entries.flatMap((entry) => (entry.kind === "directory" ? [entry.key] : []));
    directories.push(...below.slice(0, sampledDirectoriesMax - directories.length));
  }
  return undefined;
}

/** A cluster must not mount itself, directly or through other clusters. */
async function checkChain(store: UnderStore, self: ClusterLink, signal: AbortSignal): Promise<void> {
  try {
    await store.checkChain?.("", [self], { signal });
  } catch (error) {
    if (isChainError(error) || signal.aborted) throw error;
  }
}

function fingerprintOf({ uri, options }: StoreSource): string {
  return JSON.stringify([uri, Object.entries(options).sort(([a], [b]) => (a < b ? -1 : 1))]);
}
