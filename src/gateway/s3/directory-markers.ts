/**
 * Keys that end with a slash, which tools create as folder markers. A marker is a directory with the attribute
 * `s3.marker`. Like any attribute, it keeps the directory when its last object is deleted.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";

const markerAttribute = "s3.marker";
const attributes = { [markerAttribute]: "true" };

export function hasMarker(status: FileStatus): boolean {
  return markerAttribute in status.attributes;
}

export async function putMarker(client: GatewayClient, path: Path): Promise<void> {
  await client.mkdir(path, { recursive: true, attributes });
  // `mkdir` does not change an existing directory.
  if (!hasMarker(await client.stat(path))) await client.setAttributes(path, { set: attributes });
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
