/**
 * Another Headpond cluster as an under store. Its masters supply metadata and locations, and its workers the bytes. It
 * serves cached data without contacting the origin, and fetches the rest once for both clusters.
 *
 * Etags are those of the remote cluster's own under store. Each read uses one immutable remote file version, so
 * versions never mix. Remote modes, attributes and pins are not exposed.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { ClusterLink } from "../../base/cluster-chain.ts";
import { shareLineage } from "../../base/cluster-lineage.ts";
import { defined } from "../../base/defined.ts";
import {
  HeadpondError,
  ignoring,
  isHeadpondError,
  mayHaveTakenEffect,
  throwIfCancelled,
  toHeadpondError,
} from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { type ClusterId, fileVersionId } from "../../base/ids.ts";
import { commitPath, mayHaveAlias } from "../../base/models/aliases.ts";
import { isWithin, type Path, parentPath, parsePath, relativePath, rootPath } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import type { Random } from "../../base/random.ts";
import { backticked } from "../../base/shell.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { HeadpondClient } from "../../client/client.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import { type RemoveOptions, type RenameOptions, requireEtag } from "../conditions.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { RequestGate } from "../requests/gate.ts";
import {
  type AccessNotes,
  type AccessRequest,
  type BlocksRead,
  bodyChunks,
  type CallOptions,
  type ChainOptions,
  checkFileKey,
  checkKey,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type NextTreePage,
  type ObjectInfo,
  pageLimit,
  type ReadOptions,
  type SharingScopes,
  type UnderStore,
  type UnderStoreTraits,
  unwrapCaller,
  type WriteOptions,
} from "../under-store.ts";
import { HeadpondBlocks } from "./blocks.ts";
import { HeadpondChain } from "./chain.ts";
import { etagOf, HeadpondContents } from "./contents.ts";
import { HeadpondListings } from "./listing.ts";
import type { RelaySites } from "./relay-sites.ts";
import { RelayedReads } from "./relayed-reads.ts";
import type { RemoteMasters } from "./remote.ts";
import { RemoteBases } from "./remote-bases.ts";
import { treePages } from "./tree-listing.ts";
import { type ClusterPlace, formatClusterUri } from "./uri.ts";

export type HeadpondUnderStoreDependencies = {
  readonly place: ClusterPlace;
  /** This cluster's name at the remote cluster, if that is its home. */
  readonly site?: string | undefined;
  /** Client of the remote cluster; its `timeoutMs` bounds the search for a leader. Closed with the store. */
  readonly client: HeadpondClient;
  /** The calls that `client` makes. */
  readonly remote: RemoteMasters;
  readonly random: Random;
  /** For block reads. All three are closed with the store. */
  readonly relays: RelaySites;
  readonly http: HttpClient;
  readonly gate: RequestGate;
  readonly clock: Clock;
  readonly metrics: UnderStoreMetrics;
  /** Location of this process. */
  readonly near?: Place | undefined;
  /** Idle timeout for the remote cluster. */
  readonly requestTimeoutMs: number;
};

/** Options of one call to the remote masters. */
type MasterCall = { readonly signal: AbortSignal; readonly timeoutMs: number; readonly isLong: true };

/** Everything that holds file version ids, which are valid only in the remote cluster with this id. */
type Reader = {
  readonly clusterId: ClusterId | undefined;
  readonly contents: HeadpondContents;
  readonly bases: RemoteBases;
};

/**
 * Deeper than any path, so each file is its own repository. The remote cluster may mount stores that must not trust
 * each other's digests, so files share cached bytes only after `confirm`.
 */
const repositoryDepth = 4096;
/** Timeout of the cycle check across all chained clusters. */
const chainMsMax = 4000;
const suppliersMax = 100_000;

export class HeadpondUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  readonly #root: Path;
  readonly #site: string | undefined;
  readonly #client: HeadpondClient;
  readonly #http: HttpClient;
  readonly #relays: RelaySites;
  readonly #gate: RequestGate;
  readonly #metrics: UnderStoreMetrics;
  readonly #requestTimeoutMs: number;
  readonly #chain: HeadpondChain;
  readonly #listings: HeadpondListings;
  /** By remote directory. See `supplierOf`. */
  readonly #suppliers = new BoundedMap<Path, string>({ entriesMax: suppliersMax });
  readonly #readerOf: (clusterId: ClusterId | undefined) => Reader;
  /** Replaced when a chain check first names the remote cluster, and when it finds that one restored. */
  #reader: Reader;

  constructor(dependencies: HeadpondUnderStoreDependencies) {
    const { place, client, remote, random, http, gate, clock, metrics, near, requestTimeoutMs } = dependencies;
    this.uri = formatClusterUri(place);
    this.#root = place.directory;
    this.#site = dependencies.site;
    this.#client = client;
    this.#http = http;
    this.#gate = gate;
    this.#relays = dependencies.relays;
    this.#metrics = metrics;
    this.#requestTimeoutMs = requestTimeoutMs;
    this.traits = {
      // The remote cluster refuses writes to its own read-only mounts.
      writable: true,
      // The remote under store may rename by copying.
      rename: "copy",
      // The remote masters fetch the digest when a file larger than one block is opened.
      repositoryDepth,
      silenceMsMax: requestTimeoutMs,
    };
    this.#chain = new HeadpondChain({ ask: () => this.checkChain("", []), clock });
    this.#listings = new HeadpondListings({
      listRows: (directoryKey, after, signal) => this.#listRows(this.#pathOf(directoryKey), after, signal),
      toInfo: (status, key) => entryOf(status, key),
      clock,
    });
    this.#readerOf = (clusterId) => {
      const relayed = new RelayedReads({ masters: remote, clock, random, requestTimeoutMs });
      const blocks = new HeadpondBlocks({
        client,
        remote,
        relayed,
        relays: this.#relays,
        http,
        gate,
        clock,
        place: near,
        clusterId: () => clusterId,
      });
      const contents = new HeadpondContents({ client, remote, blocks, http, clock, requestTimeoutMs });
      const bases = new RemoteBases({
        clock,
        resolve: async (key, etag) => {
          const id = await contents.versionOf(this.#pathOf(key), etag);
          return { id, ...(await relayed.permitFor(id)) };
        },
      });
      return { clusterId, contents, bases };
    };
    this.#reader = this.#readerOf(undefined);
  }

  async list(directoryKey: string, { continuation, limit, signal }: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    const limited = pageLimit(limit);
    return this.#call("list", signal, async (options) => {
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

  listTree(directoryKey: string, done?: AbortSignal): NextTreePage {
    const root = this.#pathOf(directoryKey);
    const nextPage = treePages({
      root,
      list: (onStale) =>
        this.#client.list(root, { recursive: true, consistency: "stale", onStale, ...defined({ signal: done }) }),
      keyOf: (path) => relativePath(path, this.#root),
      entryOf,
    });
    return (signal) => this.#call("list", signal, (options) => untilAborted(nextPage(undefined), options.signal));
  }

  listCommit(directoryKey: string, commit: string, { signal }: CallOptions = {}): Promise<ObjectInfo[]> {
    const root = commitPath(this.#pathOf(directoryKey), commit);
    const prefix = directoryKey === "" ? "" : `${directoryKey}/`;
    return this.#call("list", signal, async (options) => {
      const files: ObjectInfo[] = [];
      for await (const status of this.#client.list(root, { ...options, recursive: true })) {
        const entry = entryOf(status, prefix + relativePath(status.path, root));
        if (entry?.kind === "file") files.push(entry.info);
      }
      return files;
    });
  }

  async head(key: string, { signal }: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    return this.#call("head", signal, async (options) => {
      if (key === "") {
        await this.#checkRoot(options);
        return { kind: "directory", key };
      }
      const status = await this.#find(key, options);
      if (status === undefined || status.kind === "directory") return status && { kind: "directory", key };
      const entry = entryOf(status, key);
      if (entry === undefined || status.digest !== undefined) return entry;
      const { file } = await this.#client.location(status.path, options);
      return { kind: "file", info: infoOf(file, key) };
    });
  }

  read(key: string, options: ReadOptions): Promise<void> {
    return this.#read(key, options.signal, ({ contents }, signal, onBytes) => {
      const onChunk = (chunk: Uint8Array): void | Promise<void> => {
        onBytes(chunk.length);
        return options.onChunk(chunk);
      };
      return contents.read(this.#pathOf(key), { ...options, signal, onChunk });
    });
  }

  readBlocks(key: string, read: BlocksRead): Promise<void> {
    const position = ({ block, from } = read.missing()): number => block * read.blockSizeBytes + from;
    return this.#read(key, read.signal, async ({ contents, bases }, signal, onBytes) => {
      const receive: BlocksRead["receive"] = (response, body) => {
        const before = position();
        return read.receive(response, body).finally(() => onBytes(Math.max(0, position() - before)));
      };
      await contents.readBlocks(this.#pathOf(key), {
        ...read,
        signal,
        receive,
        bases: read.bases && (await bases.of(read.bases)),
      });
    });
  }

  async #read(
    key: string,
    signal: AbortSignal | undefined,
    read: (reader: Reader, signal: AbortSignal, onBytes: (bytes: number) => void) => Promise<void>,
  ): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(signal);
    try {
      let hasDelivered = false;
      const onBytes = (bytes: number): void => {
        hasDelivered = true;
        this.#metrics.readBytes(bytes, { store: this.uri });
      };
      await this.#chain.run(signal, async (both) => {
        const readWith = (reader: Reader): Promise<void> => read(reader, both, onBytes);
        const reader = this.#reader;
        try {
          await readWith(reader);
        } catch (error) {
          // A restored cluster refuses the version ids of its predecessor, although it has the content.
          if (!isHeadpondError(error, "version-mismatch") || !(await this.#isOutdated(reader, both))) throw error;
          if (hasDelivered) throw new HeadpondError("under-store", "it was restored during the read", { cause: error });
          await readWith(this.#reader);
        }
      });
    } catch (error) {
      throwIfCancelled(signal);
      throw error instanceof HeadpondError ? named(error, this.uri, this.#site) : unwrapCaller(error);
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
      return await this.#call("write", signal, async (call) => {
        await this.#client.write(path, body(), {
          ...call,
          ...defined({ sizeBytes }),
          exclusive: ifAbsent,
          recursive: true,
        });
        return this.#written(key, call);
      });
    } catch (error) {
      // The body's own error is more specific than the other cluster's response to it.
      throw unwrapCaller(broken === undefined ? error : broken.error);
    }
  }

  async makeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkKey(key);
    if (key === "") return;
    await this.#call("make-directory", signal, (options) => this.#makeDirectory(this.#pathOf(key), options));
  }

  async remove(key: string, options: RemoveOptions = {}): Promise<void> {
    checkFileKey(key);
    await this.#remove(key, "file", options);
  }

  async removeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    await this.#remove(key, "directory", { signal });
  }

  async rename(from: string, to: string, condition: RenameOptions = {}): Promise<void> {
    checkFileKey(from);
    checkFileKey(to);
    if (to.startsWith(`${from}/`)) throw new HeadpondError("invalid", `${from} cannot be renamed to ${to}`);
    await this.#call("rename", condition.signal, async (options) => {
      const status = await this.#find(from, options);
      if (status === undefined) throw new HeadpondError("not-found", `${from} does not exist`);
      requireVersion(from, status, condition);
      if (from === to) return;
      const target = this.#pathOf(to);
      await this.#makeDirectory(parentPath(target) ?? rootPath, options);
      await this.#client.rename(this.#pathOf(from), target, options);
    });
  }

  /** The remote cluster delegates to its own under store. */
  async authorize(key: string, access: AccessRequest, { signal }: CallOptions = {}): Promise<AccessNotes> {
    checkKey(key);
    return this.#call("authorize", signal, (options) =>
      this.#client.authorize(this.#pathOf(key), { ...options, ...access }),
    );
  }

  async linksOfModel(
    key: string,
    _folders: readonly string[],
    { signal }: CallOptions = {},
  ): Promise<readonly string[]> {
    checkKey(key);
    const asking = this.#call("authorize", signal, (options) => this.#client.lackedLinks(this.#pathOf(key), options));
    // Sites are upgraded first, and a worker of 0.13.0 does not relay this request.
    return (await asking.catch(ignoring("denied"))) ?? [];
  }

  /** The remote cluster's digests are only as trustworthy as its under store's. */
  async confirm(key: string, etag: string, signal?: AbortSignal): Promise<boolean> {
    checkFileKey(key);
    return this.#call("confirm", signal, (options) => this.#client.confirm(this.#pathOf(key), etag, options));
  }

  async unknownKeys(keys: readonly string[], signal: AbortSignal): Promise<string[]> {
    const root = this.#pathOf("") as Path;
    const paths = keys.map((key) => this.#pathOf(key) as Path);
    const unknown = (await this.#client.unknownPaths(paths, { signal })) as Path[];
    // The root of a mount always exists, so its children stand for it.
    const topmostOf = (path: Path): string[] => {
      const top = unknown.find((each) => isWithin(path, each));
      if (top === undefined || path === root) return [];
      return isWithin(root, top) ? relativePath(path, root).split("/", 1) : [relativePath(top, root)];
    };
    return [...new Set(paths.flatMap(topmostOf))];
  }

  supplierOf(directoryKey: string): string | undefined {
    return this.#suppliers.get(this.#pathOf(directoryKey));
  }

  isMounted(key: string, signal: AbortSignal | undefined): Promise<boolean> {
    return this.#call("head", signal, async (options) => {
      const status = await this.#client
        .stat(this.#pathOf(key), options)
        .catch(ignoring("not-found", "not-a-directory"));
      return status !== undefined && this.#mountKeyOf(status) === key;
    });
  }

  sharingScopes(keys: readonly string[], signal: AbortSignal): Promise<SharingScopes | undefined> {
    const paths = keys.map((key) => this.#pathOf(key));
    return this.#client.sharingScopes(paths, { signal });
  }

  async checkChain(key: string, passed: readonly ClusterLink[], options: ChainOptions = {}): Promise<void> {
    const { signal, timeoutMs = chainMsMax } = options;
    const { id } = await this.#client.checkChain(this.#pathOf(key), passed, {
      timeoutMs: Math.min(timeoutMs, chainMsMax),
      ...defined({ signal }),
    });
    const known = this.#reader.clusterId;
    if (known === undefined || (known !== id && shareLineage(known, id))) this.#reader = this.#readerOf(id);
  }

  async close(): Promise<void> {
    this.#gate.close();
    this.#listings.close();
    await Promise.all([this.#http.close(), this.#relays.close(), this.#client.close()]);
  }

  /** Asks the remote cluster for its id. If it does not answer, the reader counts as current. */
  async #isOutdated(reader: Reader, signal: AbortSignal): Promise<boolean> {
    if (reader === this.#reader) await this.checkChain("", [], { signal }).catch(() => undefined);
    return reader !== this.#reader;
  }

  /** Describes the file just written. A failure here must not be reported as a failed write. */
  async #written(key: string, options: MasterCall): Promise<ObjectInfo> {
    try {
      return infoOf((await this.#client.location(this.#pathOf(key), options)).file, key);
    } catch (error) {
      throw new HeadpondError("unknown-outcome", `${key} was written, but its metadata could not be read afterwards`, {
        cause: error,
      });
    }
  }

  async #remove(key: string, kind: FileStatus["kind"], condition: RemoveOptions): Promise<void> {
    await this.#call("remove", condition.signal, async (options) => {
      const status = await this.#find(key, options);
      if (status === undefined) return;
      if (status.kind !== kind) {
        throw kind === "file"
          ? new HeadpondError("is-a-directory", `${key} is a directory`)
          : new HeadpondError("not-a-directory", `${key} is a file`);
      }
      requireVersion(key, status, condition);
      const ifEtag = condition.ifEtag !== undefined && status.etag ? { ifEtag: status.etag } : {};
      await this.#client.remove(status.path, { ...options, ...ifEtag }).catch(ignoring("not-found"));
    });
  }

  async #makeDirectory(path: Path, options: MasterCall): Promise<void> {
    try {
      await this.#client.mkdir(path, { ...options, recursive: true });
    } catch (error) {
      if (!isHeadpondError(error, "already-exists")) throw error;
      throw new HeadpondError("not-a-directory", `${path} is a file`, { cause: error });
    }
  }

  /** Undefined if the file is absent or incomplete. Throws if it is absent because the remote path was unmounted. */
  async #find(key: string, options: MasterCall): Promise<FileStatus | undefined> {
    try {
      const status = await this.#client.stat(this.#pathOf(key), options);
      if (this.#isThroughAlias(key, status)) return undefined;
      this.#noteSupplier(status);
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
      // Listing a file returns the file itself.
      if (row.path === directory) throw new HeadpondError("not-a-directory", `${directory} is a file`);
      if (this.#isThroughAlias(relativePath(directory, this.#root), row)) return;
      this.#noteSupplier(row);
      yield row;
    }
  }

  #noteSupplier(status: FileStatus): void {
    const key = status.kind === "file" ? this.#mountKeyOf(status) : undefined;
    if (key !== undefined) this.#suppliers.set(parentPath(status.path) ?? rootPath, key);
  }

  #mountKeyOf({ mount }: FileStatus): string | undefined {
    return mount && (isWithin(mount, this.#root) ? relativePath(mount, this.#root) : "");
  }

  /** A site has its own aliases. Home's would skip the site's wave, and leave a directory of that name here. */
  #isThroughAlias(key: string, { target }: FileStatus): boolean {
    return this.#site !== undefined && target !== undefined && mayHaveAlias(key);
  }

  /** An unmounted remote path must not look like an empty directory, or sync would delete every local entry. */
  async #checkRoot(options: MasterCall): Promise<void> {
    const root = this.#root;
    const status = await this.#client.stat(root, options).catch(ignoring("not-found", "not-a-directory"));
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

  /** Runs and counts a request, and adds the remote cluster's URI to its errors. */
  async #call<T>(
    operation: string,
    signal: AbortSignal | undefined,
    request: (options: MasterCall) => Promise<T>,
  ): Promise<T> {
    throwIfCancelled(signal);
    const store = this.uri;
    try {
      const timeoutMs = this.#requestTimeoutMs;
      const result = await this.#chain.run(signal, (both) => request({ timeoutMs, signal: both, isLong: true }));
      this.#metrics.request({ store, operation, outcome: "ok" });
      return result;
    } catch (thrown) {
      if (!mayHaveTakenEffect(thrown)) throwIfCancelled(signal);
      if (!(thrown instanceof HeadpondError)) throw thrown;
      const error = toHeadpondError(thrown);
      this.#metrics.request({ store, operation, outcome: error.code });
      throw named(error, store, this.#site);
    }
  }
}

/** Undefined for an incomplete file or a symbolic link. */
function entryOf(status: FileStatus, key: string): ListEntry | undefined {
  if (status.kind === "directory") return { kind: "directory", key };
  if (!status.complete || status.linkTarget !== undefined) return undefined;
  const { inodeId, contentVersion, sizeBytes, etag, modifiedMs, digest } = status;
  const id = fileVersionId(inodeId, contentVersion);
  return { kind: "file", info: infoOf({ id, sizeBytes, etag: etag ?? "", modifiedMs, digest }, key) };
}

function requireVersion(key: string, status: FileStatus, condition: RemoveOptions): void {
  const entry = entryOf(status, key);
  requireEtag(key, entry?.kind === "file" ? entry.info.etag : undefined, condition);
}

type Content = Pick<FileDescriptor, "id" | "sizeBytes" | "etag" | "modifiedMs"> & {
  readonly digest?: FileDescriptor["digest"] | undefined;
};

function infoOf(content: Content, key: string): ObjectInfo {
  const { sizeBytes, modifiedMs, digest } = content;
  return { key, sizeBytes, etag: etagOf(content), modifiedMs, ...defined({ digest }) };
}

/**
 * Prefixes the URI, and turns an unreachable remote cluster into an `under-store` error. It does the same if home
 * refuses the site's token, so that cached files stay usable and no caller's own token is blamed.
 */
function named(error: HeadpondError, uri: string, site: string | undefined): HeadpondError {
  const { code, message, retryable, outcome, details } = error;
  if (site !== undefined && code === "unauthenticated" && details?.["hubStatus"] === undefined) {
    const remedy = `if \`headpond sites\` says that it was revoked, run ${backticked`headpond sites invite ${site}`} at home and join again`;
    const text = `${uri}: home refuses the site ${site}, which can serve only what it has cached: ${remedy}`;
    return new HeadpondError("under-store", text, { cause: error, retryable: true, details: { storeSilent: true } });
  }
  const isUnreachable = outcome === "none" && (code === "unavailable" || code === "not-leader" || code === "timeout");
  // The timeout has already passed, and no other worker would get a response either.
  const allDetails = isUnreachable ? { ...details, storeSilent: true } : details;
  return new HeadpondError(isUnreachable ? "under-store" : code, `${uri}: ${message}`, {
    cause: error,
    retryable,
    outcome,
    ...defined({ details: allDetails }),
  });
}
