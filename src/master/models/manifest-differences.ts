/**
 * Tells a change from damage, where a store differs from the manifest of a version. The owner of a store may change it,
 * so only what no program writes on purpose is damage: a missing or truncated part of the model, unwritten space, or one
 * wrong block in weights that otherwise match. It does no I/O of its own.
 */

import { isNeeded, rolesOf, textName } from "../../base/models/file-roles.ts";
import { isConfiguration, isModelWeights } from "../../base/models/model-files.ts";
import { missingShard } from "../../base/models/uploads.ts";
import { chooseWeights } from "../../base/models/weight-formats.ts";
import { folderOf } from "../../base/path.ts";
import { manifestBlockBytes } from "../../io/hash/version-manifest.ts";

/** A block as the store returns it repeatedly, compared with its checksum in the manifest. `zeros`: it differs, and a long run of them begins or ends it. */
export type BlockState = "same" | "other" | "zeros";

/** A file that the store and the manifest both have. */
export type ComparedFile = {
  readonly name: string;
  readonly sizeBytes: number;
  readonly publishedBytes: number;
  /** Whether an engine may read it (file-roles.ts). */
  readonly isNeeded: boolean;
  /** Whether the store's metadata show the published SHA-256. Undefined if they show none. */
  readonly hasSameDigest: boolean | undefined;
  readonly block: (index: number) => Promise<BlockState>;
  /** For a file of one block: its bytes and the published ones, if another version or a cache still has those. */
  readonly withOriginal: () => Promise<{ readonly bytes: Uint8Array; readonly original: Uint8Array } | undefined>;
  /** What its own header or syntax shows to be wrong, as the end of "FILE ...". */
  readonly defect: () => Promise<string | undefined>;
};

/** `same`: nothing shows a difference, so workers compare each block. `evidence` completes "FILE ...". */
export type FileVerdict =
  { readonly kind: "same" } | { readonly kind: "changed" | "damaged"; readonly evidence: string };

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
  if (isWeights(file) && !(await isRetrained(file, suspect, state, others))) {
    const what =
      state === "zeros"
        ? `unwritten space in block ${suspect}`
        : `a wrong block ${suspect} in weights that otherwise match`;
    return damaged(`has ${what}`);
  }
  return changedIfSound(file, "has other contents");
}

/** The files of a manifest, given with their sizes, that the model cannot do without and that are not `present`. */
export function lackedFiles(published: ReadonlyMap<string, number>, present: ReadonlySet<string>): string[] {
  const names = [...published.keys()];
  if (names.every((name) => present.has(name))) return [];
  const chosen = new Set(chooseWeights(names, { format: "auto" }));
  const roles = rolesOf(published);
  // A marker that was published with the version may arrive at a replica first.
  const isIntended = (name: string): boolean =>
    present.has("_SUCCESS") && !published.has("_SUCCESS") && !isModelWeights(name);
  const weights = Map.groupBy([...present].filter(isModelWeights), folderOf);
  const hasOtherFormat = (name: string): boolean => {
    const beside = weights.get(folderOf(name)) ?? [];
    const isAlternative = (other: string): boolean =>
      !published.has(other) || endingOf(other) !== endingOf(name) || endingOf(name) === "gguf";
    return isModelWeights(name) && beside.some(isAlternative) && missingShard(beside) === undefined;
  };
  return names.filter(
    (name) =>
      !present.has(name) &&
      chosen.has(name) &&
      isNeeded(roles.get(name)) &&
      roles.get(name) !== "script" &&
      !isIntended(name) &&
      !hasOtherFormat(name.replace(/\.index\.json$/, "")),
  );
}

export function isWeights({ name, ...file }: Pick<ComparedFile, "name" | "isNeeded" | "publishedBytes">): boolean {
  if (!file.isNeeded || isConfiguration(name) || textName.test(name)) return false;
  return isModelWeights(name) || file.publishedBytes > manifestBlockBytes;
}

export function blockCountOf({ sizeBytes }: ComparedFile): number {
  return Math.ceil(sizeBytes / manifestBlockBytes);
}

async function changedIfSound(file: ComparedFile, evidence: string): Promise<FileVerdict> {
  const isChecked = file.isNeeded && (isModelWeights(file.name) || isConfiguration(file.name));
  const defect = isChecked ? await file.defect() : undefined;
  return defect === undefined ? { kind: "changed", evidence } : { kind: "damaged", evidence: defect };
}

/** For weights and tokenizers whose header does not give their size. */
async function isTruncated(file: ComparedFile): Promise<boolean> {
  const { name, sizeBytes, publishedBytes } = file;
  const isBinary = isWeights(file) || (file.isNeeded && endingOf(name) === "model");
  if (!isBinary || sizeBytes > publishedBytes || ["safetensors", "gguf"].includes(endingOf(name))) return false;
  const last = Math.floor(sizeBytes / manifestBlockBytes) - 1;
  if (last >= 0) return (await file.block(last)) === "same";
  if (publishedBytes > manifestBlockBytes) return isWeights(file);
  const both = await file.withOriginal();
  return both !== undefined && Buffer.compare(both.bytes, both.original.subarray(0, sizeBytes)) === 0;
}

/** It takes two blocks with other data. For a file of one block, the second may be in the version's other weights. */
async function isRetrained(
  file: ComparedFile,
  suspect: number,
  state: BlockState,
  others: readonly ComparedFile[],
): Promise<boolean> {
  const count = blockCountOf(file);
  if (count === 1) {
    const weights = others.filter(isWeights).slice(0, searchedBlocks);
    for (const other of weights) {
      if (other.sizeBytes !== other.publishedBytes || (await other.block(blockCountOf(other) >> 1)) === "other")
        return true;
    }
    if (state !== "other") return false;
    const both = await file.withOriginal();
    if (both === undefined) return weights.length === 0;
    // Training may leave the high byte of every number as it was.
    return both.bytes.filter((byte, at) => byte !== both.original[at]).length > both.bytes.length / 8;
  }
  const steps = Array.from({ length: searchedBlocks }, (_, step) => step);
  const blocks = steps.flatMap((at) => [suspect + at + 1, suspect - at - 1, Math.floor((at * count) / searchedBlocks)]);
  let differing = Number(state === "other");
  for (const block of new Set(blocks.filter((each) => each !== suspect && each >= 0 && each < count))) {
    differing += Number((await file.block(block)) === "other");
    if (differing > 1) return true;
  }
  return false;
}

function endingOf(name: string): string {
  return name.slice(name.lastIndexOf(".") + 1).toLowerCase();
}
