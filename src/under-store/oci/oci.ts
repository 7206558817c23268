/**
 * An OCI repository as a read-only under store, with a directory for each manifest. stores.ts names those directories.
 * A file's etag says where its bytes are, so a read needs no manifest: workers use up no pull quota, and can read a
 * version wherever its tag has moved.
 */

import type { StoredBlob } from "../../base/blobs.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { listEntry, treeEntryAt, treePage } from "../file-tree.ts";
import { ReadOnlyStore } from "../read-only.ts";
import {
  type ArchiveIndexes,
  type BlobRead,
  type CallOptions,
  checkFileKey,
  checkKey,
  type ListEntry,
  type ListOptions,
  type ListPage,
  pageLimit,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
} from "../under-store.ts";
import { type Artifact, Artifacts, type ArtifactsDependencies } from "./artifacts.ts";
import { BlobReads, type BlobReadsDependencies } from "./blob-reads.ts";
import { formatReference } from "./reference.ts";

export type OciUnderStoreDependencies = ArtifactsDependencies &
  BlobReadsDependencies & {
    readonly requestTimeoutMs: number;
    /** Closes the client's gates and connections. */
    readonly close: () => Promise<void>;
  };

export abstract class OciUnderStore extends ReadOnlyStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  protected readonly deps: OciUnderStoreDependencies;
  protected readonly artifacts: Artifacts;
  readonly #reads: BlobReads;

  constructor(dependencies: OciUnderStoreDependencies) {
    super(`${formatReference(dependencies.reference)} is read-only: to publish files, push them to the registry`);
    this.deps = dependencies;
    this.uri = formatReference(dependencies.reference);
    this.artifacts = new Artifacts(dependencies);
    this.#reads = new BlobReads(dependencies);
    this.traits = {
      writable: false,
      rename: "none",
      listsAllMetadata: true,
      streamsRanges: true,
      silenceMsMax: dependencies.requestTimeoutMs,
    };
  }

  protected abstract listTop(options: ListOptions): Promise<ListPage>;

  /** The manifest of a directory at the top. Undefined if there is none. */
  protected abstract digestOf(name: string, signal: AbortSignal | undefined): Promise<string | undefined>;

  protected filesOf(digest: string, signal: AbortSignal | undefined): Promise<Artifact> {
    return this.artifacts.files(digest, signal);
  }

  responseCount(): number {
    return this.deps.client.responseCount;
  }

  useIndexes(indexes: ArchiveIndexes): void {
    this.artifacts.indexes = indexes;
  }

  async list(directoryKey: string, options: ListOptions = {}): Promise<ListPage> {
    const { continuation, limit, signal } = options;
    checkKey(directoryKey);
    throwIfCancelled(signal);
    if (directoryKey === "") return this.listTop(options);
    const { top, path } = splitKey(directoryKey);
    const digest = await this.digestOf(top, signal);
    if (digest === undefined) throw this.#absent(directoryKey);
    const artifact = await this.filesOf(digest, signal);
    const directory = artifact.directories.get(path);
    if (directory === undefined) {
      if (treeEntryAt(artifact, path) === undefined) throw this.#absent(directoryKey);
      throw new HeadpondError("not-a-directory", `${path} is a file in ${this.uri}`);
    }
    const { entries, next } = treePage(directory.entries, continuation, pageLimit(limit));
    return {
      entries: entries.map((entry) => listEntry(`${directoryKey}/${entry.name}`, entry, artifact.createdMs)),
      skipped: 0,
      ...defined({ next }),
    };
  }

  async head(key: string, { signal }: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    throwIfCancelled(signal);
    if (key === "") {
      await this.listTop({ limit: 1, signal });
      return { kind: "directory", key };
    }
    const { top, path } = splitKey(key);
    const digest = await this.digestOf(top, signal);
    if (digest === undefined) return undefined;
    if (path === "") return { kind: "directory", key };
    const artifact = await this.filesOf(digest, signal);
    const entry = treeEntryAt(artifact, path);
    return entry && listEntry(key, entry, artifact.createdMs);
  }

  async read(key: string, options: ReadOptions): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(options.signal);
    await this.#requireVersion(key, options.etag, options.signal);
    await this.#reads.readFile(splitKey(key).path, options);
  }

  readBlob(blob: StoredBlob, read: BlobRead): Promise<void> {
    return this.#reads.readBlob(blob, read);
  }

  /** A manifest can name any digest, but the registry serves only the blobs of this repository. */
  async confirm(key: string, etag: string, signal?: AbortSignal): Promise<boolean> {
    try {
      await this.#requireVersion(key, etag, signal);
      await this.#reads.requireBlob(etag, signal);
      return true;
    } catch (error) {
      if (isHeadpondError(error, "not-found", "version-mismatch", "invalid")) return false;
      throw error;
    }
  }

  close(): Promise<void> {
    return this.deps.close();
  }

  /** Checks what can be checked without a request. */
  async #requireVersion(key: string, etag: string, signal: AbortSignal | undefined): Promise<void> {
    const { top, path } = splitKey(key);
    const { directory, platform } = this.deps;
    // A key from before the mount had these options may name other files of the same manifest.
    const artifact = (directory ?? platform) === undefined ? await this.artifacts.knownFiles(top, signal) : undefined;
    if (artifact === undefined) return;
    const entry = treeEntryAt(artifact, path);
    if (path === "" || entry?.kind === "directory")
      throw new HeadpondError("is-a-directory", `${key} is a directory in ${this.uri}`);
    if (entry === undefined) throw this.#absent(key);
    if (entry.etag !== etag) throw new HeadpondError("version-mismatch", `${key} is ${entry.etag}, not ${etag}`);
  }

  #absent(key: string): HeadpondError {
    return new HeadpondError("not-found", `${key} is not in ${this.uri}`);
  }
}

function splitKey(key: string): { readonly top: string; readonly path: string } {
  const [top = "", ...names] = key.split("/");
  return { top, path: names.join("/") };
}
