/** Detects incomplete uploads of sharded weights, from the shard count in file names and from index files. Pure. */

import { isWeightsName } from "../../base/cluster.ts";

export type UploadedFile = { readonly path: string /** Content id. */; readonly id: string };

/** `model-00002-of-00030.safetensors`. */
const shardPattern = /^(.*?)[-_.]?(\d+)-of-(\d+)(\.[^/]*)$/;
const indexEnding = ".index.json";

/** Describes an incomplete set of shards; undefined if the names show none. */
export function missingShard(paths: readonly string[]): string | undefined {
  for (const { name, total, files } of shardsOf(paths).values()) {
    if (files.length < total) return `${files.length} of the ${total} files of ${name} are there`;
  }
  return undefined;
}

export function indexesAmong(paths: readonly string[]): string[] {
  return paths.filter((path) => path.endsWith(indexEnding));
}

/** Describes a file that an index names but that is missing. An unparsable index counts as incomplete. */
export function missingFromIndex(index: string, text: string, paths: ReadonlySet<string>): string | undefined {
  const folder = index.slice(0, index.lastIndexOf("/") + 1);
  let map: unknown;
  try {
    map = (JSON.parse(text) as { readonly weight_map?: unknown }).weight_map;
  } catch {
    return `${index} is incomplete`;
  }
  if (typeof map !== "object" || map === null) return undefined;
  const missing = Object.values(map).find((name) => typeof name === "string" && !paths.has(folder + name));
  return missing === undefined ? undefined : `${folder}${String(missing)}, which ${index} names, is missing`;
}

/**
 * Describes a set of shards that mixes new files with those of the previous version, as happens while a model is
 * overwritten file by file. Undefined if each set is all new or all old.
 */
export function halfReplaced(files: readonly UploadedFile[], before: readonly UploadedFile[]): string | undefined {
  const old = new Map(before.map(({ path, id }) => [path, id]));
  const ids = new Map(files.map(({ path, id }) => [path, id]));
  for (const { name, files: shards } of shardsOf([...ids.keys()]).values()) {
    const unchanged = shards.filter((path) => old.get(path) === ids.get(path)).length;
    if (unchanged > 0 && unchanged < shards.length) {
      return `${unchanged} of the ${shards.length} files of ${name} are still from the previous version`;
    }
  }
  return undefined;
}

type Shards = { readonly name: string; readonly total: number; readonly files: string[] };

function shardsOf(paths: readonly string[]): ReadonlyMap<string, Shards> {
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
