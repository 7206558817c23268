/**
 * Reads from a store what manifest-differences.ts asks for, and remembers its verdicts in memory. A new leader reaches
 * them again when a worker reports a wrong block.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { defectOf } from "../../base/models/weight-headers.ts";
import { joinPath, parentPath, rootPath } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { Slots } from "../../base/slots.ts";
import { BlockChecksums } from "../../io/hash/block-checksums.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { type ManifestEntry, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import { type Namespace } from "../../namespace/namespace.ts";
import { committedFile } from "./committed-files.ts";
import { provenSha256 } from "./content-evidence.ts";
import { type DirectoryIndex, newestVersions } from "./directory-index.ts";
import type { FileReader } from "./file-reader.ts";
import {
  type BlockState,
  blockCountOf,
  type ComparedFile,
  type FileVerdict,
  isWeights,
  judgeBlock,
  judgeListed,
} from "./manifest-differences.ts";
import type { ManifestReader } from "./manifest-reader.ts";

/** A file with its entry in a manifest. */
export type StoredFile = {
  readonly file: FileDescriptor;
  readonly manifest: FileDescriptor;
  readonly entry: ManifestEntry;
  readonly isNeeded: boolean;
};

type Dependencies = {
  readonly contents: Pick<FileReader, "read" | "readCached">;
  readonly reader: Pick<ManifestReader, "checksumsOf">;
  readonly namespace: Pick<Namespace, "find" | "stat" | "revisions" | "describeStatus">;
  readonly directories: Pick<DirectoryIndex, "of">;
  readonly logger: Logger;
  readonly metrics: Metrics;
  readonly closing: AbortSignal;
};

const verdictsMax = 100_000;
const siblingsMax = 16;
const readsMax = 5;
/** Each holds one block in memory. */
const searchesAtOnce = 8;
const unwrittenBytesMin = 64 * 1024;

export class StoredFiles {
  /** Rises whenever a needed file is found to differ. */
  differenceCount = 0;
  readonly #deps: Dependencies;
  readonly #verdicts = new BoundedMap<string, FileVerdict>({ entriesMax: verdictsMax });
  readonly #judging = new SingleFlight<string, FileVerdict>();
  readonly #slots = new Slots({ name: "comparisons", limit: searchesAtOnce, waitersMax: Number.POSITIVE_INFINITY });
  readonly #count: (kind: "changed" | "damaged") => void;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#count = differenceCounter(dependencies.metrics);
  }

  /** Reads nothing. */
  isKnownAsChanged(manifest: FileDescriptor, file: FileDescriptor): boolean {
    return this.#verdicts.get(keyOf({ manifest, file }))?.kind === "changed";
  }

  /** As far as the listing and earlier reports of workers show. */
  async verdictOf(stored: StoredFile): Promise<FileVerdict> {
    const key = keyOf(stored);
    const verdict = this.#verdicts.get(key) ?? (await judgeListed(this.#compared(stored)));
    return verdict.kind === "same" ? verdict : this.#remember(key, stored, verdict);
  }

  /**
   * Reads a block that differs for a worker. Damage is remembered for that block alone, because other workers may have
   * the right bytes.
   */
  async verdictAt(stored: StoredFile, block: number, others: () => readonly StoredFile[]): Promise<FileVerdict> {
    const key = keyOf(stored);
    // A file of one block is judged with the others, which a sync may have yet to replace.
    const context = stored.file.sizeBytes > manifestBlockBytes ? [] : others().map(({ file }) => file.id);
    const ofBlock = `${key} ${block} ${digestHex("sha1", context.join())}`;
    // Many workers report other blocks of a changed file at once, and the first answers them all.
    for (let running = this.#judging.get(key); running !== undefined; running = this.#judging.get(key)) await running;
    const judge = async (): Promise<FileVerdict> => {
      const compared = others().map((each) => this.#compared(each));
      const verdict = await judgeBlock(this.#compared(stored), block, compared);
      return this.#remember(verdict.kind === "changed" ? key : ofBlock, stored, verdict);
    };
    return (
      this.#verdicts.get(key) ?? this.#verdicts.get(ofBlock) ?? this.#judging.run(key, () => this.#slots.run({}, judge))
    );
  }

  /** Whether the manifest came along with a copy that was then trained further, judging by one block. */
  async hasOtherWeights(present: readonly StoredFile[]): Promise<boolean> {
    const [first, ...others] = present.filter((each) => isWeights(this.#compared(each)));
    if (first === undefined) return false;
    return (await this.verdictAt(first, blockCountOf(this.#compared(first)) >> 1, () => others)).kind === "changed";
  }

  /** Whether this block is the published one. */
  async matchesAt(stored: StoredFile, block: number): Promise<boolean> {
    return (await this.#slots.run({}, () => this.#blockState(stored, block))) === "same";
  }

  /** The other file whose first block this one has, instead of its own. */
  async mistakenFor(stored: StoredFile, others: readonly StoredFile[]): Promise<StoredFile | undefined> {
    const { contents, reader, closing } = this.#deps;
    const { file, manifest } = stored;
    const alike = [stored, ...others].filter(({ entry }) => entry.sizeBytes === file.sizeBytes);
    if (alike.every((each) => each === stored)) return undefined;
    const first = checksumOf(await contents.read(file, 0, Math.min(manifestBlockBytes, file.sizeBytes), closing));
    for (const each of alike) {
      if ((await reader.checksumsOf(manifest, each.entry)).subarray(0, 8).join() === first)
        return each === stored ? undefined : each;
    }
    return undefined;
  }

  #remember(key: string, { file, isNeeded }: StoredFile, verdict: FileVerdict): FileVerdict {
    if (this.#verdicts.has(key)) return verdict;
    this.#verdicts.set(key, verdict);
    if (verdict.kind === "same" || !isNeeded) return verdict;
    this.differenceCount++;
    this.#count(verdict.kind);
    this.#deps.logger.warn("a file differs from the manifest of its version", { path: file.path, ...verdict });
    return verdict;
  }

  #compared(stored: StoredFile): ComparedFile {
    const { file, entry, isNeeded } = stored;
    const { sizeBytes } = file;
    const sha256 = provenSha256(stored);
    const { contents, closing } = this.#deps;
    const read = (position: number, length: number) => contents.read(file, position, length, closing);
    return {
      name: entry.name,
      sizeBytes,
      publishedBytes: entry.sizeBytes,
      isNeeded,
      hasSameDigest: sha256 === undefined ? undefined : sha256 === entry.sha256,
      block: (block) => this.#blockState(stored, block),
      withOriginal: () => this.#withOriginal(stored),
      // The header's own transfer may be damaged.
      defect: async () =>
        (await defectOf(entry.name, { sizeBytes, read })) && defectOf(entry.name, { sizeBytes, read }),
    };
  }

  async #withOriginal({ file, manifest, entry }: StoredFile): ReturnType<ComparedFile["withOriginal"]> {
    const { contents, reader, namespace, directories, closing } = this.#deps;
    const version = parentPath(manifest.path) ?? rootPath;
    const model = parentPath(version) ?? rootPath;
    const earlier = namespace
      .revisions(namespace.stat(version).inodeId)
      .flatMap(({ files }) =>
        files.filter(({ path }) => path === entry.name).map((each) => committedFile(version, each)),
      );
    const siblings = newestVersions(await directories.of(model), siblingsMax).flatMap((name) => {
      const status = namespace.find(joinPath(joinPath(model, name), entry.name));
      return (status && namespace.describeStatus(status)) ?? [];
    });
    const published = (await reader.checksumsOf(manifest, entry)).join();
    for (const other of new Map([...earlier, ...siblings.reverse()].map((each) => [each.id, each])).values()) {
      if (other.sizeBytes !== entry.sizeBytes || other.id === file.id || file.sizeBytes === 0) continue;
      const original = await contents.readCached(other, 0, other.sizeBytes, closing).catch(() => undefined);
      if (original !== undefined && checksumOf(original) === published)
        return { original, bytes: await contents.read(file, 0, file.sizeBytes, closing) };
    }
    return undefined;
  }

  /** Damage in transfer differs each time, so wrong bytes are the store's only if they come twice. */
  async #blockState({ file, manifest, entry }: StoredFile, block: number): Promise<BlockState> {
    const { contents, reader, closing } = this.#deps;
    const position = block * manifestBlockBytes;
    if (position >= file.sizeBytes) return "same";
    const published = (await reader.checksumsOf(manifest, entry)).subarray(block * 8, block * 8 + 8).join();
    const seen = new Set<string>();
    while (seen.size < readsMax) {
      const bytes = await contents.read(
        file,
        position,
        Math.min(manifestBlockBytes, file.sizeBytes - position),
        closing,
      );
      const checksum = checksumOf(bytes);
      if (checksum === published) return "same";
      if (seen.has(checksum)) return isUnwritten(bytes) ? "zeros" : "other";
      seen.add(checksum);
    }
    throw new HeadpondError(
      "under-store",
      `${readsMax} transfers of block ${block} of ${file.path} all had other bytes`,
    );
  }
}

export function differenceCounter(metrics: Metrics): (verdict: "changed" | "damaged") => void {
  const counter = metrics.counter(
    "headpond_master_manifest_differences_total",
    "Weights and configuration files that differ from the manifest of their version: `changed` or `damaged`",
    ["verdict"],
  );
  return (verdict) => counter(1, { verdict });
}

function keyOf({ file, manifest }: Pick<StoredFile, "file" | "manifest">): string {
  return `${manifest.id} ${file.id} ${file.path}`;
}

function checksumOf(block: Uint8Array): string {
  const blocks = new BlockChecksums(manifestBlockBytes);
  blocks.add(block);
  return blocks.bytes().join();
}

function isUnwritten(bytes: Uint8Array): boolean {
  const edges = [bytes.subarray(0, unwrittenBytesMin), bytes.subarray(-unwrittenBytesMin)];
  return bytes.length >= unwrittenBytesMin && edges.some((edge) => edge.every((byte) => byte === 0));
}
