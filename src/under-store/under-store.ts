/**
 * The interface of under stores, which hold the authoritative data of a mount: a directory, a bucket, a web server.
 * Every implementation passes one contract suite (`testing/contracts/under-store.ts`). A store only translates calls to
 * its protocol and retries transient errors. Namespace, sync, caching and long retries are implemented above it.
 *
 * Keys are relative to the mount and `/`-separated, without a leading or trailing slash; `""` is the mount root. Each
 * component is a valid Headpond name; listings skip and count other names. Not supported: modes, owners, links,
 * appends.
 */

import { type ArchiveEntry, type BlobPart, type IndexOrder, type StoredBlob } from "../base/blobs.ts";
import type { ClusterLink } from "../base/cluster-chain.ts";
import { compareCodePoints } from "../base/compare.ts";
import type { PriceLocation } from "../base/egress/prices.ts";
import { HeadpondError, throwIfCancelled } from "../base/errors.ts";
import type { ContentDigest } from "../base/file.ts";
import type { BlockIndex } from "../base/ids.ts";
import { checkName, pathBytesMax } from "../base/path.ts";
import type { StoreFeature } from "../base/status/store-features.ts";
import type { LinkGuard, LinkUse } from "../base/symlinks.ts";
import type { Priority } from "../base/urgency.ts";
import type { HttpClientResponse } from "../io/http/client-response.ts";
import type { FileRange } from "../io/ring/receive-file.ts";
import type { ReceiveOrder } from "../io/ring/receive-run.ts";
import type { RemoveOptions, RenameOptions } from "./conditions.ts";
import type { ObjectStaging } from "./staging.ts";

export type ObjectInfo = {
  readonly key: string;
  readonly sizeBytes: number;
  /** Identifies this version of the content. Opaque, never empty, compared byte for byte. */
  readonly etag: string;
  /** On the store's wall clock, in ms since 1970. */
  readonly modifiedMs: number;
  /** Digest of the whole content, if the store provides one. `list` may omit a digest that `head` returns. */
  readonly digest?: ContentDigest;
};

export type ListEntry =
  { readonly kind: "file"; readonly info: ObjectInfo } | { readonly kind: "directory"; readonly key: string };

export type ListPage = {
  readonly entries: readonly ListEntry[];
  /** Continuation for the next `list` call; absent on the last page. An empty page need not be the last. */
  readonly next?: string;
  /** Count of names that were skipped (and logged) because they are invalid in the namespace. */
  readonly skipped: number;
  /** The listing may be incomplete, so a missing name does not mean that it was deleted. */
  readonly partial?: true;
};

/** All entries of one directory, in the order of `list`. Unlike those of `list`, their names may be invalid. */
export type ListedDirectory = { readonly key: string; readonly entries: readonly ListEntry[] };

/** Requests the next page of a recursive listing. Undefined if this store turns out to have none. */
export type NextTreePage = (
  signal: AbortSignal | undefined,
) => Promise<{ readonly directories: readonly ListedDirectory[]; readonly isLast: boolean } | undefined>;

export type ListOptions = {
  /** Treats every symbolic link as an empty directory. Only file systems have those. */
  readonly noFollow?: boolean;
  readonly continuation?: string | undefined;
  /** Maximum entries per page, capped by `pageLimit`. The store may return fewer. */
  readonly limit?: number;
  readonly signal?: AbortSignal | undefined;
};

/** Connects a read to the cluster-wide origin rate limit. */
export type ReadBudget = {
  /** The position among the requests that wait for the store. Absent: that of a reader. */
  readonly priority?: () => Priority;
  readonly team?: string | undefined;
  /** Longest delay before the first retry after an error; doubles. Absent: the store's own. */
  readonly backoffMs?: number;
  /** Awaited before each request, including retries. */
  readonly beforeRequest: (signal: AbortSignal | undefined) => void | Promise<void>;
  /** Reports that the store throttled the request and asked for this pause. */
  readonly throttled: (pauseMs: number) => void;
};

export type ReadOptions = {
  readonly position: number;
  readonly length: number;
  /** The version to read, as returned by `head`, `list` or `write`. */
  readonly etag: string;
  readonly signal?: AbortSignal | undefined;
  /**
   * Receives consecutive chunks that total exactly `length` bytes. `chunk` is valid until the call returns or its
   * promise resolves. A pending promise applies backpressure to the store.
   */
  readonly onChunk: (chunk: Uint8Array) => void | Promise<void>;
  /**
   * Reports bytes that were received but not delivered: the server ignored the range, or the response was wrong or
   * aborted. May be called after `read` has settled.
   */
  readonly onUnused?: (bytes: number) => void;
  /**
   * Optional destination of `length` bytes. A store that supports it receives directly into it and passes slices to
   * `onChunk`. It writes nothing there after `read` has settled or `signal` has fired. Other stores ignore it.
   */
  readonly into?: Uint8Array;
  /**
   * Takes the bytes directly from an HTTP response or a file, in place of `onChunk`. A store with `traits.streamsRanges`
   * may call it, with a source that starts at the next missing byte; `endsBody` is false if it continues after the range.
   * It must count with `onBytes` what it takes. An error that is not the source's must be a `CallerError`.
   */
  readonly receive?: (
    source: HttpClientResponse | FileRange,
    body: { readonly endsBody: boolean; readonly onBytes: (bytes: number) => void },
  ) => Promise<void>;
  readonly budget?: ReadBudget;
  /** Gets the download location that `UnderStore.signpost` resolved on another node; undefined if unavailable. */
  readonly signpost?: (signal: AbortSignal) => Promise<string | undefined>;
  /** Reads a range through the leader, which may have a caller's token. Undefined if it cannot. */
  readonly relay?: (position: number, length: number) => Promise<Uint8Array | undefined>;
  /** Delivers the range in the store's place, if the file is in a blob that must be read in order. */
  readonly inOrder?: (part: BlobPart) => Promise<void>;
  /** The bytes are only inspected, so they are not worth reading a whole blob to verify them. */
  readonly isSample?: boolean;
};

export type IndexRequest = IndexOrder & {
  /** Indexes are shared between the mounts of one repository. */
  readonly repository: string;
  readonly blob: StoredBlob;
};

/** The entries of each archive. Throws `inProgress` while some are missing. */
export type ArchiveIndexes = (
  requests: readonly IndexRequest[],
  signal: AbortSignal,
  ifMissing: "make" | "leave",
) => Promise<(readonly ArchiveEntry[])[]>;

/** `isSequential`: if the server ignores the range, the bytes before it are skipped. Otherwise that is `unsupported`. */
export type BlobRead = Pick<ReadOptions, "position" | "length" | "signal" | "onChunk" | "onUnused" | "budget"> & {
  readonly isSequential: boolean;
};

/** A read of consecutive blocks from another cluster. The caller receives the responses, and verifies them. */
export type BlocksRead = Pick<ReadOptions, "etag" | "signal" | "onUnused" | "budget"> & {
  readonly blockSizeBytes: number;
  /** Set if the blocks may be encoded: objects of this store that the caller has. Undefined keeps a position free. */
  readonly bases: readonly ({ readonly key: string; readonly etag: string } | undefined)[] | undefined;
  /** The blocks that the caller still lacks, from the offset `from` in the first one. `count` is 0 at the end. */
  readonly missing: () => {
    readonly block: BlockIndex;
    readonly from: number;
    readonly count: number;
    /** The right xxh64 of the first block, if this store has sent another. */
    readonly expected?: Uint8Array | undefined;
  };
  /** Takes a response that starts at the first missing byte. An error that is not the source's is a `CallerError`. */
  readonly receive: (response: HttpClientResponse, body: BlocksBody) => Promise<void>;
  /** Awaited before each request, with the location of its relay if it has one. Refuses with a `CallerError`. */
  readonly admit?: (relay: PriceLocation | undefined) => Promise<void>;
  /** The read has to wait although its source works, so it has not stalled. */
  readonly onWaiting?: () => void;
  /** A relay has failed, and the store's own cluster sends the blocks. */
  readonly onRelayFailed?: () => void;
  /** A relay is slow. `isLeft`: the store's own cluster sends the blocks. `detail` names the relay and its speed. */
  readonly onRelaySlow?: (isLeft: boolean, detail: string) => void;
};

export type BlocksBody = Pick<ReceiveOrder, "checksums" | "digests" | "blockCount"> & {
  readonly isEncoded: boolean;
  /** The location of the site that sends it in the store's place. */
  readonly relay?: PriceLocation | undefined;
  /** This cluster relays the file to other sites. */
  readonly isPassedOn?: boolean | undefined;
  /** Called as bytes arrive, several times a second. */
  readonly onBytes?: (wireBytes: number, plainBytes: number) => void;
};

export type WriteOptions = {
  readonly body: AsyncIterable<Uint8Array>;
  /** If given, a body of another length fails with `invalid` and nothing is written. */
  readonly sizeBytes?: number;
  /** Exactly one of several concurrent writers wins; the others get `already-exists`. */
  readonly ifAbsent?: boolean;
  /** The parts of a large object are retried until none has arrived for this long. Absent: as often as any request. */
  readonly stallTimeoutMs?: number;
  readonly signal?: AbortSignal | undefined;
};

export type CallOptions = { readonly signal?: AbortSignal | undefined };

export type LinkSearch = CallOptions & {
  /** The subdirectories to search. Absent: the whole tree, and the entries beside it. */
  readonly only?: readonly string[] | undefined;
};

export type HeadOptions = CallOptions & {
  /** The caller knows the entry. If its whole repository is gone, throw (`isWithdrawn`) instead of reporting absence. */
  readonly isKnown?: boolean;
};

/** Whether a store has deleted or hidden a whole repository. Known metadata stays, because caches may have its files. */
export function isWithdrawn(error: unknown): boolean {
  return error instanceof HeadpondError && error.details?.["withdrawn"] === true;
}

/** Whether one version of a model can never be listed, which says nothing about those beside it. */
export function isUnusableVersion(error: unknown): boolean {
  return error instanceof HeadpondError && error.details?.["unusableVersion"] === true;
}

export type ChainOptions = CallOptions & {
  /** For the whole chain. */
  readonly timeoutMs?: number;
};

/** A caller's request to list the names below a key or to read its bytes. */
export type AccessRequest = {
  /** The caller's token for the store. */
  readonly token?: string;
  readonly to: "names" | "bytes";
  /** The mount's own token suffices too, as it does for loads. */
  readonly orMount?: boolean;
};

/** A branch or tag by its full name, such as `refs/tags/v1.0`. */
export type StoreRef = { readonly ref: string; readonly commit: string };

/** Information that the store gives to authorized readers, such as `{ license: "apache-2.0" }`. */
export type AccessNotes = Readonly<Record<string, string>>;

export type UnderStoreTraits = {
  readonly writable: boolean;
  /** `atomic`: one step. `copy`: a crash may leave both names. `none`: not supported. */
  readonly rename: "atomic" | "copy" | "none";
  /** `list` and `head` read the same source. Absent: a file that is listed without a digest is asked for by `head`. */
  readonly listsAllMetadata?: boolean;
  /**
   * Number of leading key components that identify a repository. A digest listed by one repository is not trusted for
   * another. Absent: the whole store is one repository.
   */
  readonly repositoryDepth?: number;
  /** `receive` gets only bytes of the wanted version, so the start of a long range may be used before its end. */
  readonly streamsRanges?: boolean;
  /** The mount's idle timeout for reads, if it has one. */
  readonly silenceMsMax?: number;
  /** `head` may find a file for a key that does not exist, as on a web server with a fallback page. */
  readonly mayAnswerAnyKey?: boolean;
};

/**
 * Every call may throw: `invalid` for a malformed key, `denied`, `cancelled` when the signal fires, `overloaded` with
 * `details.retryAfterMs` if throttling persists, `under-store` (retryable) for transport errors, and `unsupported` or
 * `read-only` for operations that the store lacks.
 */
export interface UnderStore {
  /** The mount's URI without secrets; safe to log. */
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  /** Absent: clients write files of this store directly, with `write`. */
  readonly staging?: ObjectStaging | undefined;

  /**
   * Lists one directory level, in `compareEntries` order across all pages, with memory proportional to one page. A
   * missing directory throws `not-found`, or gives an empty page if the store has no real directories (S3).
   */
  list(directoryKey: string, options?: ListOptions): Promise<ListPage>;

  /** Lists directories at and below a key, many with each request. It may leave some out. The caller aborts `done`. */
  listTree?(directoryKey: string, done?: AbortSignal): NextTreePage;

  /** Undefined if the key does not exist. */
  head(key: string, options?: HeadOptions): Promise<ListEntry | undefined>;

  /**
   * Reads bytes `[position, position + length)` of version `etag`. Also throws `not-found`, `invalid` for a range past
   * the end, and `version-mismatch` if the content has changed; the caller must then discard the delivered bytes.
   */
  read(key: string, options: ReadOptions): Promise<void>;

  /** For a store that calls `ReadOptions.inOrder`: reads the stored bytes of a blob, without verifying them. */
  readBlob?(blob: StoredBlob, read: BlobRead): Promise<void>;

  /** For a store with archives, which it cannot list until this was called. */
  useIndexes?(indexes: ArchiveIndexes): void;

  /** Whether a listing of the directory would have to read its archives first. */
  lacksIndex?(directoryKey: string, signal: AbortSignal): Promise<boolean>;

  /** Reads whole blocks with their checksums. Throws like `read`. Blocks that are still missing then need `read`. */
  readBlocks?(key: string, read: BlocksRead): Promise<void>;

  /**
   * Reads several small files in one batch, for stores where that is cheaper. An entry is undefined if that version
   * could not be read; call `read` to get the error.
   */
  readWhole?(
    files: readonly Pick<ObjectInfo, "key" | "sizeBytes" | "etag">[],
    signal?: AbortSignal,
  ): Promise<readonly (Uint8Array | undefined)[]>;

  /**
   * Creates or replaces a file atomically, and creates missing parents. Throws `unknown-outcome` if the write may or
   * may not have taken effect.
   */
  write(key: string, options: WriteOptions): Promise<ObjectInfo>;

  /** Creates missing parents too; succeeds if it exists. Throws `not-a-directory` if a file is in the way. */
  makeDirectory(key: string, options?: CallOptions): Promise<void>;

  /** Removes a file. Succeeds if it is absent, because removals are repeated after a crash. */
  remove(key: string, options?: RemoveOptions): Promise<void>;

  /** Removes an empty directory or a symbolic link; succeeds if it is absent. Throws `not-empty`. */
  removeDirectory(key: string, options?: CallOptions): Promise<void>;

  /** Renames a file (replacing one at `to`) or a directory. Throws `not-found`. See `traits.rename`. */
  rename(from: string, to: string, options?: RenameOptions): Promise<void>;

  /**
   * Checks a caller's own permissions at the store for `key`. Throws the store's verdict: `unauthenticated`, `denied`
   * or `not-found`. Absent: every caller with access to the mount may read all of it.
   */
  authorize?(key: string, access: AccessRequest, options?: CallOptions): Promise<AccessNotes>;

  /**
   * Checks that the store really serves version `etag` of `key` with the listed digest. Called once before this file is
   * served from bytes cached for another repository or mount with the same digest, because a listing can claim the
   * digest of content that it never had. Absent: listed digests are trusted.
   */
  confirm?(key: string, etag: string, signal?: AbortSignal): Promise<boolean>;

  /** For another cluster, whose teams state digests of their own. Absent or undefined: all keys have one scope. */
  sharingScopes?(keys: readonly string[], signal: AbortSignal): Promise<SharingScopes | undefined>;

  /**
   * Resolves the download location of a version for readers on other nodes (`ReadOptions.signpost`), so that a store
   * that rate-limits these lookups gets one per cluster. Absent: the store needs no lookup.
   */
  signpost?(key: string, etag: string, signal?: AbortSignal): Promise<string>;

  /** Whether this instance reads `key` with a caller's token, which other nodes lack (`ReadOptions.relay`). */
  usesCallerToken?(key: string): boolean;

  /** How often the server has responded, apart from its own failures. Absent: no call is answered from memory. */
  responseCount?(): number;

  /** The branches and tags of the repository that contains `key`. Undefined if the store cannot list them. */
  refs?(key: string, signal?: AbortSignal): Promise<readonly StoreRef[] | undefined>;

  /**
   * The directory that the mount currently exposes, such as `snapshots/COMMIT`. Its subtree is immutable: new content
   * gets a new root. Absent: the mount exposes the whole store.
   */
  currentRoot?(signal?: AbortSignal): Promise<string>;

  /** Only for a store that is another cluster: all files of an earlier commit of a directory, which `read` can read. */
  listCommit?(directoryKey: string, commit: string, options?: CallOptions): Promise<ObjectInfo[]>;

  /**
   * Only for a store that is another cluster: follows `key` through the clusters mounted there. Throws `invalid`,
   * naming the chain, if it leads back to one of `passed` or is too long.
   */
  checkChain?(key: string, passed: readonly ClusterLink[], options?: ChainOptions): Promise<void>;

  /** The symbolic links that lead to or through the entries of a directory. Absent: the store has no links. */
  findLinks?(directoryKey: string, search: LinkSearch): Promise<LinkUse[]>;

  /** For a store with links. What the guard refuses is absent for `head` and `list`, and `denied` for other calls. */
  restrictLinks?(guard: LinkGuard): void;

  /** For a store with links: the names in a directory that the guard refuses. Cheaper than `list`. */
  refusedLinks?(directoryKey: string): Promise<string[]>;
  /**
   * The symbolic links in these folders of a model, by their names in it. They include all that `list` omits. A folder
   * ends in a slash, or is empty for the model's own directory.
   */
  linksOfModel?(directoryKey: string, folders: readonly string[], options?: CallOptions): Promise<readonly string[]>;

  /** For a store with links: whether a key is a link, or lies behind one. Throws `not-found`, or the guard's refusal. */
  isBehindLink?(key: string): Promise<boolean>;

  /** For a store with links: the path of a key on this machine. */
  localPath?(key: string): string;

  /** For a store with links: the entries of a directory that these paths of this machine lead to or through. */
  entriesPassed?(directoryKey: string, paths: readonly string[], options?: CallOptions): Promise<string[]>;

  /** For another cluster: those of the keys that it does not know, or their topmost unknown directories. */
  unknownKeys?(keys: readonly string[], signal: AbortSignal): Promise<string[]>;

  /**
   * For another cluster: the key of its mount that has last shown this instance a file in the directory. That of a mount
   * at or above the root is empty.
   */
  supplierOf?(directoryKey: string): string | undefined;

  /** For another cluster: whether it has a mount with this key now. */
  isMounted?(key: string, signal: AbortSignal | undefined): Promise<boolean>;

  /** The features that the store has refused so far, and that this instance does without. */
  missingFeatures?(): StoreFeature[];

  close(): Promise<void>;
}

/** The sort key of an entry. A directory gets a trailing slash, as in object store listings. */
export function entryOrderKey(entry: ListEntry): string {
  return entry.kind === "file" ? entry.info.key : `${entry.key}/`;
}

/** Listing order: by UTF-8 bytes, which equals code point order. */
export function compareEntries(a: ListEntry, b: ListEntry): number {
  return compareCodePoints(entryOrderKey(a), entryOrderKey(b));
}

/** Validates a caller's key. Throws `invalid`. */
export function checkKey(key: string): void {
  if (key === "") return;
  if (key.length * 3 > pathBytesMax && Buffer.byteLength(key) > pathBytesMax) {
    throw new HeadpondError("invalid", `key of ${Buffer.byteLength(key)} bytes is longer than ${pathBytesMax}`);
  }
  for (const name of key.split("/")) checkName(name);
}

/** Like `checkKey`, but also rejects the mount root. */
export function checkFileKey(key: string): void {
  if (key === "") throw new HeadpondError("is-a-directory", "the root of a mount is a directory, not a file");
  checkKey(key);
}

/**
 * Wraps an error from the caller's code (`onChunk`, a body) so that the store neither retries it nor reports it as its
 * own failure. `unwrapCaller` removes the wrapper.
 */
export class CallerError extends Error {
  override readonly name = "CallerError";

  constructor(cause: unknown) {
    super("the caller's code failed", { cause });
  }
}

export function unwrapCaller(error: unknown): unknown {
  return error instanceof CallerError ? error.cause : error;
}

/** Passes `chunk` to `onChunk` and returns its promise, if any. Wraps failures in `CallerError`. */
export function handOver(onChunk: ReadOptions["onChunk"], chunk: Uint8Array): void | Promise<void> {
  try {
    return onChunk(chunk)?.catch((error: unknown) => {
      throw new CallerError(error);
    });
  } catch (error) {
    throw new CallerError(error);
  }
}

/** Yields the body's chunks. Throws `CallerError` if it fails, and `invalid` if its length is not `sizeBytes`. */
export async function* bodyChunks(key: string, { body, sizeBytes, signal }: WriteOptions): AsyncGenerator<Uint8Array> {
  const iterator = body[Symbol.asyncIterator]();
  let total = 0;
  try {
    for (;;) {
      throwIfCancelled(signal);
      let step: IteratorResult<Uint8Array>;
      try {
        step = await iterator.next();
      } catch (error) {
        throw new CallerError(error);
      }
      if (step.done === true) break;
      total += step.value.length;
      if (sizeBytes !== undefined && total > sizeBytes) break;
      yield step.value;
    }
  } finally {
    await iterator.return?.();
  }
  if (sizeBytes === undefined || total === sizeBytes) return;
  throw new HeadpondError("invalid", `${key}: the body does not have the ${sizeBytes} bytes that were announced`);
}

/** Whether a name from a store is valid in the namespace. */
export function isValidName(name: string): boolean {
  try {
    checkName(name);
    return true;
  } catch {
    return false;
  }
}

/** The limit of S3 and Google Cloud Storage. Azure allows 5000, but such pages can be slow. */
const listPageMax = 1000;

/** The number of entries in a page for `ListOptions.limit`. */
export function pageLimit(limit = listPageMax): number {
  return Math.max(1, Math.min(limit, listPageMax));
}

/** Files may share cached bytes only if their `scopes` are equal. `tag` changes whenever a scope may have. */
export type SharingScopes = { readonly scopes: string[]; readonly tag: string; readonly writerScopes?: string[] };
