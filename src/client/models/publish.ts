/**
 * Publishes a local directory as a version of a model. A marker file claims the version's directory first, so no policy
 * rolls out an upload that was cut off. It has a fingerprint, by which a later call finds the upload and resumes it. The
 * manifest is written last, and finishes the version. rollout.ts waits for what a policy then does.
 */

import { metadataOf } from "../../base/content-metadata.ts";
import { HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { isInLogFolder, isLogFile, rolesOf } from "../../base/models/file-roles.ts";
import { isModelWeights, manifestName, uploadMarker } from "../../base/models/model-files.ts";
import {
  compareVersionNames,
  isSameVersionName,
  isVersionName,
  mainAttribute,
  nextVersionName,
  versionOrder,
} from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path } from "../../base/path.ts";
import { literalPattern, shell } from "../../base/shell.ts";
import type { Clock } from "../../io/clock.ts";
import { isSourceChanged } from "../../io/disk/source-file.ts";
import { encodeManifest, type ManifestFile } from "../../io/hash/version-manifest.ts";
import type { CallOptions } from "../master-calls.ts";
import { callOptions } from "../write-request.ts";
import { statIfExists } from "./hub-mount.ts";
import {
  type LocalFile,
  type LocalVersion,
  type ManifestOptions,
  readLocalVersion,
  requireUnchanged,
  type SkippedFile,
} from "./local-version.ts";
import { childrenOf, type PublisherClient, type PublishTarget, publishTarget } from "./publish-target.ts";
import { type Difference, type UploadOptions, VersionUpload } from "./version-upload.ts";
import { probeWrite } from "./write-probe.ts";

/** Options of `publish`. */
export type PublishOptions = ManifestOptions &
  UploadOptions & {
    /** Called once the version has its directory, before any file is uploaded. */
    readonly onPlan?: (plan: PublishPlan) => void;
  };

/** What `publish` does with a directory. */
export type PublishPlan = {
  /** The directory with all versions. */
  readonly model: Path;
  readonly version: string;
  readonly path: Path;
  /** `resume` continues an interrupted upload. `none`: the version exists with these weights and this configuration. */
  readonly action: "create" | "resume" | "none";
  /** The number and size of the version's files. */
  readonly files: number;
  readonly bytes: number;
  /** The size of the files that the version lacks. */
  readonly uploadBytes: number;
  readonly manifest: readonly {
    readonly name: string;
    readonly sizeBytes: number;
    readonly isTrainingState: boolean;
  }[];
  readonly skipped: readonly SkippedFile[];
  /** Recent uploads of other contents that are running or were cut off. They take space until they are removed. */
  readonly unfinished: readonly Path[];
};

/** The result of `publish`. */
export type PublishedModel = PublishPlan & {
  readonly commit: string;
  /** The part of `uploadBytes` that the store has copied from other versions. */
  readonly copiedBytes: number;
  /** Whether the model's `main` now means this version. False if a newer one was published. */
  readonly isMain: boolean;
};

type Parts = { readonly client: PublisherClient; readonly clock: Clock };
type Choice = Pick<PublishPlan, "path" | "action" | "unfinished"> & Difference;
type Publisher = PublishTarget & {
  readonly client: PublisherClient;
  readonly call: CallOptions;
  readonly local: LocalVersion;
  readonly upload: VersionUpload;
  /** The version's name if those of the model are not numbered. */
  readonly directoryName: string;
};

/** The marker's attribute with the fingerprint. Without it, nobody may resume or finish the upload. */
const fingerprintAttribute = "publish.manifest";
/** Has the fingerprint from the marker's creation on, so that a claim that was cut off can be completed. */
const claimRecord = "publish.claim";
/** Set on the marker before the manifest is written. No publisher removes files after that. */
const finishingAttribute = "publish.finishing";
/** Attempts while other publishers take the next name, or move `main`, at the same time. */
const racesMax = 20;
/** The newest versions among which an interrupted upload is looked for. */
const resumableMax = 8;

/** @internal */
export async function planPublish(
  parts: Parts,
  directory: string,
  name: string,
  options: PublishOptions,
): Promise<PublishPlan> {
  const publisher = await prepare(parts, directory, name, options);
  const choice = await chooseVersion(publisher);
  if (choice.action !== "none") await probeWrite(publisher.client, publisher.model, publisher.call);
  return planOf(publisher, choice);
}

/** @internal */
export async function publishModel(
  parts: Parts,
  directory: string,
  name: string,
  options: PublishOptions,
): Promise<PublishedModel> {
  const publisher = await prepare(parts, directory, name, options);
  const { client, call, model, upload } = publisher;
  const choice = await upload.retrying(() => claimVersion(publisher));
  const plan = planOf(publisher, choice);
  const { path, version } = plan;
  options.onPlan?.(plan);
  const lost = plan.action === "none" ? [] : await complete(publisher, choice);
  // Also for an existing version, whose publisher may have been killed just before this step.
  return upload.retrying(async () => {
    await removeMarker(publisher, path);
    const { commit } = await client.revision(path, "main", call);
    await recordNewest(client, model, version, call);
    const main = await client.revision(model, "main", call);
    return {
      ...plan,
      skipped: [...plan.skipped, ...lost],
      commit,
      copiedBytes: upload.copiedBytes,
      isMain: main.path === path,
    };
  });
}

async function prepare(
  { client, clock }: Parts,
  directory: string,
  name: string,
  options: PublishOptions,
): Promise<Publisher> {
  const call = callOptions(options);
  const local = await readLocalVersion(directory, options, call.signal ?? new AbortController().signal);
  const upload = new VersionUpload({ client, clock, local, call }, options);
  const names = [directory, local.directory].map((path) => path.split("/").findLast(Boolean) ?? "");
  const directoryName = names.find(isVersionName) ?? "";
  const publisher = { ...(await publishTarget(client, name, call)), client, call, local, upload, directoryName };
  if (options.force !== true) await requireWeights(publisher);
  return publisher;
}

/** A tokenizer or code may be a model of its own, but the logs of an unfinished run must not replace weights as `main`. */
async function requireWeights({ client, call, model, local }: Publisher): Promise<void> {
  if (local.files.some(({ name }) => isModelWeights(name))) return;
  const newest = newestRecorded(await statIfExists(client, model, call));
  if (newest === undefined) return;
  const previous = joinPath(model, newest);
  if (!(await childrenOf(client, previous, { ...call, recursive: true })).some(({ path }) => isModelWeights(path)))
    return;
  throw new HeadpondError(
    "invalid",
    `the files to publish from ${local.directory} include no weights, unlike ${previous}: check the directory, --include and --exclude, or add --force`,
  );
}

function planOf(
  { model, local: { files, skipped } }: Publisher,
  { missing, outdated, ...choice }: Choice,
): PublishPlan {
  const differing = [...missing, ...filesNamed(files, outdated)];
  const isPublished = choice.action === "none";
  const reason =
    "only weights and configuration make a new version. To publish this change, name one, as in MODEL@VERSION";
  const unpublished = isPublished ? differing.filter(({ name }) => !isLogFile(name) && !isInLogFolder(name)) : [];
  const sizeOf = (some: readonly LocalFile[]): number => some.reduce((sum, { source }) => sum + source.sizeBytes, 0);
  return {
    model,
    version: baseName(choice.path),
    ...choice,
    files: files.length,
    bytes: sizeOf(files),
    uploadBytes: isPublished ? 0 : sizeOf(differing),
    manifest: files.map(({ name, source: { sizeBytes }, isTrainingState }) => ({ name, sizeBytes, isTrainingState })),
    skipped: [...skipped, ...unpublished.map(({ name }) => ({ name, reason }))],
  };
}

function filesNamed(files: readonly LocalFile[], names: readonly string[]): LocalFile[] {
  const wanted = new Set(names);
  return files.filter(({ name }) => wanted.has(name));
}

function newVersion({ local }: Publisher, path: Path): Choice {
  return { path, action: "create", missing: local.files, outdated: [], unfinished: [] };
}

/** Prefers a version that has the local files, or some of them, to a new one. Changes nothing. */
async function chooseVersion(publisher: Publisher): Promise<Choice> {
  const { client, call, model, directoryName } = publisher;
  const forVersion = publisher.version ?? directoryName;
  const versions = versionsAmong(model, await childrenOf(client, model, { ...call, forVersion }));
  // The name of a removed version is not used again, because aliases and clients may still hold it.
  const recorded = newestRecorded(await statIfExists(client, model, call));
  const next = nextVersionName(recorded === undefined ? versions : [...versions, recorded], directoryName);
  const isNamedByDirectory = next === undefined ? versions.includes(directoryName) : next === directoryName;
  const given = publisher.version ?? (isNamedByDirectory ? directoryName : undefined);
  if (given !== undefined) {
    // `V2` beside `v2` would have no place in the order.
    return namedVersion(publisher, joinPath(model, versions.find((each) => isSameVersionName(each, given)) ?? given));
  }
  const unfinished: Path[] = [];
  let isOvertaken = false;
  for (const path of versions
    .slice(-resumableMax)
    .map((each) => joinPath(model, each))
    .toReversed()) {
    const marker = await markerOf(publisher, path);
    const reused = isOvertaken ? undefined : await reuse(publisher, path, marker);
    if (typeof reused === "object") return { ...reused, unfinished };
    // A version before a finished one would not become `main`.
    if (marker === undefined) isOvertaken = true;
    else unfinished.push(path);
  }
  if (next !== undefined) return { ...newVersion(publisher, joinPath(model, next)), unfinished };
  throw new HeadpondError(
    "invalid",
    `${model} has versions such as ${versions.at(-1)}, so the next name is not known: write ${model}@VERSION`,
  );
}

async function namedVersion(publisher: Publisher, path: Path): Promise<Choice> {
  const { client, call } = publisher;
  const status = await statIfExists(client, path, call);
  if (status === undefined) return newVersion(publisher, path);
  const marker = await markerOf(publisher, path);
  const reused = status.kind === "directory" ? await reuse(publisher, path, marker) : undefined;
  if (typeof reused === "object") return reused;
  const advice = reused === undefined ? "" : `. ${describeDifference(publisher, reused)}`;
  const remedy =
    marker === undefined
      ? `a published version never changes, so choose another name${advice}`
      : `an upload of other files is running or was cut off. In that case remove it: ${shell`headpond fs rm -r ${literalPattern(path)}`}`;
  throw new HeadpondError("already-exists", `${path} exists: ${remedy}`);
}

/** Suggests `--exclude` only for a file of the directory that is neither weights nor configuration. */
function describeDifference({ local }: Publisher, name: string): string {
  const role = rolesOf(new Map(local.files.map((file) => [file.name, file.source.sizeBytes])), "upload").get(name);
  const exclusion = `: if engines do not need that file, keep it out of new versions with --exclude '${name}'`;
  return `It differs at least in ${name}${role === "unknown" || role === "script" ? exclusion : ""}`;
}

/** A string names a file in which the directory differs. */
async function reuse(
  publisher: Publisher,
  path: Path,
  marker: FileStatus | undefined,
): Promise<Choice | string | undefined> {
  if (marker !== undefined && !isOwn(publisher, marker)) {
    return isBeingClaimed(publisher, marker) ? newVersion(publisher, path) : undefined;
  }
  if (marker === undefined && (await defectOf(publisher, path)) !== undefined) return undefined;
  const difference = await publisher.upload.compareWith(path, marker === undefined);
  if (typeof difference === "string") return difference;
  return { path, action: marker === undefined ? "none" : "resume", ...difference, unfinished: [] };
}

/** Asks what a start asks, about what the store has now. */
async function defectOf(publisher: Publisher, path: Path): Promise<string | undefined> {
  const { client, call } = publisher;
  await syncPath(publisher, path).catch(ignoring("denied", "not-found"));
  return client.checkManifest(path, call);
}

async function claimVersion(publisher: Publisher): Promise<Choice> {
  for (let race = 0; race < racesMax; race++) {
    const choice = await chooseVersion(publisher);
    if (choice.action !== "create" || (await tryClaim(publisher, choice.path))) return choice;
  }
  throw new HeadpondError(
    "unavailable",
    `others keep taking the next version of ${publisher.model}: name one, or try again`,
  );
}

async function tryClaim(publisher: Publisher, path: Path): Promise<boolean> {
  const { client, call } = publisher;
  const { fingerprint } = publisher.local;
  const metadata = { [claimRecord]: { fingerprint } };
  await client
    .write(joinPath(path, uploadMarker), new Uint8Array(0), { ...call, metadata, exclusive: true })
    .catch(ignoring("already-exists"))
    .catch(async (error: unknown) => {
      // A refused direct write leaves its directory in the namespace, where it would take the version's name.
      if (isHeadpondError(error, "denied")) await syncPath(publisher, path).catch(() => {});
      throw error;
    });
  const marker = await statIfExists(client, joinPath(path, uploadMarker), call);
  if (marker === undefined || !isBeingClaimed(publisher, marker)) return false;
  // Another publisher may have claimed, uploaded and finished since the listing. Nobody may join until that is ruled out.
  const isEmpty = (await childrenOf(client, path, call)).length === 1;
  const unchanged = { ...call, ifVersion: marker.version };
  try {
    if (isEmpty) await client.setAttributes(marker.path, { set: { [fingerprintAttribute]: fingerprint } }, unchanged);
    else await client.remove(marker.path, unchanged).catch(ignoring("denied"));
    return isEmpty;
  } catch (error) {
    if (isHeadpondError(error, "version-mismatch", "not-found")) return false;
    throw error;
  }
}

/**
 * Uploads what is missing and writes the manifest. Returns the files that could not be stored. After a failure, the
 * directory stays if it can be resumed.
 */
async function complete(publisher: Publisher, { path, missing, outdated }: Choice): Promise<SkippedFile[]> {
  const { client, local, upload } = publisher;
  try {
    await upload.retrying(() => removeOutdated(publisher, path, outdated));
    await upload.send(path, [...missing, ...filesNamed(local.files, outdated)]);
    await requireUnchanged(local);
  } catch (error) {
    // Without the caller's signal, which may be why the upload ended. If this fails too, the marker stays.
    if (isSourceChanged(error)) await discardVersion(client, path).catch(() => {});
    throw error;
  }
  const stored = new Set((await upload.retrying(() => writeManifest(publisher, path))).map(({ name }) => name));
  const reason = "it was removed or kept changing during the upload";
  return local.files.filter(({ name }) => !stored.has(name)).map(({ name }) => ({ name, reason }));
}

/** A file that may not be deleted is published as the earlier attempt stored it. */
async function removeOutdated(publisher: Publisher, path: Path, names: readonly string[]): Promise<void> {
  for (const name of names) {
    const marker = await markerOf(publisher, path);
    if (marker === undefined || finishingAttribute in marker.attributes) return;
    await publisher.client.remove(joinPath(path, name), publisher.call).catch(ignoring("not-found", "denied"));
  }
}

async function writeManifest(publisher: Publisher, path: Path): Promise<ManifestFile[]> {
  const { client, call, upload } = publisher;
  const markerPath = joinPath(path, uploadMarker);
  // Without a marker, a publisher of the same contents has finished the version.
  await client.setAttributes(markerPath, { set: { [finishingAttribute]: "true" } }, call).catch(ignoring("not-found"));
  const marker = await statIfExists(client, markerPath, call);
  const files = marker === undefined || isOwn(publisher, marker) ? await upload.describe(path) : undefined;
  if (files === undefined) {
    throw new HeadpondError("version-mismatch", `another program has changed ${path} during the upload: publish again`);
  }
  const options = { ...call, exclusive: true, within: path, cache: false };
  await client.write(joinPath(path, manifestName), encodeManifest(files), options).catch(ignoring("already-exists"));
  return files;
}

/** The manifest outranks the marker, so a role without the permission to delete will do. */
async function removeMarker({ client, call }: Publisher, path: Path): Promise<void> {
  try {
    await client.remove(joinPath(path, uploadMarker), call);
  } catch (error) {
    if (isHeadpondError(error, "not-found")) return;
    // A retention policy refuses with other codes than a missing permission does.
    if (!isHeadpondError(error) || (error.retryable && error.code !== "denied")) throw error;
    if ((await client.checkManifest(path, call).catch(() => Promise.reject(error))) !== undefined) throw error;
  }
}

/** The marker goes last, so that a removal that is cut off leaves no version that looks complete. */
async function discardVersion(client: PublisherClient, path: Path): Promise<void> {
  // Either a publisher of the same contents is finishing the version, or this keeps it from doing so.
  const marker = await client.stat(joinPath(path, uploadMarker));
  if (finishingAttribute in marker.attributes) return;
  await client.setAttributes(
    marker.path,
    { remove: [fingerprintAttribute, claimRecord] },
    { ifVersion: marker.version },
  );
  for (const entry of await childrenOf(client, path, {})) {
    if (baseName(entry.path) !== uploadMarker) await client.remove(entry.path, { recursive: true });
  }
  await client.remove(path, { recursive: true });
}

/** Undefined if the version is finished. */
async function markerOf({ client, call }: Publisher, path: Path): Promise<FileStatus | undefined> {
  const marker = await statIfExists(client, joinPath(path, uploadMarker), call);
  const manifest = marker && (await statIfExists(client, joinPath(path, manifestName), call));
  return manifest?.complete === true ? undefined : marker;
}

async function syncPath({ client, call }: Publisher, path: Path): Promise<void> {
  for await (const _ of client.sync(path, { ...call, recursive: true, isAutomatic: true }));
}

function isBeingClaimed(publisher: Publisher, marker: FileStatus): boolean {
  return !isOwn(publisher, marker) && metadataOf(marker, claimRecord)["fingerprint"] === publisher.local.fingerprint;
}

function isOwn({ local }: Publisher, marker: FileStatus): boolean {
  return marker.attributes[fingerprintAttribute] === local.fingerprint;
}

/** The names of the version directories, oldest first. Throws `invalid` for a model that is overwritten in place. */
function versionsAmong(model: Path, entries: readonly FileStatus[]): string[] {
  const versions = entries.filter(({ kind, path }) => kind === "directory" && isVersionName(baseName(path)));
  const weights = entries.find(({ kind, path }) => kind === "file" && isModelWeights(path));
  if (weights !== undefined && versions.length === 0) {
    throw new HeadpondError(
      "invalid",
      `${model} has weights of its own (${baseName(weights.path)}), so a version directory would become a part of that model: move its files to ${model}/v1 first, or overwrite them with \`headpond fs cp\``,
    );
  }
  return versions.map(({ path }) => baseName(path)).sort(compareVersionNames);
}

function newestRecorded(model: FileStatus | undefined): string | undefined {
  const name = model?.attributes[mainAttribute];
  return name !== undefined && isVersionName(name) ? name : undefined;
}

/** The record never moves back: if its version is removed, the masters take the newest one before it for `main`. */
async function recordNewest(client: PublisherClient, model: Path, version: string, call: CallOptions): Promise<void> {
  for (let race = 0; ; race++) {
    const status = await client.stat(model, call);
    const recorded = newestRecorded(status);
    if (recorded !== undefined && (versionOrder(version, recorded) ?? 1) < 0) return;
    try {
      await client.setAttributes(model, { set: { [mainAttribute]: version } }, { ...call, ifVersion: status.version });
      return;
    } catch (error) {
      if (!isHeadpondError(error, "version-mismatch") || race === racesMax) throw error;
    }
  }
}
