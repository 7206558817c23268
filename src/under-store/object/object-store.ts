/**
 * An under store over what stores of objects have in common: keys, conditions, copies. Directories are what keys have in common before a slash, or what a
 * marker keeps. What differs is an `ObjectProtocol`: `under-store/s3/s3.ts`, `under-store/google/objects.ts`, `under-store/azure/blobs.ts`.
 *
 * A directory is renamed object by object: what a crash leaves behind is moved by the next try.
 */

import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { Logger } from "../../io/logger.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import type { RequestGate } from "../requests/gate.ts";
import { type HttpHeaders, readRange } from "../requests/range-reader.ts";
import {
  type CallOptions,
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
import { KeyListing, type ListedKey } from "./key-listing.ts";

export type StoredObject = ListedKey & { readonly etag: string };

/** Keys that a directory has, or that lie anywhere below it. */
export type ObjectPage = {
  readonly files: readonly ListedKey[];
  /** With a slash at the end; below a whole tree those that markers keep. The directory itself may be among them. */
  readonly directories: readonly string[];
  /** Where the listing goes on; undefined: this was the last page. */
  readonly next: string | undefined;
};

export type ObjectListOptions = {
  readonly limit: number;
  /** With all that lies deeper. */
  readonly isDeep: boolean;
  readonly from: string | undefined;
  readonly signal: AbortSignal | undefined;
};

export type RangeAnswer = {
  readonly response: HttpClientResponse;
  readonly refused: (answer: {
    readonly status: number;
    readonly headers: HttpHeaders;
    readonly body: string;
  }) => HeadpondError;
};

/** How a store is asked. Keys are whole, those of directories end with a slash. */
export interface ObjectProtocol {
  readonly listPageMax: number;
  readonly digestsByHead: boolean;
  /** In the order of keys. */
  list(prefix: string, options: ObjectListOptions): Promise<ObjectPage>;
  head(objectKey: string, signal: AbortSignal | undefined): Promise<StoredObject | "directory" | undefined>;
  /** Whether a content of this store may be called so. */
  isEtag(etag: string): boolean;
  /** Only of the content `etag`. `range`: a header's value. */
  get(objectKey: string, etag: string, range: string, signal: AbortSignal | undefined): Promise<RangeAnswer>;
  etagOf(headers: HttpHeaders, totalBytes: number | undefined): string | undefined;
  isStoredSo(headers: HttpHeaders): boolean;
  write(objectKey: string, options: WriteOptions): Promise<StoredObject>;
  /** Of exactly this content, replacing what is there. */
  copy(source: ListedKey, targetKey: string, signal: AbortSignal | undefined): Promise<void>;
  /** Absent: no error. */
  remove(objectKey: string, signal: AbortSignal | undefined): Promise<void>;
  makeDirectory(directory: string, signal: AbortSignal | undefined): Promise<void>;
  /** Its marker. Absent: no error. Returns false where something lies below it that the store must lose first. */
  removeDirectory(directory: string, signal: AbortSignal | undefined): Promise<boolean>;
  close(): Promise<void>;
}

export type ObjectUnderStoreDependencies = {
  readonly uri: string;
  /** Of the mount inside the bucket, without slashes around it; `""`: the whole bucket. */
  readonly prefix: string;
  readonly protocol: ObjectProtocol;
  /** Closed with the store. */
  readonly gate: RequestGate;
  readonly requestTimeoutMs: number;
  readonly logger: Logger;
  readonly metrics: UnderStoreMetrics;
};

/** Objects moved at once while a directory is renamed. */
const movesActiveMax = 16;

export class ObjectUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  readonly #prefix: string;
  readonly #protocol: ObjectProtocol;
  readonly #gate: RequestGate;
  readonly #metrics: UnderStoreMetrics;
  readonly #listing: KeyListing<string>;

  constructor({ uri, prefix, protocol, gate, requestTimeoutMs, logger, metrics }: ObjectUnderStoreDependencies) {
    this.uri = uri;
    this.#prefix = prefix;
    this.#protocol = protocol;
    this.#gate = gate;
    this.#metrics = metrics;
    this.#listing = new KeyListing({ uri, logger, metrics });
    this.traits = {
      writable: true,
      exclusiveWrites: true,
      rename: "copy",
      digestsByHead: protocol.digestsByHead,
      listPageMax: protocol.listPageMax,
      readBytesPreferred: 16 * MiB,
      silenceMsMax: requestTimeoutMs,
    };
  }

  async list(directoryKey: string, { continuation, limit, signal }: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    const position = this.#listing.resume(continuation);
    const prefix = this.#directory(directoryKey);
    const { listPageMax } = this.#protocol;
    const asked = { limit: Math.max(1, Math.min(limit ?? listPageMax, listPageMax)), isDeep: false, signal };
    const page = await this.#protocol.list(prefix, { ...asked, from: position.from });
    return this.#listing.page({ directoryKey, prefix }, page, position);
  }

  async head(key: string, { signal }: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    if (key !== "") {
      const found = await this.#protocol.head(this.#objectKey(key), signal);
      if (found === "directory") return { kind: "directory", key };
      if (found !== undefined) return { kind: "file", info: infoOf(key, found) };
    }
    // The mount itself is always there; that the bucket is has to be seen.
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
    try {
      return infoOf(key, await this.#protocol.write(this.#objectKey(key), options));
    } catch (error) {
      throw unwrapCaller(error);
    }
  }

  async makeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkKey(key);
    if (key === "") return;
    const found = await this.#protocol.head(this.#objectKey(key), signal);
    if (found === "directory") return;
    if (found !== undefined) throw new HeadpondError("not-a-directory", `${key} is an object in ${this.uri}`);
    await this.#protocol.makeDirectory(this.#directory(key), signal);
  }

  async remove(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    await this.#protocol.remove(this.#objectKey(key), signal);
  }

  async removeDirectory(key: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(key);
    const directory = this.#directory(key);
    const isEmpty = !(await this.#hasNames(directory, signal, directory));
    if (isEmpty && (await this.#protocol.removeDirectory(directory, signal))) return;
    throw new HeadpondError("not-empty", `${key} is not empty in ${this.uri}`);
  }

  async rename(from: string, to: string, { signal }: CallOptions = {}): Promise<void> {
    checkFileKey(from);
    checkFileKey(to);
    if (to.startsWith(`${from}/`))
      throw new HeadpondError("invalid", `${from} cannot be renamed to ${to}, below itself`);
    const source = await this.#protocol.head(this.#objectKey(from), signal);
    if (source === undefined || source === "directory") {
      await this.#renameDirectory(from, to, source === "directory", signal);
    } else if (from !== to) await this.#move(source, this.#objectKey(to), signal);
  }

  async close(): Promise<void> {
    this.#gate.close();
    await this.#protocol.close();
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
    let answer: RangeAnswer | undefined;
    await readRange(options, {
      gate: this.#gate,
      name,
      get: async (range, rangeSignal) => {
        answer = await this.#protocol.get(objectKey, etag, range, rangeSignal);
        return answer.response;
      },
      etagOf: (headers, totalBytes) => this.#protocol.etagOf(headers, totalBytes),
      isStoredSo: (headers) => this.#protocol.isStoredSo(headers),
      error: (status, headers, body) => (answer as RangeAnswer).refused({ status, headers, body }),
      count: (bytes) => this.#metrics.readBytes(bytes, { store: this.uri }),
    });
  }

  async #hasNames(directory: string, signal: AbortSignal | undefined, except?: string): Promise<boolean> {
    for (let from: string | undefined; ; ) {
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

  async #renameDirectory(from: string, to: string, hasMarker: boolean, signal: AbortSignal | undefined): Promise<void> {
    const [source, target] = [this.#directory(from), this.#directory(to)];
    const targetOf = (key: string): string => target + key.slice(source.length);
    if (hasMarker && from !== to) await this.#protocol.makeDirectory(target, signal);
    let wasThere = hasMarker;
    for (let at: string | undefined; ; ) {
      const limit = this.#protocol.listPageMax;
      const { files, directories, next } = await this.#protocol.list(source, { limit, isDeep: true, from: at, signal });
      wasThere ||= files.length + directories.length > 0;
      if (wasThere && from === to) return;
      for (let first = 0; first < files.length; first += movesActiveMax) {
        const batch = files.slice(first, first + movesActiveMax);
        await Promise.all(batch.map((file) => this.#move(file, targetOf(file.objectKey), signal)));
      }
      let movedCount = files.length;
      // From the deepest up: some stores keep a directory as long as there is something in it.
      for (const directory of directories.toReversed()) {
        await this.#protocol.makeDirectory(targetOf(directory), signal);
        if (await this.#protocol.removeDirectory(directory, signal)) movedCount++;
      }
      if (movedCount === 0 && next === undefined) break;
      // What was moved is gone: the next listing begins at the beginning, unless this one found nothing to move.
      at = movedCount === 0 ? next : undefined;
    }
    if (!wasThere) throw new HeadpondError("not-found", `${from} is not in ${this.uri}`);
    if (hasMarker) await this.#protocol.removeDirectory(source, signal);
  }

  async #move(source: ListedKey, targetKey: string, signal: AbortSignal | undefined): Promise<void> {
    await this.#protocol.copy(source, targetKey, signal);
    await this.#protocol.remove(source.objectKey, signal);
  }

  #objectKey(key: string): string {
    return this.#prefix === "" ? key : key === "" ? this.#prefix : `${this.#prefix}/${key}`;
  }

  /** What the keys of a directory's children begin with. */
  #directory(key: string): string {
    const objectKey = this.#objectKey(key);
    return objectKey === "" ? "" : `${objectKey}/`;
  }
}

/**
 * A page of what a store lists that knows only keys: an empty object whose key ends with a slash keeps a directory. `prefixes`: what deeper keys have in common.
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
