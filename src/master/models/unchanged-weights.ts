/**
 * Lets a published file reuse the cached content of a nearby version, or of an earlier commit of its own, where stores
 * give no SHA-256 (docs/internals/namespace.md#deduplication). Any writer can forge a manifest, so the two files must be
 * in one model and in one scope of the sharing rule, and the store must serve a random sample of the cached bytes.
 * Only a fully cached content is reused: a cold start makes no request for this, and a damaged object spoils no other.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { type FileDescriptor, sha256Of } from "../../base/file.ts";
import { manifestName } from "../../base/models/model-files.ts";
import { versionsAbove } from "../../base/models/published-files.ts";
import { positionOfVersion, schemeOf } from "../../base/models/version-names.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { KiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { reusedBytesMin } from "../../io/hash/version-manifest.ts";
import type { Logger } from "../../io/logger.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { syncRowsMax } from "../../namespace/command.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ClusterScopes } from "../sharing/cluster-scopes.ts";
import type { Twin } from "../sharing/shared-contents.ts";
import type { Located, SharingRule } from "../state/sharing-rule.ts";
import type { StorePauses } from "../state/silent-stores.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { committedFile } from "./committed-files.ts";
import { type Evidence, haveSameBytes } from "./content-evidence.ts";
import { type DirectoryIndex, newestVersions } from "./directory-index.ts";
import type { FileReader } from "./file-reader.ts";
import { isDamagedManifest, type ManifestReader } from "./manifest-reader.ts";

/** Versions that are searched before a file's own, after it, and at the end of each naming scheme. */
const neighboursMax = 16;
const sampleBytes = 4 * KiB;
const refusalsMax = 100_000;

type Dependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mountById" | "leads" | "clock" | "proposer">;
  readonly blockMap: Pick<BlockMap, "cachedBytes">;
  readonly directories: DirectoryIndex;
  readonly manifests: Pick<ManifestReader, "entriesOf" | "checksumsOf">;
  readonly sharing: SharingRule;
  readonly silence: StorePauses;
  readonly scopes: Pick<ClusterScopes, "mayJoin">;
  readonly reader: Pick<FileReader, "read" | "readCached">;
  readonly slices: Pick<TimeSlices, "forEach">;
  /** For the requests about one pair of files. */
  readonly timeoutMs: number;
  readonly logger: Logger;
};

export class UnchangedWeights {
  readonly #deps: Dependencies;
  readonly #comparing = new SingleFlight<string, boolean>();
  /** Pairs of ids whose samples differ. A forger gets no second draw. */
  readonly #refused = new BoundedMap<string, true>({ entriesMax: refusalsMax });

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The files that may have a cached twin. Makes no request. */
  async twinsOf(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<Twin[]> {
    const { leadership, sharing, slices } = this.#deps;
    if (!leadership.leads) return [];
    const byVersion = new Map<Path, FileDescriptor[]>();
    const group = (file: FileDescriptor): void => {
      if (file.sizeBytes < reusedBytesMin || sharing.keepsOwnIds(file) || this.#isCached(file)) return;
      const version = this.#manifestAbove(file)?.version;
      if (version !== undefined) byVersion.getOrInsertComputed(version, () => []).push(file);
    };
    await slices.forEach(files, group, signal);
    const twins: Twin[] = [];
    for (const [version, own] of byVersion) {
      const model = parentPath(version) ?? version;
      const candidatesOf = await this.#search(model, version);
      const add = (file: FileDescriptor): void => {
        const others = candidatesOf(file);
        if (others.length > 0) twins.push({ file, confirm: () => this.#firstEqual(model, file, others) });
      };
      await slices.forEach(own, add, signal);
    }
    return twins;
  }

  /** Lets files reuse the cached `originals` of their paths, whose bytes they are known to have. Returns them as they then are. */
  async reuseRewritten(
    version: Path,
    files: readonly FileDescriptor[],
    originals: readonly FileDescriptor[],
  ): Promise<FileDescriptor[]> {
    const { leadership, sharing } = this.#deps;
    const { proposer } = leadership;
    const cached = new Map(originals.filter((each) => this.#isCached(each)).map((each) => [each.path, each]));
    const current = (file: FileDescriptor): FileDescriptor => {
      const now = this.#describe(file.path);
      return now?.etag === file.etag ? now : file;
    };
    const shared = files.map(current).flatMap((file) => {
      const { path, id, sizeBytes } = file;
      const other = cached.get(path);
      if (other?.sizeBytes !== sizeBytes || other.id === id || !sharing.mayReuse(file, other)) return [];
      return this.#isOnlyIn(parentPath(version) ?? version, other) ? { path, id, ...reuseOf(other) } : [];
    });
    for (let at = 0; at < shared.length; at += syncRowsMax)
      await proposer.propose({
        kind: "share-contents",
        files: shared.slice(at, at + syncRowsMax),
        timeMs: proposer.nowMs(),
      });
    return files.map(current);
  }

  /** The file with its entry in the manifest of its version. Throws if the store fails. */
  async evidenceOf(file: FileDescriptor): Promise<Evidence> {
    const found = this.#manifestAbove(file);
    if (found === undefined) return { file, entry: undefined };
    const entries = await this.#deps.manifests.entriesOf(found.manifest).catch((error: unknown) => {
      if (!isDamagedManifest(error)) throw error;
    });
    return { file, entry: entries?.get(relativePath(file.path, found.version)) };
  }

  versionOf(file: Located): Path | undefined {
    return this.#manifestAbove(file)?.version;
  }

  /** The block checksums in the manifest of the file's version. Throws if that cannot be read. */
  async checksumsOf(file: Located): Promise<Uint8Array | undefined> {
    const { manifests } = this.#deps;
    const found = this.#manifestAbove(file);
    const entry = found && (await manifests.entriesOf(found.manifest))?.get(relativePath(file.path, found.version));
    return found && entry && manifests.checksumsOf(found.manifest, entry);
  }

  async #search(model: Path, version: Path): Promise<(file: FileDescriptor) => FileDescriptor[]> {
    const { namespace } = this.#deps.leadership;
    const listing = await this.#deps.directories.of(model);
    const names = listing.versions.get(schemeOf(baseName(version))) ?? [];
    const at = positionOfVersion(names, baseName(version));
    const near = names.slice(Math.max(0, at - neighboursMax), at + neighboursMax + 1).reverse();
    const siblings = [...new Set([...near, ...newestVersions(listing, neighboursMax)])];
    const directory = namespace.find(version);
    const commits = directory === undefined ? [] : namespace.revisions(directory.inodeId);
    const earlier = Map.groupBy(
      commits.flatMap(({ files }) => files),
      ({ path }) => path,
    );
    return (file) => {
      const name = relativePath(file.path, version);
      return [
        ...(earlier.get(name) ?? []).map((each) => committedFile(version, each)),
        ...siblings.flatMap((sibling) => this.#describe(joinPath(joinPath(model, sibling), name)) ?? []),
      ].filter(
        (other) => other.sizeBytes === file.sizeBytes && other.mountId === file.mountId && this.#isCached(other),
      );
    };
  }

  /** Never rejects: without an answer, the file is fetched like any other. */
  async #firstEqual(model: Path, file: FileDescriptor, others: readonly FileDescriptor[]): ReturnType<Twin["confirm"]> {
    for (const other of others) {
      const pair = `${file.id} ${other.id}`;
      if (this.#deps.silence.isPaused(file.mountId, "comparison") || this.#refused.has(pair) || other.id === file.id)
        continue;
      if (await this.#comparing.run(`${pair} ${file.path}`, () => this.#mayReuse(model, file, other, pair)))
        return reuseOf(other);
    }
    return undefined;
  }

  async #mayReuse(model: Path, file: FileDescriptor, other: FileDescriptor, pair: string): Promise<boolean> {
    const { leadership, sharing, scopes, reader, timeoutMs, logger } = this.#deps;
    const paths = { path: file.path, other: other.path };
    const [own, cached] = [sha256Of(file), sha256Of(other)];
    if (own !== undefined && cached !== undefined && own !== cached) return false;
    if (!sharing.mayReuse(file, other) || !(await scopes.mayJoin(file, [other]))) return false;
    using deadline = timeoutSignal(leadership.clock, timeoutMs, { message: `no response within ${timeoutMs} ms` });
    const { signal } = deadline;
    try {
      const evidence = await untilAborted(Promise.all([this.evidenceOf(file), this.evidenceOf(other)]), signal);
      if (!haveSameBytes(...evidence) || !this.#isOnlyIn(model, other)) return false;
      const [random = 0n] = crypto.getRandomValues(new BigUint64Array(1));
      const range = [Number(random % BigInt(file.sizeBytes - sampleBytes + 1)), sampleBytes, signal] as const;
      const samples = await untilAborted(
        Promise.all([reader.read(file, ...range), reader.readCached(other, ...range)]),
        signal,
      );
      if (Buffer.compare(...samples) === 0) return true;
      this.#refused.set(pair, true);
      logger.warn(
        "two files differ although their manifests say that they are equal; each is cached separately",
        paths,
      );
    } catch (error) {
      if (signal.aborted) this.#deps.silence.pause(file.mountId, "comparison");
      logger.warn("could not compare a file with that of a cached version; it is cached separately", {
        ...paths,
        error,
      });
    }
    return false;
  }

  /** Whether no other model depends on the cached content. */
  #isOnlyIn(model: Path, other: FileDescriptor): boolean {
    const { namespace } = this.#deps.leadership;
    // A content that is already reused has been closed to other models since.
    return (
      other.sameAs !== undefined || namespace.places(other.id, namesMax).every(({ path }) => isWithin(path, model))
    );
  }

  #manifestAbove(file: Located): { readonly version: Path; readonly manifest: FileDescriptor } | undefined {
    const mount = this.#deps.leadership.mountById(file.mountId);
    for (const version of mount === undefined ? [] : versionsAbove(file.path, mount)) {
      const manifest = this.#describe(joinPath(version, manifestName));
      if (manifest !== undefined) return { version, manifest };
    }
    return undefined;
  }

  #describe(path: Path): FileDescriptor | undefined {
    const { namespace } = this.#deps.leadership;
    const status = namespace.find(path);
    return status && namespace.describeStatus(status);
  }

  #isCached({ inodeId, contentVersion, sizeBytes, blockSizeBytes }: FileDescriptor): boolean {
    return this.#deps.blockMap.cachedBytes(inodeId, contentVersion, sizeBytes, blockSizeBytes) === sizeBytes;
  }
}

function reuseOf(cached: FileDescriptor) {
  return { as: cached.id, sameAs: cached.sameAs ?? sha256Of(cached) ?? cached.etag };
}
