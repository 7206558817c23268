/** Reads the structure of a leased version: its small files, and the headers of its weights. */

import { createReadStream } from "node:fs";
import { open, readFile, stat } from "node:fs/promises";
import { basename, dirname } from "node:path";
import { compareText } from "../../../base/compare.ts";
import { parseModelJson } from "../../../base/models/abridged-json.ts";
import { isNeeded, rolesOf } from "../../../base/models/file-roles.ts";
import { isModelWeights } from "../../../base/models/model-files.ts";
import { headerBytesMax } from "../../../base/models/weight-headers.ts";
import { MiB } from "../../../base/units.ts";
import { filesBelow } from "../../../io/disk/local-tree.ts";
import { Xxh64 } from "../../../io/hash/hash.ts";
import type { Structure } from "./structure.ts";

type Header = Record<
  string,
  { readonly dtype?: string; readonly shape?: unknown; readonly data_offsets?: [number, number] } | null
>;

/** Whether the engine may read a file that is neither weights nor configuration, such as code. */
type IsRead = (name: string) => boolean;

const indexName = "model.safetensors.index.json";
const embeddingName = /(?:embed_tokens|embed_in|wte|embeddings?|shared)\.weight$/;
const outputName = /(?:lm_head|embed_out|^output)\.weight$/;
const mainWeightsName = /^(?:(?:pytorch_|tf_|flax_|adapter_)?model|consolidated)[.-]|\.(?:gguf|onnx)$/;
/** The `VOCAB_FILES_NAMES` of transformers whose role is `unknown`. Roles are part of a stored format. */
const rareTokenizerName =
  /^(?:bpe\.codes|dict\.txt|\w+\.tokenizer|(?:\w+_vocab|vocab-\w+|byte_maps|emoji|normalizer|word_(?:pronunciation|shape))\.json)$/;
const configurations = ["config.json", "params.json", "generation_config.json", "adapter_config.json"];
/** They record where and by what a checkpoint was saved. */
const provenance = ["_name_or_path", "base_model_name_or_path", "peft_version"];

/** The paths of the files that an engine may read, by name. */
export async function neededFilesIn(directory: string, isRead: IsRead = () => true): Promise<Map<string, string>> {
  const files = [...(await filesBelow(directory))];
  const sizes = await Promise.all(files.map(async ([name, path]) => [name, (await stat(path)).size] as const));
  const roles = rolesOf(new Map(sizes));
  const isVllms = (name: string): boolean =>
    isModelWeights(name) ||
    rareTokenizerName.test(name) ||
    (roles.get(name) === "configuration" && !/\.(?:py|ya?ml)$/.test(name));
  return new Map(
    files
      .filter(([name]) => isNeeded(roles.get(name)) && (isVllms(name) || isRead(name)))
      .sort(([a], [b]) => compareText(a, b)),
  );
}

/**
 * Throws disk errors. `isOnCpu`: there vLLM keeps a packed copy of the output layer. If that layer is tied to the
 * embeddings, a reload leaves the copy as it was, so their values belong to the structure.
 */
export async function readStructure(directory: string, isOnCpu: boolean, isRead?: IsRead): Promise<Structure> {
  const paths = await neededFilesIn(directory, isRead);
  const [files, tensors] = [new Map<string, string>(), new Map<string, string>()];
  const unfit = (obstacle: string): Structure => ({ files, tensors, obstacle });
  const embeddings = new Map<string, () => Promise<string>>();
  const shards = await shardsAmong(paths);
  if (shards.size === 0) return unfit("its weights are not safetensors");
  for (const [name, path] of paths) {
    if (shards.has(name)) {
      const { header, dataStart } = await readHeader(path);
      if (header === undefined) return unfit(`the header of ${name} cannot be read`);
      for (const [key, tensor] of Object.entries(header)) {
        if (key !== "__metadata__") tensors.set(key, `${tensor?.dtype}${JSON.stringify(tensor?.shape)}`);
        const [from = 0, to = 0] = tensor?.data_offsets ?? [];
        if (embeddingName.test(key) && to > from)
          embeddings.set(key, () => digestOf(path, { start: dataStart + from, end: dataStart + to - 1 }));
      }
    } else if (configurations.includes(name)) {
      const text = canonical(await readFile(path, "utf8"));
      if (/"(?:quantization|compression)(?:_config)?":\s*\{/.test(text)) return unfit("the model is quantized");
      files.set(name, text);
    } else if (/^(?:hf_)?quant(?:ize|ization)?_config\.json$/.test(basename(name))) {
      return unfit("the model is quantized");
    } else if (!isOtherFormat(name)) {
      // Also further weights, such as a pooling layer or a second head, which vLLM reads only at its start.
      files.set(name, await digestOf(path));
    }
  }
  const isTied =
    /"tie_word_embeddings":\s*true/.test(files.get("config.json") ?? "") ||
    ![...tensors.keys()].some((key) => outputName.test(key));
  for (const [key, digest] of isOnCpu && isTied ? embeddings : [])
    files.set(`the tied embedding ${key}, which vLLM cannot reload on a CPU,`, await digest());
  return { files, tensors };
}

/** An index, or the model's main weights in a form that the engine does not load. */
function isOtherFormat(name: string): boolean {
  if (dirname(name) !== ".") return false;
  return name.endsWith(".index.json") || (isModelWeights(name) && mainWeightsName.test(name));
}

/** vLLM ignores a shard that the index does not name. */
async function shardsAmong(paths: ReadonlyMap<string, string>): Promise<Set<string>> {
  const all = [...paths.keys()].filter((name) => /^[^/]+\.safetensors$/.test(name));
  const path = paths.get(indexName);
  if (path === undefined) return new Set(all);
  const index = parseModelJson(await readFile(path)) as { weight_map?: Record<string, string> } | null | undefined;
  const named = new Set(Object.values(index?.weight_map ?? {}));
  return new Set(all.filter((name) => named.has(name) || name.startsWith("consolidated")));
}

export async function readHeader(path: string): Promise<{ readonly header?: Header; readonly dataStart: number }> {
  await using file = await open(path);
  const length = Number((await file.read(Buffer.alloc(8), 0, 8, 0)).buffer.readBigUInt64LE());
  const dataStart = 8 + length;
  if (length > headerBytesMax) return { dataStart };
  const header = parseModelJson((await file.read(Buffer.alloc(length), 0, length, 8)).buffer);
  return typeof header === "object" && header !== null ? { header: header as Header, dataStart } : { dataStart };
}

/** Equal for equal settings. PEFT writes its lists of modules in a random order. */
function canonical(text: string): string {
  const ordered = (key: string, value: unknown): unknown => {
    if (provenance.includes(key)) return undefined;
    if (Array.isArray(value))
      return key.endsWith("_modules") ? value.map((each) => JSON.stringify(each)).sort() : value;
    if (typeof value !== "object" || value === null) return value;
    return Object.fromEntries(Object.entries(value).sort(([a], [b]) => compareText(a, b)));
  };
  try {
    return JSON.stringify(JSON.parse(text), ordered);
  } catch {
    // Python writes `Infinity`.
    return text;
  }
}

async function digestOf(path: string, range?: { start: number; end: number }): Promise<string> {
  const hash = new Xxh64();
  for await (const chunk of createReadStream(path, { highWaterMark: MiB, ...range })) hash.update(chunk as Buffer);
  return hash.hex();
}
