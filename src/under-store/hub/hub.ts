/**
 * The Hugging Face Hub as a read-only under store, in the layout of the Hub clients' cache: the file `refs/main`
 * contains the current commit of `main`, and `snapshots/COMMIT` contains that commit's files. A mount of the whole Hub
 * has one directory per repository: `models--org--name`, `datasets--org--name`.
 *
 * A commit is immutable, so its file tree is fetched once. Revisions are resolved on every call; the mount's sync
 * interval decides how often that is. Repositories and revisions cannot be listed completely: those listings are
 * partial, and other entries are found by name.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { hidesRepository } from "../../base/models/hub-errors.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { formatHubUri, type HubRepository, type HubUri } from "../../base/models/hub-uri.ts";
import { commitPattern } from "../../base/models/name.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { listEntry, type TreeEntry, treeEntryAt, treePage } from "../file-tree.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import { ReadOnlyStore } from "../read-only.ts";
import { ResponseCache } from "../requests/response-cache.ts";
import {
  type AccessNotes,
  type AccessRequest,
  type CallOptions,
  checkFileKey,
  checkKey,
  type HeadOptions,
  handOver,
  type ListEntry,
  type ListOptions,
  type ListPage,
  pageLimit,
  type ReadOptions,
  type StoreRef,
  type UnderStore,
  type UnderStoreTraits,
  unwrapCaller,
} from "../under-store.ts";
import { HubApi } from "./api.ts";
import type { HubClient } from "./client.ts";
import { HubContents } from "./contents.ts";
import { HubPermissions } from "./permissions.ts";
import { type HubTree, HubTreeBuilder } from "./tree.ts";

export type HubUnderStoreDependencies = {
  readonly place: HubUri;
  /** Closed with the store. */
  readonly client: HubClient;
  readonly clock: Clock;
  readonly metrics: UnderStoreMetrics;
  readonly requestTimeoutMs: number;
};

/** A parsed key. `path` is `""` for the directory itself. */
type ParsedKey =
  | { readonly kind: "hub" }
  | { readonly kind: "nothing" }
  | { readonly kind: "repository"; readonly repository: HubRepository }
  | { readonly kind: "refs"; readonly repository: HubRepository; readonly path: string }
  | { readonly kind: "snapshots"; readonly repository: HubRepository }
  | { readonly kind: "commit"; readonly repository: HubRepository; readonly commit: string; readonly path: string };

/** `refs` is undefined if the endpoint cannot list them. */
type Refs = HubTree & { readonly refs: readonly StoreRef[] | undefined };
type CommitTree = { readonly tree: HubTree; readonly modifiedMs: number };

/** Approximate memory limit for cached trees. */
const treesBytesMax = 64 * MiB;
const treeItemBytes = 300;
/** Cache lifetime of a tree that was listed without access to the repository. */
const redactedMs = 60_000;
/** Cache lifetime of the error for a commit of a missing repository. */
const withdrawnMs = 60_000;
/** Long enough that all pages of a listing show the same revisions. */
const refsMs = 5000;
/** Reads of a `refs/` file reuse a resolution up to this age. */
const commitTextMs = 60_000;
const rememberedMax = 10_000;

export class HubUnderStore extends ReadOnlyStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  /** Only for a mount of one repository: the snapshot of the URI's revision, or of `main`. */
  readonly currentRoot?: NonNullable<UnderStore["currentRoot"]>;
  /** Undefined if the whole Hub is mounted. */
  readonly #own: HubRepository | undefined;
  readonly #client: HubClient;
  readonly #api: HubApi;
  readonly #permissions: HubPermissions;
  readonly #contents: HubContents;
  readonly #metrics: UnderStoreMetrics;
  readonly #commits: ResponseCache<string | undefined>;
  readonly #refs: ResponseCache<Refs>;
  readonly #trees: ResponseCache<CommitTree | HeadpondError>;
  #isReached = false;

  constructor({ place, client, clock, metrics, requestTimeoutMs }: HubUnderStoreDependencies) {
    super(`${formatHubUri(place)} is read-only: to publish files, upload them to the Hub directly`);
    this.uri = formatHubUri(place);
    this.#own = place.repository;
    const { repository, revision = "main" } = place;
    if (repository !== undefined) this.currentRoot = (signal) => this.#rootAt(repository, revision, signal);
    this.#client = client;
    this.#api = new HubApi(client);
    this.#permissions = new HubPermissions(this.#api, client, clock);
    this.#metrics = metrics;
    this.#commits = new ResponseCache(clock, rememberedMax);
    this.#refs = new ResponseCache(clock, treesBytesMax);
    this.#trees = new ResponseCache(clock, treesBytesMax);
    this.#contents = new HubContents({
      client,
      clock,
      etagOf: async ({ repository, commit, path }, signal) => {
        const { tree } = await this.#tree(repository, commit, signal);
        const entry = treeEntryAt(tree, path);
        if (entry?.kind === "file") return entry.etag;
        throw new HeadpondError("not-found", `${repository.name} has no file ${path} at ${commit}`);
      },
      count: (bytes) => metrics.readBytes(bytes, { store: this.uri }),
    });
    this.traits = {
      writable: false,
      rename: "none",
      listsAllMetadata: true,
      repositoryDepth: place.repository === undefined ? 1 : 0,
      streamsRanges: true,
      silenceMsMax: requestTimeoutMs,
    };
  }

  async list(directoryKey: string, options: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    throwIfCancelled(options.signal);
    try {
      return await this.#list(directoryKey, this.#parseKey(directoryKey), options);
    } catch (error) {
      // A deleted or inaccessible repository must not look like one with empty directories.
      const isRoot = this.#own !== undefined && directoryKey === "";
      throw !isRoot && isAboutRepository(error) ? withdrawn(error) : error;
    }
  }

  async head(key: string, { signal, isKnown = false }: HeadOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    throwIfCancelled(signal);
    try {
      return await this.#head(key, this.#parseKey(key), signal);
    } catch (error) {
      if (isKnown && isAboutRepository(error)) throw withdrawn(error);
      const isAbsent = isHeadpondError(error, "not-found") && (this.#own === undefined || !isAboutRepository(error));
      if (isAbsent) return undefined;
      throw error;
    }
  }

  async read(key: string, options: ReadOptions): Promise<void> {
    checkFileKey(key);
    throwIfCancelled(options.signal);
    const place = this.#parseKey(key);
    try {
      if (place.kind === "commit" && place.path !== "") await this.#contents.read(place, options);
      else if (place.kind === "refs" && place.path !== "") await this.#readRef(place.repository, place.path, options);
      else if (place.kind === "nothing") throw this.#absent(key);
      else throw new HeadpondError("is-a-directory", `${key} is a directory in ${this.uri}`);
    } catch (error) {
      throw unwrapCaller(error);
    }
  }

  async authorize(key: string, access: AccessRequest, { signal }: CallOptions = {}): Promise<AccessNotes> {
    checkKey(key);
    const place = this.#parseKey(key);
    // Only repositories have access restrictions.
    if (place.kind === "hub") return {};
    if (place.kind === "nothing") throw this.#absent(key);
    return this.#permissions.authorize(place.repository, access, signal);
  }

  async signpost(key: string, etag: string, signal?: AbortSignal): Promise<string> {
    const place = this.#parseKey(key);
    if (place.kind === "commit") return this.#contents.signpost(place, etag, signal);
    throw this.#absent(key);
  }

  responseCount(): number {
    return this.#client.responseCount;
  }

  usesCallerToken(key: string): boolean {
    const place = this.#parseKey(key);
    return "repository" in place && this.#client.callerTokens.get(place.repository) !== undefined;
  }

  async refs(key: string, signal?: AbortSignal): Promise<readonly StoreRef[] | undefined> {
    const place = this.#parseKey(key);
    return "repository" in place ? (await this.#refsOf(place.repository, signal)).refs : undefined;
  }

  async confirm(key: string, etag: string, signal?: AbortSignal): Promise<boolean> {
    const place = this.#parseKey(key);
    try {
      return place.kind === "commit" && (await this.#contents.confirm(place, etag, signal));
    } catch (error) {
      throw unwrapCaller(error);
    }
  }

  async close(): Promise<void> {
    await this.#client.close();
  }

  #parseKey(key: string): ParsedKey {
    const names = key === "" ? [] : key.split("/");
    let repository = this.#own;
    if (repository === undefined) {
      const directory = names.shift();
      if (directory === undefined) return { kind: "hub" };
      repository = repositoryOfDirectory(directory);
    }
    if (repository === undefined) return { kind: "nothing" };
    const [first, second] = names;
    if (first === undefined) return { kind: "repository", repository };
    if (first === "refs") return { kind: "refs", repository, path: names.slice(1).join("/") };
    if (first !== "snapshots") return { kind: "nothing" };
    if (second === undefined) return { kind: "snapshots", repository };
    if (!commitPattern.test(second)) return { kind: "nothing" };
    return { kind: "commit", repository, commit: second, path: names.slice(2).join("/") };
  }

  async #list(key: string, place: ParsedKey, options: ListOptions): Promise<ListPage> {
    const { signal } = options;
    switch (place.kind) {
      case "nothing":
        throw this.#absent(key);
      case "hub":
        await this.#reach(signal);
        return { entries: [], skipped: 0, partial: true };
      case "repository": {
        await this.#api.repository(place.repository, { signal });
        const names = ["refs", "snapshots"] as const;
        return this.#page(
          key,
          names.map((name) => ({ kind: "directory", name })),
          0,
          options,
        );
      }
      case "snapshots": {
        // List only `main`: a recursive load should not also fetch every pull request and conversion.
        const commit = await this.#commitOf(place.repository, "main", signal);
        const entries = commit === undefined ? [] : [{ kind: "directory", name: commit } as const];
        return { ...this.#page(key, entries, 0, options), partial: true };
      }
      case "refs": {
        const { directories } = await this.#refsOf(place.repository, signal);
        const { entries, skipped } = directories.get(place.path) ?? { entries: [], skipped: 0 };
        return { ...this.#page(key, entries, skipped, options), partial: true };
      }
      case "commit": {
        const { tree, modifiedMs } = await this.#tree(place.repository, place.commit, signal);
        const directory = tree.directories.get(place.path);
        if (directory !== undefined) return this.#page(key, directory.entries, directory.skipped, options, modifiedMs);
        if (treeEntryAt(tree, place.path) === undefined) throw this.#absent(key);
        throw new HeadpondError("not-a-directory", `${key} is a file in ${this.uri}`);
      }
      default:
        return place satisfies never;
    }
  }

  #page(
    key: string,
    all: readonly TreeEntry[],
    skipped: number,
    { continuation, limit }: ListOptions,
    modifiedMs = 0,
  ): ListPage {
    const { entries, next } = treePage(all, continuation, pageLimit(limit));
    const skippedNow = continuation === undefined ? skipped : 0;
    if (skippedNow > 0) this.#metrics.skippedNames(skippedNow, { store: this.uri });
    return {
      entries: entries.map((entry) => listEntry(key === "" ? entry.name : `${key}/${entry.name}`, entry, modifiedMs)),
      skipped: skippedNow,
      ...defined({ next }),
    };
  }

  async #head(key: string, place: ParsedKey, signal: AbortSignal | undefined): Promise<ListEntry | undefined> {
    switch (place.kind) {
      case "nothing":
        return undefined;
      case "hub":
        await this.#reach(signal);
        return { kind: "directory", key };
      case "repository":
      case "snapshots":
        await this.#api.repository(place.repository, { signal });
        return { kind: "directory", key };
      case "refs":
        return this.#headRef(key, place.repository, place.path, signal);
      case "commit": {
        const { tree, modifiedMs } = await this.#tree(place.repository, place.commit, signal);
        if (place.path === "") return { kind: "directory", key };
        const entry = treeEntryAt(tree, place.path);
        return entry && listEntry(key, entry, modifiedMs);
      }
      default:
        return place satisfies never;
    }
  }

  async #headRef(
    key: string,
    repository: HubRepository,
    revision: string,
    signal: AbortSignal | undefined,
  ): Promise<ListEntry | undefined> {
    if (/^(refs(\/(pr|convert))?)?$/.test(revision)) {
      await this.#api.repository(repository, { signal });
      return { kind: "directory", key };
    }
    const commit = await this.#commitOf(repository, revision, signal);
    if (commit !== undefined) return listEntry(key, refEntry(revision, commit), 0);
    // The part of a revision name before a slash is a directory.
    const known = this.#refs.last(nameOf(repository))?.value.directories.has(revision) === true;
    return known ? { kind: "directory", key } : undefined;
  }

  async #readRef(repository: HubRepository, revision: string, options: ReadOptions): Promise<void> {
    const { position, length, etag, signal, onChunk } = options;
    const last = this.#commits.last(cacheKey(repository, revision));
    const isLate = last === undefined || last.value !== etag || last.ageMs > commitTextMs;
    const commit = isLate ? await this.#commitOf(repository, revision, signal) : last.value;
    if (commit === undefined) throw new HeadpondError("not-found", `${repository.name} has no revision ${revision}`);
    if (commit !== etag) throw new HeadpondError("version-mismatch", `${revision} is ${commit}, not ${etag}`);
    if (position + length > commit.length) {
      throw new HeadpondError("invalid", `${revision} has ${commit.length} bytes, not ${position} + ${length}`);
    }
    if (length > 0) await handOver(onChunk, new TextEncoder().encode(commit.slice(position, position + length)));
  }

  async #rootAt(repository: HubRepository, revision: string, signal: AbortSignal | undefined): Promise<string> {
    const commit = commitPattern.test(revision) ? revision : await this.#commitOf(repository, revision, signal);
    if (commit !== undefined) return `snapshots/${commit}`;
    throw new HeadpondError("not-found", `${nameOf(repository)} has no revision ${revision}`);
  }

  #commitOf(repository: HubRepository, revision: string, signal: AbortSignal | undefined): Promise<string | undefined> {
    return this.#commits.get(cacheKey(repository, revision), signal, async (until) => {
      return { value: await this.#api.commitOf(repository, revision, until), ttlMs: 0 };
    });
  }

  /** The revisions that the endpoint lists, as a tree with one file per revision whose etag is the commit. */
  #refsOf(repository: HubRepository, signal: AbortSignal | undefined): Promise<Refs> {
    return this.#refs.get(nameOf(repository), signal, async (until) => {
      const refs = await this.#api.refs(repository, until);
      const files = (refs ?? []).map(({ ref, commit }) => {
        return { type: "file", path: ref.replace(/^refs\/(heads|tags)\//, ""), oid: commit, size: commit.length };
      });
      const builder = new HubTreeBuilder();
      builder.add(files);
      return { value: { ...builder.finish(), refs }, ttlMs: refsMs, weight: treeItemBytes * (files.length + 1) };
    });
  }

  async #tree(repository: HubRepository, commit: string, signal: AbortSignal | undefined): Promise<CommitTree> {
    const key = cacheKey(repository, commit);
    const hasCallerToken = this.#client.callerTokens.get(repository) !== undefined;
    if (hasCallerToken && this.#trees.last(key)?.value instanceof HeadpondError) this.#trees.forget(key);
    const found = await this.#trees.get(key, signal, async (until) => {
      try {
        const [tree, modifiedMs] = await Promise.all([
          this.#api.tree(repository, commit, until),
          // The modification time is optional.
          this.#api.dateOf(repository, commit, until).catch(() => 0),
        ]);
        const ttlMs = tree.isRedacted ? redactedMs : Number.POSITIVE_INFINITY;
        return { value: { tree, modifiedMs }, ttlMs, weight: treeItemBytes * (tree.itemCount + 1) };
      } catch (error) {
        // Every request for a cached model of a deleted repository would ask again.
        if (isAboutRepository(error)) return { value: error, ttlMs: withdrawnMs, weight: treeItemBytes };
        throw error;
      }
    });
    if (found instanceof HeadpondError) throw found;
    return found;
  }

  /** Verifies once that the endpoint responds and accepts the token. */
  async #reach(signal: AbortSignal | undefined): Promise<void> {
    if (this.#isReached) return;
    try {
      await this.#client.getText("/api/whoami-v2", { repository: undefined, signal });
    } catch (error) {
      const isTokenWrong = isHeadpondError(error, "unauthenticated") && this.#client.hasToken;
      const hasAnswered = isHeadpondError(error) && error.details?.["hubStatus"] !== undefined;
      if (isTokenWrong || !hasAnswered) throw error;
    }
    this.#isReached = true;
  }

  #absent(key: string): HeadpondError {
    return new HeadpondError("not-found", `${key} is not in ${this.uri}`);
  }
}

function refEntry(name: string, commit: string): TreeEntry {
  return { kind: "file", name, sizeBytes: commit.length, etag: commit, isSha256: false };
}

function nameOf({ kind, name }: HubRepository): string {
  return `${kind} ${name}`;
}

function cacheKey(repository: HubRepository, about: string): string {
  return `${nameOf(repository)} ${about}`;
}

/** Whether the Hub reported a missing or private repository, as opposed to a missing revision or file. */
function isAboutRepository(error: unknown): error is HeadpondError {
  if (!isHeadpondError(error)) return false;
  if (hidesRepository(error.details)) return true;
  const { hubStatus, hubError } = error.details ?? {};
  return hubStatus === 404 && !/^(Revision|Entry)NotFound$/.test(String(hubError));
}

/** Never `not-found`, which would remove the known files from the namespace. */
function withdrawn(error: HeadpondError): HeadpondError {
  const code = error.code === "not-found" ? "denied" : error.code;
  return new HeadpondError(code, error.message, { cause: error, details: { ...error.details, withdrawn: true } });
}
