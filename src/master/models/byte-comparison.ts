/**
 * Finds out whether two commits have the same needed files although their etags differ, as after re-encryption or a copy.
 * Checksums of stores and manifests usually decide. Otherwise a sample can show a difference, and only the SHA-256 of
 * every block, which the workers compute, shows that there is none.
 */

import { blockCount } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { KiB } from "../../base/units.ts";
import { compareEvidence } from "./content-evidence.ts";
import type { FileReader } from "./file-reader.ts";
import { neededFiles, type Scope, type VersionFiles } from "./needed-files.ts";
import type { UnchangedWeights } from "./unchanged-weights.ts";

type Dependencies = {
  readonly reader: Pick<FileReader, "readCached" | "blockDigests">;
  readonly unchanged: Pick<UnchangedWeights, "evidenceOf">;
};
type Pair = readonly [FileDescriptor, FileDescriptor];

const sampleBytes = 4 * KiB;
const blocksPerRequest = 64;
const resultsMax = 100_000;

export class ByteComparison {
  readonly #deps: Dependencies;
  /** By the ids of a pair. A version that is re-encrypted shard by shard is compared many times. */
  readonly #results = new BoundedMap<string, boolean>({ entriesMax: resultsMax });

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Throws if neither the store nor a worker has a file that it must read. */
  async areEqual(one: VersionFiles, other: VersionFiles, signal: AbortSignal, scope?: Scope): Promise<boolean> {
    const pairs = pairsOf(one, other, scope ?? (one.path === other.path ? "directory" : "copy"));
    if (pairs === undefined) return false;
    const open: Pair[] = [];
    for (const pair of pairs) {
      const result = this.#results.get(keyOf(pair)) ?? (await this.#byMetadata(pair));
      if (result === false) return false;
      if (result === undefined) open.push(pair);
    }
    for (const pair of open) if (!(await this.#haveSameSample(pair, signal))) return false;
    // Smallest first, so that an edited configuration is found before any weights are hashed.
    for (const pair of open.reverse()) {
      const result = pair[0].sizeBytes <= sampleBytes || (await this.#haveSameBlocks(pair, signal));
      this.#results.set(keyOf(pair), result);
      if (!result) return false;
    }
    return true;
  }

  async #byMetadata([a, b]: Pair): Promise<boolean | undefined> {
    const { unchanged } = this.#deps;
    if (a.id === b.id || a.sizeBytes === 0) return true;
    return compareEvidence(await unchanged.evidenceOf(a), await unchanged.evidenceOf(b));
  }

  async #haveSameSample([a, b]: Pair, signal: AbortSignal): Promise<boolean> {
    const length = Math.min(sampleBytes, a.sizeBytes);
    const position = Math.floor((a.sizeBytes - length) / 2);
    const read = (file: FileDescriptor) => this.#deps.reader.readCached(file, position, length, signal);
    return Buffer.compare(...(await Promise.all([read(a), read(b)]))) === 0;
  }

  async #haveSameBlocks(pair: Pair, signal: AbortSignal): Promise<boolean> {
    const blocks = blockCount(pair[0].sizeBytes, pair[0].blockSizeBytes);
    for (let first = 0; first < blocks; first += blocksPerRequest) {
      const run = { first, count: Math.min(blocksPerRequest, blocks - first), near: pair[1] };
      const [a, b] = await Promise.all(pair.map((file) => this.#deps.reader.blockDigests(file, run, signal)));
      if (String(a) !== String(b)) return false;
    }
    return true;
  }
}

/** Largest first. Undefined if the names or sizes differ. */
function pairsOf(one: VersionFiles, other: VersionFiles, scope: Scope): Pair[] | undefined {
  const [files, others] = [neededFiles(one, scope), neededFiles(other, scope)];
  const pairs = [...files].flatMap(([name, file]): Pair[] => {
    const twin = others.get(name);
    return twin?.sizeBytes === file.sizeBytes ? [[file, twin]] : [];
  });
  const isComplete = pairs.length === files.size && pairs.length === others.size;
  return isComplete ? pairs.sort(([a], [b]) => b.sizeBytes - a.sizeBytes) : undefined;
}

function keyOf([a, b]: Pair): string {
  return `${a.id} ${b.id}`;
}
