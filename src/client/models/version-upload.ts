/**
 * Brings a version directory to the contents of a local one, and describes the result in a manifest. Weights and
 * configuration are only ever created, never replaced, so publishers of equal contents can share a directory, and a
 * publisher of other contents notices that it cannot.
 */

import { metadataOf } from "../../base/content-metadata.ts";
import { HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type FileStatus, sha256Of } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { markerRank } from "../../base/marker-files.ts";
import { isDecisiveRole, isNeeded, rolesOf } from "../../base/models/file-roles.ts";
import { belongsToModel, isWeightsName } from "../../base/models/model-files.ts";
import { type Path, parsePath, relativePath } from "../../base/path.ts";
import { ProgressDeadline } from "../../base/progress-deadline.ts";
import { formatDuration, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { SourceFile } from "../../io/disk/source-file.ts";
import { BlockChecksums } from "../../io/hash/block-checksums.ts";
import { Digest } from "../../io/hash/hash.ts";
import {
  type ManifestFile,
  manifestBlockBytes,
  type ObjectIdentity,
  reusedBytesMin,
} from "../../io/hash/version-manifest.ts";
import type { LocalUpload } from "../data-port.ts";
import type { CallOptions } from "../master-calls.ts";
import { earlierFiles } from "./earlier-files.ts";
import { type LocalFile, type LocalVersion, sourceIfPresent } from "./local-version.ts";
import { childrenOf, type PublisherClient } from "./publish-target.ts";

/** The state of a running `publish`. */
export type PublishProgress = {
  /** `comparing`: local files are read to compare them with those of an existing version. */
  readonly step: "comparing" | "uploading";
  readonly path: Path;
  /** Bytes that a retry sends again count once, and files that were stored before do not count. */
  readonly bytesDone: number;
  readonly bytesTotal: number;
};

/** Observes an upload, and limits its retries. */
export type UploadOptions = CallOptions & {
  /** Failed files are retried until the upload has made no progress for this long. Default: five minutes. */
  readonly stallTimeoutMs?: number;
  /** Have the store copy the files that a recent version has too, instead of uploading them. Default true. */
  readonly copyUnchanged?: boolean;
  readonly onProgress?: (progress: PublishProgress) => void;
  /** Called before the pause that follows a failed attempt. */
  readonly onRetry?: (error: HeadpondError) => void;
};

/** The metadata record of a published file, which usually saves reading the local file to compare them. */
const sourceRecord = "publish.source";
/** A worker sends each file over several connections. More files at once would only lose more in an interruption. */
const filesAtOnceMin = 4;
const filesAtOnceMax = 8;
const changingAttemptsMax = 4;
/** A store shows no progress of a copy. One that is slower than this is given up for an upload. */
const copyBytesPerMsMin = (10 * MiB) / 1000;
const identitiesAtOnce = 16;

/**
 * How a directory differs from the local one, although it has no other weights or configuration.
 * @internal
 */
export type Difference = {
  readonly missing: readonly LocalFile[];
  /** Stored files that have changed locally, or are no longer to be published. */
  readonly outdated: readonly string[];
};

/** A local file, and the stored one that has its bytes. */
type Unchanged = ManifestFile & { readonly from: Path; readonly etag: string };

/** @internal */
export class VersionUpload {
  /** The size of the files that the store has copied from other versions. */
  copiedBytes = 0;
  /** False once the store has failed to copy a file. */
  #mayCopy = true;
  #earlier: ReadonlyMap<string, readonly FileStatus[]> = new Map();
  readonly #client: PublisherClient;
  readonly #clock: Clock;
  readonly #local: LocalVersion;
  readonly #options: UploadOptions;
  readonly #call: CallOptions;
  readonly #deadline: ProgressDeadline;
  /** The files that this upload has committed. A sync drops their digests if the store changes their etags, as `chown` does. */
  readonly #committed = new Map<string, Pick<ManifestFile, "sizeBytes" | "checksums">>();
  /** Local files that have been read to compare them. */
  readonly #hashed = new Map<string, ManifestFile>();

  constructor(
    parts: {
      readonly client: PublisherClient;
      readonly clock: Clock;
      readonly local: LocalVersion;
      readonly call: CallOptions;
    },
    options: UploadOptions,
  ) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#local = parts.local;
    this.#call = parts.call;
    this.#options = options;
    this.#deadline = new ProgressDeadline(parts.clock.monotonicMs(), options.stallTimeoutMs);
  }

  /** Names a file instead, if the directory has other weights or configuration, or `isFinished` and differs in a needed one. */
  async compareWith(path: Path, isFinished: boolean): Promise<Difference | string> {
    return this.#compare(path, await this.#storedIn(path), isFinished ? "finished" : "unfinished");
  }

  /** The files for the manifest, as they are stored. Undefined if the directory is not the local version. */
  async describe(path: Path): Promise<ManifestFile[] | undefined> {
    const stored = await this.#storedIn(path);
    const difference = await this.#compare(path, stored, "sent");
    if (typeof difference === "string") return undefined;
    const outdated = new Set(difference.outdated);
    const same = this.#local.files.filter(({ name }) => stored.has(name) && !outdated.has(name));
    const sources = new Map(same.map(({ name, source }) => [name, source]));
    const unread = same.filter(({ name }) => !this.#committed.has(name) && !this.#hashed.has(name));
    const advance = this.#progress("comparing", path, unread);
    const files: ManifestFile[] = [];
    for (const [name, status] of stored) files.push(await this.#describeFile(name, status, sources.get(name), advance));
    const identified: ManifestFile[] = [];
    await forEachConcurrently(files, identitiesAtOnce, async (file) => {
      const identity = await this.#identify(file, stored.get(file.name));
      identified.push({ ...file, ...identity });
    });
    return identified;
  }

  /** Names the object only if the masters know it by this SHA-256, which they forget when its etag changes. */
  async #identify({ sha256, sizeBytes }: ManifestFile, status: FileStatus | undefined): Promise<ObjectIdentity> {
    if (sizeBytes < reusedBytesMin || status?.etag === undefined || sha256Of(status) !== sha256) return {};
    const { etag } = status;
    const object = await this.#client.storedObject(status.path, this.#call).catch(() => undefined);
    return object?.etag === etag && object.storeDigest !== undefined
      ? { etag, storeDigest: object.storeDigest }
      : { etag };
  }

  /** Reads what an earlier attempt has stored: from `source` if that still has the same bytes, or else from the cluster. */
  async #describeFile(
    name: string,
    status: FileStatus,
    source: SourceFile | undefined,
    advance: (bytes: number) => void,
  ): Promise<ManifestFile> {
    const { sizeBytes, digest } = status;
    const sha256 = digest?.algorithm === "sha256" ? digest.value : undefined;
    const sent = this.#committed.get(name);
    if (sent?.sizeBytes === sizeBytes && sha256 !== undefined)
      return { name, sizeBytes, sha256, checksums: sent.checksums };
    const local =
      source &&
      (this.#hashed.get(name) ??
        (await hashFile(name, source.chunks(), advance, sha256).catch(ignoring("version-mismatch"))));
    if (local !== undefined) return local;
    await using file = await this.#client.open(status.path, this.#call);
    return await hashFile(name, file.stream(), () => advance(0), sha256);
  }

  async #storedIn(path: Path): Promise<Map<string, FileStatus>> {
    const entries = await childrenOf(this.#client, path, { ...this.#call, recursive: true });
    const files = entries.filter(({ kind, complete }) => kind === "file" && complete);
    return new Map(
      files.map((entry) => [relativePath(entry.path, path), entry] as const).filter(([name]) => belongsToModel(name)),
    );
  }

  async #compare(
    path: Path,
    stored: ReadonlyMap<string, FileStatus>,
    state: "unfinished" | "sent" | "finished",
  ): Promise<Difference | string> {
    const { files } = this.#local;
    const sizes = new Map(files.map(({ name, source }) => [name, source.sizeBytes]));
    const missing = files.filter(({ name }) => !stored.has(name));
    const outdated = [...stored.keys()].filter((name) => !sizes.has(name));
    for (const name of outdated) sizes.set(name, stored.get(name)?.sizeBytes ?? 0);
    const roles = rolesOf(sizes, "upload");
    const decides = (name: string): boolean => (state === "finished" ? isNeeded : isDecisiveRole)(roles.get(name));
    const unmatched = [...outdated, ...(state === "unfinished" ? [] : missing.map(({ name }) => name))].find(decides);
    if (unmatched !== undefined) return unmatched;
    const doubtful: LocalFile[] = [];
    for (const file of files) {
      const status = stored.get(file.name);
      const hasLostDigest = this.#committed.has(file.name) && status?.digest?.algorithm !== "sha256";
      if (file.isDecisive && hasLostDigest && status?.sizeBytes === file.source.sizeBytes) continue;
      const verdict = status && compare(file, status);
      if (verdict === "different" && file.isDecisive) return file.name;
      if (verdict === "different") outdated.push(file.name);
      if (verdict === "unknown") doubtful.push(file);
    }
    const advance = this.#progress("comparing", path, doubtful);
    for (const { name, source, isDecisive } of doubtful.sort((a, b) => a.source.sizeBytes - b.source.sizeBytes)) {
      const read = () => hashFile(name, source.chunks(), advance);
      const hashed =
        this.#hashed.get(name) ?? (await (isDecisive ? read() : read().catch(ignoring("version-mismatch"))));
      if (hashed !== undefined) this.#hashed.set(name, hashed);
      if (hashed?.sha256 === stored.get(name)?.digest?.value) continue;
      if (isDecisive) return name;
      outdated.push(name);
    }
    return outdated.find(decides) ?? { missing, outdated };
  }

  /** Indexes and `_SUCCESS` come after the files that they vouch for. Ends only when no write is running. */
  async send(path: Path, files: readonly LocalFile[]): Promise<void> {
    const failed = new AbortController();
    const signal = AbortSignal.any([failed.signal, this.#call.signal].filter((each) => each !== undefined));
    const advance = this.#progress("uploading", path, files);
    advance(0);
    if (this.#options.copyUnchanged !== false && files.some(({ source }) => source.sizeBytes >= reusedBytesMin))
      this.#earlier = await this.retrying(() => earlierFiles(this.#client, path, this.#call));
    const length = Math.min(filesAtOnceMax, Math.max(filesAtOnceMin, Math.floor(files.length / 4)));
    const ranks = Map.groupBy(files, ({ name }) => markerRank(name.slice(name.lastIndexOf("/") + 1)));
    for (const [, ofRank] of [...ranks].sort(([a], [b]) => a - b)) {
      // The largest first, so that no large file is left to be sent alone.
      const queue = ofRank.sort((a, b) => b.source.sizeBytes - a.source.sizeBytes);
      await forEachConcurrently(queue, length, async (file) => {
        if (!signal.aborted) await this.#sendCurrent(path, file, advance, signal).catch((error) => failed.abort(error));
      });
      signal.throwIfAborted();
    }
  }

  /** Repeats a step that may be repeated, until the whole upload has stalled. */
  async retrying<T>(step: () => Promise<T>, signal = this.#call.signal): Promise<T> {
    for (;;) {
      try {
        return await step();
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        // Space comes back only when files are removed, and the store's client has already retried a refusal.
        if (signal?.aborted || !error.retryable || error.code === "no-space" || error.code === "denied") throw error;
        const pauseMs = this.#deadline.retryAfterMs(error, this.#clock.monotonicMs());
        if (pauseMs === undefined) {
          const message = `no progress for ${formatDuration(this.#deadline.timeoutMs)}: ${error.message}`;
          throw new HeadpondError(error.code, message, { cause: error, outcome: error.outcome });
        }
        this.#options.onRetry?.(error);
        await this.#clock.sleep(pauseMs, signal);
      }
    }
  }

  /** A file that is not decisive is sent again if it has changed, and left out if it has gone or never holds still. */
  async #sendCurrent(
    path: Path,
    file: LocalFile,
    advance: (bytes: number) => void,
    signal: AbortSignal,
  ): Promise<void> {
    let furthest = 0;
    const reach = (position: number): void => {
      const bytes = Math.min(position, file.source.sizeBytes) - furthest;
      if (bytes <= 0) return;
      furthest += bytes;
      advance(bytes);
    };
    const stillWorking = (): void => {
      signal.throwIfAborted();
      advance(0);
    };
    const unchanged = await this.#findUnchanged(file, stillWorking, signal);
    if (unchanged !== undefined && this.#mayCopy) {
      if (await this.#copy(path, file, unchanged, signal)) return reach(file.source.sizeBytes);
      stillWorking();
    }
    // A file that is cached by its upload would not share the earlier version's copy.
    const cache = !file.isTrainingState && unchanged === undefined;
    let source: SourceFile | undefined = file.source;
    for (let attempt = 1; source !== undefined; attempt++) {
      try {
        await this.#sendFile(path, { ...file, source }, cache, reach, signal);
        break;
      } catch (error) {
        if (file.isDecisive || !isHeadpondError(error, "version-mismatch")) throw error;
      }
      // A file that changes twice is being appended to. A part of a checkpoint would be useless.
      const mayGrow: boolean = source.mayGrow || (attempt > 1 && !isWeightsName(file.name));
      source = attempt < changingAttemptsMax ? await sourceIfPresent(source.location, mayGrow) : undefined;
    }
    reach(file.source.sizeBytes);
  }

  /** A file of an earlier version with the same bytes. The upload reports any failure that matters. */
  async #findUnchanged(file: LocalFile, onRead: () => void, signal: AbortSignal): Promise<Unchanged | undefined> {
    const { name, source, sample } = file;
    if (source.sizeBytes < reusedBytesMin || source.mayGrow) return undefined;
    let hashed: ManifestFile | undefined;
    for (const status of this.#earlier.get(name) ?? []) {
      const isSameSource = compare(file, status) === "same";
      // Without a sample, every new optimizer state would be read twice.
      if (!isSameSource && (sample === "" || differsAtSight(file, status))) continue;
      const object = await this.#client.storedObject(status.path, { ...this.#call, signal }).catch(() => undefined);
      if (object?.sha256 === undefined || object.etag !== status.etag) continue;
      const known = isSameSource ? object.sha256 : undefined;
      hashed ??= await hashFile(name, source.chunks(), onRead, known).catch(ignoring("version-mismatch"));
      if (hashed?.sha256 === object.sha256) return { ...hashed, from: status.path, etag: object.etag };
    }
    return undefined;
  }

  /** False if the file must be uploaded. */
  async #copy(path: Path, file: LocalFile, unchanged: Unchanged, signal: AbortSignal): Promise<boolean> {
    const { name, sizeBytes, from } = unchanged;
    const { stallTimeoutMs, onRetry } = this.#options;
    // The upload must still be able to begin within the caller's limit.
    const timeoutMs = Math.ceil(
      stallTimeoutMs === undefined ? this.#deadline.timeoutMs + sizeBytes / copyBytesPerMsMin : stallTimeoutMs / 2,
    );
    try {
      const source = { ...unchanged, timeoutMs, expected: file.source };
      await this.#client.copyInStore(`${path}/${name}`, source, writeOptions(path, file, signal));
    } catch (thrown) {
      signal.throwIfAborted();
      if (!this.#mayCopy || isHeadpondError(thrown, "version-mismatch", "not-found", "already-exists")) return false;
      this.#mayCopy = false;
      const { code, message } = toHeadpondError(thrown);
      onRetry?.(new HeadpondError(code, `the store did not copy ${from}, so unchanged files are uploaded: ${message}`));
      return false;
    }
    this.#committed.set(name, unchanged);
    this.copiedBytes += sizeBytes;
    return true;
  }

  async #sendFile(
    path: Path,
    file: LocalFile,
    cache: boolean,
    reach: (position: number) => void,
    signal: AbortSignal,
  ): Promise<void> {
    const { name, source } = file;
    let checksums: Uint8Array = new Uint8Array();
    const body = async function* (): AsyncGenerator<Uint8Array> {
      const own = new BlockChecksums(manifestBlockBytes);
      for await (const chunk of source.chunks()) {
        own.add(chunk);
        reach(own.sizeBytes);
        yield chunk;
      }
      checksums = own.bytes();
    };
    const localFile: LocalUpload = {
      source,
      onProgress: reach,
      beforeEnd: async (sums) => void (checksums = sums.checksums),
    };
    const options = { ...writeOptions(path, file, signal), cache, localFile };
    const write = () => this.#client.write(parsePath(`${path}/${name}`), body, options);
    // An earlier attempt or another publisher may have stored it. `compareWith` finds out whether it is the same.
    const written = await this.retrying(write, signal).catch(ignoring("already-exists"));
    if (written !== undefined) this.#committed.set(name, { sizeBytes: source.sizeBytes, checksums });
  }

  #progress(step: PublishProgress["step"], path: Path, files: readonly LocalFile[]): (bytes: number) => void {
    const bytesTotal = files.reduce((total, { source }) => total + source.sizeBytes, 0);
    let bytesDone = 0;
    return (bytes) => {
      this.#call.signal?.throwIfAborted();
      bytesDone += bytes;
      this.#deadline.progressed(this.#clock.monotonicMs());
      this.#options.onProgress?.({ step, path, bytesDone, bytesTotal });
    };
  }
}

function writeOptions(version: Path, { source: { sizeBytes, identity }, sample }: LocalFile, signal: AbortSignal) {
  return { signal, sizeBytes, metadata: { [sourceRecord]: { identity, sample } }, exclusive: true, within: version };
}

/** `unknown`: only the SHA-256 of the local file can tell. */
function compare(file: LocalFile, stored: FileStatus): "same" | "different" | "unknown" {
  if (differsAtSight(file, stored)) return "different";
  if (metadataOf(stored, sourceRecord)["identity"] === file.source.identity) return "same";
  return stored.digest?.algorithm === "sha256" ? "unknown" : "different";
}

function differsAtSight({ source, sample }: LocalFile, stored: FileStatus): boolean {
  return (
    stored.sizeBytes !== source.sizeBytes ||
    (sample !== "" && (metadataOf(stored, sourceRecord)["sample"] ?? sample) !== sample)
  );
}

/** Computes the SHA-256 only if it is not `known`. */
async function hashFile(
  name: string,
  chunks: AsyncIterable<Uint8Array>,
  advance: (bytes: number) => void,
  known?: string,
): Promise<ManifestFile> {
  const checksums = new BlockChecksums(manifestBlockBytes);
  const digest = new Digest("sha256");
  for await (const chunk of chunks) {
    checksums.add(chunk);
    if (known === undefined) digest.update(chunk);
    advance(chunk.length);
  }
  return { name, sizeBytes: checksums.sizeBytes, sha256: known ?? digest.hex(), checksums: checksums.bytes() };
}
