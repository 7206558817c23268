/** Detects versions that are only partly uploaded, and explains why they cannot be used. */

import { type ErrorCode, HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import { type FileStatus } from "../../base/file.ts";
import { manifestName, uploadMarker } from "../../base/models/model-files.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { CallOptions } from "../master-calls.ts";
import { type HubMountClient, statIfExists } from "./hub-mount.ts";

type CheckOptions = CallOptions & { readonly selection?: FileSelection | undefined };

/** @internal */
export type UploadClient = Pick<HubMountClient, "stat"> & {
  checkManifest(path: Path, options: CheckOptions): Promise<string | undefined>;
  list(path: Path, options: CallOptions & { readonly recursive?: boolean }): AsyncIterable<FileStatus>;
  sync(
    path: Path,
    options: CallOptions & { readonly recursive?: boolean; readonly isAutomatic?: boolean },
  ): AsyncIterable<unknown>;
};

const versionsCheckedMax = 16;
const syncTimeoutMs = 10_000;

/**
 * Returns `error`, or a better one with the same code if `path` has nothing but unfinished uploads.
 * @internal
 */
export async function explainUnfinished(
  client: UploadClient,
  path: Path,
  error: unknown,
  call: CallOptions,
): Promise<unknown> {
  if (!isHeadpondError(error, "not-found", "invalid") || error.details?.["unfinished"] !== undefined) return error;
  const version = await unfinishedVersion(client, path, call).catch(() => undefined);
  return version === undefined ? error : unfinishedUpload(version, error.code);
}

/**
 * Undefined unless the masters take `directory` for incomplete. Only then is the store asked, because another cluster may
 * have finished the upload. After `finished`, earlier answers about the directory may lack files. Throws `not-found`
 * for a model that is not whole.
 * @internal
 */
export async function checkUpload(
  client: UploadClient,
  directory: Path,
  { selection, ...call }: CheckOptions,
): Promise<"unfinished" | "finished" | undefined> {
  const check = { ...call, selection };
  const known = (path: string): Promise<FileStatus | undefined> =>
    statIfExists(client, path, { ...call, consistency: "local" }).catch(ignoring("denied"));
  // Every start asks, so a sound version takes only these two calls. After an error, the calls below decide.
  const [marker, isSound] = await Promise.all([
    known(`${directory}/${uploadMarker}`),
    client.checkManifest(directory, check).then(
      (reason) => reason === undefined,
      () => false,
    ),
  ]);
  if (marker === undefined && isSound) return undefined;
  const manifest = await known(`${directory}/${manifestName}`);
  const signs = { hasMarker: marker !== undefined, hasManifest: manifest !== undefined };
  if ((await obstacleOf(client, directory, signs, check)) === undefined) return undefined;
  try {
    for await (const _ of client.sync(directory, {
      timeoutMs: syncTimeoutMs,
      ...call,
      recursive: true,
      isAutomatic: true,
    }));
  } catch (error) {
    // If the store is down or the caller may only read, the mount's sync interval applies.
    if (!isHeadpondError(error)) throw error;
  }
  // A lookup of the marker alone would drop it without adding the last files.
  const found = { hasMarker: false, hasManifest: false };
  for await (const { path } of client.list(directory, { ...call, recursive: true })) {
    found.hasMarker ||= path === `${directory}/${uploadMarker}`;
    found.hasManifest ||= path === `${directory}/${manifestName}`;
  }
  const obstacle = await obstacleOf(client, directory, found, check);
  if (obstacle instanceof HeadpondError) throw obstacle;
  return obstacle ?? "finished";
}

async function obstacleOf(
  client: UploadClient,
  directory: Path,
  { hasMarker, hasManifest }: Readonly<Record<"hasMarker" | "hasManifest", boolean>>,
  check: CheckOptions,
): Promise<"unfinished" | HeadpondError | undefined> {
  if (!hasManifest && hasMarker) return "unfinished";
  // The next request reports a path that does not exist, or that the caller may not read.
  const reason = await client.checkManifest(directory, check).catch(ignoring("not-found", "not-a-directory", "denied"));
  if (reason === undefined) return undefined;
  const details = { unfinished: directory };
  return new HeadpondError("not-found", `${modelLabel(directory)} is not complete: ${reason}`, { details });
}

/** @internal */
export function unfinishedUpload(version: Path, code: ErrorCode = "not-found"): HeadpondError {
  const cause = `the upload of ${modelLabel(version)} is still running or was interrupted`;
  const remedy = "wait for it, or run the same `headpond publish` again to resume it";
  return new HeadpondError(code, `${cause}: ${remedy}`, { details: { unfinished: version } });
}

async function unfinishedVersion(client: UploadClient, path: Path, call: CallOptions): Promise<Path | undefined> {
  const isUnfinished = async (directory: Path): Promise<boolean> =>
    (await statIfExists(client, joinPath(directory, uploadMarker), call)) !== undefined &&
    (await statIfExists(client, joinPath(directory, manifestName), call)) === undefined;
  if (await isUnfinished(path)) return path;
  const versions: Path[] = [];
  for await (const entry of client.list(path, call)) {
    if (versions.push(entry.path) > versionsCheckedMax || !(await isUnfinished(entry.path))) return undefined;
  }
  return versions.at(-1);
}
