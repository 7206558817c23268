/**
 * RPCs that read the namespace. Under a mount they first refresh stale metadata from the under store, unless the request
 * relaxes its consistency. `stat` outside mounts is a hot path: no await, and no needless allocation.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { contentKeyOf, type FileStatus } from "../../base/file.ts";
import { baseName, type Path, parsePath } from "../../base/path.ts";
import type { ReadOptions } from "../../rpc/master/fields.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ItemOf, ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import { locationOfMount } from "../state/mount-options.ts";
import type { BlockMap } from "../workers/block-map.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;
type ListPage = ItemOf<MasterMethods["list"]>;

const listPageRows = 500;

export type NamespaceReadsDependencies = {
  readonly versionDirectories: Pick<VersionDirectories, "recentEntries">;
  readonly leadership: Leadership;
  readonly blockMap: BlockMap;
  readonly blockSizeBytes: number;
};

export class NamespaceReads {
  readonly #leadership: Leadership;
  readonly #versionDirectories: Pick<VersionDirectories, "recentEntries">;
  readonly #blockMap: BlockMap;
  readonly #blockSizeBytes: number;

  constructor(dependencies: NamespaceReadsDependencies) {
    this.#leadership = dependencies.leadership;
    this.#versionDirectories = dependencies.versionDirectories;
    this.#blockMap = dependencies.blockMap;
    this.#blockSizeBytes = dependencies.blockSizeBytes;
  }

  stat(request: Request<"stat">): Reply<"stat"> | Promise<Reply<"stat">> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    const barrier = leadership.barrier(request);
    if (barrier !== undefined) return barrier.then(() => this.#statNow(path, request));
    return this.#statNow(path, request);
  }

  async *list(request: Request<"list">, context: RequestContext): AsyncGenerator<ListPage> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await leadership.barrier(request);
    let left = request.limit ?? Number.POSITIVE_INFINITY;
    const relaxed = isRelaxed(request);
    const status = relaxed ? leadership.namespace.stat(path) : await leadership.statFresh(path);
    const read = leadership.readInfo(request);
    if (read !== undefined) yield { entries: [], read };
    if (status.kind === "file") {
      yield { entries: [this.#withCached(status)] };
      return;
    }
    const unindexed = new Set<Path>();
    const omits = async (directory: Path): Promise<boolean> => {
      const mount = request.skipsUnindexed === true && !unindexed.has(directory) && leadership.mountOf(directory);
      if (mount && (await leadership.sync.lacksIndex(directory, mount, context.signal))) unindexed.add(directory);
      return unindexed.has(directory);
    };
    // No await between the last mount check and the first page: a root that has just been switched is still empty.
    for (let roots: string | undefined; !relaxed && roots !== leadership.rootsWithin(path);) {
      roots = leadership.rootsWithin(path);
      if (request.recursive === true) await this.#syncTree(path, context.signal, omits);
      else if (!(await omits(path))) await this.#syncDirectory(path, context.signal);
    }
    if (request.recursive === true || unindexed.size > 0) {
      if (request.namesStale === true) yield { entries: [], stale: this.#stale([status]) };
      for await (const page of this.#listTree(path, left, context.signal))
        yield request.namesStale === true ? { ...page, stale: this.#stale(page.entries) } : page;
      for (const directory of unindexed) yield { entries: [], unindexed: directory };
      return;
    }
    const { forVersion, afterName = "" } = request;
    const recent =
      forVersion === undefined ? undefined : await this.#versionDirectories.recentEntries(path, forVersion);
    if (recent !== undefined) {
      const rows = recent.filter((row) => compareCodePoints(baseName(row.path), afterName) > 0).slice(0, left);
      yield { entries: rows.map((row) => this.#withCached(row)) };
      return;
    }
    const from = { limit: Math.min(left, listPageRows), afterName: request.afterName };
    for (const page of left > 0 ? leadership.namespace.children(path, from) : []) {
      const rows = page.slice(0, left);
      if (rows.length > 0) yield { entries: rows.map((row) => this.#withCached(row)) };
      left -= rows.length;
      if (left <= 0) return;
    }
  }

  async mounts(request: Request<"mounts">): Promise<Reply<"mounts">> {
    await this.#leadership.barrier(request);
    const read = this.#leadership.readInfo(request);
    const mounts = this.#leadership.namespace.mounts().map((mount) => ({ ...mount, spot: locationOfMount(mount) }));
    return { mounts, ...defined({ read }) };
  }

  #statNow(path: Path, request: Request<"stat">): Reply<"stat"> | Promise<Reply<"stat">> {
    const leadership = this.#leadership;
    const status = leadership.namespace.find(path);
    const relaxed = isRelaxed(request);
    if (status !== undefined && (status.mount === undefined || relaxed)) return this.#statReply(status, request);
    if (relaxed) return this.#statReply(leadership.namespace.stat(path), request);
    const mount = status === undefined ? leadership.mountOf(path) : leadership.mountOfStatus(status);
    const wait = mount === undefined ? undefined : leadership.beforeRead(path, mount, status);
    if (mount === undefined || wait === undefined) {
      return this.#statReply(status ?? leadership.namespace.stat(path), request);
    }
    return wait.then(async () => this.#statReply(await leadership.statBelow(path, mount), request));
  }

  #statReply(status: FileStatus, request: Request<"stat">): Reply<"stat"> {
    const read = this.#leadership.readInfo(request);
    const withCached = this.#withCached(status);
    return read === undefined ? { status: withCached } : { status: withCached, read };
  }

  #withCached(status: FileStatus): FileStatus {
    if (status.kind === "file" && status.sizeBytes > 0) {
      const { sizeBytes } = status;
      const { inodeId, contentVersion } = contentKeyOf(status);
      status.cachedBytes = this.#blockMap.cachedBytes(inodeId, contentVersion, sizeBytes, this.#blockSizeBytes);
    }
    return status;
  }

  async *#listTree(path: Path, limit: number, signal: AbortSignal): AsyncGenerator<ListPage> {
    const leadership = this.#leadership;
    let left = limit;
    for (const page of leadership.namespace.walk(path, listPageRows)) {
      const rows = page.slice(0, left);
      yield { entries: rows.map((row) => this.#withCached(row)) };
      left -= rows.length;
      if (left <= 0) return;
      signal.throwIfAborted();
    }
  }

  #stale(rows: readonly FileStatus[]): Path[] {
    const leadership = this.#leadership;
    return rows.flatMap((row) => {
      const mount = row.kind === "directory" ? leadership.mountOfStatus(row) : undefined;
      return mount === undefined || leadership.sync.isListingFresh(row.path, mount) ? [] : row.path;
    });
  }

  async #syncDirectory(path: Path, signal: AbortSignal): Promise<void> {
    const mount = this.#leadership.mountOf(path);
    if (mount !== undefined) await this.#leadership.beforeList(path, mount, signal);
  }

  /** Lists directories that were never listed. Only the leader can do this for trees with mounts. */
  async #syncTree(path: Path, signal: AbortSignal, omits: (directory: Path) => Promise<boolean>): Promise<void> {
    const leadership = this.#leadership;
    const mounts = leadership.mountsWithin(path);
    if (mounts.length === 0) return;
    leadership.requireLeader();
    await this.#syncDirectory(path, signal);
    for (const { path: root, mount } of mounts) {
      await leadership.sync.ensureTree(root, mount, signal, { omits });
      await leadership.sync.followTree(root, mount, signal, { omits });
    }
  }
}

export function isRelaxed({ consistency }: ReadOptions): boolean {
  return consistency !== undefined && consistency !== "linearizable";
}
