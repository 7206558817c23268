/**
 * Read-ahead by file instead of by handle, because engines map a file and then touch it in any order. When the body of
 * a file is first read, the worker fetches that file and the next shard ahead of all loads, and a load job brings the
 * model's other shards. Without the job (the model does not fit, the commit is old, the mount may not load), the two
 * files are a window that moves with the engine. A mount of one model loads it at once, while the engine starts. All of it is best effort: reads fetch what they miss.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { toHeadpondError } from "../../base/errors.ts";
import { contentKeyOf, type FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, fileVersionId, type WorkerId } from "../../base/ids.ts";
import { repositoryOfDirectory, snapshotOf } from "../../base/models/hub-layout.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import { selectFiles } from "../../base/models/selection.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import { baseName, joinPath, type Path, parentPath, rootPath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Commit } from "./commit-tree.ts";
import type { Holds } from "./holds.ts";
import { filesOfIndex, indexesFor, selectionFor, shardsOf } from "./shards.ts";
import type { MountAccess, Tree } from "./tree.ts";

export type PrefetcherParts = {
  readonly scope: "model" | "file";
  readonly tree: Tree;
  readonly access: MountAccess;
  /** Absent outside a worker. */
  readonly holds: Holds | undefined;
  /** The worker on this machine, if there is one. */
  readonly worker: WorkerId | undefined;
  /** The namespace path of a file in the mount. */
  readonly namespacePath: (path: Path) => Path;
  readonly clock: Clock;
  readonly logger: Logger;
};

export const prefetchLimits = {
  /** Files that one mount fetches ahead at once. */
  filesMax: 64,
  /** Entries of a directory that are searched for shards. */
  namesMax: 4096,
  /** A directory with more weights files, none of them a shard, is a data set: its files get no load jobs. */
  separateWeightsMax: 64,
  /** A larger shard index is ignored. */
  indexBytesMax: 64 * MiB,
  /** Shards whose model is remembered, and for how long. A model gets one load job in that time. */
  rememberedMax: 4096,
  rememberedMs: 60_000,
} as const;

type Model = {
  readonly shards: readonly string[];
  /** The content of each shard. */
  readonly ids: readonly (FileVersionId | undefined)[];
  /** All files of its directory. */
  readonly names: readonly string[];
  isLoaded?: true;
};

export class Prefetcher {
  readonly #parts: PrefetcherParts;
  readonly #closing = new AbortController();
  readonly #fetching = new Set<FileVersionId>();
  /** By the content of each shard. */
  readonly #models: BoundedMap<FileVersionId, Model>;
  readonly #dataSets: BoundedMap<Path, true>;
  readonly #running = new Set<Promise<void>>();
  /** Shards of one model are often read at once, and must find the same `Model`. */
  readonly #searches = new KeyedMutex<Path>();
  #order = 0;

  constructor(parts: PrefetcherParts) {
    this.#parts = parts;
    const expiry = { afterMs: prefetchLimits.rememberedMs, nowMs: () => parts.clock.monotonicMs() };
    this.#models = new BoundedMap({ entriesMax: prefetchLimits.rememberedMax, expiry });
    this.#dataSets = new BoundedMap({ entriesMax: prefetchLimits.rememberedMax, expiry });
  }

  /** `closed` ends the fetch of a file that holds no weights. */
  start(path: Path, file: FileDescriptor, closed: AbortSignal): void {
    const isWeights = isWeightsName(path);
    const { signal } = this.#closing;
    this.#run(path, () => this.#fetch(file, isWeights ? signal : AbortSignal.any([signal, closed])));
    if (isWeights && this.#parts.scope === "model") this.#run(path, () => this.#followShards(path, file));
  }

  /** Loads the files that `run` would choose, unless the worker has them. */
  startModel({ path, commit, files }: Commit): void {
    const { scope, access, worker } = this.#parts;
    if (scope !== "model" || worker === undefined) return;
    this.#run(path, async () => {
      const selection = { weights: "auto" };
      const names = files.map((each) => each.path);
      if (isOfOtherKind(path) || isDataSet(names) || !names.some(isWeightsName)) return;
      const chosen = new Set(selectFiles(names, selection));
      // Only the first read tells which quantization the engine wants.
      if (names.some((name) => /\.gguf$/i.test(name) && !chosen.has(name))) return;
      if (this.#isCached(files.filter((each) => chosen.has(each.path)).map(({ file }) => file.id))) return;
      (await access.caller()).require("load", path);
      const { signal } = this.#closing;
      // A job loads a path's current content.
      if ((await access.client.revision(path, "main", { signal, selection })).commit !== commit) return;
      await access.client.load(path, { to: `worker=${worker}`, priority: 8, isStart: true, signal, selection });
    });
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await Promise.all(this.#running);
  }

  #run(path: Path, work: () => Promise<void>): void {
    if (this.#closing.signal.aborted) return;
    const running = work()
      .catch((error: unknown) =>
        this.#parts.logger.debug("read-ahead failed", { path, error: toHeadpondError(error).message }),
      )
      .finally(() => this.#running.delete(running));
    this.#running.add(running);
  }

  async #fetch(file: FileDescriptor, signal: AbortSignal): Promise<void> {
    if (this.#fetching.has(file.id) || this.#fetching.size >= prefetchLimits.filesMax) return;
    this.#fetching.add(file.id);
    const order = this.#order++;
    let held;
    try {
      held = await this.#parts.holds?.hold(file, "prefetch");
      await held?.fetch(order, signal);
    } finally {
      held?.release();
      this.#fetching.delete(file.id);
    }
  }

  async #followShards(path: Path, file: FileDescriptor): Promise<void> {
    const { signal } = this.#closing;
    const directory = parentPath(path) ?? rootPath;
    const search = async (): Promise<Model | undefined> =>
      this.#models.get(file.id) ?? (this.#dataSets.has(directory) ? undefined : this.#findModel(path, file));
    const model = await this.#searches.run(directory, search);
    if (model === undefined) return;
    const order = model.shards.indexOf(baseName(path));
    for (const [i, id] of model.ids.entries()) if (i > order && id !== undefined) this.#parts.holds?.expect(id, i);
    const next = model.shards[order + 1];
    if (model.isLoaded === undefined) this.#run(path, () => this.#load(path, file, model));
    model.isLoaded = true;
    const opened = next === undefined ? undefined : await this.#parts.tree.open(joinPath(directory, next), signal);
    if (opened !== undefined && "file" in opened) await this.#fetch(opened.file, signal);
  }

  async #findModel(path: Path, file: FileDescriptor): Promise<Model | undefined> {
    const { tree, access } = this.#parts;
    const { signal } = this.#closing;
    const directory = parentPath(path) ?? rootPath;
    const entries = await tree.list(directory, undefined, prefetchLimits.namesMax, signal);
    const names = entries.flatMap(({ name, entry }) => (entry.kind === "file" ? name : []));
    const indexes: string[][] = [];
    for (const name of indexesFor(baseName(path), names)) {
      const opened = await tree.open(joinPath(directory, name), signal);
      if (!("file" in opened) || opened.file.sizeBytes > prefetchLimits.indexBytesMax) continue;
      await this.#parts.holds?.confirm(opened.file);
      await using index = access.client.openVersion(opened.file);
      indexes.push(await filesOfIndex(await index.read({ position: 0, length: index.sizeBytes, signal })));
    }
    const shards = shardsOf(baseName(path), names, indexes);
    if (shards.length === 1 && isDataSet(names)) {
      this.#dataSets.set(directory, true);
      return undefined;
    }
    const contents = new Map(entries.map(({ name, entry }) => [name, entry.content as FileVersionId | undefined]));
    const model = { shards, ids: shards.map((shard) => contents.get(shard)), names };
    for (const id of [file.id, ...model.ids]) if (id !== undefined) this.#models.set(id, model);
    return model;
  }

  async #load(path: Path, file: FileDescriptor, { shards, ids, names }: Model): Promise<void> {
    const { access, worker, namespacePath } = this.#parts;
    const { signal } = this.#closing;
    if (worker === undefined || this.#isCached(ids)) return;
    const caller = await access.caller();
    const status = await caller.client.stat(namespacePath(path), { signal });
    const { inodeId, contentVersion } = contentKeyOf(status);
    // A job loads a path's current content.
    if (fileVersionId(inodeId, contentVersion) !== file.id) return;
    const selection = shards.length > 1 ? selectionFor(shards, names) : undefined;
    const named = status.target ?? status.path;
    const target = selection === undefined ? named : (parentPath(named) ?? rootPath);
    caller.require("load", target);
    await access.client.load(target, { to: `worker=${worker}`, priority: 8, isStart: true, signal, selection });
  }

  #isCached(ids: Model["ids"]): boolean {
    return ids.every((id) => id !== undefined && this.#parts.holds?.isFull(id) === true);
  }
}

/** Whether the path is in a repository of the Hub that is not a model, such as a dataset. */
function isOfOtherKind(path: Path): boolean {
  const directory = snapshotOf(path)?.repository.split("/").at(-1);
  return (repositoryOfDirectory(directory ?? "")?.kind ?? "model") !== "model";
}

function isDataSet(names: readonly string[]): boolean {
  const hasShards = names.some((name) => /-of-\d|\.index\./.test(name));
  return !hasShards && names.filter(isWeightsName).length > prefetchLimits.separateWeightsMax;
}
