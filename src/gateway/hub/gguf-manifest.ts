/**
 * Resolves a quantization tag (`org/name:Q4_K_M`) to a GGUF file. llama.cpp and node-llama-cpp get the file name from
 * this manifest and then download the file normally.
 */

import type { HubCommit, HubFile, ListedFile } from "./commit.ts";

/** Preference order without a tag. If none exists, the first file is used. */
const preferred = ["Q4_K_M", "Q4_K_S", "Q4_0", "Q5_K_M", "Q8_0"];
/** Clients derive the names of later shards from the first. */
const laterPart = /-(?!00001-)[0-9]{5}-of-[0-9]{5}\.gguf$/i;
const projectorTypes = ["F16", "BF16", "F32"];

/** `tag` is a quantization (case-insensitive), a file name or `latest`. Returns undefined if no file matches. */
export function ggufManifest(commit: HubCommit<ListedFile>, tag: string): object | undefined {
  const all = commit.files.filter(({ path }) => /\.gguf$/i.test(path) && !laterPart.test(path));
  const projectors = all.filter(({ path }) => /mmproj/i.test(path));
  const models = all.filter((file) => !projectors.includes(file));
  const tags = tag === "latest" ? preferred : [tag];
  const chosen =
    firstOf(models, tags) ?? (tag === "latest" ? models[0] : models.find(({ path }) => isNamed(path, tag)));
  if (chosen === undefined) return undefined;
  const projector = firstOf(projectors, projectorTypes) ?? projectors[0];
  return { ggufFile: fileOf(chosen), ...(projector === undefined ? {} : { mmprojFile: fileOf(projector) }) };
}

/** Lists the available GGUF files, for error messages. */
export function ggufNames(commit: HubCommit<ListedFile>): readonly string[] {
  return commit.files.map(({ path }) => path).filter((path) => /\.gguf$/i.test(path) && !laterPart.test(path));
}

function firstOf(files: readonly HubFile<ListedFile>[], tags: readonly string[]): HubFile<ListedFile> | undefined {
  for (const tag of tags) {
    const found = files.filter(({ path }) => hasTag(path, tag));
    // `Q4_K_M` is also the end of `UD-Q4_K_M`: the plain one has the shorter name.
    if (found.length > 0) return found.reduce((best, file) => (file.path.length < best.path.length ? file : best));
  }
  return undefined;
}

/** `tiny-Q4_K_M.gguf`, `tiny.q4_k_m-00001-of-00002.gguf`, `Q4_K_M/tiny.gguf`: whole words only, `Q4_K` is not `Q4_K_M`. */
function hasTag(path: string, tag: string): boolean {
  const text = path.toLowerCase();
  const word = tag.toLowerCase();
  for (let at = text.indexOf(word); at >= 0 && word !== ""; at = text.indexOf(word, at + 1)) {
    const isBegin = at === 0 || "-._/".includes(text[at - 1] as string);
    if (isBegin && "-./".includes(text[at + word.length] ?? "/")) return true;
  }
  return false;
}

function isNamed(path: string, tag: string): boolean {
  const name = path.toLowerCase();
  return [tag, `${tag}.gguf`].some((text) => name === text.toLowerCase() || name.endsWith(`/${text.toLowerCase()}`));
}

function fileOf({ path, oid, sha256, file }: HubFile<ListedFile>): object {
  const { sizeBytes } = file;
  return {
    rfilename: path,
    blobId: oid,
    size: sizeBytes,
    ...(sha256 === undefined ? {} : { lfs: { sha256, size: sizeBytes } }),
  };
}
