/**
 * An under store built on the operations that object stores share: keys, preconditions and copies. A directory is a
 * common key prefix or a marker object. Each provider implements `ObjectProtocol`: `under-store/s3/s3.ts`,
 * `under-store/google/objects.ts`, `under-store/azure/blobs.ts`.
 *
 * A directory is renamed object by object; after a crash, the retry moves the remainder.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { lastName } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { Logger } from "../../io/logger.ts";
import { type RemoveOptions, type RenameOptions, requireEtag } from "../conditions.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { RequestGate } from "../requests/gate.ts";
import { type HttpHeaders, readRange } from "../requests/range-reader.ts";
import {
  type BeginOptions,
  checkNotReserved,
  isStagedName,
  type ObjectStaging,
  type PublishOptions,
  type StagedObject,
  type StageOptions,
} from "../staging.ts";
import {
  type CallOptions,
  checkFileKey,
  checkKey,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type NextTreePage,
  type ObjectInfo,
  pageLimit,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  unwrapCaller,
  type WriteOptions,
} from "../under-store.ts";
import { isFaithfulCopy, readObjectRange } from "../verified-copies.ts";
import { KeyListing, type ListedKey } from "./key-listing.ts";
import { TreeListing } from "./tree-listing.ts";

/** `mark` identifies the write that made the object; it is stored in the object's metadata. */
export type StoredObject = ListedKey & { readonly etag: string; readonly mark?: string | undefined };

/** `ObjectStaging` in terms of whole object keys. */
export type ProtocolStaging = {
  begin(objectKey: string, options: BeginOptions): Promise<string>;
  stage(objectKey: string, handle: string, options: StageOptions): Promise<StagedObject>;
  stageCopy(
    objectKey: string,
    handle: string,
    source: StoredObject,
    signal: AbortSignal | undefined,
  ): Promise<StagedObject>;
  publish(objectKey: string, handle: string, options: PublishOptions): Promise<StoredObject>;
  discard(objectKey: string, handle: string, signal: AbortSignal | undefined): Promise<void>;
};

/** Conditions on the target of a copy. */
export type CopyCondition = Pick<PublishOptions, "ifAbsent" | "ifEtag">;

/** One page of the keys in a directory, or in its whole subtree. */
export type ObjectPage = {
  readonly files: readonly ListedKey[];
  /** With a trailing slash. In a deep listing, only those with markers. May include the directory itself. */
  readonly directories: readonly string[];
  /** The continuation; undefined on the last page. */
  readonly next: string | undefined;
};

export type ObjectListOptions = {
  readonly limit: number;
  /** List the whole subtree. */
  readonly isDeep: boolean;
  readonly from: string | undefined;
  readonly signal: AbortSignal | undefined;
};

export type RangeResponse = {
  readonly response: HttpClientResponse;
  readonly refused: (answer: {
    readonly status: number;
    readonly headers: HttpHeaders;
    readonly body: string;
  }) => HeadpondError;
};

/** The provider-specific requests. Keys are full object keys; directory keys end with a slash. */
export interface ObjectProtocol {
  /** In key order. */
  list(prefix: string, options: ObjectListOptions): Promise<ObjectPage>;
  head(objectKey: string, signal: AbortSignal | undefined): Promise<StoredObject | "directory" | undefined>;
  /** Whether `etag` has the form that this store uses. */
  isEtag(etag: string): boolean;
  /** Conditional on `etag`. `range` is the value of the Range header. */
  get(objectKey: string, etag: string, range: string, signal: AbortSignal | undefined): Promise<RangeResponse>;
  etagOf(headers: HttpHeaders, totalBytes: number | undefined): string | undefined;
  hasStoredEncoding(headers: HttpHeaders): boolean;
  write(objectKey: string, options: WriteOptions): Promise<StoredObject>;
  /** Copies exactly this version of the source, replacing the target. */
  copy(source: ListedKey, targetKey: string, signal: AbortSignal | undefined, condition?: CopyCondition): Promise<void>;
  /** Like `copy`, and consumes the source, which soft delete then does not retain. False if the store lacks the request. */
  move?(
    source: ListedKey,
    targetKey: string,
    signal: AbortSignal | undefined,
    condition: CopyCondition,
  ): Promise<boolean>;
  /** `rootKey` turns a name at the root of the mount into an object key. */
  staging(rootKey: (name: string) => string): ProtocolStaging;
  /** Succeeds if the object is absent. With `etag` it also succeeds, and removes nothing, if it has another version. */
  remove(objectKey: string, signal: AbortSignal | undefined, etag?: string): Promise<void>;
  makeDirectory(directory: string, signal: AbortSignal | undefined): Promise<void>;
  /** Removes the marker, if any. Returns false if the store refuses because the directory is not empty. */
  removeDirectory(directory: string, signal: AbortSignal | undefined): Promise<boolean>;
  close(): Promise<void>;
}

export type ObjectUnderStoreDependencies = {
  readonly uri: string;
  /** The mount's key prefix without surrounding slashes; `""` for the whole bucket. */
  readonly prefix: string;
  readonly protocol: ObjectProtocol;
  /** Closed with the store. */
  readonly gate: RequestGate;
  readonly requestTimeoutMs: number;
  readonly logger: Logger;
  readonly metrics: UnderStoreMetrics;
};

/** Concurrent object moves during a directory rename. */
const movesActiveMax = 16;
const repairBytes = 8 * MiB;

export class ObjectUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  readonly staging: ObjectStaging;
  readonly #prefix: string;
  readonly #protocol: ObjectProtocol;
  readonly #gate: RequestGate;
  readonly #logger: Logger;
  readonly #metrics: UnderStoreMetrics;
  readonly #listing: KeyListing<string>;

  constructor({ uri, prefix, protocol, gate, requestTimeoutMs, logger, metrics }: ObjectUnderStoreDependencies) {
    this.uri = uri;
    this.#prefix = prefix;
    this.#protocol = protocol;
    this.#gate = gate;
    this.#logger = logger;
    this.#metrics = metrics;
    this.#listing = new KeyListing({ uri, logger, metrics });
    this.staging = this.#makeStaging();
    this.traits = {
      writable: true,
      rename: "copy",
      streamsRanges: true,
      silenceMsMax: requestTimeoutMs,
    };
  }

  async list(directoryKey: string, { continuation, limit, signal }: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    const position = this.#listing.resume(continuation);
    const prefix = this.#directory(directoryKey);
    const { from, heldBack } = position;
    const entriesMax = pageLimit(limit);
    const asked = { limit: Math.max(1, entriesMax - heldBack.length), isDeep: false, from, signal };
    const hasEnded = continuation !== undefined && from === undefined;
    const page = hasEnded ? { files: [], directories: [], next: undefined } : await this.#protocol.list(prefix, asked);
    const hasNames = (key: string) => this.#hasNames(this.#directory(key), signal);
    return this.#listing.page({ directoryKey, prefix, limit: entriesMax }, page, position, hasNames);
  }

  listTree(directoryKey: string): NextTreePage {
    checkKey(directoryKey);
    const prefix = this.#directory(directoryKey);
    const listing = new TreeListing(this.#directory(""), prefix);
    let from: string | undefined;
    return async (signal) => {
      const { files, next } = await this.#protocol.list(prefix, { limit: pageLimit(), isDeep: true, from, signal });
      from = next;
      const directories = listing.page(files, next === undefined);
      return directories && { directories, isLast: next === undefined };
    };
  }

  async head(key: string, { signal }: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    if (isStagedName(lastName(key))) return undefined;
    if (key !== "") {
      const found = await this.#find(key, signal);
      if (found === "directory") return { kind: "directory", key };
      if (found !== undefined) return { kind: "file", info: infoOf(key, found) };
    }
    // The mount root always exists, but the listing verifies that the bucket does.
    const hasNames = await this.#hasNames(this.#directory(key), signal);
    return key === "" || hasNames ? { kind: "directory", key } : undefined;
  }

  async read(key: string, options: ReadOptions): Promise<void> {
    checkFileKey(key);
    try {
      await this.#read(key, options);
    } catch (error) {
      throw unwrapCaller(error);
    }
  }

  async write(key: string, options: WriteOptions): Promise<ObjectInfo> {
    checkFileKey(key);
    checkNotReserved(key);
    try {
      return infoOf(key, await this.#protocol.write(this.#objectKey(key), options));
    } catch (error) {
      throw unwrapCaller(error);
    }
  }

  async makeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkKey(key);
    checkNotReserved(key);
    if (key === "") return;
    const found = await this.#find(key, signal);
    if (found === "directory") return;
    if (found !== undefined) throw new HeadpondError("not-a-directory", `${key} is an object in ${this.uri}`);
    await this.#protocol.makeDirectory(this.#directory(key), signal);
  }

  async remove(key: string, options: RemoveOptions = {}): Promise<void> {
    checkFileKey(key);
    const objectKey = this.#objectKey(key);
    if (options.ifEtag === undefined) return this.#protocol.remove(objectKey, options.signal);
    const found = await this.#removeVersion(objectKey, options.ifEtag, options.signal);
    if (found !== undefined) requireEtag(key, found.etag, options);
  }

  async removeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    const directory = this.#directory(key);
    const isEmpty = !(await this.#hasNames(directory, signal, directory));
    if (isEmpty && (await this.#protocol.removeDirectory(directory, signal))) return;
    throw new HeadpondError("not-empty", `${key} is not empty in ${this.uri}`);
  }

  async rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    const { signal } = options;
    checkFileKey(from);
    checkFileKey(to);
    checkNotReserved(to);
    if (to.startsWith(`${from}/`))
      throw new HeadpondError("invalid", `${from} cannot be renamed to ${to}, below itself`);
    const source = await this.#protocol.head(this.#objectKey(from), signal);
    if (source === undefined || source === "directory" || (await this.#isOutranked(from, source, signal))) {
      if (options.ifEtag !== undefined) throw new HeadpondError("not-found", `${from} is not a file in ${this.uri}`);
      return this.#renameDirectory(from, to, source === "directory", options);
    }
    requireEtag(from, source.etag, options);
    if (from !== to) await this.#move(source, this.#objectKey(to), signal);
  }

  async close(): Promise<void> {
    this.#gate.close();
    await this.#protocol.close();
  }

  async #find(key: string, signal: AbortSignal | undefined): Promise<StoredObject | "directory" | undefined> {
    const found = await this.#protocol.head(this.#objectKey(key), signal);
    return typeof found === "object" && (await this.#isOutranked(key, found, signal)) ? "directory" : found;
  }

  /** A directory outranks an empty object of its name, as in listings. */
  async #isOutranked(key: string, { sizeBytes }: StoredObject, signal: AbortSignal | undefined): Promise<boolean> {
    return sizeBytes === 0 && (await this.#hasNames(this.#directory(key), signal));
  }

  #makeStaging(): ObjectStaging {
    const staging = this.#protocol.staging((name) => this.#objectKey(name));
    const objectKey = (key: string): string => {
      checkFileKey(key);
      return this.#objectKey(key);
    };
    return {
      begin: async (key, options) => {
        checkNotReserved(key);
        return staging.begin(objectKey(key), options ?? {});
      },
      stage: async (key, handle, options) =>
        staging.stage(objectKey(key), handle, options).catch((error: unknown) => Promise.reject(unwrapCaller(error))),
      stageCopy: async (key, handle, source, options) => {
        const found = await this.#protocol.head(objectKey(source.key), options?.signal);
        if (found === undefined || found === "directory") throw new HeadpondError("not-found", `${source.key} is gone`);
        if (found.etag !== source.etag) throw new HeadpondError("version-mismatch", `${source.key} has changed`);
        return staging.stageCopy(objectKey(key), handle, found, options?.signal);
      },
      publish: async (key, handle, options) => staging.publish(objectKey(key), handle, options),
      discard: async (key, handle, options) => staging.discard(objectKey(key), handle, options?.signal),
    };
  }

  async #read(key: string, options: ReadOptions): Promise<void> {
    const { etag, position, length, signal } = options;
    const objectKey = this.#objectKey(key);
    const name = `${this.uri}/${key}`;
    if (length === 0 || !this.#protocol.isEtag(etag)) {
      const found = await this.#protocol.head(objectKey, signal);
      if (found === undefined || found === "directory") throw new HeadpondError("not-found", `${name} does not exist`);
      if (found.etag !== etag) throw new HeadpondError("version-mismatch", `${name} is ${found.etag}, not ${etag}`);
      if (position <= found.sizeBytes) return;
      throw new HeadpondError("invalid", `${name} has ${found.sizeBytes} bytes, not ${position}`);
    }
    let answer: RangeResponse | undefined;
    await readRange(options, {
      gate: this.#gate,
      name,
      get: async (range, rangeSignal) => {
        answer = await this.#protocol.get(objectKey, etag, range, rangeSignal);
        return answer.response;
      },
      etagOf: (headers, totalBytes) => this.#protocol.etagOf(headers, totalBytes),
      hasStoredEncoding: (headers) => this.#protocol.hasStoredEncoding(headers),
      error: (status, headers, body) => (answer as RangeResponse).refused({ status, headers, body }),
      count: (bytes) => this.#metrics.readBytes(bytes, { store: this.uri }),
    });
  }

  async #hasNames(directory: string, signal: AbortSignal | undefined, except?: string): Promise<boolean> {
    for (let from: string | undefined; ;) {
      const { files, directories, next } = await this.#protocol.list(directory, {
        limit: 2,
        isDeep: false,
        from,
        signal,
      });
      if (files.some(({ objectKey }) => objectKey !== except) || directories.some((name) => name !== except))
        return true;
      if (next === undefined) return false;
      from = next;
    }
  }

  async #renameDirectory(
    from: string,
    to: string,
    hasMarker: boolean,
    { signal, fence }: RenameOptions,
  ): Promise<void> {
    const source = this.#directory(from);
    const target = this.#directory(to);
    const targetOf = (key: string): string => target + key.slice(source.length);
    if (hasMarker && from !== to) await this.#protocol.makeDirectory(target, signal);
    let wasThere = hasMarker;
    // SeaweedFS goes on listing a directory in which it keeps earlier versions.
    const movedDirectories = new Set<string>();
    for (let at: string | undefined; ;) {
      const limit = pageLimit();
      const listed = await this.#protocol.list(source, { limit, isDeep: true, from: at, signal });
      const { next } = listed;
      const files = listed.files.filter(({ objectKey }) => !movedDirectories.has(objectKey));
      const directories = listed.directories.filter((key) => !movedDirectories.has(key));
      for (const key of [...directories, ...files.map(({ objectKey }) => objectKey)])
        if (key.endsWith("/")) movedDirectories.add(key);
      wasThere ||= files.length + directories.length > 0;
      if (wasThere && from === to) return;
      await fence?.();
      let movedCount = 0;
      for (let first = 0; first < files.length; first += movesActiveMax) {
        const batch = files.slice(first, first + movesActiveMax);
        const moves = batch.map((file) => this.#moveIfPresent(file, targetOf(file.objectKey), signal));
        // No move outlives a failed attempt, where it would race the next one.
        await Promise.allSettled(moves);
        movedCount += (await Promise.all(moves)).filter(Boolean).length;
      }
      // Deepest first: some stores refuse to remove a directory that is not empty.
      for (const directory of directories.toReversed()) {
        await this.#protocol.makeDirectory(targetOf(directory), signal);
        if (await this.#protocol.removeDirectory(directory, signal)) movedCount++;
      }
      if (movedCount === 0 && next === undefined) break;
      // Moved keys are gone, so list from the start again, unless this page had nothing to move.
      at = movedCount === 0 ? next : undefined;
    }
    if (!wasThere) throw new HeadpondError("not-found", `${from} is not in ${this.uri}`);
    if (hasMarker) await this.#protocol.removeDirectory(source, signal);
  }

  /** False if the object has gone since it was listed, for example by a late request of an earlier attempt. */
  async #moveIfPresent(source: ListedKey, targetKey: string, signal: AbortSignal | undefined): Promise<boolean> {
    try {
      await this.#move(source, targetKey, signal);
      return true;
    } catch (error) {
      if (!isHeadpondError(error, "not-found", "version-mismatch")) throw error;
      if ((await this.#protocol.head(source.objectKey, signal)) !== undefined) throw error;
      return false;
    }
  }

  async #move(source: ListedKey, targetKey: string, signal: AbortSignal | undefined): Promise<void> {
    await this.#protocol.copy(source, targetKey, signal);
    await this.#repairCopy(source, targetKey, signal);
    if (source.etag === undefined) await this.#protocol.remove(source.objectKey, signal);
    else await this.#removeVersion(source.objectKey, source.etag, signal);
  }

  /** Uploads the source if its copy differs, because a move is about to delete the only good object. */
  async #repairCopy(listed: ListedKey, targetKey: string, signal: AbortSignal | undefined): Promise<void> {
    const describe = async (objectKey: string, known?: StoredObject): Promise<ObjectInfo> => {
      const found = known ?? (await this.#protocol.head(objectKey, signal));
      if (typeof found === "object") return infoOf(objectKey.slice(this.#directory("").length), found);
      throw new HeadpondError("under-store", `${objectKey} is not in ${this.uri} after a copy`);
    };
    const { objectKey, etag, sizeBytes } = listed;
    if (sizeBytes === 0) return;
    const source = await describe(objectKey, etag === undefined ? undefined : { ...listed, etag });
    // Other programs write keys that `read` refuses.
    const store = { read: (key: string, options: ReadOptions) => this.#read(key, options) };
    if (await isFaithfulCopy(store, source, await describe(targetKey), signal)) return;
    this.#logger.warn("under store: a copy differs from its source, so it is uploaded", { store: this.uri, targetKey });
    const chunks = async function* (): AsyncGenerator<Uint8Array> {
      for (let position = 0; position < sizeBytes; position += repairBytes)
        yield readObjectRange(store, source, { position, length: Math.min(repairBytes, sizeBytes - position), signal });
    };
    await this.#protocol
      .write(targetKey, { body: chunks(), sizeBytes, signal })
      .catch((error: unknown) => Promise.reject(unwrapCaller(error)));
  }

  /** Resolves with the object if it has another version. It looks first, because some stores ignore the condition. */
  async #removeVersion(
    objectKey: string,
    etag: string,
    signal: AbortSignal | undefined,
  ): Promise<StoredObject | undefined> {
    const found = await this.#protocol.head(objectKey, signal).catch((error: unknown) => {
      // Credentials that may delete an object need not be able to read it, for example without its encryption key.
      if (!isHeadpondError(error, "denied", "under-store") || error.retryable) throw error;
      return "unreadable" as const;
    });
    if (found === undefined || found === "directory") return undefined;
    if (found !== "unreadable" && found.etag !== etag) return found;
    await this.#protocol.remove(objectKey, signal, etag);
    return undefined;
  }

  #objectKey(key: string): string {
    return this.#prefix === "" ? key : key === "" ? this.#prefix : `${this.#prefix}/${key}`;
  }

  /** The key prefix of a directory's children. */
  #directory(key: string): string {
    const objectKey = this.#objectKey(key);
    return objectKey === "" ? "" : `${objectKey}/`;
  }
}

/**
 * Builds a page from a flat listing. An empty object whose key ends with a slash is a directory marker. `prefixes` are
 * the common prefixes of deeper keys.
 */
export function pageOfKeys(
  keys: readonly ListedKey[],
  prefixes: readonly string[],
  next: string | undefined,
): ObjectPage {
  const isMarker = ({ objectKey, sizeBytes }: ListedKey): boolean => objectKey.endsWith("/") && sizeBytes === 0;
  const directories = new Set([...keys.filter(isMarker).map(({ objectKey }) => objectKey), ...prefixes]);
  return { files: keys.filter((key) => !isMarker(key)), directories: [...directories], next };
}

function infoOf(key: string, { sizeBytes, etag, modifiedMs, digest }: StoredObject): ObjectInfo {
  return { key, sizeBytes, etag, modifiedMs, ...(digest === undefined ? {} : { digest }) };
}
