/**
 * Tells a change from damage, where a store differs from the manifest of a version. The owner of a store may change it,
 * so only what no program writes on purpose is damage: a missing or truncated part of the model, unwritten space, or one
 * wrong block in weights that otherwise match. It does no I/O of its own.
 */

import { isConfiguration, isModelWeights } from "../../base/models/model-files.ts";
import { decisiveAmong } from "../../base/models/publish-rules.ts";
import { missingShard } from "../../base/models/uploads.ts";
import { chooseWeights } from "../../base/models/weight-formats.ts";
import { manifestBlockBytes } from "../../io/hash/version-manifest.ts";

/** A block as the store returns it repeatedly, compared with its checksum in the manifest. */
export type BlockState = "same" | "other" | "zeros";

/** A file that the store and the manifest both have. */
export type ComparedFile = {
  readonly name: string;
  readonly sizeBytes: number;
  readonly publishedBytes: number;
  /** Whether an engine may read it (`neededAmong`). */
  readonly isNeeded: boolean;
  /** Whether the store's metadata show the published SHA-256. Undefined if they show none. */
  readonly hasSameDigest: boolean | undefined;
  readonly block: (index: number) => Promise<BlockState>;
  /** What its own header or syntax shows to be wrong, as the end of "FILE ...". */
  readonly defect: () => Promise<string | undefined>;
};

/** `same`: nothing shows a difference, so workers compare each block. `evidence` completes "FILE ...". */
export type FileVerdict =
  | { readonly kind: "same" }
  | { readonly kind: "changed" | "damaged"; readonly evidence: string };

/** The search for a second wrong block reads this many neighbours on each side, and as many from all over the file. */
const searchedBlocks = 12;
const same: FileVerdict = { kind: "same" };

/** Judges what a listing shows. It reads nothing of a file that has its published size and no other digest. */
export async function judgeListed(file: ComparedFile): Promise<FileVerdict> {
  const { sizeBytes, publishedBytes, hasSameDigest } = file;
  if (sizeBytes === publishedBytes) {
    // A digest does not say how much of the weights differs.
    return hasSameDigest === false && !isWeights(file) ? changedIfSound(file, "has another SHA-256") : same;
  }
  const evidence = `has ${sizeBytes} bytes, not ${publishedBytes}`;
  return (await isTruncated(file))
    ? { kind: "damaged", evidence: `is truncated: it ${evidence}` }
    : changedIfSound(file, evidence);
}

/** Judges a file of its published size, of which a worker has received a block with another checksum. */
export async function judgeBlock(
  file: ComparedFile,
  suspect: number,
  others: readonly ComparedFile[],
): Promise<FileVerdict> {
  const state = await file.block(suspect);
  if (state === "same") return same;
  const damaged = (evidence: string): FileVerdict => ({ kind: "damaged", evidence });
  if (file.hasSameDigest === true)
    return damaged(`has a wrong block ${suspect}, although the store says that it is unchanged`);
  if (isWeights(file) && state === "zeros") return damaged(`has only zeros in block ${suspect}`);
  if (isWeights(file) && (await isAlone(file, suspect, others)))
    return damaged(`has a wrong block ${suspect} in weights that otherwise match`);
  return changedIfSound(file, "has other contents");
}

/** The files of a manifest, given with their sizes, that the model cannot do without and that are not `present`. */
export function lackedFiles(published: ReadonlyMap<string, number>, present: ReadonlySet<string>): string[] {
  const names = [...published.keys()];
  if (names.every((name) => present.has(name))) return [];
  const chosen = new Set(chooseWeights(names, { format: "auto" }));
  const weights = Map.groupBy([...present].filter(isModelWeights), folderOf);
  const hasOtherFormat = (name: string): boolean => {
    const beside = weights.get(folderOf(name)) ?? [];
    const isAlternative = (other: string): boolean =>
      !published.has(other) || endingOf(other) !== endingOf(name) || endingOf(name) === "gguf";
    return isModelWeights(name) && beside.some(isAlternative) && missingShard(beside) === undefined;
  };
  return [...decisiveAmong(published)].filter(
    (name) => !present.has(name) && chosen.has(name) && !hasOtherFormat(name.replace(/\.index\.json$/, "")),
  );
}

export function isWeights({ isNeeded, name, publishedBytes }: ComparedFile): boolean {
  if (!isNeeded || isConfiguration(name) || name.endsWith(".json")) return false;
  return isModelWeights(name) || publishedBytes > manifestBlockBytes;
}

export function blockCountOf({ sizeBytes }: ComparedFile): number {
  return Math.ceil(sizeBytes / manifestBlockBytes);
}

async function changedIfSound(file: ComparedFile, evidence: string): Promise<FileVerdict> {
  const isChecked = file.isNeeded && (isModelWeights(file.name) || isConfiguration(file.name));
  const defect = isChecked ? await file.defect() : undefined;
  return defect === undefined ? { kind: "changed", evidence } : { kind: "damaged", evidence: defect };
}

/** For weights whose header does not give their size. */
async function isTruncated(file: ComparedFile): Promise<boolean> {
  const { name, sizeBytes, publishedBytes } = file;
  if (!isWeights(file) || sizeBytes > publishedBytes || ["safetensors", "gguf"].includes(endingOf(name))) return false;
  const last = Math.floor(sizeBytes / manifestBlockBytes) - 1;
  return last < 0 ? publishedBytes > manifestBlockBytes : (await file.block(last)) === "same";
}

/** A file of one block is compared with the version's other weights. */
async function isAlone(file: ComparedFile, suspect: number, others: readonly ComparedFile[]): Promise<boolean> {
  const count = blockCountOf(file);
  if (count === 1) {
    const weights = others.filter(isWeights).slice(0, searchedBlocks);
    for (const other of weights) {
      if (other.sizeBytes !== other.publishedBytes || (await other.block(blockCountOf(other) >> 1)) === "other")
        return false;
    }
    return weights.length > 0;
  }
  const steps = Array.from({ length: searchedBlocks }, (_, step) => step);
  const blocks = steps.flatMap((at) => [suspect + at + 1, suspect - at - 1, Math.floor((at * count) / searchedBlocks)]);
  let hasChanged = false;
  for (const block of new Set(blocks.filter((each) => each !== suspect && each >= 0 && each < count))) {
    const state = await file.block(block);
    // The block at the edge of unwritten space is partly written.
    if (state === "zeros") return true;
    hasChanged ||= state === "other";
    if (hasChanged && (block !== suspect + 1 || suspect === 0)) break;
  }
  return !hasChanged;
}

function folderOf(name: string): string {
  return name.slice(0, name.lastIndexOf("/") + 1);
}

function endingOf(name: string): string {
  return name.slice(name.lastIndexOf(".") + 1).toLowerCase();
}
