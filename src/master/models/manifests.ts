/**
 * Compares versions with their manifests (docs/formats/manifest.md): decides whether `publish` has finished a version,
 * and gives workers the checksums of its files. Cached models must start while their store is down, so most callers
 * wait only briefly for a manifest.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, messageOf, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import type { FileVersionId, MountId } from "../../base/ids.ts";
import { belongsToModel, manifestName, uploadMarker } from "../../base/models/model-files.ts";
import {
  describeReplaced,
  isVersionDirectory,
  type ManifestAnswer,
  notNamed,
  versionsAbove,
} from "../../base/models/published-files.ts";
import { essentialAmong, missingShard } from "../../base/models/uploads.ts";
import { joinPath, type Path, relativePath } from "../../base/path.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type ManifestEntry, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { UnderStores } from "../state/under-stores.ts";
import { isDamagedManifest, type ManifestReader } from "./manifest-reader.ts";
import type { TreeFiles } from "./tree-files.ts";

type Dependencies = {
  readonly leadership: Leadership;
  readonly files: Pick<TreeFiles, "describe" | "ensureListed" | "known">;
  readonly reader: ManifestReader;
  readonly stores: Pick<UnderStores, "of">;
  readonly slices: Pick<TimeSlices, "forEach">;
};

export const stillUploading = `\`headpond publish\` is still uploading it or was cut off, as ${uploadMarker} shows`;

const briefWaitMs = 2000;
/** After a store has exceeded `briefWaitMs`, the shorter wait applies for a while. */
const slowStore = { waitMs: 100, forMs: 30_000, countMax: 1000 };

export class Manifests {
  readonly #deps: Dependencies;
  readonly #slowMounts: BoundedMap<MountId, true>;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: slowStore.forMs, nowMs: () => dependencies.leadership.clock.monotonicMs() };
    this.#slowMounts = new BoundedMap({ entriesMax: slowStore.countMax, expiry });
  }

  /** Whether the version has an upload marker that no manifest overrides. Reads nothing. */
  isUploading(version: Path): boolean {
    return this.#hasMarker(version) && this.#manifestOf(version) === undefined;
  }

  /** Undefined if all files of the manifest are there, or without a manifest, if there is no marker. Throws if the store fails. */
  async whyIncomplete(version: Path, signal: AbortSignal): Promise<string | undefined> {
    const { reader, files } = this.#deps;
    const manifest = this.#manifestOf(version);
    try {
      const entries = manifest && (await untilAborted(reader.entriesOf(manifest), signal));
      if (entries === undefined) return this.#hasMarker(version) ? stillUploading : undefined;
      if ((await this.#firstDifference(version, entries)) === undefined) return undefined;
      await files.ensureListed(version, signal);
      return await this.#firstDifference(version, entries);
    } catch (error) {
      if (isDamagedManifest(error)) return error.message;
      throw error;
    }
  }

  /** Like `whyIncomplete`, for a start. If the manifest cannot be read soon, the names of the shards decide. */
  async whyUnusable(version: Path, signal: AbortSignal): Promise<string | undefined> {
    const { leadership, files } = this.#deps;
    const manifest = this.#manifestOf(version);
    if (manifest === undefined) return this.whyIncomplete(version, signal);
    leadership.requireLeader();
    try {
      return await this.#briefly(manifest.mountId, this.whyIncomplete(version, signal));
    } catch {
      const known = await files.known(version, Number.POSITIVE_INFINITY, signal, belongsToModel);
      return missingShard(essentialAmong(known.map(({ path }) => relativePath(path, version))));
    }
  }

  /** `waits`: the worker is about to read the store itself, so it waits as long as the store takes. */
  async answer(id: FileVersionId, waits: boolean): Promise<ManifestAnswer> {
    const file = this.#deps.leadership.namespace.current(id);
    if (file === undefined || file.blockSizeBytes !== manifestBlockBytes || !belongsToModel(file.path)) return notNamed;
    try {
      return await (waits ? this.#answer(file) : this.#briefly(file.mountId, this.#answer(file)));
    } catch (error) {
      if (isDamagedManifest(error)) return { state: "refused", reason: error.message };
      return {
        state: "unreadable",
        reason: `${file.path} is not read without the manifest of its version: ${messageOf(error)}`,
      };
    }
  }

  async #answer(file: FileDescriptor): Promise<ManifestAnswer> {
    const { leadership, reader } = this.#deps;
    const mount = leadership.mountById(file.mountId);
    for (const version of mount === undefined ? [] : versionsAbove(file.path, mount)) {
      const manifest = await this.#lookUp(version);
      if (manifest === undefined || mount === undefined) continue;
      try {
        const entry = (await reader.entriesOf(manifest))?.get(relativePath(file.path, version));
        if (entry === undefined) continue;
        const replaced = whyReplaced(file, version, entry);
        if (replaced !== undefined)
          return { state: "refused", reason: replaced, problem: "file-replaced" satisfies ProblemCode };
        const checksums = await reader.checksumsOf(manifest, entry);
        return { state: "published", reason: "", published: { version, sha256: entry.sha256, checksums } };
      } catch (error) {
        // The worker's next attempt finds the manifest that the store has now.
        if (isHeadpondError(error, "not-found", "version-mismatch"))
          await leadership.sync.refreshPath(manifest.path, mount);
        throw error;
      }
    }
    return notNamed;
  }

  /** A reader of one file may never have listed its directory, or only during the upload. */
  async #lookUp(version: Path): Promise<FileDescriptor | undefined> {
    const { leadership } = this.#deps;
    const directory = leadership.namespace.find(version);
    const isListed = directory !== undefined && leadership.namespace.syncedMs(directory.inodeId) > 0;
    const known = this.#manifestOf(version);
    if (known !== undefined || (isListed && !this.#hasMarker(version))) return known;
    await this.#probe(version).catch((error: unknown) => {
      // A store that may not be listed reports an absent object as forbidden.
      if (toHeadpondError(error).retryable) throw error;
    });
    return this.#manifestOf(version);
  }

  async #probe(version: Path): Promise<void> {
    const { leadership, stores } = this.#deps;
    const mount = leadership.mountOf(version);
    // Such a store's page for a missing file would pass for a damaged manifest.
    if (mount !== undefined && (await stores.of(mount)).traits.mayAnswerAnyKey === true) return;
    await leadership.statFresh(joinPath(version, manifestName));
  }

  async #firstDifference(version: Path, entries: ReadonlyMap<string, ManifestEntry>): Promise<string | undefined> {
    const { leadership, slices } = this.#deps;
    const missing: string[] = [];
    let replaced: string | undefined;
    await slices.forEach(entries.values(), (entry) => {
      const status = leadership.namespace.find(joinPath(version, entry.name));
      if (status?.kind !== "file" || !status.complete) missing.push(entry.name);
      else replaced ??= whyReplaced(status, version, entry);
    });
    if (missing.length === 0) return replaced;
    return `it lacks ${missing.length} of the ${entries.size} files in its manifest, such as ${missing[0]}: wait for the copy or replication to finish, or restore them`;
  }

  #manifestOf(version: Path): FileDescriptor | undefined {
    const { leadership, files } = this.#deps;
    const status = leadership.namespace.find(joinPath(version, manifestName));
    const mount = status && leadership.mountOfStatus(status);
    return status && mount && isVersionDirectory(version, mount) ? files.describe(status) : undefined;
  }

  #hasMarker(version: Path): boolean {
    return this.#deps.leadership.namespace.find(joinPath(version, uploadMarker)) !== undefined;
  }

  /** The work continues after the timeout, so that a later request finds its result. */
  async #briefly<T>(mountId: MountId, work: Promise<T>): Promise<T> {
    const isSlow = this.#slowMounts.has(mountId);
    const late = Promise.withResolvers<never>();
    const timer = this.#deps.leadership.clock.timer(isSlow ? slowStore.waitMs : briefWaitMs, () => {
      if (!isSlow) this.#slowMounts.set(mountId, true);
      late.reject(new HeadpondError("timeout", "the under store has not responded yet"));
    });
    return Promise.race([work, late.promise]).finally(() => timer.clear());
  }
}

function whyReplaced(
  { path, sizeBytes, digest }: Pick<FileStatus, "path" | "sizeBytes" | "digest">,
  version: Path,
  entry: ManifestEntry,
): string | undefined {
  if (sizeBytes !== entry.sizeBytes)
    return describeReplaced(path, version, `it has ${sizeBytes} bytes, not ${entry.sizeBytes}`);
  const differs = digest?.algorithm === "sha256" && digest.value !== entry.sha256;
  return differs ? describeReplaced(path, version, "it has another SHA-256") : undefined;
}
