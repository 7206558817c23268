/**
 * Reads what a plan needs to know about a model that crosses an encoded link: how well its weights compress, and which
 * cached files of its base they can be deltas against. Whatever cannot be read in time only lessens the saving.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { UnusedBase } from "../../base/models/planned-base.ts";
import { indexBytesMax, type ShardIndexes } from "../../base/models/shard-indexes.ts";
import { indexesAmong } from "../../base/models/uploads.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { BaseModel } from "../state/job-document.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { type ModelFiles, matchBaseFiles } from "./base-files.ts";
import { isSafetensors, modelRatio, safetensorsRatio } from "./compression-ratio.ts";

const readTimeoutMs = 3000;
const indexesMax = 8;
/** Larger trees get no base: the job's document stores the matches. */
const matchedFilesMax = 5000;
const ratiosMax = 1000;

export type EncodingSurveyDependencies = {
  /** The known files of a base, without a request to its store. Throws `not-found`, and `invalid` beyond `max`. */
  readonly filesOfBase: (base: BaseModel, max: number, signal: AbortSignal) => Promise<readonly FileDescriptor[]>;
  readonly read: (file: FileDescriptor, position: number, length: number, signal: AbortSignal) => Promise<Uint8Array>;
  readonly shardIndexes: ShardIndexes;
  readonly blockMap: Pick<BlockMap, "holders">;
  readonly clock: Clock;
  readonly logger: Logger;
};

export type Survey = {
  /** Expected wire bytes over plain bytes, without a base. */
  readonly ratio: number;
  /** The base files of each file that has any, best first. */
  readonly bases: ReadonlyMap<FileDescriptor, readonly FileDescriptor[]>;
  /** Why a base was named but no file has one. */
  readonly unused?: UnusedBase;
};

type Surveyed = {
  readonly path: Path;
  /** The files to load. */
  readonly files: readonly FileDescriptor[];
  readonly base: BaseModel | undefined;
};

export class EncodingSurvey {
  readonly #deps: EncodingSurveyDependencies;
  /** By file version. */
  readonly #ratios = new BoundedMap<string, number>({ entriesMax: ratiosMax });

  constructor(dependencies: EncodingSurveyDependencies) {
    this.#deps = dependencies;
  }

  /** Rejects only with the reason of `abort`. */
  async of({ path, files, base }: Surveyed, abort: AbortSignal | undefined): Promise<Survey> {
    using deadline = timeoutSignal(this.#deps.clock, readTimeoutMs, { signal: abort });
    const { signal } = deadline;
    const [sampledRatio, bases] = await Promise.all([
      this.#sampledRatio(files, signal),
      base === undefined ? undefined : this.#bases(path, files, base, signal),
    ]);
    abort?.throwIfAborted();
    const ratio = modelRatio(files, sampledRatio);
    return typeof bases === "string"
      ? { ratio, bases: new Map(), unused: bases }
      : { ratio, bases: bases ?? new Map() };
  }

  /** The largest safetensors file stands for all. */
  async #sampledRatio(files: readonly FileDescriptor[], signal: AbortSignal): Promise<number | undefined> {
    let largest: FileDescriptor | undefined;
    for (const file of files) {
      if (isSafetensors(file.path) && file.sizeBytes > (largest?.sizeBytes ?? 0)) largest = file;
    }
    if (largest === undefined) return undefined;
    const file = largest;
    const read = (position: number, length: number) => this.#deps.read(file, position, length, signal);
    const ratio =
      this.#ratios.get(file.id) ?? (await this.#attempt(file.path, safetensorsRatio(file.sizeBytes, read), signal));
    if (ratio !== undefined) this.#ratios.set(file.id, ratio);
    return ratio;
  }

  async #bases(
    path: Path,
    files: readonly FileDescriptor[],
    base: BaseModel,
    signal: AbortSignal,
  ): Promise<Survey["bases"] | UnusedBase> {
    const { filesOfBase, blockMap } = this.#deps;
    if (files.length > matchedFilesMax) return "not-read";
    const listing = filesOfBase(base, matchedFilesMax, signal).catch((error: unknown) => {
      if (isHeadpondError(error, "not-found")) return [];
      throw error;
    });
    const baseFiles = await this.#attempt(base.path, listing, signal);
    if (baseFiles === undefined) return "not-read";
    if (baseFiles.length === 0) return "not-found";
    const weights = baseFiles.filter((file) => isSafetensors(file.path));
    if (weights.length === 0) return "no-match";
    const isCached = ({ inodeId, contentVersion }: FileDescriptor): boolean =>
      [...blockMap.holders(inodeId, contentVersion)].length > 0;
    if (!weights.some(isCached)) return "not-cached";
    const models = await Promise.all([
      this.#withIndexes(path, files, signal),
      this.#withIndexes(base.path, baseFiles, signal),
    ]);
    const matches = Array.from(matchBaseFiles(...models), ([file, bases]) => [file, bases.filter(isCached)] as const);
    const cached = new Map(matches.filter(([, bases]) => bases.length > 0));
    return cached.size > 0 ? cached : matches.length > 0 ? "not-cached" : "no-match";
  }

  async #withIndexes(path: Path, files: readonly FileDescriptor[], signal: AbortSignal): Promise<ModelFiles> {
    const names = new Set(indexesAmong(files.map((file) => file.path)));
    const readable = files.filter((file) => names.has(file.path) && file.sizeBytes <= indexBytesMax);
    const indexes = readable.slice(0, indexesMax).map(async (file) => {
      const read = (position: number, length: number) => this.#deps.read(file, position, length, signal);
      const index = await this.#attempt(file.path, this.#deps.shardIndexes.of(file, read, signal), signal);
      return [relativePath(file.path, path), index] as const;
    });
    return { path, files, indexes: new Map(await Promise.all(indexes)) };
  }

  async #attempt<T>(path: Path, work: Promise<T>, signal: AbortSignal): Promise<T | undefined> {
    try {
      return await untilAborted(work, signal);
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) {
        this.#deps.logger.warn("could not read a file to plan compression; the load may move more bytes", {
          path,
          error,
        });
      }
      return undefined;
    }
  }
}
