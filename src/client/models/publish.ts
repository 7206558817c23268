/**
 * Uploads a new version of a model into a version directory of its own. A marker file claims the directory first and
 * is removed last, so two publishers never share a name, and no policy rolls out a version whose upload was cut off.
 * An existing version is never changed. rollout.ts waits for what a policy then does.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { markerRank } from "../../base/marker-files.ts";
import { isCachedRepository } from "../../base/models/hub-layout.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { isRepositoryNamePart } from "../../base/models/hub-uri.ts";
import { isModelWeights, uploadMarker } from "../../base/models/model-files.ts";
import {
  compareVersionNames,
  isSameVersionName,
  isVersionName,
  mainAttribute,
  nextVersionName,
  versionOrder,
} from "../../base/models/version-names.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, parsePath, relativePath } from "../../base/path.ts";
import type { HeadpondClient } from "../client.ts";
import type { CallOptions } from "../master-calls.ts";
import { statIfExists } from "./hub-mount.ts";

export type PublisherClient = Pick<
  HeadpondClient,
  "serverInfo" | "stat" | "list" | "write" | "remove" | "setAttributes" | "revision"
>;

export type PublishedFile = {
  /** Relative to the version's directory. */
  readonly name: string;
  /** Writes the file's content to `path`. */
  readonly upload: (path: Path, signal: AbortSignal) => Promise<unknown>;
};

export type PublishOptions = CallOptions & {
  /** The name to use if the model's versions are not numbered, such as that of the local directory. */
  readonly suggestedName?: string;
  /** Called once the version has its directory, before any file is uploaded. */
  readonly onClaimed?: (path: Path) => void;
};

export type PublishedModel = {
  /** The directory with all versions. */
  readonly model: Path;
  readonly version: string;
  readonly path: Path;
  readonly commit: string;
  /** Whether the model's `main` now means this version. False if a newer one was published. */
  readonly isMain: boolean;
};

const uploadsAtOnce = 4;
/** Attempts while other publishers take the next name, or move `main`, at the same time. */
const racesMax = 20;

/**
 * `name` is `org/name`, `org/name@VERSION` or a path. Throws `invalid`, `unsupported` if the masters are too old, or
 * `already-exists` if the named version exists. A failed upload is removed, as far as the cluster can be reached.
 */
export async function publishModel(
  client: PublisherClient,
  name: string,
  files: readonly PublishedFile[],
  { suggestedName, onClaimed, ...call }: PublishOptions = {},
): Promise<PublishedModel> {
  const { hub = hubSettingsDefault, version: release } = await client.serverInfo(call);
  requirePublishing(release);
  const root = parsePath(hub.root);
  const { model, version: given } = parseTarget(name, root);
  if (!name.trim().startsWith("/")) requireRepositoryName(relativePath(model, root));
  requireOneModel(files);
  if (!name.trim().startsWith("/")) await requireSameCase(client, root, model, call);
  const path = await claimVersion(client, { model, given, suggestedName }, call);
  const marker = joinPath(path, uploadMarker);
  try {
    onClaimed?.(path);
    await uploadAll(files, path, call.signal);
  } catch (error) {
    // Without the caller's signal, which may be why the upload ended. If this fails too, the marker stays.
    await removeVersion(client, path).catch(() => {});
    throw error;
  }
  await client.remove(marker, call);
  const { commit } = await client.revision(path, "main", call);
  const version = baseName(path);
  await recordNewest(client, model, version, call);
  const main = await client.revision(model, "main", call);
  return { model, version, path, commit, isMain: main.path === path };
}

/** Earlier masters ignore the marker and `main`, and do not say which alias a rollout has yet to move. */
function requirePublishing(release: string): void {
  if (!/^0\.[0-6]\./.test(release)) return;
  const remedy = "upgrade them, or upload a version directory with `headpond fs cp -r`";
  throw new HeadpondError("unsupported", `publishing needs masters of 0.7.0 or later, not ${release}: ${remedy}`);
}

/** To Hub clients and to an engine's mirror, `Acme/Chat` is `acme/chat`. As a new directory it would be another model. */
async function requireSameCase(client: PublisherClient, root: Path, model: Path, call: CallOptions): Promise<void> {
  if ((await statIfExists(client, model, call)) !== undefined) return;
  let parent = root;
  for (const part of relativePath(model, root).split("/")) {
    const path = joinPath(parent, part);
    const entries = await childrenOf(client, parent, call).catch((error: unknown) => {
      if (!isHeadpondError(error, "denied")) throw error;
      return [];
    });
    const alike = entries.map((entry) => entry.path).filter((each) => each.toLowerCase() === path.toLowerCase());
    if (alike.length > 0 && !alike.includes(path)) {
      const remedy = `write it the same way, or give the path ${model} for a separate model`;
      throw new HeadpondError("invalid", `${alike[0]} differs from ${path} only in letter case: ${remedy}`);
    }
    parent = path;
  }
}

/** A repository's folder in the cache of a Hub client has all its commits, and no engine can load it. */
function requireOneModel(files: readonly PublishedFile[]): void {
  const paths = files.map(({ name }) => ({ path: name }));
  const snapshot = paths.map(({ path }) => /^snapshots\/[^/]+/.exec(path)?.[0]).find(Boolean);
  if (snapshot === undefined || !isCachedRepository(paths)) return;
  const remedy = `publish one of its snapshots, e.g. ${snapshot}`;
  throw new HeadpondError("invalid", `the directory is a repository in the cache of a Hub client: ${remedy}`);
}

/** Accepts `acme/chat`, `acme/chat@v7`, `acme/chat/v7` and paths of the same forms. */
function parseTarget(name: string, root: Path): { readonly model: Path; readonly version: string | undefined } {
  const text = name.trim().replace(/(?<=.)\/+$/, "");
  if (/^[a-z][a-z0-9+.-]*:\/\//i.test(text)) {
    throw new HeadpondError("invalid", "a model is published to the cluster's own stores: write org/name or a path");
  }
  const path = parsePath(text.startsWith("/") ? text : `${root}/${text}`);
  const parent = parentPath(path);
  const last = baseName(path);
  const at = last.lastIndexOf("@");
  const depth = isWithin(path, root) ? relativePath(path, root).split("/").filter(Boolean).length : undefined;
  if (parent === undefined || at === 0 || (depth !== undefined && depth < 2)) {
    throw new HeadpondError("invalid", `${JSON.stringify(name)} is not a model's name: write org/name, e.g. acme/chat`);
  }
  const isVersion = depth === undefined ? isVersionName(last) : depth > 2;
  if (at < 0 && !isVersion) return { model: path, version: undefined };
  const version = last.slice(at + 1);
  if (!isVersionName(version)) {
    const remedy = "leave it out for the next number. A policy or `headpond alias set` moves aliases";
    throw new HeadpondError(
      "invalid",
      `${JSON.stringify(version)} is not a version name such as v2, step-400 or 2026-12-22: ${remedy}`,
    );
  }
  return { model: at < 0 ? parent : joinPath(parent, last.slice(0, at)), version };
}

/** Other commands and Hub clients would take such a name for something else, or refuse it. */
function requireRepositoryName(name: string): void {
  if (name.split("/").every(isRepositoryNamePart)) return;
  const remedy = 'use letters, digits and single ".", "-" or "_", or give the path of the model';
  throw new HeadpondError("invalid", `${JSON.stringify(name)} cannot be a model's name: ${remedy}`);
}

type Claim = { readonly model: Path; readonly given: string | undefined; readonly suggestedName: string | undefined };

/** Returns the directory of a new version, which holds only the marker. */
async function claimVersion(client: PublisherClient, claim: Claim, call: CallOptions): Promise<Path> {
  const { model, given } = claim;
  for (let race = 0; race < racesMax; race++) {
    const entries = await childrenOf(client, model, call);
    const versions = versionsAmong(model, entries);
    // The name of a removed version is not used again, because aliases and clients may still hold it.
    const recorded = newestRecorded(await statIfExists(client, model, call));
    const name = given ?? chooseName(claim, recorded === undefined ? versions : [...versions, recorded]);
    // `V2` beside `v2` would have no place in the order.
    const path = joinPath(model, versions.find((each) => isSameVersionName(each, name)) ?? name);
    const isTaken = entries.some((entry) => entry.path === path);
    if (!isTaken && (await tryClaim(client, path, call))) return path;
    if (given === undefined && !isTaken) continue;
    const isCutOff = (await childrenOf(client, path, call)).some((entry) => baseName(entry.path) === uploadMarker);
    const remedy = isCutOff
      ? `its upload is running or was cut off. In that case remove it: headpond fs rm -r ${path}`
      : "a published version never changes, so choose another name";
    throw new HeadpondError("already-exists", `${path} exists: ${remedy}`);
  }
  throw new HeadpondError("unavailable", `others keep taking the next version of ${model}: name one, or try again`);
}

async function tryClaim(client: PublisherClient, path: Path, call: CallOptions): Promise<boolean> {
  const marker = joinPath(path, uploadMarker);
  try {
    await client.write(marker, new Uint8Array(0), { ...call, exclusive: true });
  } catch (error) {
    if (isHeadpondError(error, "already-exists")) return false;
    throw error;
  }
  // Another publisher may have claimed, uploaded and finished since the listing.
  if ((await childrenOf(client, path, call)).length === 1) return true;
  await client.remove(marker, call);
  return false;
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

function chooseName({ model, suggestedName }: Claim, versions: readonly string[]): string {
  const next = nextVersionName(versions, suggestedName);
  if (next !== undefined) return next;
  throw new HeadpondError(
    "invalid",
    `${model} has versions such as ${versions.at(-1)}, so the next name is not known: write ${model}@VERSION`,
  );
}

/** Indexes and `_SUCCESS` come after the files that they vouch for. Ends only when no upload is running. */
async function uploadAll(files: readonly PublishedFile[], path: Path, given: AbortSignal | undefined): Promise<void> {
  const failed = new AbortController();
  const signal = given === undefined ? failed.signal : AbortSignal.any([given, failed.signal]);
  const ranks = Map.groupBy(files, ({ name }) => markerRank(name.slice(name.lastIndexOf("/") + 1)));
  for (const [, ofRank] of [...ranks].sort(([a], [b]) => a - b)) {
    const queue = ofRank.values();
    const work = async (): Promise<void> => {
      for (const file of queue) if (!signal.aborted) await file.upload(parsePath(`${path}/${file.name}`), signal);
    };
    await Promise.all(Array.from({ length: uploadsAtOnce }, () => work().catch((error) => failed.abort(error))));
    signal.throwIfAborted();
  }
}

/** The marker goes last, so that a removal that is cut off leaves no version that looks complete. */
async function removeVersion(client: PublisherClient, path: Path): Promise<void> {
  for (const entry of await childrenOf(client, path, {})) {
    if (baseName(entry.path) !== uploadMarker) await client.remove(entry.path, { recursive: true });
  }
  await client.remove(path, { recursive: true });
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

async function childrenOf(client: PublisherClient, path: Path, call: CallOptions): Promise<FileStatus[]> {
  const entries: FileStatus[] = [];
  try {
    for await (const entry of client.list(path, call)) entries.push(entry);
  } catch (error) {
    if (!isHeadpondError(error, "not-found")) throw error;
  }
  return entries;
}
