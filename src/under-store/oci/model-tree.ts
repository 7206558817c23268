/** The files of a manifest, with etags that say where their bytes are (docs/formats/layers.md). */

import { type ArchiveEntry, archiveLimits, type BlobPart, etagAt, type StoredBlob } from "../../base/blobs.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type FileTree, FileTreeBuilder } from "../file-tree.ts";
import type { IndexRequest } from "../under-store.ts";
import type { ModelLayers } from "./manifest.ts";
import { type IndexedLayer, type OverlayFile, overlay } from "./overlay.ts";

type Index = (requests: readonly Omit<IndexRequest, "repository">[]) => Promise<(readonly ArchiveEntry[])[]>;

/** Where KServe expects a model. */
const imageDirectory = "models";
/** A directory with one of these is the model's, wherever its weights are. */
const rootMarkers = ["config.json", "model_index.json"];
/** Of all layers together, which may replace each other's files. */
const layerEntriesMax = 10 * archiveLimits.modelEntriesMax;

/** `named` is the mount's option `directory`, and `linked` is for the recursion. Throws `unsupported`, and the errors of `index`. */
export async function modelTree(
  model: ModelLayers,
  named: string | undefined,
  index: Index,
  linked: string[] = [],
): Promise<FileTree> {
  const { files, archives, isImage } = model;
  const directory = named ?? (isImage ? imageDirectory : "");
  const compressed = files.filter(({ blob }) => blob.compression !== "none");
  const requests = [
    ...archives.map(({ blob }) => ({ blob, directory, linked })),
    ...compressed.map(({ blob }) => ({ blob })),
  ];
  const raw = files.flatMap(({ path, blob }): OverlayFile[] =>
    blob.compression === "none"
      ? [{ kind: "file", path, blob, offset: 0, sizeBytes: blob.sizeBytes, sha256: blob.sha256 }]
      : [],
  );
  if (requests.length === 0 && directory === "") return treeOf(raw);
  const indexes = requests.length === 0 ? [] : await index(requests);
  if (indexes.reduce((sum, { length }) => sum + length, 0) > layerEntriesMax)
    throw new HeadpondError("unsupported", `its layers have more than ${layerEntriesMax} entries in /${directory}`);
  const layers: IndexedLayer[] = [
    ...archives.map(({ blob }, i) => ({ blob, entries: indexes[i] ?? [] })),
    ...compressed.map(({ blob, path }, i) => ({
      blob,
      entries: (indexes[archives.length + i] ?? []).map((entry) => ({ ...entry, path })),
    })),
    ...raw.map((file) => ({ blob: file.blob, entries: [file] })),
  ];
  const isImplied = named === undefined && !isImage && archives.length > 0;
  const top = isImplied ? impliedDirectory(layers, (i) => archives[i]?.isExtra === true) : directory;
  const { files: found, lacking } = overlay(layers, top, { hasWhiteouts: isImage, indexed: { directory, linked } });
  const { linkedDirectoriesMax, pathBytesMax } = archiveLimits;
  const wider = [...linked, ...lacking].sort();
  if (wider.length > linkedDirectoriesMax || wider.some(({ length }) => length > pathBytesMax)) {
    const limit = `more than ${linkedDirectoriesMax} directories outside /${top}, or to a path of more than ${pathBytesMax} bytes`;
    throw new HeadpondError("unsupported", `its links lead to ${limit}: replace them with copies`);
  }
  if (lacking.size > 0) return modelTree(model, named, index, wider);
  if (found.length > 0) return treeOf(found);
  throw new HeadpondError(
    "unsupported",
    `it has no files in /${top}: name the model's directory in option directory, or / for all files`,
  );
}

/** Undefined unless the etag is that of a file inside a layer. */
export function packedPart(etag: string): Required<BlobPart> | undefined {
  const [, sha256, compression, size, offset] =
    /^([0-9a-f]{64})\.(none|gzip|zstd)\.(\d{1,15})\.(\d{1,15})$/.exec(etag) ?? [];
  if (sha256 === undefined) return undefined;
  return {
    blob: { sha256, compression: compression as StoredBlob["compression"], sizeBytes: Number(size) },
    offset: Number(offset),
  };
}

function treeOf(files: readonly OverlayFile[]): FileTree {
  const builder = new FileTreeBuilder();
  for (const { path, blob, offset, sizeBytes, sha256 } of files) {
    const etag = etagAt(blob, offset);
    builder.add(path, { sizeBytes, etag, isSha256: etag === blob.sha256, sha256 });
  }
  return builder.finish();
}

/** Tools pack a directory under its own name. This is the deepest one that has all of the model. */
function impliedDirectory(layers: readonly IndexedLayer[], isExtra: (layer: number) => boolean): string {
  const pathsIn = (some: readonly IndexedLayer[]): string[] =>
    some.flatMap(({ entries }) => entries.flatMap(({ kind, path }) => (kind === "directory" ? [] : path)));
  const all = new Set(pathsIn(layers));
  const own = pathsIn(layers.filter((_, i) => !isExtra(i)));
  let prefix = "";
  for (const name of own[0]?.split("/").slice(0, -1) ?? []) {
    const deeper = `${prefix}${name}/`;
    if (rootMarkers.some((marker) => all.has(prefix + marker)) || !own.every((path) => path.startsWith(deeper))) break;
    prefix = deeper;
  }
  return prefix.slice(0, -1);
}
