/**
 * Compares versions with their manifests (docs/formats/manifest.md): decides whether engines may have a version, and gives
 * workers the checksums of its files. manifest-differences.ts tells changes from damage. Cached models must start while
 * their store is down, so most callers wait only briefly.
 */

import { compareText } from "../../base/compare.ts";
import { HeadpondError, isHeadpondError, messageOf, toHeadpondError } from "../../base/errors.ts";
import { type FileDescriptor, sha256Of } from "../../base/file.ts";
import type { FileVersionId, MountId } from "../../base/ids.ts";
import { type FileRole, isNeeded, rolesOf } from "../../base/models/file-roles.ts";
import { type Inspection } from "../../base/models/inspection.ts";
import { belongsToModel, isModelWeights, manifestName, uploadMarker } from "../../base/models/model-files.ts";
import {
  describeDamaged,
  describeReplaced,
  isDamaged,
  isVersionDirectory,
  type ManifestAnswer,
  notNamed,
  remedyFor,
  unusableVersion,
  versionsAbove,
} from "../../base/models/published-files.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isWithin, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type ManifestEntry, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Leadership } from "../leader/leadership.ts";
import { refusesChanges } from "../state/mount-options.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { UnderStores } from "../state/under-stores.ts";
import { provenSha256 } from "./content-evidence.ts";
import { lackedFiles } from "./manifest-differences.ts";
import { isDamagedManifest, type ManifestReader } from "./manifest-reader.ts";
import { type MixedShards, seemsPublished } from "./mixed-shards.ts";
import { neededFiles, type VersionFiles } from "./needed-files.ts";
import { type StoredFile, type StoredFiles } from "./stored-files.ts";
import type { TreeFiles } from "./tree-files.ts";
import type { Verdict, WholeCommits } from "./whole-commits.ts";

type Dependencies = {
  readonly leadership: Leadership;
  readonly files: Pick<TreeFiles, "describe" | "ensureListed" | "known" | "follow">;
  readonly reader: ManifestReader;
  readonly stored: StoredFiles;
  readonly mixed: MixedShards;
  readonly whole: WholeCommits;
  readonly inspection: Pick<Inspection, "defectOf">;
  readonly closing: AbortSignal;
  readonly stores: Pick<UnderStores, "of">;
  readonly slices: Pick<TimeSlices, "forEach">;
};

/** `changed` has the needed files that are known to differ from the manifest, and are not damaged. */
export type Comparison = Verdict & { readonly changed?: readonly string[] };
type Entries = ReadonlyMap<string, ManifestEntry>;

export const stillUploading = `\`headpond publish\` is still uploading it or was cut off, as ${uploadMarker} shows`;

const briefWaitMs = 2000;
const defectAgeMsMax = 2000;
/** For a while after a store has exceeded `briefWaitMs`. */
const slowStoreWaitMs = 100;

export class Manifests {
  readonly #deps: Dependencies;
  readonly #roles = new WeakMap<Entries, ReadonlyMap<string, FileRole>>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Whether the version has an upload marker that no manifest overrides. Reads nothing. */
  isUploading(version: Path): boolean {
    return this.#hasMarker(version) && this.#manifestOf(version) === undefined;
  }

  /** The needed files that this leader has found to differ from the manifest. Reads nothing. */
  knownChanges(version: { readonly path: Path; readonly files: readonly FileDescriptor[] }): string[] {
    const manifest = this.#manifestOf(version.path);
    const changed = version.files.filter((file) => manifest && this.#deps.stored.isKnownAsChanged(manifest, file));
    return changed.length === 0
      ? []
      : [...neededFiles(version)].flatMap(([name, file]) => (changed.includes(file) ? name : []));
  }

  /** Also of an earlier commit. Reads nothing. */
  knownDefect({ path, files }: VersionFiles): string | undefined {
    const { mixed, whole } = this.#deps;
    return (this.#manifestOf(path) && mixed.knownIn(path, files)?.defect) ?? whole.knownIn({ path, files });
  }

  /** Whether the manifest names exactly these files, and the store's metadata show that they are the published ones. */
  async isAsPublished({ path, files }: VersionFiles): Promise<boolean> {
    const manifest = this.#manifestOf(path);
    const entries = manifest && (await this.#deps.reader.entriesOf(manifest).catch(() => undefined));
    const isPublished = (file: FileDescriptor): boolean => {
      const entry = entries?.get(relativePath(file.path, path));
      return entry !== undefined && provenSha256({ file, entry }) === entry.sha256;
    };
    return entries?.size === files.length && files.every(isPublished);
  }

  /** Without a manifest, the upload marker and whole-commits.ts decide. Throws if the store fails. */
  async compare(version: Path, signal: AbortSignal, selection?: FileSelection): Promise<Comparison> {
    const first = await untilAborted(this.#compare(version, signal, selection), signal);
    if (first.defect === undefined || first.defect === stillUploading) return first;
    await this.#deps.files.ensureListed(version, signal);
    return untilAborted(this.#compare(version, signal, selection), signal);
  }

  /** Like `compare`, for a start. If the store does not answer soon, the names of the shards and earlier findings decide. */
  async compareBriefly(version: Path, signal: AbortSignal, given?: FileSelection): Promise<Comparison> {
    const { leadership, files, mixed, whole } = this.#deps;
    const selection = normalizeSelection(given);
    const manifest = this.#manifestOf(version);
    const mountId = manifest?.mountId ?? leadership.mountOf(version)?.id;
    if (mountId === undefined) return this.compare(version, signal, selection);
    if (manifest !== undefined) leadership.requireLeader();
    try {
      return await this.#briefly(mountId, version, this.compare(version, signal, selection));
    } catch {
      const known = await files.known(version, Number.POSITIVE_INFINITY, signal, belongsToModel);
      const defect = manifest && mixed.knownIn(version, known)?.defect;
      return defect === undefined ? whole.seenIn({ path: version, files: known }, selection) : { defect };
    }
  }

  /** For a load. It may run ahead of an upload or a replica, whose files workers compare with the manifest. */
  async requireWhole(version: Path, signal: AbortSignal, selection: FileSelection | undefined): Promise<void> {
    const { defect, kind } = await this.compareBriefly(version, signal, selection);
    if (defect === undefined || defect === stillUploading) return;
    if (kind !== undefined || this.#manifestOf(version) === undefined) throw unusableVersion(version, defect);
  }

  /** The commit that a start gets while a copy overwrites the directory. A version with a manifest is damaged instead. */
  lastWhole(version: Path, selection: FileSelection | undefined): string | undefined {
    return this.#manifestOf(version) ? undefined : this.#deps.whole.lastCached(version, normalizeSelection(selection));
  }

  /** Call before a version is refused, so that its repair need not wait for the mount's sync. Never rejects. */
  async relist(version: Path, signal: AbortSignal): Promise<void> {
    const { leadership, files } = this.#deps;
    const mount = leadership.mountOf(version);
    if (mount !== undefined)
      await this.#briefly(mount.id, version, files.follow(version, signal, { maxAgeMs: defectAgeMsMax })).catch(
        () => {},
      );
  }

  /**
   * `waits`: the worker is about to read the store itself, so it waits as long as the store takes. `suspect`: a block that
   * it has found to differ from the manifest.
   */
  answer(id: FileVersionId, path: Path | undefined, waits: boolean, suspect?: number): Promise<ManifestAnswer> {
    const { namespace } = this.#deps.leadership;
    return this.#answerAt(path === undefined ? namespace.current(id) : namespace.currentAt(id, path), waits, suspect);
  }

  async #answerAt(file: FileDescriptor | undefined, waits: boolean, suspect?: number): Promise<ManifestAnswer> {
    if (file === undefined || file.blockSizeBytes !== manifestBlockBytes || !belongsToModel(file.path)) return notNamed;
    try {
      const answer = this.#answer(file, suspect);
      return await (waits ? answer : this.#briefly(file.mountId, file.path, answer));
    } catch (error) {
      if (isDamagedManifest(error)) return { state: "refused", reason: error.message };
      return {
        state: "unreadable",
        reason: `${file.path} is not read without the manifest of its version: ${messageOf(error)}`,
      };
    }
  }

  async #answer(file: FileDescriptor, suspect: number | undefined): Promise<ManifestAnswer> {
    const { leadership, reader } = this.#deps;
    const mount = leadership.mountById(file.mountId);
    for (const version of mount === undefined ? [] : versionsAbove(file.path, mount)) {
      const manifest = await this.#lookUp(version);
      if (manifest === undefined || mount === undefined) continue;
      try {
        const entries = await reader.entriesOf(manifest);
        const entry = entries?.get(relativePath(file.path, version));
        if (entries === undefined || entry === undefined) continue;
        const own = { file, manifest, entry, isNeeded: this.#isNeeded(entries, entry.name) };
        const others = () =>
          [...entries.values()].flatMap((each) =>
            each === entry ? [] : (this.#find(version, manifest, entries, each) ?? []),
          );
        return await this.#answerFor(version, own, suspect, others);
      } catch (error) {
        if (!isHeadpondError(error, "not-found", "version-mismatch")) throw error;
        // The worker's next attempt finds the manifest that the store has now.
        await leadership.sync.refreshPath(manifest.path, mount);
        if (suspect === undefined) throw error;
        // Nobody can judge the block of a file that has left the store.
        await leadership.sync.refreshPath(file.path, mount);
        if (leadership.namespace.currentAt(file.id, file.path) === undefined) return notNamed;
        throw error;
      }
    }
    return notNamed;
  }

  async #answerFor(
    version: Path,
    own: StoredFile,
    suspect: number | undefined,
    others: () => readonly StoredFile[],
  ): Promise<ManifestAnswer> {
    const { reader, stored } = this.#deps;
    const { file, manifest, entry } = own;
    const isStrict = this.#isStrict(manifest);
    const replaced = isStrict ? whyReplaced(own, version) : undefined;
    if (replaced !== undefined)
      return { state: "refused", reason: replaced, problem: "file-replaced" satisfies ProblemCode };
    const listed = isStrict ? undefined : await stored.verdictOf(own);
    const verdict =
      listed?.kind === "same" && suspect !== undefined ? await stored.verdictAt(own, suspect, others) : listed;
    if (verdict?.kind === "changed") {
      const present = () => [own, ...others()].sort((a, b) => compareText(a.entry.name, b.entry.name));
      const mixture = isModelWeights(entry.name) ? await this.#deps.mixed.around(file, version, present) : undefined;
      if (mixture === undefined) return notNamed;
      await this.relist(version, this.#deps.closing);
      return {
        state: "refused",
        reason: `${version} ${isDamaged}, because ${mixture.defect}`,
        problem: "file-damaged" satisfies ProblemCode,
      };
    }
    const damage =
      verdict?.kind === "damaged"
        ? {
            reason: describeDamaged(file.path, version, verdict.evidence),
            problem: "file-damaged" satisfies ProblemCode,
          }
        : { reason: "" };
    if (verdict?.kind === "damaged") await this.relist(version, this.#deps.closing);
    if (listed?.kind === "damaged") return { state: "refused", ...damage };
    const checksums = await reader.checksumsOf(manifest, entry);
    const needsHash = (sha256Of(file) ?? entry.sha256) !== entry.sha256 || this.#isReliedOnElsewhere(file, version);
    return { state: "published", ...damage, published: { version, sha256: entry.sha256, checksums, needsHash } };
  }

  /** Whether a file has this content by its digest, and is not in a published version of the same model. */
  #isReliedOnElsewhere(file: FileDescriptor, version: Path): boolean {
    const { namespace } = this.#deps.leadership;
    // One row for each repository, however many names the content has.
    if (namespace.contentsLike(file).filter(({ id }) => id === file.id).length > 1) return true;
    const model = parentPath(version) ?? version;
    return namespace.places(file.id, namesMax).some((other) => {
      if (sha256Of(other) === undefined || isWithin(other.path, version)) return false;
      if (other.mountId !== file.mountId || !isWithin(other.path, model)) return true;
      const sibling = joinPath(model, relativePath(other.path, model).split("/")[0] ?? "");
      return sibling === other.path || (this.#manifestOf(sibling) === undefined && !this.#hasMarker(sibling));
    });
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

  async #compare(version: Path, signal: AbortSignal, selection: FileSelection | undefined): Promise<Comparison> {
    const { reader, stored, whole, slices } = this.#deps;
    const manifest = this.#manifestOf(version);
    try {
      const entries = manifest && (await reader.entriesOf(manifest));
      if (manifest === undefined || entries === undefined) {
        if (!this.#hasMarker(version)) return await whole.verdictOf(version, undefined, selection);
        const verdict = whole.latest(version).length > 0 ? await whole.verdictOf(version, undefined, selection) : {};
        return { defect: verdict.defect ?? stillUploading };
      }
      const present: StoredFile[] = [];
      const missing: string[] = [];
      await slices.forEach(entries.values(), (entry) => {
        const found = this.#find(version, manifest, entries, entry);
        if (found === undefined) missing.push(entry.name);
        else present.push(found);
      });
      const replaced = (): string | undefined => present.map((each) => whyReplaced(each, version)).find(Boolean);
      const found: Comparison = this.#isStrict(manifest)
        ? { defect: describeMissing(missing, version, entries) ?? replaced() }
        : await this.#judge(version, { entries, present, missing }, signal);
      const has = async (name: string): Promise<boolean> => {
        const shard = present.find(({ entry }) => entry.name === name);
        return shard !== undefined && seemsPublished(stored, shard);
      };
      const isProven = present.every(
        (each) => !isModelWeights(each.entry.name) || provenSha256(each) === each.entry.sha256,
      );
      if (found.defect !== undefined) return found;
      return { ...found, ...(await whole.verdictOf(version, { isProven, has }, selection)) };
    } catch (error) {
      if (isDamagedManifest(error)) return { defect: error.message };
      throw error;
    }
  }

  /** A version whose needed files have changed gets the checks of an upload. */
  async #judge(
    version: Path,
    { entries, present, missing }: { entries: Entries; present: readonly StoredFile[]; missing: readonly string[] },
    signal: AbortSignal,
  ): Promise<Comparison> {
    const { stored, files, inspection } = this.#deps;
    const changed = missing.filter((name) => this.#isNeeded(entries, name));
    for (const each of present.filter((file) => file.isNeeded)) {
      const verdict = await stored.verdictOf(each);
      if (verdict.kind === "damaged") return { defect: describeDamaged(each.file.path, version, verdict.evidence) };
      if (verdict.kind === "changed") changed.push(each.entry.name);
    }
    const [mixture] = await this.#deps.mixed.among(version, present);
    if (mixture !== undefined) return { defect: mixture.defect };
    if (changed.length === 0) return {};
    const known = await files.known(version, Number.POSITIVE_INFINITY, signal, belongsToModel);
    const names = known.map(({ path }) => relativePath(path, version));
    const lacked = lackedFiles(sizesOf(entries), new Set(names));
    if (lacked.length > 0 && !(await stored.hasOtherWeights(present)))
      return {
        defect: describeMissing(lacked, version, entries, !lacked.some(isModelWeights) && !entries.has("_SUCCESS")),
      };
    const defect = await inspection.defectOf(version, known, signal);
    return { defect: defect && (describeMissing(lacked.filter(isModelWeights), version, entries) ?? defect), changed };
  }

  #find(version: Path, manifest: FileDescriptor, entries: Entries, entry: ManifestEntry): StoredFile | undefined {
    const status = this.#deps.leadership.namespace.find(joinPath(version, entry.name));
    const file = status && this.#deps.files.describe(status);
    return file && { file, manifest, entry, isNeeded: this.#isNeeded(entries, entry.name) };
  }

  #isNeeded(entries: Entries, name: string): boolean {
    return isNeeded(this.#roles.getOrInsertComputed(entries, () => rolesOf(sizesOf(entries))).get(name));
  }

  #isStrict({ mountId }: FileDescriptor): boolean {
    return refusesChanges(this.#deps.leadership.mountById(mountId)?.options ?? {});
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
  async #briefly<T>(mountId: MountId, path: Path, work: Promise<T>): Promise<T> {
    const { silence } = this.#deps.leadership.sync;
    const isSlow = silence.isPaused(mountId, "manifests");
    if (await silence.wait(mountId, path, work, isSlow ? slowStoreWaitMs : briefWaitMs)) return work;
    if (!isSlow && !silence.isSilent(mountId)) silence.pause(mountId, "manifests");
    throw new HeadpondError("timeout", "the under store has not responded yet");
  }
}

function sizesOf(entries: Entries): Map<string, number> {
  return new Map(Array.from(entries, ([name, { sizeBytes }]) => [name, sizeBytes]));
}

function describeMissing(
  names: readonly string[],
  version: Path,
  entries: Entries,
  mayBeDropped = false,
): string | undefined {
  if (names.length === 0) return undefined;
  const remedy = mayBeDropped ? "or restore it. If that is intended, add a file named _SUCCESS" : remedyFor(version);
  return `it lacks ${names.length} of the ${entries.size} files in its manifest, such as ${names[0]}: wait for the copy or replication to finish, ${remedy}`;
}

/** For a mount with `changes=refuse`. */
function whyReplaced({ file: { path, sizeBytes, digest }, entry }: StoredFile, version: Path): string | undefined {
  if (sizeBytes !== entry.sizeBytes)
    return describeReplaced(path, version, `it has ${sizeBytes} bytes, not ${entry.sizeBytes}`);
  const differs = digest?.algorithm === "sha256" && digest.value !== entry.sha256;
  return differs ? describeReplaced(path, version, "it has another SHA-256") : undefined;
}
