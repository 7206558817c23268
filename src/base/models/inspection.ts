/**
 * Looks for defects in the files of a model: missing shards, weights that do not match their headers, truncated
 * configuration, and indexes that do not match the files. Results are cached by content, so a change to one file rereads
 * only that file.
 */

import { BoundedMap } from "../bounded-map.ts";
import type { FileDescriptor } from "../file.ts";
import { folderOf, type Path, relativePath } from "../path.ts";
import { MiB } from "../units.ts";
import { parseModelJson } from "./abridged-json.ts";
import { isConfiguration, isModelWeights } from "./model-files.ts";
import { indexBytesMax, ShardIndexes } from "./shard-indexes.ts";
import {
  essentialAmong,
  indexesAmong,
  leftoverBeside,
  missingComponent,
  missingFromIndex,
  missingShard,
  shardsOf,
} from "./uploads.ts";
import { indexEntries } from "./weight-formats.ts";
import { defectOf, unwritten } from "./weight-headers.ts";

/** `id` identifies the content. */
type InspectedFile = { readonly path: Path; readonly id: string; readonly sizeBytes: number };
type Reader<File> = {
  read(file: File, position: number, length: number, signal: AbortSignal): Promise<Uint8Array>;
};

/** What one start needs of a model. An upload is checked without such limits. */
export type Needs = {
  /** The files that an engine would load. */
  readonly chosen: ReadonlySet<string>;
  /** Whether the selection would take a file that is missing. */
  readonly isWanted: (name: string) => boolean;
  /** Whether the contents of a file are worth a request to its store. */
  readonly reads: (name: string) => boolean;
};

/** The `model_index.json` of a diffusers pipeline has a line per component. */
const pipelineBytesMax = MiB;
const resultsMax = 100_000;
const filesAtOnce = 32;
/** A smaller file is in no known format of weights. */
const headerBytesMin = 24;

export class Inspection<File extends InspectedFile = FileDescriptor> {
  readonly #reader: Reader<File>;
  readonly #indexes: ShardIndexes;
  readonly #results: BoundedMap<string, { readonly id: File["id"]; readonly defect: string | undefined }>;

  /** `exists` says whether the result for a content is still worth keeping. */
  constructor(reader: Reader<File>, indexes = new ShardIndexes(), exists: (id: File["id"]) => boolean = () => true) {
    this.#results = new BoundedMap({ entriesMax: resultsMax, isObsolete: (_, { id }) => !exists(id) });
    this.#indexes = indexes;
    this.#reader = reader;
  }

  /** Describes the first defect; undefined if there is none. Throws if a file cannot be read. */
  async defectOf(root: Path, files: readonly File[], signal: AbortSignal, needs?: Needs): Promise<string | undefined> {
    const byName = new Map(files.map((file) => [relativePath(file.path, root), file]));
    const names = essentialAmong([...byName.keys()]);
    const essential = new Set(names);
    const chosen = needs?.chosen.intersection(essential) ?? essential;
    const missing = missingShard([...chosen], needs?.isWanted);
    if (missing !== undefined) return missing;
    const indexes = new Set(indexesAmong(names));
    const shards = new Set(Array.from(shardsOf(names).values(), (set) => set.files).flat());
    const check = async ([name, file]: [string, File]): Promise<string | undefined> => {
      if (file.sizeBytes > 0 && needs?.reads(name) === false) return undefined;
      // A start takes a single file without a header for an unknown format.
      if (needs !== undefined && file.sizeBytes > 0 && isModelWeights(name) && !shards.has(name)) {
        const defect = file.sizeBytes < headerBytesMin ? undefined : await this.#fileDefect(name, file, signal);
        return defect?.endsWith(unwritten) === true ? undefined : defect;
      }
      const bytesMax = indexes.has(name) ? indexBytesMax : name === "model_index.json" ? pipelineBytesMax : 0;
      if (file.sizeBytes === 0 || file.sizeBytes > bytesMax) return this.#fileDefect(name, file, signal);
      const read = (position: number, length: number) => this.#reader.read(file, position, length, signal);
      const index = indexes.has(name)
        ? await this.#indexes.of(file, read, signal)
        : parseModelJson(await read(0, file.sizeBytes));
      if (index === undefined) return `${name} is truncated, or is not valid JSON`;
      if (!indexes.has(name)) return missingComponent(index, names, needs?.isWanted);
      return missingFromIndex(name, index, essential, needs?.isWanted) ?? leftoverBeside(name, index, chosen);
    };
    const checked = [...byName].filter(
      ([name]) => chosen.has(name) && (isModelWeights(name) || isConfiguration(name) || indexes.has(name)),
    );
    for (let i = 0; i < checked.length; i += filesAtOnce) {
      const defects = await Promise.all(checked.slice(i, i + filesAtOnce).map(check));
      const defect = defects.find((each) => each !== undefined);
      if (defect !== undefined) return defect;
    }
    return undefined;
  }

  /** The names of the shards that belong together, by their own names or by an index. */
  async shardSets(byName: ReadonlyMap<string, File>, signal: AbortSignal): Promise<ReadonlySet<string>[]> {
    const sets = Array.from(shardsOf([...byName.keys()]).values(), ({ files }) => new Set(files));
    for (const name of indexesAmong([...byName.keys()])) {
      const file = byName.get(name);
      if (file === undefined || file.sizeBytes > indexBytesMax) continue;
      const index = await this.#indexes.of(file, (at, length) => this.#reader.read(file, at, length, signal), signal);
      sets.push(new Set(indexEntries(index).map(([, shard]) => folderOf(name) + shard)));
    }
    return sets;
  }

  async #fileDefect(name: string, file: File, signal: AbortSignal): Promise<string | undefined> {
    // A tokenizer may have no merges, and Triton completes an empty configuration.
    if (file.sizeBytes === 0 && /(?:merges\.txt|config\.pbtxt)$/.test(name)) return undefined;
    const key = `${file.id} ${name}`;
    const read = (position: number, length: number) => this.#reader.read(file, position, length, signal);
    const result = this.#results.get(key) ?? {
      id: file.id,
      defect: await defectOf(name, { sizeBytes: file.sizeBytes, read }, this.#indexes.parse),
    };
    this.#results.set(key, result);
    return result.defect === undefined ? undefined : `${name} ${result.defect}`;
  }
}
