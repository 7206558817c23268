/**
 * Keys that end with a slash, which tools create as folder markers. A marker is a directory with the attribute
 * `s3.marker`. Like any attribute, it keeps the directory when its last object is deleted.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { conditionalConflict, preconditionFailed, refuseConditions } from "./conditions.ts";
import { nameConflict } from "./object-names.ts";

const markerAttribute = "s3.marker";

export function hasMarker(status: FileStatus): boolean {
  return markerAttribute in status.attributes;
}

/** Of the conditional headers, evaluates `If-None-Match: *` and refuses the others. Throws `PreconditionFailed`. */
export async function putMarker(client: GatewayClient, path: Path, headers: HttpRequest["headers"]): Promise<void> {
  const isExclusive = headers["if-none-match"]?.trim() === "*";
  refuseConditions(isExclusive ? { ...headers, "if-none-match": undefined } : headers, "Writing a directory's key");
  // A unique value tells which of several concurrent requests has created the marker.
  const value = isExclusive ? crypto.randomUUID() : "true";
  const attributes = { [markerAttribute]: value };
  await client.mkdir(path, { recursive: true, attributes }).catch((error: unknown) => {
    throw isHeadpondError(error, "already-exists", "not-a-directory") ? nameConflict(error) : error;
  });
  const status = await client.stat(path);
  // An empty directory is listed as a key, with or without a marker.
  const isListed = hasMarker(status) || status.childCount === 0;
  if (isExclusive && isListed && status.attributes[markerAttribute] !== value) throw preconditionFailed();
  if (hasMarker(status)) return;
  // `mkdir` does not change an existing directory.
  try {
    await client.setAttributes(path, { set: attributes }, isExclusive ? { ifVersion: status.version } : {});
  } catch (error) {
    throw isHeadpondError(error, "version-mismatch") ? conditionalConflict(error) : error;
  }
}

/** Removes an empty directory and returns true. Any other only loses its marker. */
export async function removeMarker(client: GatewayClient, path: Path): Promise<boolean> {
  const removeIfEmpty = (): Promise<boolean> =>
    client.remove(path, { expect: "directory" }).then(
      () => true,
      (error: unknown) => (isHeadpondError(error, "not-empty") ? false : Promise.reject(error)),
    );
  if (await removeIfEmpty()) return true;
  if (!hasMarker(await client.stat(path))) return false;
  await client.setAttributes(path, { remove: [markerAttribute] });
  // The last object may have been deleted while the marker still kept the directory.
  return removeIfEmpty();
}
