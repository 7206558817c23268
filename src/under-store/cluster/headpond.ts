/**
 * Another Headpond cluster as an under store. Its masters say what there is and where, its workers give the bytes: what that cluster
 * holds comes from there before any origin is asked, and what it does not hold it fetches once, for itself and for us.
 *
 * A content is known by the etag that it has in the other cluster's own store. Read is one file version of the other cluster, which never
 * changes, so that contents cannot mix. Leaves out: modes, attributes and pins of the other cluster.
 */

import { blockSizeBytesDefault } from "../../base/blocks.ts";
import type { ClusterLink } from "../../base/cluster-chain.ts";
import { HeadpondError, isHeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { type ClusterId, fileVersionId } from "../../base/ids.ts";
import { isWithin, type Path, parentPath, parsePath, rootPath } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import type { HeadpondClient } from "../../client/client.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { RequestGate } from "../requests/gate.ts";
import {
  type AccessNotes,
  type AccessRequest,
  bodyChunks,
  type CallOptions,
  type ChainOptions,
  checkFileKey,
  checkKey,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type ObjectInfo,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  unwrapCaller,
  type WriteOptions,
} from "../under-store.ts";
import { HeadpondBlocks } from "./blocks.ts";
import { HeadpondChain } from "./chain.ts";
import { etagOf, HeadpondContents } from "./contents.ts";
import { HeadpondListings } from "./listing.ts";
import { type ClusterPlace, formatClusterUri } from "./uri.ts";

export type HeadpondUnderStoreDependencies = {
  readonly place: ClusterPlace;
  /** Of the other cluster; its `timeoutMs` is how long a leader is looked for there. Closed with the store. */
  readonly client: HeadpondClient;
  /** For blocks. Both are closed with the store. */
  readonly http: HttpClient;
  readonly gate: RequestGate;
  readonly clock: Clock;
  readonly metrics: UnderStoreMetrics;
  /** Where this process runs. */
  readonly near?: Place | undefined;
  /** How long the other cluster may be silent. */
  readonly requestTimeoutMs: number;
};

/** Of one call to the masters there. */
type Asking = { readonly signal: AbortSignal; readonly timeoutMs: number; readonly isLong: true };

/**
 * Deeper than any path: each file stands for itself. There may be stores behind the other cluster whose digests say nothing of each other, so
 * files share their bytes in the caches only after those have vouched (`confirm`).
 */
const repositoryDepth = 4096;
const listPageMax = 1000;
/** The question whether clusters show each other in a circle, which goes through all of them. */
const chainMsMax = 4000;

export class HeadpondUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  readonly #root: Path;
  readonly #client: HeadpondClient;
  readonly #http: HttpClient;
  readonly #gate: RequestGate;
  readonly #metrics: UnderStoreMetrics;
  readonly #requestTimeoutMs: number;
  /** Of the other cluster, once it has said so. */
  #clusterId: ClusterId | undefined;
  readonly #chain: HeadpondChain;
  readonly #listings: HeadpondListings;
  readonly #contents: HeadpondContents;

  constructor(dependencies: HeadpondUnderStoreDependencies) {
    const { place, client, http, gate, clock, metrics, near, requestTimeoutMs } = dependencies;
    this.uri = formatClusterUri(place);
    this.#root = place.directory;
    this.#client = client;
    this.#http = http;
    this.#gate = gate;
    this.#metrics = metrics;
    this.#requestTimeoutMs = requestTimeoutMs;
    this.traits = {
      // What is mounted read-only there is refused there.
      writable: true,
      exclusiveWrites: true,
      // As the other cluster's own store does it.
      rename: "copy",
      // The masters there ask their own store for the digest of a file that is opened, if it is larger than a block.
      digestsByHead: true,
      digestsByHeadBytesMin: blockSizeBytesDefault + 1,
      repositoryDepth,
      listPageMax,
      readBytesPreferred: blockSizeBytesDefault,
      silenceMsMax: requestTimeoutMs,
    };
    this.#chain = new HeadpondChain({ ask: () => this.checkChain("", []), clock });
    this.#listings = new HeadpondListings({
      listRows: (directoryKey, after, signal) => this.#listRows(this.#pathOf(directoryKey), after, signal),
      toInfo: (status, key) => entryOf(status, key),
      clock,
    });
    const blocks = new HeadpondBlocks({ client, http, gate, clock, place: near, clusterId: () => this.#clusterId });
    this.#contents = new HeadpondContents({ client, blocks, http, clock, requestTimeoutMs });
  }

  async list(directoryKey: string, { continuation, limit, signal }: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    const limited = Math.max(1, Math.min(limit ?? listPageMax, listPageMax));
    return this.#ask("list", signal, async (options) => {
      try {
        const page = await this.#listings.page({ directoryKey, continuation, limit: limited, signal: options.signal });
        const isEmpty = continuation === undefined && page.entries.length === 0 && page.next === undefined;
        if (isEmpty && directoryKey === "") await this.#checkRoot(options);
        return page;
      } catch (error) {
        if (isHeadpondError(error, "not-found")) await this.#checkRoot(options);
        throw error;
      }
    });
  }

  async head(key: string, { signal }: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    return this.#ask("head", signal, async (options) => {
      if (key === "") {
        await this.#checkRoot(options);
        return { kind: "directory", key };
      }
      const status = await this.#find(key, options);
      if (status === undefined || status.kind === "directory") return status && { kind: "directory", key };
      const entry = entryOf(status, key);
      const isTold = status.digest !== undefined || status.sizeBytes <= blockSizeBytesDefault;
      if (entry === undefined || isTold) return entry;
      const { file } = await this.#client.location(status.path, options);
      return { kind: "file", info: infoOf(file, key) };
    });
  }

  async read(key: string, options: ReadOptions): Promise<void> {
    checkFileKey(key);
    const { signal, onChunk } = options;
    throwIfCancelled(signal);
    try {
      const counted = (chunk: Uint8Array): void | Promise<void> => {
        this.#metrics.readBytes(chunk.length, { store: this.uri });
        return onChunk(chunk);
      };
      await this.#chain.run(signal, (both) =>
        this.#contents.read(this.#pathOf(key), { ...options, signal: both, onChunk: counted }),
      );
    } catch (error) {
      throwIfCancelled(signal);
      throw error instanceof HeadpondError ? named(error, this.uri) : unwrapCaller(error);
    }
  }

  async write(key: string, options: WriteOptions): Promise<ObjectInfo> {
    checkFileKey(key);
    const { sizeBytes, ifAbsent = false, signal } = options;
    const path = this.#pathOf(key);
    let broken: { readonly error: unknown } | undefined;
    async function* body(): AsyncGenerator<Uint8Array> {
      try {
        yield* bodyChunks(key, options);
      } catch (error) {
        broken = { error };
        throw error;
      }
    }
    try {
      return await this.#ask("write", signal, async (call) => {
        await this.#client.write(path, body(), {
          ...call,
          ...(sizeBytes === undefined ? {} : { sizeBytes }),
          exclusive: ifAbsent,
          recursive: true,
        });
        return this.#written(key, call);
      });
    } catch (error) {
      // What the body ended with says more than what the other cluster made of it.
      throw unwrapCaller(broken === undefined ? error : broken.error);
    }
  }

  async makeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkKey(key);
    if (key === "") return;
    await this.#ask("make-directory", signal, (options) => this.#makeDirectory(this.#pathOf(key), options));
  }

  async remove(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    await this.#remove(key, "file", signal);
  }

  async removeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    await this.#remove(key, "directory", signal);
  }

  async rename(from: string, to: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(from);
    checkFileKey(to);
    if (to.startsWith(`${from}/`)) throw new HeadpondError("invalid", `${from} cannot be renamed to ${to}`);
    await this.#ask("rename", signal, async (options) => {
      if ((await this.#find(from, options)) === undefined) {
        throw new HeadpondError("not-found", `${from} does not exist`);
      }
      if (from === to) return;
      const target = this.#pathOf(to);
      await this.#makeDirectory(parentPath(target) ?? rootPath, options);
      await this.#client.rename(this.#pathOf(from), target, options);
    });
  }

  /** The other cluster asks its own store. */
  async authorize(key: string, access: AccessRequest, { signal }: CallOptions = {}): Promise<AccessNotes> {
    checkKey(key);
    return this.#ask("authorize", signal, async (options) => {
      try {
        return await this.#client.authorize(this.#pathOf(key), { ...options, ...access });
      } catch (error) {
        // A release that cannot be asked has no store that judges.
        if (isHeadpondError(error, "unsupported")) return {};
        throw error;
      }
    });
  }

  /** What the other cluster tells of a content is as true as what its own store says. */
  async confirm(key: string, etag: string, signal?: AbortSignal): Promise<boolean> {
    checkFileKey(key);
    return this.#ask("confirm", signal, async (options) => {
      try {
        return await this.#client.confirm(this.#pathOf(key), etag, options);
      } catch (error) {
        if (isHeadpondError(error, "unsupported")) return true;
        throw error;
      }
    });
  }

  async checkChain(key: string, passed: readonly ClusterLink[], options: ChainOptions = {}): Promise<void> {
    const { signal, timeoutMs = chainMsMax } = options;
    const { id } = await this.#client.checkChain(this.#pathOf(key), passed, {
      timeoutMs: Math.min(timeoutMs, chainMsMax),
      ...(signal === undefined ? {} : { signal }),
    });
    this.#clusterId ??= id;
  }

  async close(): Promise<void> {
    this.#gate.close();
    this.#listings.close();
    await Promise.all([this.#http.close(), this.#client.close()]);
  }

  /** What was just written: a write that cannot be looked at has not failed. */
  async #written(key: string, options: Asking): Promise<ObjectInfo> {
    try {
      return infoOf((await this.#client.location(this.#pathOf(key), options)).file, key);
    } catch (error) {
      throw new HeadpondError("unknown-outcome", `${key} was written, and could not be looked at afterwards`, {
        cause: error,
      });
    }
  }

  async #remove(key: string, kind: FileStatus["kind"], signal: AbortSignal | undefined): Promise<void> {
    await this.#ask("remove", signal, async (options) => {
      const status = await this.#find(key, options);
      if (status === undefined) return;
      if (status.kind !== kind) {
        throw kind === "file"
          ? new HeadpondError("is-a-directory", `${key} is a directory`)
          : new HeadpondError("not-a-directory", `${key} is a file`);
      }
      await this.#client.remove(status.path, options).catch((error: unknown) => {
        if (!isHeadpondError(error, "not-found")) throw error;
      });
    });
  }

  async #makeDirectory(path: Path, options: Asking): Promise<void> {
    try {
      await this.#client.mkdir(path, { ...options, recursive: true });
    } catch (error) {
      if (!isHeadpondError(error, "already-exists")) throw error;
      throw new HeadpondError("not-a-directory", `${path} is a file`, { cause: error });
    }
  }

  /** Undefined: absent, or still being written. Fails when that only looks so, because nothing is mounted there any more. */
  async #find(key: string, options: Asking): Promise<FileStatus | undefined> {
    try {
      const status = await this.#client.stat(this.#pathOf(key), options);
      return status.complete || status.kind === "directory" ? status : undefined;
    } catch (error) {
      if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
      await this.#checkRoot(options);
      return undefined;
    }
  }

  async *#listRows(directory: Path, after: string | undefined, signal: AbortSignal): AsyncGenerator<FileStatus> {
    const options = after === undefined ? { signal } : { signal, afterName: after };
    for await (const row of this.#client.list(directory, options)) {
      // A file is its own listing.
      if (row.path === directory) throw new HeadpondError("not-a-directory", `${directory} is a file`);
      yield row;
    }
  }

  /** A path that was unmounted there must not look like a directory that was emptied: everything would be forgotten here. */
  async #checkRoot(options: Asking): Promise<void> {
    const root = this.#root;
    const status = await this.#client.stat(root, options).catch((error: unknown) => {
      if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
      return undefined;
    });
    if (status?.kind === "file") throw new HeadpondError("not-a-directory", `${root} is a file: mount its directory`);
    if (status?.mount !== undefined) return;
    const mounts = status === undefined ? [] : await this.#client.mounts(options);
    if (mounts.some((mount) => isWithin(mount.path, root))) return;
    throw new HeadpondError("under-store", `nothing is mounted at ${root} there: "headpond mounts" lists what is`);
  }

  #pathOf(key: string): Path {
    if (key === "") return this.#root;
    return parsePath(this.#root === rootPath ? `/${key}` : `${this.#root}/${key}`);
  }

  /** Counts a request, and lets its errors name the cluster that they come from. */
  async #ask<T>(
    operation: string,
    signal: AbortSignal | undefined,
    request: (options: Asking) => Promise<T>,
  ): Promise<T> {
    throwIfCancelled(signal);
    const store = this.uri;
    try {
      const timeoutMs = this.#requestTimeoutMs;
      const result = await this.#chain.run(signal, (both) => request({ timeoutMs, signal: both, isLong: true }));
      this.#metrics.request({ store, operation, outcome: "ok" });
      return result;
    } catch (thrown) {
      throwIfCancelled(signal);
      if (!(thrown instanceof HeadpondError)) throw thrown;
      const error = toHeadpondError(thrown);
      this.#metrics.request({ store, operation, outcome: error.code });
      throw named(error, store);
    }
  }
}

/** Undefined: a file without content yet. */
function entryOf(status: FileStatus, key: string): ListEntry | undefined {
  if (status.kind === "directory") return { kind: "directory", key };
  if (!status.complete) return undefined;
  const { inodeId, contentVersion, sizeBytes, etag, modifiedMs, digest } = status;
  const id = fileVersionId(inodeId, contentVersion);
  return { kind: "file", info: infoOf({ id, sizeBytes, etag: etag ?? "", modifiedMs, digest }, key) };
}

type Content = Pick<FileDescriptor, "id" | "sizeBytes" | "etag" | "modifiedMs"> & {
  readonly digest?: FileDescriptor["digest"] | undefined;
};

function infoOf(content: Content, key: string): ObjectInfo {
  const { sizeBytes, modifiedMs, digest } = content;
  return { key, sizeBytes, etag: etagOf(content), modifiedMs, ...(digest === undefined ? {} : { digest }) };
}

/** Whoever cannot be reached there is a fault of this store here. */
function named(error: HeadpondError, uri: string): HeadpondError {
  const { code, message, retryable, outcome, details } = error;
  const isAway = outcome === "none" && (code === "unavailable" || code === "not-leader" || code === "timeout");
  // It has been waited for: no other worker would get an answer.
  const told = isAway ? { ...details, storeSilent: true } : details;
  return new HeadpondError(isAway ? "under-store" : code, `${uri}: ${message}`, {
    cause: error,
    retryable,
    outcome,
    ...(told === undefined ? {} : { details: told }),
  });
}
