/** Explains why a model cannot be used while its first version is only partly uploaded. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { type FileStatus } from "../../base/file.ts";
import { uploadMarker } from "../../base/models/model-files.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { CallOptions } from "../master-calls.ts";
import { type HubMountClient, statIfExists } from "./hub-mount.ts";

/** @internal */
export type UploadClient = Pick<HubMountClient, "stat"> & {
  list(path: Path, options: CallOptions): AsyncIterable<FileStatus>;
};

const versionsCheckedMax = 16;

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
  if (!isHeadpondError(error, "not-found", "invalid")) return error;
  const version = await unfinishedVersion(client, path, call).catch(() => undefined);
  if (version === undefined) return error;
  const cause = `the upload of ${modelLabel(version)} is still running or was interrupted`;
  const remedy = "wait for it, or run the same `headpond publish` again to resume it";
  return new HeadpondError(error.code, `${cause}: ${remedy}`, { cause: error });
}

async function unfinishedVersion(client: UploadClient, path: Path, call: CallOptions): Promise<Path | undefined> {
  const isUnfinished = async (directory: Path): Promise<boolean> =>
    (await statIfExists(client, joinPath(directory, uploadMarker), call)) !== undefined;
  if (await isUnfinished(path)) return path;
  const versions: Path[] = [];
  for await (const entry of client.list(path, call)) {
    if (versions.push(entry.path) > versionsCheckedMax || !(await isUnfinished(entry.path))) return undefined;
  }
  return versions.at(-1);
}
