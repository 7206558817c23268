/**
 * Looks for defects in the contents of a version: weights that do not match their headers, truncated configuration,
 * and indexes that name missing files. Results are cached by content, so a change to one file rereads only that file.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { isConfiguration, isModelWeights } from "../../base/models/model-files.ts";
import { defectOf, parseModelJson } from "../../base/models/weight-headers.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { FileReader } from "./file-reader.ts";
import { essentialAmong, indexesAmong, missingComponent, missingFromIndex } from "./uploads.ts";

const indexBytesMax = 64 * MiB;
const resultsMax = 100_000;
const filesAtOnce = 4;

export class Inspection {
  readonly #reader: Pick<FileReader, "read">;
  readonly #results = new BoundedMap<string, { readonly defect: string | undefined }>({ entriesMax: resultsMax });

  constructor(reader: Pick<FileReader, "read">) {
    this.#reader = reader;
  }

  /** Describes the first defect; undefined if there is none. Throws if a file cannot be read. */
  async defectOf(root: Path, files: readonly FileDescriptor[], signal: AbortSignal): Promise<string | undefined> {
    const byName = new Map(files.map((file) => [relativePath(file.path, root), file]));
    const names = essentialAmong([...byName.keys()]);
    const essential = new Set(names);
    const indexes = new Set(indexesAmong(names));
    const check = async ([name, file]: [string, FileDescriptor]): Promise<string | undefined> => {
      const isIndex = indexes.has(name) || name === "model_index.json";
      if (!isIndex || file.sizeBytes === 0 || file.sizeBytes > indexBytesMax)
        return this.#fileDefect(name, file, signal);
      const index = parseModelJson(await this.#reader.read(file, 0, file.sizeBytes, signal));
      if (index === undefined) return `${name} is truncated, or is not valid JSON`;
      return indexes.has(name) ? missingFromIndex(name, index, essential) : missingComponent(index, names);
    };
    const checked = [...byName].filter(
      ([name]) => essential.has(name) && (isModelWeights(name) || isConfiguration(name) || indexes.has(name)),
    );
    for (let i = 0; i < checked.length; i += filesAtOnce) {
      const defects = await Promise.all(checked.slice(i, i + filesAtOnce).map(check));
      const defect = defects.find((each) => each !== undefined);
      if (defect !== undefined) return defect;
    }
    return undefined;
  }

  async #fileDefect(name: string, file: FileDescriptor, signal: AbortSignal): Promise<string | undefined> {
    // A tokenizer may have no merges.
    if (file.sizeBytes === 0 && name.endsWith("merges.txt")) return undefined;
    const key = `${file.id} ${name}`;
    const read = (position: number, length: number) => this.#reader.read(file, position, length, signal);
    const result = this.#results.get(key) ?? { defect: await defectOf(name, { sizeBytes: file.sizeBytes, read }) };
    this.#results.set(key, result);
    return result.defect === undefined ? undefined : `${name} ${result.defect}`;
  }
}
