/**
 * Judges the shards of one index together: if some match the manifest and others do not, they are of two checkpoints. It
 * reads the store only when a shard is known to differ or was written again. Otherwise the first worker that fetches a
 * differing block has the leader judge it, and gets none of that shard.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { Inspection } from "../../base/models/inspection.ts";
import { frozenMarker, isModelWeights } from "../../base/models/model-files.ts";
import { describeMixed, isFrozenBy } from "../../base/models/published-files.ts";
import { joinPath, type Path } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { provenSha256 } from "./content-evidence.ts";
import type { StoredFile, StoredFiles } from "./stored-files.ts";

type Dependencies = {
  readonly stored: StoredFiles;
  readonly inspection: Pick<Inspection, "shardSets">;
  readonly namespace: Pick<Namespace, "find" | "stat" | "revisions">;
  readonly closing: AbortSignal;
};

export type Mixture = { readonly shards: readonly FileDescriptor[]; readonly defect: string };

const setsMax = 10_000;
const mixturesPerVersionMax = 8;
const shardsAtOnce = 8;
/** A first pass over every so many blocks finds a changed layer without reading all those before it. */
const strideBlocks = 16;

export class MixedShards {
  readonly #deps: Dependencies;
  readonly #finding = new SingleFlight<string, Mixture[]>();
  /** For the sets in which a shard differs, by the ids of their files. */
  readonly #verdicts = new BoundedMap<string, Promise<Mixture | undefined>>({ entriesMax: setsMax });
  readonly #found = new BoundedMap<Path, readonly Mixture[]>({ entriesMax: setsMax });

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** For a worker, which asks about all files at once. */
  async around(
    file: FileDescriptor,
    version: Path,
    present: () => readonly StoredFile[],
  ): Promise<Mixture | undefined> {
    const key = `${this.#deps.stored.differenceCount} ${version}`;
    const mixtures = await this.#finding.run(key, () => this.among(version, present()));
    return mixtures.find(({ shards }) => shards.some(({ path }) => path === file.path));
  }

  /** What this leader has found so far, for an earlier commit or while the store is slow. Reads nothing. */
  knownIn(version: Path, files: readonly FileDescriptor[]): Mixture | undefined {
    return this.#found.get(version)?.find(isAmong(files));
  }

  /** `present`: the files that the store and the manifest both have. Throws if the store fails. */
  async among(version: Path, present: readonly StoredFile[]): Promise<Mixture[]> {
    const { inspection, closing } = this.#deps;
    const needed = present.filter(({ isNeeded }) => isNeeded);
    const weights = needed.filter(({ entry }) => isModelWeights(entry.name));
    const suspects = this.#suspectsAmong(version, weights);
    const mixtures: Mixture[] = [];
    const byName = new Map(needed.map(({ entry, file }) => [entry.name, file]));
    for (const names of suspects.length === 0 ? [] : await inspection.shardSets(byName, closing)) {
      const isMember = ({ entry }: StoredFile): boolean => names.has(entry.name);
      const shards = weights.filter(isMember);
      const changed = shards.length > 1 ? await this.#firstChanged(suspects.filter(isMember), shards) : undefined;
      const files = shards.map(({ file }) => file);
      if (this.#isFrozen(version, files)) continue;
      const mixture = changed && (await this.#judgeOnce(version, changed, shards));
      if (mixture !== undefined) mixtures.push(mixture);
    }
    this.#record(version, [...byName.values()], mixtures);
    return mixtures;
  }

  /** A marker that has been deleted since still counts for the shards that lay beside it. */
  #isFrozen(version: Path, shards: readonly FileDescriptor[]): boolean {
    const { namespace } = this.#deps;
    if (isFrozenBy(namespace.find(joinPath(version, frozenMarker)), shards)) return true;
    return namespace.revisions(namespace.stat(version).inodeId).some(({ files }) => {
      const byPath = new Map(files.map((file) => [joinPath(version, file.path), file]));
      const marker = byPath.get(joinPath(version, frozenMarker));
      return isFrozenBy(marker, shards) && shards.every(({ path, etag }) => byPath.get(path)?.etag === etag);
    });
  }

  /** Replaces what is known of these files, because another manifest may show that they do belong together. */
  #record(version: Path, files: readonly FileDescriptor[], mixtures: readonly Mixture[]): void {
    const isReplaced = isAmong(files);
    const all = [...(this.#found.get(version) ?? []).filter((each) => !isReplaced(each)), ...mixtures];
    if (all.length === 0) this.#found.delete(version);
    else this.#found.set(version, all.slice(-mixturesPerVersionMax));
  }

  /**
   * A replica has other etags throughout, which alone is no reason to read it. If a sync has brought its own manifest,
   * the shards that differ are those that it has not yet written.
   */
  #suspectsAmong(version: Path, weights: readonly StoredFile[]): StoredFile[] {
    const { namespace } = this.#deps;
    const unproven = weights.length > 1 ? weights.filter((each) => !isProven(each)) : [];
    if (unproven.length < weights.length || unproven.length === 0) return unproven;
    const etags = new Map(weights.map(({ entry, file }) => [entry.name, file.etag]));
    const earlier = namespace.revisions(namespace.stat(version).inodeId).flatMap(({ files }) => files);
    const rewritten = new Set(earlier.flatMap(({ path, etag }) => (etags.get(path) === etag ? [] : path)));
    return unproven.some((each) => rewritten.has(each.entry.name) || this.#isKnownToDiffer(each)) ? unproven : [];
  }

  async #firstChanged(suspects: readonly StoredFile[], shards: readonly StoredFile[]): Promise<StoredFile | undefined> {
    const { stored } = this.#deps;
    let changed = suspects.find(({ manifest, file }) => stored.isKnownAsChanged(manifest, file));
    await forEachConcurrently(suspects, shardsAtOnce, async (shard) => {
      if (changed !== undefined || shard.file.sizeBytes !== shard.entry.sizeBytes) return;
      const others = () => shards.filter((each) => each !== shard);
      if ((await stored.verdictAt(shard, middleOf(shard), others)).kind === "changed") changed ??= shard;
    });
    return changed ?? suspects.find((each) => this.#isKnownToDiffer(each));
  }

  #judgeOnce(version: Path, changed: StoredFile, shards: readonly StoredFile[]): Promise<Mixture | undefined> {
    const key = digestHex("sha1", `${version} ${changed.manifest.id} ${shards.map(({ file }) => file.id).join()}`);
    const verdict = this.#verdicts.get(key) ?? this.#judge(version, changed, shards);
    this.#verdicts.set(key, verdict);
    verdict.catch(() => this.#verdicts.delete(key));
    return verdict;
  }

  async #judge(version: Path, changed: StoredFile, shards: readonly StoredFile[]): Promise<Mixture | undefined> {
    const files = shards.map(({ file }) => file);
    // Reading a shard takes longer than a start waits, and workers may have cached all of them.
    const suspect = ({ entry }: StoredFile): void => {
      const defect = `its shards may not belong together (${changed.entry.name} differs from the manifest, and ${entry.name} matches it so far): finish the copy, or try again when they have been compared`;
      this.#record(version, files, [{ shards: files, defect }]);
    };
    const proven = shards.find(isProven);
    if (proven !== undefined) suspect(proven);
    const mistaken = await this.#deps.stored.mistakenFor(changed, shards);
    const other = mistaken ?? proven ?? (await this.#firstUnchanged(shards, suspect));
    if (other === undefined) return undefined;
    const what = mistaken
      ? `has the bytes of ${other.entry.name}`
      : `has been replaced, and ${other.entry.name} has not`;
    return { shards: files, defect: describeMixed(version, `${changed.entry.name} ${what}`) };
  }

  /** Training may leave most of a shard as it was, so only all of its blocks show that it is unchanged. */
  async #firstUnchanged(
    shards: readonly StoredFile[],
    onLikely: (shard: StoredFile) => void,
  ): Promise<StoredFile | undefined> {
    const { stored } = this.#deps;
    const candidates = new Set(shards.filter((each) => !this.#isKnownToDiffer(each)));
    const compare = async (shard: StoredFile, block: number): Promise<void> => {
      if (candidates.has(shard) && !(await stored.matchesAt(shard, block))) candidates.delete(shard);
    };
    await forEachConcurrently([...candidates], shardsAtOnce, (shard) => compare(shard, middleOf(shard)));
    for (const shard of candidates) {
      onLikely(shard);
      const blocks = Array.from({ length: Math.ceil(shard.file.sizeBytes / manifestBlockBytes) }, (_, block) => block);
      blocks.sort((a, b) => (a % strideBlocks) - (b % strideBlocks));
      await forEachConcurrently(blocks, shardsAtOnce, (block) => compare(shard, block));
      if (candidates.has(shard)) return shard;
    }
    return undefined;
  }

  #isKnownToDiffer(shard: StoredFile): boolean {
    const { file, manifest, entry } = shard;
    const hasOtherDigest = (provenSha256(shard) ?? entry.sha256) !== entry.sha256;
    return hasOtherDigest || file.sizeBytes !== entry.sizeBytes || this.#deps.stored.isKnownAsChanged(manifest, file);
  }
}

function isAmong(files: readonly FileDescriptor[]): (mixture: Mixture) => boolean {
  const etags = new Map(files.map(({ path, etag }) => [path, etag]));
  return ({ shards }) => shards.every(({ path, etag }) => etags.get(path) === etag);
}

/** By the store's metadata, or else by one block. */
export async function seemsPublished(stored: StoredFiles, shard: StoredFile): Promise<boolean> {
  const sha256 = provenSha256(shard);
  if (sha256 !== undefined) return sha256 === shard.entry.sha256;
  return shard.file.sizeBytes === shard.entry.sizeBytes && stored.matchesAt(shard, middleOf(shard));
}

function isProven(shard: StoredFile): boolean {
  return provenSha256(shard) === shard.entry.sha256;
}

function middleOf({ file }: StoredFile): number {
  return Math.floor(file.sizeBytes / 2 / manifestBlockBytes);
}
