/** Detects incomplete uploads from the names of a version's files, and from the indexes among them. Pure. */

import { folderOf } from "../path.ts";
import { isConfiguration, isModelWeights, isWeightsName } from "./model-files.ts";
import { isStrayName, isTemporaryName, isVersionName } from "./version-names.ts";
import { indexEntries } from "./weight-formats.ts";

/** `model-00002-of-00030.safetensors`. */
const shardPattern = /^(.*?)[-_.]?(\d+)-of-(\d+)(\.[^/]*)$/;
export const noWeights = "it has no weights";
export const indexEnding = ".index.json";
const shardsNamedMax = 100_000;

/** Whether a start would take a file of this name, if it were there. */
type IsWanted = (name: string) => boolean;

/** The files that make up the model. Logs and checkpoints within its directory need not be complete. */
export function essentialAmong(paths: readonly string[]): string[] {
  const outside = (isExcluded: (folder: string) => boolean): string[] =>
    paths.filter((path) => {
      const folders = path.split("/");
      return folders.pop()?.startsWith(".") === false && !folders.some(isExcluded);
    });
  const own = outside((folder) => isStrayName(folder) || isVersionName(folder));
  return own.some(isModelWeights) ? own : outside(isTemporaryName);
}

/** Describes what the names alone show to be missing. */
export function missingFile(paths: readonly string[]): string | undefined {
  const names = essentialAmong(paths);
  if (!names.some(isModelWeights)) return noWeights;
  const hasAdapter = names.some((name) => /^adapter_model\.(?:safetensors|bin)$/.test(name));
  if (hasAdapter && !names.includes("adapter_config.json"))
    return "adapter_config.json, which an adapter needs, is missing";
  return missingShard(names);
}

/** Files that a later version must have too: configuration, tokenizers, indexes, and component weights as `FOLDER/`. */
export function requirementsOf(paths: readonly string[]): string[] {
  const names = essentialAmong(paths);
  const configured = new Set(names.filter(isConfiguration).map(folderOf));
  const components = new Set(names.filter(isModelWeights).map(folderOf));
  return [
    ...names.filter(isConfiguration),
    ...indexesAmong(names),
    ...[...components].filter((folder) => configured.has(folder)).map((folder) => folder || "./"),
  ];
}

/** Names the first of `requirementsOf` that these files do not meet. */
export function missingRequirement(required: readonly string[], paths: readonly string[]): string | undefined {
  const names = new Set(paths);
  const components = new Set(paths.filter(isModelWeights).map((path) => folderOf(path) || "./"));
  const sharded = new Set([...shardsOf(paths).values()].map(({ name }) => name + indexEnding));
  for (const name of required) {
    if (name.endsWith("/")) {
      if (!components.has(name)) return `weights in ${name === "./" ? "its top directory" : name}`;
    } else if (!names.has(name) && (!name.endsWith(indexEnding) || sharded.has(name))) return name;
  }
  return undefined;
}

/** Describes a set of shards that lacks a wanted one; undefined if the names show none. */
export function missingShard(paths: readonly string[], isWanted: IsWanted = () => true): string | undefined {
  for (const { name, total, files } of shardsOf(paths).values()) {
    if (files.length >= total) continue;
    const all = Array.from({ length: Math.min(total, shardsNamedMax) }, (_, at) =>
      (files[0] ?? "").replace(/\d+(?=-of-\d+\.[^/]*$)/, ({ length }) => `${at + 1}`.padStart(length, "0")),
    );
    if (new Set(all).difference(new Set(files)).values().some(isWanted))
      return `${files.length} of the ${total} files of ${name} are there`;
  }
  return undefined;
}

export function indexesAmong(paths: readonly string[]): string[] {
  return paths.filter((path) => path.endsWith(indexEnding));
}

/** Describes a file that the parsed `index` names but that is missing. */
export function missingFromIndex(
  name: string,
  index: unknown,
  paths: ReadonlySet<string>,
  isWanted: IsWanted = () => true,
): string | undefined {
  const folder = folderOf(name);
  const [, missing] =
    indexEntries(index).find(([, file]) => !paths.has(folder + file) && isWanted(folder + file)) ?? [];
  if (missing === undefined) return undefined;
  // A download that selects one format still gets the indexes of the others.
  const beside = [...paths].filter((path) => folderOf(path) === folder && isModelWeights(path));
  const ending = missing.slice(missing.lastIndexOf("."));
  if (beside.length > 0 && !beside.some((path) => path.endsWith(ending)) && ending !== ".safetensors") return undefined;
  // Mistral's own format needs no shards. Once one of them is there, the others are expected.
  const isConsolidated = paths.has(`${folder}consolidated.safetensors`);
  if (isConsolidated && !indexEntries(index).some(([, file]) => paths.has(folder + file))) return undefined;
  return `${folder}${missing}, which ${name} names, is missing`;
}

/** Describes an unsharded file that an earlier save has left beside the parsed `index`. transformers would prefer it. */
export function leftoverBeside(name: string, index: unknown, paths: ReadonlySet<string>): string | undefined {
  const whole = name.slice(0, -indexEnding.length);
  const named = indexEntries(index).map(([, file]) => folderOf(name) + file);
  if (!paths.has(whole) || named.length === 0 || named.includes(whole)) return undefined;
  return `engines would load ${whole} instead of the shards that ${name} names, so one of the two must be deleted`;
}

/** Describes a missing component of a diffusers pipeline. Its `model_index.json` lists them as `[library, class]`. */
export function missingComponent(
  index: unknown,
  paths: readonly string[],
  isWanted: IsWanted = () => true,
): string | undefined {
  for (const [component, entry] of Object.entries(index ?? {})) {
    if (component.startsWith("_") || !Array.isArray(entry) || typeof entry[1] !== "string") continue;
    if (!isWanted(`${component}/model.safetensors`)) continue;
    const files = paths.filter((path) => path.startsWith(`${component}/`));
    if (files.length === 0) return `${component}/, which model_index.json names, is missing`;
    const isNetwork = files.includes(`${component}/config.json`) && !/tokenizer|processor|extractor/i.test(entry[1]);
    if (isNetwork && !files.some(isModelWeights)) return `${component}/, which model_index.json names, has no weights`;
  }
  return undefined;
}

type Shards = { readonly name: string; readonly total: number; readonly files: string[] };

export function shardsOf(paths: readonly string[]): ReadonlyMap<string, Shards> {
  const sets = new Map<string, Shards>();
  for (const path of paths) {
    const [, name = "", , count = "", ending = ""] = (isWeightsName(path) && shardPattern.exec(path)) || [];
    if (count === "") continue;
    const key = `${name} ${count} ${ending}`;
    const set = sets.get(key);
    if (set === undefined) sets.set(key, { name: `${name}${ending}`, total: Number(count), files: [path] });
    else set.files.push(path);
  }
  return sets;
}
