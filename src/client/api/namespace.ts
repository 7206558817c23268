/** SDK methods for mounts and the namespace. */

import type { ClusterLink } from "../../base/cluster-chain.ts";
import { etagMismatch } from "../../base/content-metadata.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Attributes, FileKind, FileStatus, MountInfo, TtlAction } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { parsePath } from "../../base/path.ts";
import type { ArchiveStatus } from "../../base/status/archives.ts";
import type { RemainingCopy } from "../../base/status/remaining-copies.ts";
import { linkTargetProblem } from "../../base/symlinks.ts";
import type { CreatedFile, InodeRef } from "../../rpc/master/namespace-changes.ts";
import type { ChangeEvent, SyncProgress } from "../../rpc/master/namespace-reads.ts";
import { masterService } from "../../rpc/master-service.ts";
import { followLinks } from "../links.ts";
import { listRows } from "../listing.ts";
import type { CallOptions } from "../master-calls.ts";
import { type PersistOptions, persist } from "../persist.ts";
import { type ReadOptions, readFields, reportReadInfo } from "../read-options.ts";
import { type WatchOptions, watchChanges } from "../watch.ts";
import { type ClientCore, isMarkedImmutable } from "./core.ts";
import { type ChangeOptions, requested } from "./request-fields.ts";

const methods = masterService.methods;

/** Options of `mount`. */
export type MountOptions = ChangeOptions & {
  /** Nothing below the mount can be written, renamed or removed. Default false. */
  readonly readOnly?: boolean;
  /** Under store options, e.g. `{ region: "eu-west-1" }` (docs/reference/mount-options.md). */
  readonly options?: Readonly<Record<string, string>>;
  /**
   * If `uri` is already mounted at the path, change the given options and `readOnly`. An empty value removes an option.
   * Its metadata and cached data stay. Default false.
   */
  readonly update?: boolean;
  /**
   * Replace the options of the automatic Hub mount.
   * @internal
   */
  readonly replaces?: boolean;
};
/** Options of `list`. */
export type ListOptions = ReadOptions & {
  /** List the whole tree, depth first. Default false: children only. */
  readonly recursive?: boolean;
  /** List only children whose names sort after this one (UTF-8 order). */
  readonly afterName?: string | undefined;
  /** Maximum number of entries. Default: no limit. */
  readonly limit?: number;
  /**
   * In a model's directory, the masters may leave out the old versions that a publisher of this one (`""`: the next)
   * need not know.
   * @internal
   */
  readonly forVersion?: string;
  /**
   * If given, the tags of a registry whose layers would have to be downloaded appear empty, and this is called with the
   * path of each. The root of a recursive listing is always read.
   */
  readonly onUnindexed?: ((path: string) => void) | undefined;
  /**
   * For a recursive listing: gets the directories that the masters would have to list again in their stores.
   * @internal
   */
  readonly onStale?: ((directories: readonly Path[]) => void) | undefined;
};
/** Options of `create`. */
export type CreateOptions = ChangeOptions & {
  /** Fail with `already-exists` if the file exists. Default false. */
  readonly exclusive?: boolean;
  /** Create missing parent directories. Default false: a missing parent fails with `not-found`. */
  readonly recursive?: boolean;
  /** POSIX permission bits, e.g. `0o644`. */
  readonly mode?: number;
  readonly attributes?: Attributes;
};
/** Options of `mkdir`. */
export type MakeDirectoryOptions = Omit<CreateOptions, "exclusive">;
/** Options of `remove`. */
export type RemoveOptions = ChangeOptions & {
  /** Fail with `version-mismatch` if the path is a directory that `mkdir` created under a mount, or that has settings. */
  readonly ifImplicit?: boolean;
  /** Remove a directory with its contents. Default false: a non-empty directory fails with `not-empty`. */
  readonly recursive?: boolean;
  /** Fail with `is-a-directory` or `not-a-directory` unless the path is of this kind. */
  readonly expect?: FileKind;
  /** Fail with `version-mismatch` unless the inode has this `version` (see `stat`). */
  readonly ifVersion?: number;
  /** Fail with `version-mismatch` unless the file has this `etag` or entity tag, as for `write`. */
  readonly ifEtag?: string;
};
/** Changes for `setAttributes`. Omitted fields are left unchanged. */
export type AttributeChanges = {
  readonly set?: Attributes;
  /** Names of the attributes to remove. */
  readonly remove?: readonly string[];
  /** POSIX permission bits, e.g. `0o644`. */
  readonly mode?: number;
  readonly owner?: string;
  readonly group?: string;
  /** Modification time, in milliseconds since the Unix epoch. */
  readonly modifiedMs?: number;
};

const conditionAttemptsMax = 10;

/** The methods of `HeadpondClient` for mounts and the namespace. */
export abstract class NamespaceApi {
  readonly #core: ClientCore;

  /** @internal */
  constructor(core: ClientCore) {
    this.#core = core;
  }

  // Mounts.

  /**
   * Mounts the under store `uri` at `path`, creating the directory if needed. Returns the mount without its secrets.
   * Throws `already-exists` if a mount is there (see `update`), and `not-empty` if the directory has children.
   *
   * @example
   * await client.mount("/models", "s3://weights/prod", { readOnly: true });
   */
  mount(path: string, uri: string, options: MountOptions = {}): Promise<MountInfo> {
    const { readOnly, options: storeOptions, replaces, update } = options;
    return this.#core.session.change(
      methods.mount,
      { path, uri, ...defined({ readOnly, options: storeOptions, replaces, update }), ...requested(options) },
      options,
    );
  }

  /**
   * Removes a mount and its files from the namespace. The under store is not changed. Without `force`, throws
   * `not-empty` if `workers://` files, symbolic links or an alias's overwritten commit would be lost.
   *
   * @example
   * await client.unmount("/models");
   */
  async unmount(path: string, options: ChangeOptions & { readonly force?: boolean } = {}): Promise<void> {
    const request = { path, ...(options.force === true ? { force: true } : {}), ...requested(options) };
    await this.#core.session.change(methods.unmount, request, options);
  }

  /**
   * Checks that the under store really has the bytes of this file version, whose digest it reports.
   * @internal
   */
  async confirm(path: string, etag: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#core.read(methods.confirm, { path, etag }, options)).isThere;
  }

  /**
   * Says which of these paths the namespace lacks.
   * @internal
   */
  async unknownPaths(paths: string[], options: CallOptions = {}): Promise<string[]> {
    return (await this.#core.read(methods.unknownPaths, { paths }, options)).paths;
  }

  /**
   * Lists the copies of deleted files at or below a path that workers and sites still have, each with its reason. `count`
   * includes those beyond `limit`, by default 1,000.
   *
   * @example
   * const { copies } = await client.remainingCopies("/models/acme");
   */
  remainingCopies(
    path: string,
    options: CallOptions & { readonly limit?: number } = {},
  ): Promise<{ copies: RemainingCopy[]; count: number }> {
    return this.#core.read(methods.remainingCopies, { path, ...defined({ limit: options.limit }) }, options);
  }

  /**
   * Says which of these files may share cached bytes.
   * @internal
   */
  sharingScopes(paths: string[], options: CallOptions = {}): Promise<{ scopes: string[]; tag: string }> {
    return this.#core.read(methods.sharingScopes, { paths }, options);
  }

  /**
   * Follows the clusters mounted at or below `path` and returns this cluster's identity. `passed` lists the clusters
   * already visited.
   * @internal
   */
  checkChain(path: string, passed: readonly ClusterLink[], options: CallOptions = {}): Promise<ClusterLink> {
    return this.#core.read(methods.checkChain, { path, passed: [...passed] }, options);
  }

  /**
   * Lists all mounts.
   *
   * @example
   * for (const { path, uri } of await client.mounts()) console.log(path, uri);
   */
  async mounts(options: ReadOptions = {}): Promise<readonly MountInfo[]> {
    return this.#core.lastKnown({
      key: "mounts",
      subject: "the list of mounts",
      ask: async () =>
        reportReadInfo(await this.#core.read(methods.mounts, readFields(options), options), options).mounts,
      // Gateways need it to authorize the readers of Hub commits.
      staysValid: () => true,
    });
  }

  // The namespace.

  /**
   * Creates an empty file, such as a lock or a marker. Returns an existing file unless `exclusive` is set. Use `write`
   * to store data.
   *
   * @example
   * await client.create("/locks/job-7", { exclusive: true, attributes: { owner: "me" } });
   */
  create(path: string, options: CreateOptions = {}): Promise<CreatedFile> {
    const { exclusive, recursive, mode, attributes } = options;
    const fields = defined({ exclusive, recursive, mode, attributes });
    return this.#core.session.change(methods.create, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * Returns the metadata of a file, directory or symbolic link. Throws `not-found` if the path does not exist.
   *
   * @example
   * const { sizeBytes, cachedBytes } = await client.stat("/models/acme/tiny/config.json");
   */
  stat(path: string, options: ReadOptions = {}): Promise<FileStatus> {
    const request = { path, ...readFields(options) };
    const ask = () => this.#core.read(methods.stat, request, options);
    return this.#core
      .lastKnown({ key: `stat ${path}`, subject: path, ask, staysValid: isMarkedImmutable })
      .then((reply) => reportReadInfo(reply, options).status);
  }

  /**
   * Lists a directory's children in name order, or its whole tree depth first. Listing a file yields that file.
   *
   * @example
   * for await (const { path, sizeBytes } of client.list("/models", { recursive: true })) console.log(path, sizeBytes);
   */
  async *list(path: string, options: ListOptions = {}): AsyncGenerator<FileStatus, void, undefined> {
    const { recursive, afterName, limit, forVersion } = options;
    const skipsUnindexed = options.onUnindexed && true;
    const request = {
      path,
      ...defined({ recursive, afterName, limit, forVersion, skipsUnindexed, namesStale: options.onStale && true }),
      ...readFields(options),
    };
    yield* listRows(this.#core.masters, request, options);
  }

  /**
   * Creates a directory. Throws `already-exists` if it exists, unless `recursive` is set.
   *
   * @example
   * await client.mkdir("/runs/7", { recursive: true });
   */
  mkdir(path: string, options: MakeDirectoryOptions = {}): Promise<InodeRef> {
    const { recursive, mode, attributes } = options;
    const fields = defined({ recursive, mode, attributes });
    return this.#core.session.change(methods.mkdir, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * Creates a symbolic link at `path`. `target` is any text of at most 4,095 bytes, normally a path relative to the
   * link's directory. `stat` and `list` show it as `linkTarget`. No call follows a link, except `followLinks`. Throws
   * `already-exists`.
   *
   * @example
   * await client.symlink("step-200", "/runs/7/latest");
   */
  async symlink(target: string, path: string, options: ChangeOptions = {}): Promise<InodeRef> {
    const problem = linkTargetProblem(target);
    if (problem !== undefined) throw new HeadpondError("invalid", `${path}: ${problem}`);
    return this.#core.session.change(methods.symlink, { path, linkTarget: target, ...requested(options) }, options);
  }

  /**
   * Like `stat`, but follows the symbolic links in `path`, each with this client's permissions. The result has the real
   * path. Throws `not-found` for a link that is absolute or broken, and `invalid` for a loop.
   *
   * @example
   * const { path } = await client.followLinks("/runs/7/latest/model.safetensors");
   */
  async followLinks(path: string, options: ReadOptions = {}): Promise<FileStatus> {
    return followLinks(parsePath(path), (each) => this.stat(each, options));
  }

  /**
   * Removes a file or directory. Below a mount, it is also deleted from the under store. Throws `not-empty` if a
   * directory has children and `recursive` is not set.
   *
   * @example
   * await client.remove("/runs/7", { recursive: true });
   */
  async remove(path: string, options: RemoveOptions = {}): Promise<void> {
    const { recursive, expect, ifEtag, ifImplicit } = options;
    const remove = async (ifVersion: number | undefined): Promise<void> => {
      const fields = defined({ recursive, expect, ifVersion, ifImplicit });
      await this.#core.session.change(methods.remove, { path, ...fields, ...requested(options) }, options);
    };
    if (ifEtag === undefined) return remove(options.ifVersion);
    // The version makes comparison and removal atomic. It also changes with attributes, hence the loop.
    for (let attempt = 0; attempt < conditionAttemptsMax; attempt++) {
      const { status } = await this.#core.read(methods.stat, { path }, options);
      const mismatch = etagMismatch(path, status, ifEtag);
      if (mismatch !== undefined) throw mismatch;
      try {
        return await remove(options.ifVersion ?? status.version);
      } catch (error) {
        if (!isHeadpondError(error, "version-mismatch") || options.ifVersion !== undefined) throw error;
      }
    }
    throw new HeadpondError("unavailable", `${path} changes continuously, and was not removed: try again`);
  }

  /**
   * Moves a file or directory in one step. Replaces a file at `to` unless `replace` is false. Throws `unsupported` for
   * a move between two mounts.
   *
   * @example
   * await client.rename("/out/part", "/out/done", { replace: false });
   */
  rename(from: string, to: string, options: ChangeOptions & { readonly replace?: boolean } = {}): Promise<InodeRef> {
    const fields = defined({ replace: options.replace });
    return this.#core.session.change(methods.rename, { from, to, ...fields, ...requested(options) }, options);
  }

  /**
   * Changes attributes, mode, owner, group or modification time. With `ifVersion`, throws `version-mismatch` unless the
   * inode has that version.
   *
   * @example
   * await client.setAttributes("/locks/job-7", { set: { owner: "you" } }, { ifVersion: version });
   */
  setAttributes(
    path: string,
    changes: AttributeChanges,
    options: ChangeOptions & { readonly ifVersion?: number } = {},
  ): Promise<InodeRef> {
    const { set, remove, mode, owner, group, modifiedMs } = changes;
    const fields = defined({ set, mode, owner, group, modifiedMs, ifVersion: options.ifVersion });
    const removed = remove === undefined ? {} : { remove: [...remove] };
    return this.#core.session.change(
      methods.setAttributes,
      { path, ...fields, ...removed, ...requested(options) },
      options,
    );
  }

  /**
   * Protects a file, or all files below a directory, from eviction. Pass `false` to unpin. A team that has a pin
   * removes only its own, and `isPinnedByOthers` then says if the path stays pinned.
   *
   * @example
   * await client.pin("/models/acme/tiny");
   */
  pin(path: string, pinned = true, options: ChangeOptions = {}): Promise<InodeRef & { isPinnedByOthers?: boolean }> {
    return this.#core.session.change(methods.pin, { path, pinned, ...requested(options) }, options);
  }

  /**
   * Sets a time to live. After `ttlMs` the cached data is freed (default) or the file is deleted. Pass `undefined` to
   * remove the TTL.
   *
   * @example
   * await client.ttl("/runs/7", 24 * 3600 * 1000, { action: "delete" });
   */
  ttl(
    path: string,
    ttlMs: number | undefined,
    options: ChangeOptions & { readonly action?: TtlAction } = {},
  ): Promise<InodeRef> {
    const fields = defined({ ttlMs, action: options.action });
    return this.#core.session.change(methods.ttl, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * Sets how many workers cache a complete copy. The masters add replicas up to `min` and free those above `max`.
   *
   * @example
   * await client.replicas("/models/acme/tiny", { min: 2, max: 4 });
   */
  replicas(
    path: string,
    bounds: { readonly min: number; readonly max: number },
    options: ChangeOptions = {},
  ): Promise<InodeRef> {
    const { min, max } = bounds;
    return this.#core.session.change(methods.replicas, { path, min, max, ...requested(options) }, options);
  }

  /**
   * Yields the changes below `path`, from `fromIndex` or from now. Resumes without gaps after a master fails. Throws
   * `compacted` if the requested changes are no longer retained.
   *
   * @example
   * for await (const { index, kind, path } of client.watch("/models")) console.log(index, kind, path);
   */
  watch(path: string, options: WatchOptions = {}): AsyncGenerator<ChangeEvent, void, undefined> {
    return watchChanges(this.#core.parts, path, options);
  }

  /**
   * Syncs the namespace below `path` with its under store and yields progress. The last item has the totals.
   *
   * @example
   * for await (const { done, added, removed } of client.sync("/models")) if (done) console.log(added, removed);
   */
  sync(
    path: string,
    options: CallOptions & {
      /** @internal */
      readonly isAutomatic?: boolean;
      readonly recursive?: boolean;
    } = {},
  ): AsyncIterable<SyncProgress> {
    const { recursive, isAutomatic } = options;
    const request = { path, ...defined({ recursive, isAutomatic }) };
    return this.#core.masters.openStream(methods.sync, request, { ...options, mayRestart: true });
  }

  /**
   * Waits until every file that was written at or below `path` before the call is in the archive of its `workers://`
   * mount. Returns the archives that it has waited for: none where writes go straight to an under store. Throws `invalid`
   * without an archive, and `under-store` if the store refuses a file or fails for five minutes. The copy continues then.
   *
   * @example
   * await client.persist("/runs/job-7/step-100", { onProgress: ([archive]) => console.log(archive?.files) });
   */
  persist(path: string, options: PersistOptions = {}): Promise<ArchiveStatus[]> {
    return persist(this.#core, path, options);
  }
}
