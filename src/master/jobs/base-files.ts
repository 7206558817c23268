/**
 * Chooses, for each weights file of a model, the files of a base model that probably hold the same tensors. Workers
 * match the tensors themselves, so a wrong choice costs only the saving. Pure.
 */

import type { FileDescriptor } from "../../base/file.ts";
import { indexEntries } from "../../base/models/weight-formats.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { baseFilesMax } from "../../base/worker-messages.ts";
import { isSafetensors } from "./compression-ratio.ts";

export type ModelFiles = {
  readonly path: Path;
  readonly files: readonly FileDescriptor[];
  /** The parsed `*.index.json` files that could be read, by relative path. */
  readonly indexes: ReadonlyMap<string, unknown>;
};

type Shard = {
  readonly file: FileDescriptor;
  /** The relative path without the shard number: equal for all shards of one set of weights. */
  readonly family: string;
  /** The part of its family's bytes that it holds, from 0 to 1. */
  readonly from: number;
  readonly to: number;
};

/** Best first. Files without a match are absent, and so are files that the base has unchanged. */
export function matchBaseFiles(model: ModelFiles, base: ModelFiles): Map<FileDescriptor, FileDescriptor[]> {
  const unchanged = new Set(base.files.map(({ id }) => id));
  const shared = sharedTensors(model, base);
  const families = Map.groupBy(shardsOf(base), ({ family }) => family);
  const shards = shardsOf(model);
  // One set of weights on each side belongs together under any names.
  const isOnlyPair = families.size === 1 && new Set(shards.map(({ family }) => family)).size === 1;
  const matches = new Map<FileDescriptor, FileDescriptor[]>();
  for (const shard of shards) {
    if (unchanged.has(shard.file.id)) continue;
    const relatives = (isOnlyPair ? [...families.values()][0] : families.get(shard.family)) ?? [];
    const scores = shared.get(shard.file) ?? overlaps(shard, relatives);
    const best = [...scores].sort(([, a], [, b]) => b - a).slice(0, baseFilesMax);
    if (best.length === 0) continue;
    matches.set(
      shard.file,
      best.map(([file]) => file),
    );
  }
  return matches;
}

/** Per file, the number of its tensors in each base file, according to the indexes. */
function sharedTensors(model: ModelFiles, base: ModelFiles): Map<FileDescriptor, Map<FileDescriptor, number>> {
  const inBase = new Map(indexedTensors(base));
  const shared = new Map<FileDescriptor, Map<FileDescriptor, number>>();
  for (const [tensor, file] of indexedTensors(model)) {
    const baseFile = inBase.get(tensor);
    if (baseFile === undefined) continue;
    const counts = shared.getOrInsertComputed(file, () => new Map<FileDescriptor, number>());
    counts.set(baseFile, (counts.get(baseFile) ?? 0) + 1);
  }
  return shared;
}

/** A tensor's name is qualified by its index, because components and variants of a model repeat names. */
function* indexedTensors({ path, files, indexes }: ModelFiles): Generator<[string, FileDescriptor]> {
  const byName = new Map(files.map((file) => [relativePath(file.path, path), file]));
  for (const [name, index] of indexes) {
    const folder = name.slice(0, name.lastIndexOf("/") + 1);
    for (const [tensor, shard] of indexEntries(index)) {
      const file = byName.get(folder + shard);
      if (file !== undefined) yield [`${name}\n${tensor}`, file];
    }
  }
}

/** Without indexes, both models are assumed to store their tensors in the same order. */
function overlaps({ from, to }: Shard, relatives: readonly Shard[]): Map<FileDescriptor, number> {
  const scores = relatives.map((other) => [other.file, Math.min(to, other.to) - Math.max(from, other.from)] as const);
  return new Map(scores.filter(([, score]) => score > 0));
}

function shardsOf({ path, files }: ModelFiles): Shard[] {
  const weights = files.filter((file) => isSafetensors(file.path) && file.sizeBytes > 0);
  weights.sort((a, b) => a.path.localeCompare(b.path, "en", { numeric: true }));
  const families = Map.groupBy(weights, (file) => relativePath(file.path, path).replace(/-\d+-of-\d+/, ""));
  return [...families].flatMap(([family, members]) => {
    const totalBytes = members.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    let endBytes = 0;
    return members.map((file) => {
      const from = endBytes / totalBytes;
      endBytes += file.sizeBytes;
      return { file, family, from, to: endBytes / totalBytes };
    });
  });
}
