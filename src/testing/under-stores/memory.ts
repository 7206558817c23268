/**
 * An under store in memory, for tests and simulations: deterministic, as strict as the contract, and nothing survives it.
 * `put` and `peek` let a test play the outside world that changes objects behind Headpond's back.
 */

import { HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { lastName } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { type RemoveOptions, type RenameOptions, requireEtag } from "../../under-store/conditions.ts";
import { checkNotReserved, type ObjectStaging, stagedObjectGone } from "../../under-store/staging.ts";
import {
  type CallOptions,
  checkFileKey,
  checkKey,
  compareEntries,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type ObjectInfo,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  type WriteOptions,
} from "../../under-store/under-store.ts";

export type MemoryUnderStoreDependencies = {
  readonly clock: Clock;
  readonly name?: string;
  readonly listPageMax?: number;
  /** Bytes handed to `onChunk` at once. */
  readonly chunkSizeBytes?: number;
  /** Tell a SHA-256 of each object, but not in listings. */
  readonly digestsByHead?: boolean;
  /** The directory that a mount shows, to begin with: `moveRoot` changes it. */
  readonly root?: string;
  /** Asked whether the store really has the bytes whose digest it lists. */
  readonly confirm?: (key: string) => boolean | Promise<boolean>;
  readonly repositoryDepth?: number;
};

type StoredObject = { readonly info: ObjectInfo; readonly bytes: Uint8Array };

export class MemoryUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  readonly currentRoot?: NonNullable<UnderStore["currentRoot"]>;
  readonly confirm?: NonNullable<UnderStore["confirm"]>;
  /** Staged objects by handle; undefined between `begin` and the end of `stage`. */
  readonly staged = new Map<string, Uint8Array | undefined>();
  /** Replace it to garble copies, which have parts of 1 MiB. */
  copyOf = (bytes: Uint8Array): Uint8Array => bytes;
  readonly staging: ObjectStaging = {
    begin: async (key) => {
      checkFileKey(key);
      checkNotReserved(key);
      const handle = `staged-${++this.#lastHandle}`;
      this.staged.set(handle, undefined);
      return handle;
    },
    stage: async (key, handle, options) => {
      const bytes = await collect(key, options);
      if (!this.staged.has(handle)) throw stagedObjectGone(key);
      this.staged.set(handle, bytes);
      return { sizeBytes: bytes.length, receipt: "" };
    },
    stageCopy: async (_key, handle, source) => {
      const { info, bytes } = this.#objects.get(source.key) ?? {};
      if (bytes === undefined) throw new HeadpondError("not-found", `${source.key} is gone`);
      if (info?.etag !== source.etag) throw new HeadpondError("version-mismatch", `${source.key} has changed`);
      this.staged.set(handle, this.copyOf(bytes));
      return { sizeBytes: bytes.length, receipt: "", partCount: Math.ceil(bytes.length / 2 ** 20) };
    },
    publish: async (key, handle, { ifAbsent, ifEtag }) => {
      const bytes = this.staged.get(handle);
      const current = this.#objects.get(key)?.info;
      if (current !== undefined && this.#handles.get(current) === handle) return current;
      if (bytes === undefined) throw stagedObjectGone(key);
      if (ifAbsent === true && current !== undefined) throw new HeadpondError("already-exists", `${key} exists`);
      if (ifEtag !== undefined && current?.etag !== ifEtag)
        throw new HeadpondError("version-mismatch", `${key} is not ${ifEtag}`);
      const info = this.put(key, bytes);
      this.staged.delete(handle);
      this.#handles.set(info, handle);
      return info;
    },
    discard: async (_key, handle) => void this.staged.delete(handle),
  };
  readonly #handles = new WeakMap<ObjectInfo, string>();
  #lastHandle = 0;
  readonly #clock: Clock;
  readonly #chunkSizeBytes: number;
  readonly #listPageMax: number;
  readonly #objects = new Map<string, StoredObject>();
  /** Children of each directory; a directory exists when it has an entry here. */
  readonly #directories = new Map<string, Map<string, "file" | "directory">>([["", new Map()]]);
  /** The last listed directory, cached until any change, so that a large one is not sorted again for each page. */
  #sorted: { readonly key: string; readonly entries: readonly ListEntry[] } | undefined;
  #lastVersion = 0;
  #root: string;

  constructor(dependencies: MemoryUnderStoreDependencies) {
    const { clock, name = "test", listPageMax = 1000, chunkSizeBytes = 65536, digestsByHead = false } = dependencies;
    const { root, confirm, repositoryDepth } = dependencies;
    this.#root = root ?? "";
    if (root !== undefined) this.currentRoot = async () => this.#root;
    if (confirm !== undefined) this.confirm = async (key) => confirm(key);
    this.#clock = clock;
    this.#chunkSizeBytes = chunkSizeBytes;
    this.uri = `memory://${name}`;
    this.#listPageMax = listPageMax;
    this.traits = {
      writable: true,
      rename: "atomic",
      listsAllMetadata: !digestsByHead,
      ...(repositoryDepth === undefined ? {} : { repositoryDepth }),
    };
  }

  /**
   * Replaces or creates an object at once, with a new etag even if the bytes are the same. `told` overrides the
   * metadata that it reports.
   */
  put(key: string, bytes: Uint8Array, attributes: Partial<Omit<ObjectInfo, "key" | "sizeBytes">> = {}): ObjectInfo {
    checkFileKey(key);
    if (this.#directories.has(key)) throw new HeadpondError("is-a-directory", `${key} is a directory in ${this.uri}`);
    this.#makeParents(key);
    this.#lastVersion++;
    const etag = `"memory-${this.#lastVersion}"`;
    const info = { key, sizeBytes: bytes.length, etag, modifiedMs: this.#clock.wallMs(), ...attributes };
    this.#objects.set(key, { info, bytes: Uint8Array.from(bytes) });
    this.#childrenOf(parentKey(key))?.set(lastName(key), "file");
    this.#sorted = undefined;
    return info;
  }

  moveRoot(key: string): void {
    this.#root = key;
  }

  /** The stored bytes, not a copy. */
  peek(key: string): Uint8Array | undefined {
    return this.#objects.get(key)?.bytes;
  }

  async list(directoryKey: string, options: ListOptions = {}): Promise<ListPage> {
    throwIfCancelled(options.signal);
    checkKey(directoryKey);
    const entries = this.#sortedEntries(directoryKey);
    const start = options.continuation === undefined ? 0 : indexAfter(entries, options.continuation);
    const end = start + Math.max(1, Math.min(options.limit ?? this.#listPageMax, this.#listPageMax));
    const page = entries.slice(start, end);
    const last = page.at(-1);
    return {
      entries: page,
      skipped: 0,
      ...(end < entries.length && last !== undefined ? { next: continuationOf(last) } : {}),
    };
  }

  async head(key: string, options: CallOptions = {}): Promise<ListEntry | undefined> {
    throwIfCancelled(options.signal);
    checkKey(key);
    const object = this.#objects.get(key);
    if (object !== undefined) {
      const digest = { algorithm: "sha256" as const, value: digestHex("sha256", object.bytes) };
      return { kind: "file", info: this.traits.listsAllMetadata ? object.info : { ...object.info, digest } };
    }
    return this.#directories.has(key) ? { kind: "directory", key } : undefined;
  }

  async read(key: string, { position, length, etag, signal, onChunk, budget }: ReadOptions): Promise<void> {
    throwIfCancelled(signal);
    await budget?.beforeRequest(signal);
    const check = (): StoredObject => {
      checkFileKey(key);
      const object = this.#objects.get(key);
      if (object === undefined) throw new HeadpondError("not-found", `${key} is not in ${this.uri}`);
      if (object.info.etag !== etag) {
        throw new HeadpondError("version-mismatch", `${key} is ${object.info.etag} in ${this.uri}, not ${etag}`);
      }
      return object;
    };
    const { bytes } = check();
    if (position < 0 || length < 0 || position + length > bytes.length) {
      throw new HeadpondError("invalid", `${key} has ${bytes.length} bytes, not ${position} + ${length}`);
    }
    for (let at = position; at < position + length; at += this.#chunkSizeBytes) {
      await onChunk(bytes.slice(at, Math.min(at + this.#chunkSizeBytes, position + length)));
      throwIfCancelled(signal);
      check();
    }
  }

  async write(key: string, options: WriteOptions): Promise<ObjectInfo> {
    checkNotReserved(key);
    const bytes = await collect(key, options);
    if (options.ifAbsent === true && this.#objects.has(key)) {
      throw new HeadpondError("already-exists", `${key} is already in ${this.uri}`);
    }
    return this.put(key, bytes);
  }

  async makeDirectory(key: string): Promise<void> {
    checkKey(key);
    checkNotReserved(key);
    this.#makeParents(`${key}/_`);
  }

  async remove(key: string, options: RemoveOptions = {}): Promise<void> {
    checkFileKey(key);
    if (this.#objects.has(key)) requireEtag(key, this.#objects.get(key)?.info.etag, options);
    if (this.#directories.has(key)) throw new HeadpondError("is-a-directory", `${key} is a directory in ${this.uri}`);
    if (this.#objects.delete(key)) this.#childrenOf(parentKey(key))?.delete(lastName(key));
    this.#sorted = undefined;
  }

  async removeDirectory(key: string): Promise<void> {
    checkFileKey(key);
    if (this.#objects.has(key)) throw new HeadpondError("not-a-directory", `${key} is a file in ${this.uri}`);
    const children = this.#directories.get(key);
    if (children === undefined) return;
    if (children.size > 0) throw new HeadpondError("not-empty", `${key} has ${children.size} entries in ${this.uri}`);
    this.#directories.delete(key);
    this.#childrenOf(parentKey(key))?.delete(lastName(key));
    this.#sorted = undefined;
  }

  async rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    checkFileKey(from);
    checkFileKey(to);
    checkNotReserved(to);
    if (from === to || to.startsWith(`${from}/`)) {
      if (from === to && (await this.head(from)) !== undefined) return;
      throw new HeadpondError("invalid", `${from} cannot be renamed to ${to}`);
    }
    const object = this.#objects.get(from);
    if (object !== undefined) {
      requireEtag(from, object.info.etag, options);
      this.put(to, object.bytes);
      await this.remove(from);
      return;
    }
    const children = this.#directories.get(from);
    if (children === undefined) throw new HeadpondError("not-found", `${from} is not in ${this.uri}`);
    if (this.#objects.has(to)) throw new HeadpondError("not-a-directory", `${to} is a file in ${this.uri}`);
    if ((this.#directories.get(to)?.size ?? 0) > 0) {
      throw new HeadpondError("not-empty", `${to} is not empty in ${this.uri}`);
    }
    await this.makeDirectory(to);
    for (const name of [...children.keys()]) await this.rename(`${from}/${name}`, `${to}/${name}`);
    await this.removeDirectory(from);
  }

  async close(): Promise<void> {}

  #childrenOf(key: string): Map<string, "file" | "directory"> | undefined {
    return this.#directories.get(key);
  }

  #makeParents(key: string): void {
    let parent = "";
    for (const name of key.split("/").slice(0, -1)) {
      if (name === "") continue;
      const child = parent === "" ? name : `${parent}/${name}`;
      if (this.#objects.has(child)) throw new HeadpondError("not-a-directory", `${child} is a file in ${this.uri}`);
      if (!this.#directories.has(child)) {
        this.#directories.set(child, new Map());
        this.#childrenOf(parent)?.set(name, "directory");
        this.#sorted = undefined;
      }
      parent = child;
    }
  }

  #sortedEntries(key: string): readonly ListEntry[] {
    if (this.#sorted?.key === key) return this.#sorted.entries;
    const children = this.#directories.get(key);
    if (children === undefined) {
      if (this.#objects.has(key)) throw new HeadpondError("not-a-directory", `${key} is a file in ${this.uri}`);
      throw new HeadpondError("not-found", `${key} is not in ${this.uri}`);
    }
    const entries: ListEntry[] = [];
    for (const [name, kind] of children) {
      const child = key === "" ? name : `${key}/${name}`;
      const info = this.#objects.get(child)?.info;
      entries.push(kind === "file" && info !== undefined ? { kind: "file", info } : { kind: "directory", key: child });
    }
    entries.sort(compareEntries);
    this.#sorted = { key, entries };
    return entries;
  }
}

async function collect(key: string, { body, sizeBytes, signal }: WriteOptions): Promise<Uint8Array> {
  checkFileKey(key);
  const parts: Uint8Array[] = [];
  for await (const part of body) {
    throwIfCancelled(signal);
    parts.push(Uint8Array.from(part));
  }
  throwIfCancelled(signal);
  const bytes = Buffer.concat(parts);
  if (sizeBytes === undefined || sizeBytes === bytes.length) return bytes;
  throw new HeadpondError("invalid", `${key}: the body has ${bytes.length} bytes, not ${sizeBytes}`);
}

function parentKey(key: string): string {
  return key.includes("/") ? key.slice(0, key.lastIndexOf("/")) : "";
}

/** Continuations name the entry that was last on the page, so that changes between pages shift nothing. */
function continuationOf(entry: ListEntry): string {
  return entry.kind === "file" ? `f${entry.info.key}` : `d${entry.key}`;
}

function indexAfter(entries: readonly ListEntry[], continuation: string): number {
  const key = continuation.slice(1);
  const last: ListEntry = continuation.startsWith("d")
    ? { kind: "directory", key }
    : { kind: "file", info: { key, sizeBytes: 0, etag: "", modifiedMs: 0 } };
  let low = 0;
  let high = entries.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (compareEntries(entries[middle] as ListEntry, last) <= 0) low = middle + 1;
    else high = middle;
  }
  return low;
}
